"""The steps of a target count however a message reaches it."""

import threading
from contextlib import nullcontext
from functools import partial

import pytest
from msgspec import Struct

from esb import Component, hook
from esb.config.ways import steps_of
from esb.engine.routing.compiled_route import all_steps
from esb.engine.routing.guesses.guess_settings import hash_settings
from esb.errors import Busy
from esb.message.guesses import WORK, Work, call_with, note_guess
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
defaults = {{ owner = "tests@example.org" }}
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
        assert planner.route.reached_targets == {"shop", "erp", "archive"}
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
async def test_a_failed_copy_is_a_dead_letter_and_holds_nothing(way):
    async with open_harness(config_text(way, '{ tap = "archive" }', FAILING)) as harness:
        await harness.send("r", '{"id": 7}')
        await harness.settled()
        assert await list_dead_copies(harness) == ["the copy for archive cannot be made"]
        assert len(harness.targets["erp"].taken) == 1


@pytest.mark.parametrize("step", ['{ keep = "body.id > 9", reason = "small" }', FAILING[:-1] + ', bad = "drop" }'])
async def test_a_copy_that_is_dropped_on_purpose_is_no_problem(step):
    async with open_harness(config_text("copy", step)) as harness:
        await harness.send("r", '{"id": 7}')
        await harness.settled()
        assert (await list_dead_copies(harness), harness.bus.notices.list_open()) == ([], [])


async def list_dead_copies(harness):
    query = "SELECT reason FROM message WHERE made = 'tap' AND state = 'dead'"
    rows = await harness.bus.store.read(lambda db: db.execute(query).fetchall())
    return [reason.partition(":")[0] for (reason,) in rows]


def asking_behind(to: str, options: str) -> str:
    """The route `next` asks a target whose backlog the route `fill` can fill with one message."""
    return f"""esb = 2
defaults.owner = "tests@example.org"
target.shop = {{ memory = "shop", dead_letters = "route:next" }}
target.out = {{ memory = "out" }}
target.crm = {{ http = "GET http://127.0.0.1:9/", backlog = {{ rows = 1 }}, paused = "moves" }}
route.fill = {{ from = {{ memory = "fill" }}, to = ["crm"] }}
route.r = {{ from = {{ memory = "in" }}, to = ["{to}"] }}
[route.next]
from = {{ route = true }}
do = [{{ read = "json" }}, {{ enrich = "crm", with = "7", into = "local.x"{options} }}]
to = ["out"]
"""


@pytest.mark.parametrize(
    ("to", "options", "is_refused"),
    [
        ("route:next", "", True),
        ("route:next", ', cache = "1h"', False),
        ("route:next", ', if = "body.id > 9"', False),
        ("route:next", ', miss = "null"', False),
        ("shop", "", False),
    ],
)
async def test_the_full_backlog_behind_another_route_refuses_if_each_message_asks(to, options, is_refused):
    async with open_harness(asking_behind(to, options)) as harness:
        await harness.send("fill", "{}")
        with pytest.raises(Busy) if is_refused else nullcontext():
            await harness.send("r", '{"id": 7}')


async def test_a_changed_publisher_does_not_end_the_notice_of_a_target_behind_its_topic():
    text = config_text("to", "").replace('memory = "in"', 'topic = "sold"')
    text += '[route.publisher]\nfrom = { memory = "in" }\ndo = [{ log = "old" }]\nto = ["topic:sold"]\n'
    async with open_harness(text) as harness:
        bus = harness.bus
        work = Work(bus.planners.current("r").route.report_guess, place=("target", "erp"))
        call_with(WORK, work, partial(note_guess, "a guess", "a remedy", "body.id", is_notice=True))
        await harness.settled()
        [(notice, _)] = bus.notices.list_open()
        settings = hash_settings(notice, bus.config)
        await harness.apply_config(text.replace('"old"', '"new"'))
        assert len(bus.notices.list_open()) == 1
        assert hash_settings(notice, bus.config) == settings


@pytest.mark.parametrize("way", WAYS)
async def test_a_field_that_the_contract_of_a_target_hides_is_masked_and_is_delivered_unchanged(way):
    files = {"contracts/order@1.json": '{"properties": {"pin": {"type": "string", "x-class": "secret"}}}'}
    async with open_harness(config_text(way, '{ check = "order@1" }'), files=files) as harness:
        await harness.send("r", '{"id": 7, "pin": "x4711"}')
        await harness.settled()
        assert b"x4711" in harness.targets["erp"].bodies[0]
        assert "x4711" not in str(harness.bus.planners.current("r").route.mask.tree({"pin": "x4711"}))
