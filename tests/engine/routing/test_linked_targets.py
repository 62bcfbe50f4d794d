"""The steps of a target count however a message reaches it."""

from __future__ import annotations

import threading
from contextlib import nullcontext

import pytest
from msgspec import Struct

from esb import Component, hook
from esb.config.ways import steps_of
from esb.engine.routing.compiled_route import all_steps
from esb.testing.harness import open_harness

WAYS = {
    "to": 'do = [{ read = "json" }]\nto = ["erp", "shop"]',
    "copy": 'do = [{ read = "json" }, { tap = "erp" }]\nto = ["shop"]',
    "request": 'do = [{ read = "json" }, { enrich = "erp", with = "{body}", into = "local.x" }]\nto = ["shop"]',
}
FAILING = """{ set = { "body.n" = "body.none" } }"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    field: str


class BlockingStep:
    def apply(self, message):
        return [message.with_body({"id": threading.get_ident()})]

    @hook
    def esb_steps(self):
        return [
            Component(
                kind="step",
                name="thread",
                about="Names its thread",
                options=Options,
                main="field",
                open=lambda *_: nullcontext(self),
                example="",
                blocking=True,
            )
        ]


def config_text(way: str, erp: str, archive: str = "") -> str:
    return f"""esb = 2
defaults = {{ owner = "tests@example.org", strict = true }}
target.shop = {{ memory = "shop" }}
target.archive = {{ memory = "archive", do = [{archive}] }}
target.erp = {{ http = "POST http://127.0.0.1:9/", id_header = "Key", order_by = "{{body.id}}", do = [{erp}] }}
[route.r]
from = {{ memory = "in" }}
{WAYS[way]}
"""


@pytest.mark.parametrize("way", WAYS)
async def test_a_compiled_route_has_the_steps_and_the_order_of_its_targets_but_no_backlog_of_a_tap(way):
    async with open_harness(config_text(way, '{ tap = "archive" }', '{ write = "csv" }')) as harness:
        planner = harness.bus.planners.current("r")
        configured = steps_of(planner.spec, planner.doubts.warnings.config.targets)
        assert [step.spec.place for step in all_steps(planner.route)] == [step.place for step in configured]
        assert planner.route.is_ordered
        assert planner.route.targets == ({"shop"} if way == "copy" else {"shop", "erp"})


@pytest.mark.parametrize("way", WAYS)
async def test_a_blocking_step_of_a_target_runs_in_a_thread(way):
    async with open_harness(config_text(way, '{ thread = "id" }'), plugins=[BlockingStep()]) as harness:
        await harness.send("r", '{"id": 7}')
        await harness.settled()
        assert str(threading.get_ident()) not in harness.targets["erp"].bodies[0].decode()


@pytest.mark.parametrize("way", WAYS)
async def test_the_tap_of_a_target_sends_one_copy_also_in_a_circle(way):
    async with open_harness(config_text(way, '{ tap = "archive" }', '{ tap = "archive" }')) as harness:
        await harness.send("r", '{"id": 7}')
        await harness.settled()
        assert len(harness.targets["archive"].taken) == 1
        assert harness.bus.notices.list_open() == []


@pytest.mark.parametrize("way", WAYS)
async def test_a_lost_copy_is_a_problem_that_names_its_message_and_holds_nothing(way):
    async with open_harness(config_text(way, '{ tap = "archive" }', FAILING)) as harness:
        sent = await harness.send("r", '{"id": 7}')
        await harness.settled()
        [(notice, problem)] = harness.bus.notices.list_open()
        assert (notice.uid, notice.guess.is_information, problem.place) == (sent.id, False, "target.archive")
        assert len(harness.targets["erp"].taken) == 1


@pytest.mark.parametrize(
    ("step", "notices"), [('{ keep = "body.id > 9", reason = "small" }', 0), (FAILING[:-1] + ', bad = "drop" }', 1)]
)
async def test_a_copy_that_is_dropped_on_purpose_is_no_problem(step, notices):
    async with open_harness(config_text("copy", step)) as harness:
        await harness.send("r", '{"id": 7}')
        await harness.settled()
        assert [notice.guess.is_information for notice, _ in harness.bus.notices.list_open()] == [True] * notices
