"""`esb report` counts a period, ranks causes and targets, and says what the store no longer knows."""

import json
import re
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from support.merging import merged

from esb import Incoming
from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest
from esb.admin.store_access import writable_access
from esb.cli import esb
from esb.engine.routing.probe_mark import ProbeMark
from esb.errors import Rejected
from esb.features.alerts.records import AlertFinding, AlertIncident, save_incidents
from esb.features.report.endpoints import report_period
from esb.features.report.period_figures import period_start
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
retain = { body = "1h", journey = "2h" }
[retry.patient]
transient = { first = "10s", factor = 1, jitter = "0%" }
[target.erp]
memory = "erp"
[target.bank]
memory = "bank"
[route.orders]
from = { memory = "in" }
do = [{ read = "json" }]
cases = [
  { name = "huge", when = "body.total > 9000", park = "too much" },
  { name = "big", when = "body.total > 100", to = ["bank"] },
  { name = "small", otherwise = true, to = ["erp"] },
]
"""
Printer = Callable[[Any], list[str]]


@pytest.fixture
def printed(monkeypatch: pytest.MonkeyPatch) -> Printer:
    def print_report(response: Any) -> list[str]:
        monkeypatch.setattr("esb.features.report.commands.call_api", lambda *request: response)
        output = CliRunner().invoke(esb, ["report"], catch_exceptions=False)
        return [" ".join(line.split()) for line in output.output.splitlines()]

    return print_report


async def report(bus: Harness, since: str = "7d") -> Any:
    control = ControlBus(bus.bus.config, writable_access(bus.bus.store), bus.bus)
    return json.loads(json.dumps(await report_period(control, {"since": since})))


async def fill(bus: Harness) -> None:
    """One order waits 20 s for the bank, one is dead, one is delivered at once, and one is quarantined."""
    bus.targets["bank"].answer("down", "down")
    bus.targets["erp"].answer(Rejected("no", code="D440"))
    for body in ('{"total": 500}', '{"total": 1}', '{"total": 2}', "garbage"):
        await bus.send("orders", body)
        await bus.settled()
    await bus.advance(60)


async def test_the_report_has_volume_causes_by_cost_slow_targets_and_unused_cases(printed: Printer):
    async with open_harness(CONFIG) as bus:
        await fill(bus)
        lines = printed(await report(bus))
    assert "orders 4 0 0 0 1 0 1 0 0 50 %" in lines
    assert {"erp 2 1 0 1 0 0", "bank 1 1 0 0 0 0"} <= set(lines)
    assert lines[lines.index("at time lost affected attempts held cause") + 2 :][:2] == [
        "target.erp 1 min 1 1 1 D440 the target refuses the message",
        "target.bank 20 s 1 2 0 D411 the target is not reachable",
    ]
    assert any(re.fullmatch(r"route.orders 1 min 1 0 1 M\d+ .+ \(quarantined: body\)", line) for line in lines)
    assert lines[lines.index("target mean 95 % slowest") + 1] == "bank 20 s within 30 s within 30 s"
    assert lines[-2:] == ["route case among", "orders huge 4 messages"]
    assert lines[1].startswith("! the store has no message from before ")


@pytest.mark.slow
async def test_earlier_messages_and_probes_do_not_count():
    async with open_harness(CONFIG.replace('"2h"', '"2d"')) as bus:
        await fill(bus)
        await bus.advance(3 * 3600)
        await bus.bus.inbound.inject(
            "orders", Incoming(body=b'{"total": 500}', caller="esb-probe alive 1"), ProbeMark(name="alive")
        )
        await bus.send("orders", '{"total": 1}')
        await bus.settled()
        found = await report(bus, "1h")
    assert {key: count for key, count in found["routes"][0].items() if count} == {"name": "orders", "accepted": 1}
    assert [(item["planned"], item["waiting"], item["dropped"]) for item in found["targets"]] == [(1, 0, 0), (0, 0, 0)]
    assert (found["causes"], [item["hits"] for item in found["cases"]]) == ([], [0, 0, 1])


@pytest.mark.slow
async def test_deleted_messages_stay_in_the_counts_and_the_report_says_what_it_cannot_know(printed: Printer):
    async with open_harness(CONFIG) as bus:
        await fill(bus)
        await bus.advance(3 * 3600)
        for _ in ("bodies", "journeys"):
            await bus.bus.store.maintenance.run({"orders": bus.bus.config.defaults.retain})
        lines = printed(await report(bus))
    assert "orders 4 0 0 0 1 0 1 0 0 50 %" in lines
    assert lines[2].startswith("! 2 messages of this period, deleted by retain")
    assert "orders big 2 messages; unknown for 2 deleted" in lines


@pytest.mark.slow
async def test_the_reports_of_two_nodes_add_up(printed: Printer):
    async with open_harness(CONFIG) as one, open_harness(CONFIG) as other:
        await fill(one)
        for body in ('{"total": 500}', '{"total": 9999}'):
            await other.send("orders", body)
        await other.settled()
        lines = printed(merged("/report", [await report(one), await report(other)]))
    assert {"orders 6 0 0 0 1 1 1 0 0 50 %", "bank 10 s within 30 s within 30 s", "Cases never hit: none"} <= set(lines)


async def test_an_empty_store_and_a_wrong_time_are_named(printed: Printer):
    async with open_harness(CONFIG) as bus:
        assert "! the store has never had a message" in printed(await report(bus, "99999w"))
        for since, reported in (("yesterday", "or a duration such as 24h"), ("2999-01-01", "in the future")):
            with pytest.raises(BadRequest, match=reported):
                await report(bus, since)


def test_a_period_begins_at_a_full_day_where_the_accounting_has_no_hours():
    day = 86_400
    assert [period_start(500 * day + 9000, now * day) for now in (510, 700)] == [500 * day + 7200, 500 * day]


async def test_a_period_is_compared_with_the_one_before(printed: Printer):
    async with open_harness(CONFIG) as bus:
        for count in (7, 4, 5):
            bus.clock.advance(30 * 3600)
            for _ in range(count):
                await bus.send("orders", '{"total": 2}')
            await bus.send("orders", "garbage")
            await bus.settled()
        lines = printed(await report(bus, "24h"))
    assert {"accepted 6 5 +20%", "delivered 5 4 +25%", "route.orders failed 1 1 +0%"} <= set(lines)
    assert "Incidents (no [alert] is configured): none" in lines


async def test_incidents_count_once_for_all_workers_with_their_time_to_resolve(printed: Printer):
    async with open_harness(CONFIG) as bus:
        now, worst = (
            bus.clock.now(),
            AlertFinding(alert="a", subject="target.erp", kind="down", title="down", command=""),
        )
        hours = {"old": (90, 89), "before": (40, 36), "short": (9, 8), "long": (7, 4), "open": (1, None)}
        incidents = {
            name: msgspec.json.encode(
                AlertIncident(
                    id=name, opened=now - begin * 3600, revised=0, worst=worst, resolved=end and now - end * 3600
                )
            )
            for name, (begin, end) in hours.items()
        }
        await bus.bus.store.write(partial(save_incidents, incidents=incidents))
        response = await report(bus, "24h")
    lines = printed(merged("/report", [response, response]))
    assert [line.split(" ", 2)[2] for line in lines if line.startswith("target.erp")] == [
        "still open down", "3 h down", "1 h down",
    ]  # fmt: skip
    assert {"incidents 3 1 +200%", "mean time to resolve 2 h 4 h -50%"} <= set(lines)
