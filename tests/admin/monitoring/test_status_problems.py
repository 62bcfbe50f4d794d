"""The page, the metrics and `esb status` name the same problems, and the terminal names each of them once."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from support.command_bus import CommandBus

from esb.admin.api.merge_responses import merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.messages.waiting_reasons import Halt, halt_json
from esb.admin.monitoring.incidents import list_incidents
from esb.admin.monitoring.status import read_status
from esb.cli import esb
from esb.cli.monitoring.status_problems import list_information, list_problems, needs_attention, next_command
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.wms]
memory = "wms"
[route.orders]
from = { memory = "orders" }
to = ["erp", "wms"]
[route.returns]
from = { memory = "returns" }
to = ["erp"]
"""


@pytest.fixture
async def status() -> AsyncIterator[Any]:
    async with open_harness(CONFIG) as harness:
        found = await read_status(create_control_bus(harness.bus), {})
    found["problems"] = []  # the harness pauses the sources
    for route in found["routes"]:
        route["paused"] = ""
    assert not needs_attention(found)
    yield found


def test_totals_that_do_not_balance_fail_the_command(status: Any) -> None:
    status["totals_balance"] = False
    assert list(list_problems(status)) == ["! the accounting does not balance"]
    assert (needs_attention(status), next_command(status)) == (True, "esb account")


@pytest.mark.parametrize(
    "kind", ["absent", "off", "table", "probed", "bus", "restore", "person", "window", "down", "queue", "broker"]
)
@pytest.mark.soak(ci_step=3)
def test_a_halt_fails_the_command_when_the_page_calls_it_a_problem(status: Any, kind: str) -> None:
    status["targets"][0] |= {"halt": halt_json("erp", Halt(kind, "the cause")), "paused": "the cause"}
    [incident] = list_incidents(status)
    is_problem = incident.severity != "paused"
    assert needs_attention(status) is is_problem
    assert ["the cause" in line for line in list_problems(status)] == [True] * is_problem


def test_a_count_that_two_workers_have_is_not_shown_as_their_total(status: Any) -> None:
    def respond(worker: int, count: int) -> MemberResponse:
        problem = {"component": "restore", "state": "down", "reason": f"{count} deliveries wait"}
        return MemberResponse(f"worker {worker}", 200, {"problems": [problem]})

    status |= merge_responses(find_endpoint("GET", "/status"), [respond(1, 15), respond(2, 15), respond(3, 9)])[1]
    assert list(list_problems(status)) == [
        "! restore is down at each of worker 1, worker 2: 15 deliveries wait",
        "! restore is down at worker 3: 9 deliveries wait",
    ]


def test_information_of_all_workers_is_one_folded_line_and_no_problem(status: Any) -> None:
    entry = {"component": "guess.orders", "title": "A time has no zone", "reason": "UTC", "command": "esb docs W481"}
    responses = [MemberResponse(name, 200, {"problems": [], "information": [entry]}) for name in ("a", "b")]
    status |= merge_responses(find_endpoint("GET", "/status"), responses)[1]
    assert list_information(status, False) == ["1 note for your information: esb status --all"]
    assert list_information(status, True) == ["note: A time has no zone: UTC (esb docs W481)"]
    assert (needs_attention(status), list_incidents(status)) == (False, [])


def test_a_cause_that_halts_all_targets_has_one_line(status: Any) -> None:
    status["problems"] = [{"component": "broker", "state": "down", "reason": "refused"}]
    for target in status["targets"]:
        target["halt"] = halt_json(target["name"], Halt("broker", "refused"))
    assert list(list_problems(status)) == ["! broker is down: refused"]


def test_a_target_that_is_down_and_fails_has_one_place_on_the_page(status: Any) -> None:
    halt = halt_json("erp", Halt("down", "no such host"))
    status["targets"][0] |= {"halt": halt, "failing": "D411 no answer", "works": False}
    assert [item.title for item in list_incidents(status)] == ["Target erp gets nothing"]


def test_a_stopped_route_has_one_line(status: Any) -> None:
    status["routes"][0]["stopped"] = "no plugin"
    for problems in ([], [{"component": "route.orders", "state": "down", "reason": "stopped: no plugin"}]):
        assert list(list_problems(status | {"problems": problems})) == ["! route.orders is down: stopped: no plugin"]


def test_a_restore_is_explained_once(tmp_path: Path) -> None:
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old, new = CommandBus(tmp_path / "old", CONFIG), CommandBus(tmp_path / "new", CONFIG)
    with old.running():
        old.json("backup", str(tmp_path / "copy"))
    new.json("restore", str(tmp_path / "copy"))
    with new.running():
        running = new.call("status").stdout
    for text in (running, new.call("status").stdout):
        assert text.count("may be repeated") == 1
        assert "paused until you resume the bus. Resume the bus: esb resume bus" in text
        assert text.count("after the restore") == 4


@pytest.mark.parametrize(
    ("typed", "right"),
    [
        ("-f shop/routes.toml status", "esb status -f shop/routes.toml"),
        ("--file=a.toml --json held list", "esb held list --file=a.toml --json"),
        ("--env test status --json", "esb status --json --env test"),
        ("-f a.toml", "esb COMMAND -f a.toml"),
    ],
)
def test_an_option_before_the_command_gets_the_right_order(typed: str, right: str) -> None:
    result = CliRunner().invoke(esb, typed.split(), prog_name="esb")
    assert result.exit_code == 2
    assert result.stderr.endswith(f"Options come after the command: {right}\n")


def test_a_misspelt_option_of_esb_itself_keeps_its_hint() -> None:
    result = CliRunner().invoke(esb, ["--versoin"], prog_name="esb")
    assert (result.exit_code, "--version" in result.stderr, "after the command" in result.stderr) == (2, True, False)


@pytest.mark.parametrize("kind", ["dead", "parked", "quarantine"])
def test_the_command_for_held_messages_can_be_typed(status: Any, kind: str) -> None:
    status["held"] = [{"name": "orders", kind: 1}]
    [incident] = list_incidents(status)
    assert CliRunner().invoke(esb, [*incident.command.split()[1:], "--help"]).exit_code == 0
