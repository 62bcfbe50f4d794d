"""Routes that other routes call: the request is committed first, and a `reply` answers it also after a crash (R1,
R20)."""

import json
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.message_outcomes import balanced, fate

from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import open_replanner
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import Rejected
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.config_tests import restrict_to_routes
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.short]
transient = { attempts = 3, first = "10s" }
[target.crm]
http = "GET http://127.0.0.1:1/customers/{body}"
retry = "short"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[target.log]
http = "POST http://127.0.0.1:1/log"
[route.orders]
from = { http = "POST /r" }
do = [{ read = "json" }, STEP, { write = "json" }]
to = ["erp"]
[route.customer]
from = { route = true }
CALLED
"""
ENRICH = '{ enrich = "route:customer", with = "{body.customer}", into = "body.customer"MORE }'
PLAIN = """do = [{ read = "json" }, { reply = '{ {"id": body, "name": "ACME"} }' }]"""
ASKING = """do = [{ read = "json" }, { set = { "body.id" = "body.id" } }, { enrich = "crm", with = "{body.id}", into = "body.told" },
  { reply = "{body.told}" }]"""


def config_text(called: str = PLAIN, more: str = "", step: str = ENRICH) -> str:
    return CONFIG.replace("STEP", step.replace("MORE", more)).replace("CALLED", called)


async def sent(bus: Harness, **body: Any) -> str:
    accepted = await bus.send("orders", json.dumps(body))
    await bus.settled()
    return accepted.id


def got(bus: Harness) -> list[Any]:
    return [json.loads(body) for body in bus.targets["erp"].bodies]


async def test_a_route_answers_another_one_and_is_in_the_accounts() -> None:
    async with open_harness(config_text()) as bus:
        uid = await sent(bus, customer=7)
        assert got(bus) == [{"customer": {"id": 7, "name": "ACME"}}]
        assert await fate(bus, uid) == ("done", "")
        journey = await bus.bus.store.query(read_journey, uid)
        assert journey is not None
        assert [(item.route, item.made, item.state) for item in journey.handed] == [("customer", "call", "done")]
        assert [(item.target, item.state) for item in journey.deliveries] == [
            ("route:customer", "delivered"), ("erp", "delivered")
        ]  # fmt: skip
        assert await balanced(bus)


@pytest.mark.parametrize(
    ("called", "why"),
    [
        ('do = [{ keep = "false", reason = "closed today" }, { reply = "{body}" }]', "dropped: closed today"),
        ('do = [{ read = "xml" }, { reply = "{body}" }]', "quarantined: "),
        (
            """cases = [{ name = "none", when = 'raw == b"x"', do = [{ reply = "{raw}" }], to = ["log"] }]""",
            "unmatched: no case is true",
        ),
        ('do = [{ reply = "{raw}", if = "false" }]\nto = ["log"]', "it ended without a reply"),
        ('do = [{ reply = "{raw}" }, { read = "xml" }]', "quarantined: "),
    ],
)
@pytest.mark.slow
async def test_a_route_that_ends_without_a_reply_says_so_at_once(called: str, why: str) -> None:
    async with open_harness(config_text(called)) as bus:
        uid = await sent(bus, customer=7)
        state, reason = await fate(bus, uid)
        assert (state, got(bus)) == ("quarantined", [])
        assert reason.startswith("route:customer: it ended without a reply")
        assert why in reason
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_a_called_route_asks_others_itself() -> None:
    async with open_harness(config_text(ASKING)) as bus:
        bus.targets["crm"].answer("down", Reply(status=200, body=b'{"name": "ACME"}'))
        uid = await sent(bus, customer={"id": 7})
        assert (await fate(bus, uid))[0] == "open"
        await bus.advance(30)
        assert got(bus) == [{"customer": {"name": "ACME"}}]
        assert await balanced(bus)


@pytest.mark.slow
async def test_a_restart_in_the_middle_of_a_call_loses_neither_request_nor_answer_r1(tmp_path: Path) -> None:
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, config_text(ASKING), {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets["crm"].answer("down for 1h")
        uid = await sent(bus, customer={"id": 7})
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets["crm"].answer(Reply(status=200, body=b'{"name": "ACME"}'))
        await bus.advance(60)
        assert got(bus) == [{"customer": {"name": "ACME"}}]
        assert await fate(bus, uid) == ("done", "")
        assert len(bus.targets["crm"].taken) == 1
        assert await balanced(bus)


@pytest.mark.slow
async def test_a_reply_that_comes_too_late_goes_to_nobody_and_its_message_says_so() -> None:
    ask = '{ ask = ["route:customer"], with = "{body.customer}", timeout = "5s", missing = "null", into = "body.told" }'
    async with open_harness(config_text(ASKING, step=ask)) as bus:
        bus.targets["crm"].answer("down", Reply(status=200, body=b'{"name": "ACME"}'))
        uid = await sent(bus, customer={"id": 7})
        await bus.advance(6)
        assert got(bus) == [{"customer": {"id": 7}, "told": {"route:customer": None}}]
        await bus.advance(60)
        journey = await bus.bus.store.query(read_journey, uid)
        assert journey is not None
        assert [(item.state, item.reason) for item in journey.handed] == [
            ("done", "late: no caller waits for its reply")
        ]
        assert len(got(bus)) == 1
        assert await balanced(bus)


@pytest.mark.slow
async def test_the_reply_of_a_route_is_cached_as_long_as_configured() -> None:
    more = ', cache = "10m", negative = "1m", miss = "null"'
    called = """do = [{ read = "json" }, { reply = "{body}", status = 404, if = "body == 9" }, { reply = "{body}" }]
to = ["log"]"""
    async with open_harness(config_text(called, more)) as bus:
        for customer in (7, 9, 7, 9):
            await sent(bus, customer=customer)
        assert [item["customer"] for item in got(bus)] == [7, None, 7, None]
        assert len(bus.targets["log"].taken) == 2
        await bus.advance(61)
        await sent(bus, customer=9)
        assert len(bus.targets["log"].taken) == 3
        assert await balanced(bus)


async def test_a_reply_may_stand_in_a_route_that_the_called_one_leads_to_or_behind_parts_that_come_together() -> None:
    called = """do = [{ read = "json" }, { split = "body" }, { set = { "body.n" = "body.n * 2" } },
  { gather = "split", into = "list" }, { write = "json" }]
to = ["route:last"]
[route.last]
from = { route = true }
do = [{ read = "json" }, { reply = "{body.map(item, item.n)}" }]"""
    async with open_harness(config_text(called)) as bus:
        uid = await sent(bus, customer=[{"n": 1}, {"n": 2}])
        assert got(bus) == [{"customer": [2, 4]}], await fate(bus, uid)
        assert await balanced(bus)


async def test_a_message_that_is_released_calls_again() -> None:
    async with open_harness(config_text(ASKING)) as bus:
        bus.targets["crm"].answer(Reply(status=404), Reply(status=200, body=b'{"name": "ACME"}'))
        uid = await sent(bus, customer={"id": 7})
        assert (await fate(bus, uid))[0] == "quarantined"
        await held_items.release(bus.bus.store, "quarantine", Selection(route="orders"), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert got(bus) == [{"customer": {"name": "ACME"}}]


@pytest.mark.slow
async def test_explain_shows_the_answer_of_a_called_route_that_makes_no_request_r20() -> None:
    async with open_harness(config_text()) as bus:
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun:
            reported = await explain(rerun, example_message("orders", b'{"customer": 7}', {}, 0.0))
        assert ("enrich", "route:customer answered") in [(line.name, line.text) for line in reported.lines]
        assert reported.state == "open"
    async with open_harness(config_text(ASKING)) as bus:
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun:
            reported = await explain(rerun, example_message("orders", b'{"customer": {"id": 7}}', {}, 0.0))
        assert (reported.state, reported.reason) == ("unknown", "the reply of route:customer")


async def test_a_called_route_is_part_of_the_test_of_its_callers(tmp_path: Path) -> None:
    whole = load(write_config(tmp_path, config_text(ASKING), {}), load_plugins())
    part = restrict_to_routes(whole, ["orders"])
    assert (set(part.routes), set(part.targets)) == ({"orders", "customer"}, {"erp", "crm"})


@pytest.mark.parametrize("hop", ["", "route:last"])
@pytest.mark.slow
async def test_a_called_route_may_answer_with_what_a_target_says_to_it(hop: str) -> None:
    called = f"""to = ["{hop or "crm"}"]
[route.last]
from = {{ route = true }}
to = ["crm"]"""
    text = config_text(called).replace(
        "from = { route = true }\nto", 'from = { route = true, reply = "from:crm" }\nto', 1
    )
    async with open_harness(text) as bus:
        bus.targets["crm"].answer("down", Reply(status=200, body=b'{"name": "ACME"}'), Rejected("status 400"))
        await sent(bus, customer=7)
        await bus.advance(15)
        assert got(bus) == [{"customer": {"name": "ACME"}}]
        uid = await sent(bus, customer=8)
        state, reason = await fate(bus, uid)
        assert (state, reason) == ("quarantined", "route:customer: dead: status 400")
        bus.targets["crm"].answer("down for 5m")
        await sent(bus, customer=9)
        await bus.advance(700)
        assert len(bus.targets["crm"].taken) == 1, "what nobody waits for any more is not sent"
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_the_answer_to_a_called_route_may_come_later_and_by_itself(tmp_path: Path) -> None:
    called = """to = ["log"]
[route.told]
from = { http = "POST /told" }
do = [{ read = "json" }, { answers = "{body.about}", with = "{body.name}" }]"""
    text = config_text(called).replace(
        "from = { route = true }", 'from = { route = true, reply = { from = "route:told", timeout = "1m" } }'
    )
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, text, {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        uid = await sent(bus, customer=7)
        about = bus.targets["log"].taken[0].id
        assert (await fate(bus, uid))[0] == "open"
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        await bus.send("told", json.dumps({"about": about, "name": "ACME"}))
        await bus.settled()
        assert got(bus) == [{"customer": "ACME"}]
        late = await sent(bus, customer=8)
        await bus.advance(61)
        assert await fate(bus, late) == ("quarantined", "route:customer: no answer in time")
        answer = await bus.send("told", json.dumps({"about": bus.targets["log"].taken[0].id, "name": "ACME"}))
        await bus.settled()
        state, reason = await fate(bus, answer.id)
        assert (state, reason[:20]) == ("unmatched", "late: the sender of ")
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_calls_go_on_after_a_reload_r11() -> None:
    """The question waits by the configuration of its message; the answer of a target is heard by the new one."""
    text = config_text('to = ["crm"]').replace("from = { route = true }", 'from = { route = true, reply = "from:crm" }')
    async with open_harness(text) as bus:
        bus.targets["crm"].answer("down", Reply(status=200, body=b'{"name": "ACME"}'))
        await sent(bus, customer=7)
        await bus.apply_config(text.replace("tests@", "others@"))
        await bus.advance(20)
        assert got(bus) == [{"customer": {"name": "ACME"}}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answers", "ends"),
    [
        ([Rejected("status 400"), "down", Reply(status=200, body=b'"ACME"')], "done"),
        ([Rejected("status 400"), Rejected("status 422")], "quarantined"),
    ],
)
async def test_a_caller_waits_while_one_part_of_its_request_may_still_be_answered(answers: Any, ends: str) -> None:
    called = """to = ["route:parts"]
[route.parts]
from = { route = true }
do = [{ read = "json" }, { split = "body" }, { write = "json" }]
to = ["log"]"""
    text = config_text(called).replace(
        "[route.customer]\nfrom = { route = true }", '[route.customer]\nfrom = { route = true, reply = "from:log" }'
    )
    async with open_harness(text) as bus:
        bus.targets["log"].answer(*answers)
        uid = await sent(bus, customer=[1, 2])
        await bus.advance(20)
        assert (await fate(bus, uid))[0] == ends
        assert await balanced(bus)
