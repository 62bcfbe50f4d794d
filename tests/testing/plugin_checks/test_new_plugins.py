"""A plugin from `esb plugin new` keeps every rule and passes its own test. A broken rule is named."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.dry_runs import run_command
from support.paths import ROOT

from esb.cli import esb
from esb.cli.plugin_templates import PLUGIN_KINDS
from esb.testing.plugin_checks.sources import NO_REDELIVERY
from esb.testing.plugin_checks.trial import NO_LOGIN, NO_SERVER

pytestmark = pytest.mark.slow


def create(folder: Path, kind: str, name: str = "mine") -> Path:
    code, output = run_command("plugin", "new", name, "--kind", kind, "--folder", str(folder))
    assert code == 0, output
    return folder / f"{name}.py"


def checked(folder: Path, kind: str, *changes: tuple[str, str]) -> tuple[int, list[dict[str, Any]]]:
    """The exit code and the findings for a new plugin after these changes."""
    path = create(folder, kind)
    for old, new in changes:
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))
    printed = CliRunner().invoke(esb, ["plugin", "check", str(path), "--json"])
    return printed.exit_code, json.loads(printed.stdout)["findings"]


@pytest.mark.parametrize("kind", PLUGIN_KINDS)
def test_a_new_plugin_keeps_every_rule(tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    code, findings = checked(tmp_path, kind)
    assert (code, [item for item in findings if not item["kept"]]) == (0, [])
    expected = {
        "source": ["its protocol has no acknowledgement", *[NO_REDELIVERY] * 3, NO_SERVER, NO_SERVER, NO_LOGIN],
        "target": [NO_SERVER, NO_LOGIN],
    }
    assert [item["said"] for item in findings if not item["tried"]] == expected.get(kind, [])


def test_the_tests_of_new_plugins_pass(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The test of the source rotates and replaces its file."""
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    monkeypatch.setenv("ESB_ENV", "prod")
    for kind in PLUGIN_KINDS:
        create(tmp_path, kind, f"my_{kind}")
    result = subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, capture_output=True, text=True)
    assert f"{len(PLUGIN_KINDS)} passed" in result.stdout, result.stdout


def test_nothing_is_written_when_one_of_the_files_exists(tmp_path: Path) -> None:
    (tmp_path / "test_mine.py").write_text("")
    code, _ = run_command("plugin", "new", "mine", "--folder", str(tmp_path))
    assert (code, (tmp_path / "mine.py").exists()) == (2, False)


@pytest.mark.parametrize(
    ("change", "rule", "printed"),
    [
        (("not isinstance(message.body, dict)", "not message.body['id']"), "with bytes gives messages", "(line 21)"),
        (("return [message.with", "return message or [message.with"), "with a tree gives messages", "not a sequence"),
        (("return [message", "message.body['id'] = 'other'\n        return [message"), "leaves the body", "other"),
        (('{ mine = "stamp" }', "{ mine = 7 }"), "its example is accepted", "7"),
    ],
)
def test_a_rule_that_a_step_breaks_is_named(tmp_path: Path, change: tuple[str, str], rule: str, printed: str) -> None:
    code, findings = checked(tmp_path, "step", change)
    assert code == 1
    assert [item for item in findings if not item["kept"] and rule in item["law"] and printed in item["said"]], findings


@pytest.mark.parametrize("name", ["ask", "saga", "loop"])
def test_steps_that_ask_and_those_with_steps_in_them_keep_every_law(name: str, tmp_path: Path) -> None:
    """The shipped steps under other names, as a third party would write them."""
    text = (ROOT / "plugins" / "steps" / f"{name}.py").read_text()
    for old, new in ((f'name="{name}"', 'name="mine"'), (f"{{ {name} = ", "{ mine = "), (f'("{name}",)', '("mine",)')):
        text = text.replace(old, new)
    (tmp_path / "mine.py").write_text(text)
    printed = CliRunner().invoke(esb, ["plugin", "check", str(tmp_path / "mine.py"), "--json"])
    assert printed.exit_code == 0, printed.output


def test_an_unmarked_hook_is_reported_and_not_skipped(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text("def esb_targets():\n    return []\n")
    printed = CliRunner().invoke(esb, ["plugin", "check", str(tmp_path / "mine.py")])
    assert printed.exit_code == 1
    assert "E134 esb_local.mine: esb_targets has no @hook above it, and would never be called" in printed.output


def test_a_file_without_a_hook_says_that_it_brings_nothing(tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text("def discount(message):\n    return message\n")
    printed = CliRunner().invoke(esb, ["plugin", "check", str(tmp_path / "mine.py")])
    assert (printed.exit_code, printed.stdout) == (0, "")
    assert "has no component to check" in printed.stderr


def test_a_function_of_the_project_is_checked_by_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("routes.toml").write_text("esb = 2\nbus.plugins = 'adapters'\n")
    Path("adapters").mkdir()
    plugin = "import esb\n@esb.hook\ndef esb_functions():\n    return {'other': repr, 'digit_sum': len}\n"
    Path("adapters/digits.py").write_text(plugin)
    code, output = run_command("plugin", "check", "function:digit_sum")
    assert code == 0, output
    assert "function digit_sum" in output
    assert "function other" not in output
