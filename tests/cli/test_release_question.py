"""At a terminal a release asks before it sends a write again, or a dead letter that would overwrite a newer value."""

from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from esb.admin.held.dead_letter_commands import show_held
from esb.admin.held.failed_deliveries import DeliveryTrial
from esb.cli import esb
from esb.cli.repair import dead_letters, release, selection
from esb.features.replay import planned_commands
from esb.message.part_names import NO_NAMES


@pytest.mark.parametrize(("answer", "sent", "status"), [("y\n", [["m.x"]], 0), ("\n", [], 1)])
def test_an_outdated_dead_letter_is_sent_only_after_a_yes(
    monkeypatch: pytest.MonkeyPatch, answer: str, sent: list[list[str]], status: int
) -> None:
    released = []

    def call_api(file: None, handler: object, request: dict[str, Any]) -> dict[str, Any]:
        if request.get("keep_newer", True):
            return {"released": 0, "warnings": ["overwrites"], "outdated": ["m.x"], "next": "esb status"}
        released.append(request["ids"])
        return {"released": 1, "warnings": [], "next": "esb status"}

    monkeypatch.setattr(release, "call_api", call_api)
    monkeypatch.setattr(release.os, "isatty", lambda number: True)
    result = CliRunner().invoke(esb, ["held", "release", "m.x"], input=answer)
    assert (released, result.exit_code) == (sent, status)
    assert result.output.index("! overwrites") < result.output.index("Send them")


@pytest.mark.parametrize(
    ("flags", "answer", "shown", "chosen"),
    [
        ([], "send\n", "amount: 400, was 901", [("send-changed", ["m.erp"])]),
        ([], "keep\n", "later steps use the corrected message", [("keep-answers", ["m.erp"])]),
        ([], "\n", "the old write is not undone", []),
        (["--from-start"], "y\n", "would repeat the write to crm m.crm", [("from-start", ["m.crm", "m.erp"])]),
        (["--from-start"], "\n", "would repeat the write to erp m.erp", []),
    ],
)
def test_a_choice_is_made_for_the_writes_that_were_shown(
    monkeypatch: pytest.MonkeyPatch, flags: list[str], answer: str, shown: str, chosen: list[Any]
) -> None:
    released, writes = [], [{"target": name, "id": f"m.{name}", "is_sure": True} for name in ("crm", "erp")]
    preview = {"writes": writes, "changed": [{**writes[1], "differences": ["amount: 400, was 901"]}]}

    def call_api(file: None, handler: object, request: dict[str, Any]) -> dict[str, Any]:
        if handler is show_held:
            return {"letters": [{"id": "m", "release": preview}], "after": None}
        if request.get("writes") == [] or not request.get("choice"):
            return {"released": 0, "undecided": [{"id": "m", "reason": "differs"}], "next": "esb status"}
        released.append((request["choice"], request["writes"]))
        return {"released": 1, "next": "esb status"}

    for module in (release, selection):
        monkeypatch.setattr(module, "call_api", call_api)
    monkeypatch.setattr(release.os, "isatty", lambda number: True)
    result = CliRunner().invoke(esb, ["held", "release", "m", *flags], input=answer)
    assert (released, result.exit_code) == (chosen, 0 if chosen else 1)
    assert shown in result.output.partition("]: ")[0]


@pytest.mark.parametrize(("answer", "count"), [("y\n", 1), ("\n", 0)])
def test_a_replay_asks_before_it_overwrites_a_newer_value(
    monkeypatch: pytest.MonkeyPatch, answer: str, count: int
) -> None:
    trial = DeliveryTrial(id="m.x", route="r", target="x", accepted_at=0, failure="400", verdict="passes")
    sent, outcome = [], {"replayed": 1, "had": 0, "failed": [], "open": [], "left": 0}
    config = SimpleNamespace(names=NO_NAMES)
    monkeypatch.setattr(planned_commands, "_try_deliveries", lambda *given: ([trial], 0, [], ["overwrites"], config))
    monkeypatch.setattr(planned_commands, "count_effects", lambda *given: [])
    monkeypatch.setattr(planned_commands, "call_api", lambda *given, **options: {"targets": [], "seen": ""})
    monkeypatch.setattr(planned_commands, "_send", lambda *given: sent.append(given) or (outcome, {}))
    monkeypatch.setattr(release.os, "isatty", lambda number: True)
    result = CliRunner().invoke(esb, ["held", "replay", "m.x", "--through", "now"], input=answer)
    assert (len(sent), result.exit_code) == (count, 1 - count)
    assert result.output.index("! overwrites") < result.output.index("Replay, and")


def test_a_message_that_is_quarantined_again_is_not_called_released(monkeypatch: pytest.MonkeyPatch) -> None:
    again = [{"id": "m", "kind": "quarantine", "reason": "it has kept an answer"}]
    monkeypatch.setattr(release, "call_api", lambda *given: {"released": 0, "held_again": again, "next": "esb status"})
    result = CliRunner().invoke(esb, ["held", "release", "m"])
    assert result.exit_code == 1
    assert "! m: it has kept an answer" in result.output
    assert "1 held again" in result.output
    assert "released" not in result.output


@pytest.mark.parametrize("command", ["held release", "held release --kind dead", "held waive --rule n --why agreed"])
def test_a_command_fails_for_an_item_that_is_held_again(monkeypatch, command):
    again = [{"id": "m", "kind": "dead", "reason": "refused"}]
    response = {"released": 1, "waived": 1, "left": 0, "held_again": again, "next": "esb status"}
    for module in (release, dead_letters):
        monkeypatch.setattr(module, "call_api", lambda *given: response)
    result = CliRunner().invoke(esb, [*command.split(), "m"])
    assert (result.exit_code, "1 held again" in result.stderr) == (1, True)


OUTDATED = {"released": 0, "outdated": ["m"], "next": "esb status"}


def test_the_flag_overwrite_insists_and_the_last_line_counts_all_that_stay(monkeypatch: pytest.MonkeyPatch) -> None:
    def call_api(file: None, handler: object, request: dict[str, Any]) -> dict[str, Any]:
        again = [{"id": "n", "kind": "dead", "reason": "refused"}]
        return {**OUTDATED, "held_again": again} if request["keep_newer"] else {"released": 1, "next": "esb"}

    monkeypatch.setattr(release, "call_api", call_api)
    result = CliRunner().invoke(esb, ["held", "release", "--all"])
    assert (result.exit_code, result.stderr[:26]) == (1, "1 held again; 1 left alone")
    assert CliRunner().invoke(esb, ["held", "release", "--all", "--overwrite"]).exit_code == 0


def test_a_yes_to_overwriting_keeps_the_choice_and_may_need_another(monkeypatch: pytest.MonkeyPatch) -> None:
    choices = []

    def call_api(file: None, handler: object, request: dict[str, Any]) -> dict[str, Any]:
        choices.append(request.get("choice"))
        undecided = {"released": 0, "undecided": [{"id": "m", "reason": "differs"}]}
        return OUTDATED if request.get("keep_newer", True) else undecided

    monkeypatch.setattr(release, "call_api", call_api)
    monkeypatch.setattr(release, "_read_previews", lambda *given: {})
    monkeypatch.setattr(release.os, "isatty", lambda number: True)
    result = CliRunner().invoke(esb, ["held", "release", "m", "--keep-answers"], input="y\nn\n")
    assert (result.exit_code, choices) == (1, ["keep-answers"] * 2)
