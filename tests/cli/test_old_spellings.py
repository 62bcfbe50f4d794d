"""A removed command, option or environment variable is refused with its replacement."""

import pytest
from click.testing import CliRunner

from esb.admin.request_parsing import selection_command
from esb.cli import esb


@pytest.mark.parametrize(
    ("line", "new"),
    [
        ("dead release --all", "esb held release --kind dead"),
        ("parked list", "esb held list --kind parked"),
        ("quarantine waive ID", "write esb held waive\n"),
        ("help dead", "esb held list --kind dead"),
        ("messages --table 0123abcd", "write --config-hash"),
        ("messages replay --table=0123abcd", "write --config-hash"),
    ],
)
def test_an_old_command_or_option_is_refused_with_the_new_one(line: str, new: str) -> None:
    result = CliRunner().invoke(esb, line.split())
    assert (result.exit_code, new in result.stderr) == (2, True)


@pytest.mark.parametrize("line", ["run", "check", "doctor", "eval 1", "plugin list"])
def test_no_command_ignores_the_old_environment_variable(line: str) -> None:
    result = CliRunner().invoke(esb, line.split(), env={"ESB_TABLE": "other.toml"})
    assert (result.exit_code, "rename it to ESB_CONFIG" in result.stderr) == (2, True)


@pytest.mark.parametrize(
    ("selection", "command"),
    [
        ({"kind": "dead"}, "esb held replay --kind dead --all"),
        ({"kind": "parked", "route": "orders"}, "esb held replay --kind parked --route orders"),
        ({"kind": "quarantine", "ids": ["m"]}, "esb held replay m"),
        ({"kind": "held"}, "esb held replay --all"),
        ({"kind": "delivered", "table": "0123abcd"}, "esb messages replay --config-hash 0123abcd"),
    ],
)
def test_a_suggested_command_has_the_present_spelling(selection: dict[str, object], command: str) -> None:
    assert selection_command(selection, "replay") == command
