"""The configurations, plugins and examples of earlier manuals give today what their own release gives: the same
verdicts, and the same bytes at the targets. The manuals and the releases come out of git."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest
from support.documents import blocks
from support.old_programs import Comparison, Release, running_release
from support.paths import ROOT
from support.releases import unpack_source

pytestmark = pytest.mark.slow

RELEASES = ("c33cee51", "fb63c12d", "8ab15b27", "fc5df87e", "643adb00", "82e84bf9", "7b298d48")
MANUAL = ("README.md", "docs", "examples", "routes.toml")
SAMPLE = {
    "c33cee51": (
        "docs/tasks/jobs/edi-change-one-element.md",
        "docs/tasks/jobs/hl7-set-fields.md",
        "docs/tasks/patterns/normalizer.md",
        "docs/tasks/patterns/python-step.md",
        "docs/reference/errors/M290.md",
    ),
    "7b298d48": (
        "docs/tasks/jobs/xml-orders-by-content.md",
        "docs/tasks/patterns/saga.md",
        "routes.toml",
        "examples/factory/run.py",
        "target",
    ),
}
"""The programs that CI runs, of the first and the last release. The others have the mark `soak`."""
COMMAND = r"^\$ esb (check|test( #|$)|plugin check|explain [a-z]|eval|convert|send [a-z])"
"""A page with such a line is a program."""
ILLUSTRATIONS = [
    (commit, "docs/reference/plugins/plugin-check.md") for commit in RELEASES[RELEASES.index("fc5df87e") :]
]
"""The only command is in a block of text, and names a file that the page does not have."""
SERVERS = {"docs/tasks/write-a-broker-adapter.md": pytest.mark.redis, "docs/tasks/openpgp.md": pytest.mark.gnupg}
_NO_CONFIGURATION = "it was refused; without a configuration `esb eval` now uses format 2, which has a result"
_UNDO_HEADERS = tuple(f"esb test{flag}: headers of {to}" for flag in ("", " --json") for to in ("refund", "unstock"))
MENDED = {
    **{
        (commit, "docs/tasks/patterns/saga.md"): (_UNDO_HEADERS, "an undo lacked the header `undoes` of its manual")
        for commit in RELEASES[: RELEASES.index("643adb00")]
    },
    **{
        ("c33cee51", f"docs/reference/errors/{code}.md"): ("esb eval", _NO_CONFIGURATION)
        for code in ("M254", "M255", "M256", "M770")
    },
    ("fb63c12d", "docs/reference/errors/M770.md"): ("esb eval", "it was refused; 99,5 has a single reading"),
    ("c33cee51", "docs/reference/formats/xlsx.md"): (
        "esb convert --from json --to xlsx",
        "since 0.4 the properties of a workbook have an empty `keywords`; its cells are the same",
    ),
}
"""The programs with another result: the beginning of the command, and the reason."""

Open = Callable[[str], tuple[Path, Release]]


def list_files(pattern: str, *paths: str) -> list[tuple[str, str]]:
    """The files of the releases that have this pattern. Without the history there is one, whose test is skipped."""
    command = ["git", "grep", "-lE", pattern, *RELEASES, "--", *paths]
    found = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout if shutil.which("git") else ""
    return [tuple(line.split(":", 1)) for line in found.splitlines()] or [(RELEASES[0], SAMPLE[RELEASES[0]][0])]


def list_pages() -> list[tuple[str, str]]:
    """Each page with a program, in the first and in the last release that has it."""
    commits_of: dict[str, list[str]] = {}
    for commit, name in list_files(COMMAND, "README.md", "docs"):
        commits_of.setdefault(name, []).append(commit)
    pages = {(commit, name) for name, commits in commits_of.items() for commit in (commits[0], commits[-1])}
    return sorted(pages.union(MENDED).difference(ILLUSTRATIONS))


def programs(found: list[tuple[str, str]]) -> pytest.MarkDecorator:
    def marks(commit: str, name: str) -> list[pytest.MarkDecorator]:
        servers = [SERVERS[name]] if name in SERVERS else []
        return servers if name in SAMPLE.get(commit, ()) else [*servers, pytest.mark.soak]

    return pytest.mark.parametrize(("commit", "name"), [pytest.param(*item, marks=marks(*item)) for item in found])


def in_each_release(*names: str) -> list[tuple[str, str]]:
    return [(commit, name) for commit in RELEASES for name in names]


@pytest.fixture(scope="module")
def today() -> Iterator[Release]:
    with running_release(None) as release:
        yield release


@pytest.fixture(scope="module")
def open_release(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Open]:
    """Gives the folder with the manual and the code of a commit, and its process."""

    @cache
    def start(commit: str) -> tuple[Path, Release]:
        folder = unpack_source(commit, tmp_path_factory.mktemp(commit), *MANUAL)
        release = stack.enter_context(running_release(folder))
        assert release.call("find_source") == str(folder)
        return folder, release

    with ExitStack() as stack:
        yield start


@pytest.fixture
def manual(commit: str, open_release: Open) -> Path:
    return open_release(commit)[0]


@pytest.fixture
def comparison(commit: str, open_release: Open, today: Release, tmp_path: Path) -> Comparison:
    (tmp_path / "files").mkdir(mode=0o755)
    return Comparison(open_release(commit)[1], today, tmp_path / "files")


def assert_same_results(comparison: Comparison, commit: str, name: str) -> None:
    command, _ = MENDED.get((commit, name), (None, ""))
    mended = [result for result in comparison.differences if command and result.startswith(command)]
    broken = [f"{result}\n{both}" for result, both in comparison.differences.items() if result not in mended]
    assert comparison.results, "no command was compared"
    assert not broken, "\n\n".join(broken)
    assert mended or not command, "the result is as it was: remove it from MENDED"


@programs(list_pages())
def test_a_page_gives_the_results_of_its_release(commit: str, name: str, manual: Path, comparison: Comparison) -> None:
    comparison.follow(blocks(manual / name))
    assert_same_results(comparison, commit, name)


@programs(list_files("^esb = ", "examples/*/routes.toml", "routes.toml"))
def test_an_example_gives_the_results_of_its_release(
    commit: str, name: str, manual: Path, comparison: Comparison
) -> None:
    shutil.copytree(manual / "examples", comparison.root / "examples")
    shutil.copy(manual / "routes.toml", comparison.root)
    comparison.folder = Path(name).parent
    plugins = (manual / name).parent.glob("plugins/*.py")
    for line in ("esb check", "esb test", *(f"esb plugin check plugins/{file.name}" for file in plugins)):
        comparison.type(line)
    assert comparison.results[0]["exit code"] == 0
    assert_same_results(comparison, commit, name)


@programs(list_files("^ESB = ", "examples/*/run.py"))
def test_the_script_of_an_example_accepts_what_a_bus_of_today_delivers(name: str, manual: Path) -> None:
    done = subprocess.run([sys.executable, manual / name], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@programs(in_each_release("target", "listener", "source", "codec", "step", "broker"))
def test_a_plugin_that_a_release_has_written_passes_its_check_and_its_tests(
    commit: str, name: str, comparison: Comparison
) -> None:
    for line in ("esb init shop", "cd shop", f"esb plugin new fax --kind {name}"):
        comparison.type(line)
    folder, plugin = ("esb-fax", "esb_fax") if name == "broker" else ("adapters", "fax.py")
    assert comparison.compare(f"esb plugin check {folder}/{plugin}")["exit code"] == 0
    assert_same_results(comparison, commit, name)
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=comparison.root / "shop" / folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def refused_texts(comparison: Comparison, component: str) -> dict[str, str]:
    """The options that took a text with braces and now refuse it, as a template does. "" stands for all components."""
    root = comparison.root
    options = comparison.old.call("write_examples", str(root), "{urn:acme:orders}Order", component)
    assert options
    checks = {option: comparison.today.call("run_command", str(root / option), ["check"]) for option in options}
    refused = {option: text for option, (code, _, text, _) in checks.items() if code}
    return {
        option: text
        for option, text in refused.items()
        if comparison.old.call("run_command", str(root / option), ["check"])[0] == 0
    }


@pytest.mark.parametrize("commit", RELEASES)
@pytest.mark.soak(ci_step=len(RELEASES))
def test_an_option_that_took_a_text_with_braces_still_takes_it(comparison: Comparison) -> None:
    assert refused_texts(comparison, "") == {}


def test_the_comparison_finds_what_version_0_4_has_broken(open_release: Open, tmp_path: Path) -> None:
    (manual, old), (_, later) = map(open_release, RELEASES[:2])
    comparison = Comparison(old, later, tmp_path / "files")
    comparison.follow(blocks(manual / "docs/tasks/jobs/hl7-set-fields.md"))
    [(result, both)] = comparison.differences.items()
    assert result.endswith("(bodies: line end)")
    assert both.split() == ["was", "'FAILED'", "is", "'ok'"]
    assert list(refused_texts(comparison, "amqp")) == ["target amqp reply_to", "target amqp type"]
