"""The configurations, plugins and examples of the last release's manual give today what that release gives: the same
verdicts, and the same bytes at the targets. The manual and the release come out of git."""

import re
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
from support.releases import LAST_RELEASE, follow_upgrade_steps, unpack_source

pytestmark = pytest.mark.slow

MANUAL = ("README.md", "docs", "examples", "routes.toml")
SAMPLE = (
    "docs/tasks/jobs/edi-change-one-element.md",
    "docs/tasks/jobs/xml-orders-by-content.md",
    "docs/tasks/patterns/python-step.md",
    "docs/reference/errors/M290.md",
    "routes.toml",
    "examples/factory/run.py",
    "target",
)
"""The programs that CI runs. The others have the mark `soak`."""
COMMAND = r"^\$ esb (check|test( #|$)|plugin check|explain [a-z]|eval|convert|send [a-z])"
"""A page with such a line is a program."""
ILLUSTRATIONS = ("docs/reference/plugins/plugin-check.md",)
"""The only command is in a block of text, and names a file that the page does not have."""
SERVERS = {"docs/tasks/write-a-broker-adapter.md": pytest.mark.redis, "docs/tasks/openpgp.md": pytest.mark.gnupg}
MENDED: dict[str, tuple[str | tuple[str, ...], str]] = {}
"""The programs with another result: the beginning of the command, and the reason."""

Open = Callable[[str], tuple[Path, Release]]


def list_files(pattern: str, *paths: str) -> list[str]:
    """The files of the release that have this pattern. Without the history there is one, whose test is skipped."""
    command = ["git", "grep", "-lE", pattern, LAST_RELEASE, "--", *paths]
    found = subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout if shutil.which("git") else ""
    return [line.split(":", 1)[1] for line in found.splitlines()] or [SAMPLE[0]]


def list_pages() -> list[str]:
    return [name for name in list_files(COMMAND, "README.md", "docs") if name not in ILLUSTRATIONS]


def programs(names: list[str]) -> pytest.MarkDecorator:
    def marks(name: str) -> list[pytest.MarkDecorator]:
        servers = [SERVERS[name]] if name in SERVERS else []
        return servers if name in SAMPLE else [*servers, pytest.mark.soak]

    return pytest.mark.parametrize("name", [pytest.param(name, marks=marks(name)) for name in names])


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
def manual(open_release: Open) -> Path:
    return open_release(LAST_RELEASE)[0]


@pytest.fixture
def comparison(open_release: Open, today: Release, tmp_path: Path) -> Comparison:
    (tmp_path / "files").mkdir(mode=0o755)
    return Comparison(open_release(LAST_RELEASE)[1], today, tmp_path / "files")


def assert_same_results(comparison: Comparison, name: str) -> None:
    command, _ = MENDED.get(name, (None, ""))
    mended = [result for result in comparison.differences if command and result.startswith(command)]
    broken = [f"{result}\n{both}" for result, both in comparison.differences.items() if result not in mended]
    assert comparison.results, "no command was compared"
    assert not broken, "\n\n".join(broken)
    assert mended or not command, "the result is as it was: remove it from MENDED"


@programs(list_pages())
@pytest.mark.soak(ci_step=1)
def test_a_page_gives_the_results_of_its_release(name: str, manual: Path, comparison: Comparison) -> None:
    comparison.follow(blocks(manual / name))
    assert_same_results(comparison, name)


@programs(list_files("^esb = ", "examples/*/routes.toml", "routes.toml"))
def test_an_example_gives_the_results_of_its_release(name: str, manual: Path, comparison: Comparison) -> None:
    shutil.copytree(manual / "examples", comparison.root / "examples")
    shutil.copy(manual / "routes.toml", comparison.root)
    comparison.folder = Path(name).parent
    plugins = (manual / name).parent.glob("plugins/*.py")
    for line in ("esb check", "esb test", *(f"esb plugin check plugins/{file.name}" for file in plugins)):
        comparison.type(line)
    assert comparison.results[0]["exit code"] == 0
    assert_same_results(comparison, name)


@programs(list_files("^ESB = ", "examples/*/run.py"))
def test_the_script_of_an_example_accepts_what_a_bus_of_today_delivers(name: str, manual: Path) -> None:
    script = manual / name
    follow_upgrade_steps(script.parent)
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@programs(["target", "listener", "source", "codec", "step", "broker"])
def test_a_plugin_that_a_release_has_written_passes_its_check_and_its_tests(name: str, comparison: Comparison) -> None:
    for line in ("esb init shop", "cd shop", f"esb plugin new fax --kind {name}"):
        comparison.type(line)
    folder, plugin = ("esb-fax", "esb_fax") if name == "broker" else ("adapters", "fax.py")
    assert comparison.compare(f"esb plugin check {folder}/{plugin}")["exit code"] == 0
    assert_same_results(comparison, name)
    command = [sys.executable, "-m", "pytest", "-q"]
    done = subprocess.run(command, cwd=comparison.root / "shop" / folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def refused_texts(comparison: Comparison, component: str) -> dict[str, str]:
    """The options that took a text with braces and now refuse it, as a template does. "" stands for all components."""
    root = comparison.root
    options = comparison.old.call("write_examples", str(root), "{urn:acme:orders}Order", component)
    assert options
    checks = {option: comparison.today.call("run_command", str(root / option), ["check"]) for option in options}
    refused = {option: text for option, (code, _, text, _) in checks.items() if code and re.search(r" E\d{3} ", text)}
    return {
        option: text
        for option, text in refused.items()
        if comparison.old.call("run_command", str(root / option), ["check"])[0] == 0
    }


def test_an_option_that_took_a_text_with_braces_still_takes_it(comparison: Comparison) -> None:
    assert refused_texts(comparison, "") == {}


def test_the_comparison_finds_what_version_0_4_has_broken(open_release: Open, tmp_path: Path) -> None:
    (manual, old), (_, later) = map(open_release, ("c33cee51", "fb63c12d"))
    comparison = Comparison(old, later, tmp_path / "files")
    comparison.follow(blocks(manual / "docs/tasks/jobs/hl7-set-fields.md"))
    [(result, both)] = comparison.differences.items()
    assert result.endswith("(bodies: line end)")
    assert both.split() == ["was", "'FAILED'", "is", "'ok'"]
    assert list(refused_texts(comparison, "amqp")) == ["target amqp reply_to", "target amqp type"]
