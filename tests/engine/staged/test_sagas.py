"""Sagas: systems are asked one after the other; when one refuses, what was done is undone, whatever happens meanwhile
(R1, R20)."""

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
from esb.engine.store.staged.open_messages import stored_messages
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.short]
transient = { attempts = 3, first = "10s" }
[target.stock]
http = "POST http://127.0.0.1:1/stock"
retry = "short"
[target.unstock]
http = "DELETE http://127.0.0.1:1/stock/{header.undoes}"
retry = "short"
[target.bank]
http = "POST http://127.0.0.1:1/bank"
retry = "short"
[target.refund]
http = "POST http://127.0.0.1:1/refunds"
retry = "short"
[target.carrier]
http = "POST http://127.0.0.1:1/carrier"
retry = "short"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[route.r]
from = { http = "POST /r"REPLY }
do = [
  { read = "json" },
  { saga = [
      { ask = "stock", undo = "unstock" },
      { ask = "bank", undo = "refund", with = "{body.sum}" },
      { ask = "carrier" },
    ], into = "body.booked"MORE },
  BEHIND
  { write = "json" },
]
to = ["erp"]
"""
ORDER = '{"id": 7, "sum": 100}'
NAMES = ("stock", "bank", "carrier", "unstock", "refund")


def config_text(more: str = "", reply: str = "", behind: str = "") -> str:
    return CONFIG.replace("MORE", more).replace("REPLY", reply).replace("BEHIND", behind)


def output(**tree: Any) -> Reply:
    return Reply(status=200, body=json.dumps(tree).encode())


async def sent(bus: Harness) -> str:
    accepted = await bus.send("r", ORDER)
    await bus.settled()
    return accepted.id


def took(bus: Harness) -> dict[str, int]:
    """How often each system has taken something."""
    return {name: len(bus.targets[name].taken) for name in NAMES if bus.targets[name].taken}


@pytest.mark.slow
async def test_systems_are_asked_in_turn_and_each_request_sees_the_earlier_answers() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["stock"].answer("down", output(id="S1"))
        uid = await sent(bus)
        assert took(bus) == {}, "nobody is asked before the stock has answered"
        await bus.advance(20)
        assert took(bus) == {"stock": 1, "bank": 1, "carrier": 1}
        assert [item.id for name in NAMES[:3] for item in bus.targets[name].taken] == [
            f"{uid}.stock.2000", f"{uid}.bank.2001", f"{uid}.carrier.2002"
        ]  # fmt: skip
        assert (bus.targets["bank"].bodies, json.loads(bus.targets["carrier"].bodies[0])["booked"]) == (
            [b"100"], {"stock": {"id": "S1"}, "bank": None}
        )  # fmt: skip
        (order,) = (json.loads(body) for body in bus.targets["erp"].bodies)
        assert order["booked"] == {"stock": {"id": "S1"}, "bank": None, "carrier": None}
        assert await fate(bus, uid) == ("done", "")
        assert await balanced(bus)


async def test_finished_steps_are_undone_in_reverse_when_one_system_refuses() -> None:
    text = config_text().replace("/stock/{", "/stock/{body.booked.stock.id}/{")
    async with open_harness(text) as bus:
        undone: list[str] = []
        bus.targets["refund"].answer(lambda delivery: undone.append("refund") or output())
        bus.targets["unstock"].answer(lambda delivery: undone.append("unstock") or output())
        bus.targets["stock"].answer(output(id="S1"))
        bus.targets["carrier"].answer("409")
        uid = await sent(bus)
        assert undone == ["refund", "unstock"]
        assert await fate(bus, uid) == ("quarantined", "undone: carrier failed: status 409")
        (undo,) = bus.targets["unstock"].taken
        assert list(undo.values.values()) == [f"DELETE http://127.0.0.1:1/stock/S1/{uid}.stock.2000"], (
            "an undo names the delivery that it undoes"
        )
        assert bus.targets["erp"].received == []
        assert await held_items.found(bus.bus.store, "dead") == [], "the message itself waits for a person"
        assert await balanced(bus)


@pytest.mark.slow
async def test_a_step_with_an_unknown_outcome_is_undone_too() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["bank"].answer("timeout", "timeout", "timeout")
        uid = await sent(bus)
        await bus.advance(600)
        assert took(bus) == {"stock": 1, "refund": 1, "unstock": 1}
        assert (await fate(bus, uid))[1].startswith("undone: bank failed: ")
        assert await balanced(bus)


async def test_an_undo_that_fails_is_a_dead_letter_that_holds_up_no_other_and_can_be_sent_again() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["carrier"].answer("409")
        bus.targets["refund"].answer("400")
        uid = await sent(bus)
        assert took(bus) == {"stock": 1, "bank": 1, "unstock": 1}
        state, reason = await fate(bus, uid)
        assert (state, reason) == (
            "quarantined", "not all undone (refund: status 400): carrier failed: status 409"
        )  # fmt: skip
        (letter,) = await held_items.found(bus.bus.store, "dead")
        assert letter.id == f"{uid}.refund.2003"
        await held_items.release(bus.bus.store, "dead", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert took(bus)["refund"] == 1
        assert await fate(bus, uid) == (state, reason)
        assert await balanced(bus)


async def test_an_undo_that_cannot_be_made_is_reported_with_its_reason() -> None:
    async with open_harness(config_text().replace("/stock/{", "/stock/{body.booked.stock.id}/{")) as bus:
        bus.targets["bank"].answer("409")
        uid = await sent(bus)
        state, reason = await fate(bus, uid)
        assert state == "quarantined"
        assert reason.startswith("not all undone (unstock: the request cannot be sent: ")


@pytest.mark.slow
async def test_an_undo_is_retried_by_its_policy_after_the_requests_have_timed_out() -> None:
    async with open_harness(config_text(', timeout = "5s"')) as bus:
        bus.targets["bank"].answer("409")
        bus.targets["unstock"].answer("down for 15s")
        uid = await sent(bus)
        assert (await fate(bus, uid))[0] == "open"
        await bus.advance(60)
        assert took(bus)["unstock"] == 1
        assert await fate(bus, uid) == ("quarantined", "undone: bank failed: status 409")


async def test_a_target_that_does_not_answer_in_time_is_no_longer_waited_for() -> None:
    async with open_harness(config_text(', timeout = "5s"')) as bus:
        bus.targets["bank"].answer("down for 1h")
        uid = await sent(bus)
        await bus.advance(12)
        assert await fate(bus, uid) == ("quarantined", "undone: bank failed: no answer in time")
        assert took(bus) == {"stock": 1, "unstock": 1}, "the bank was never reached"
        assert await balanced(bus)


@pytest.mark.parametrize("dies_at", ["stock", "bank", "carrier", "refund", "unstock"])
@pytest.mark.slow
async def test_a_saga_goes_on_where_it_was_after_a_restart_and_does_nothing_twice_r20(
    dies_at: str, tmp_path: Path
) -> None:
    """The bus ends while a system is away; all others have been asked once, before or after."""
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, config_text(), {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets[dies_at].answer("down for 1h")
        bus.targets["carrier"].answer("409")
        uid = await sent(bus)
        before = took(bus)
        assert (await fate(bus, uid))[0] == "open"
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets["carrier"].answer("409")
        await bus.advance(60)
        after = took(bus)
        assert {name: before.get(name, 0) + after.get(name, 0) for name in (*before, *after)} == {
            "stock": 1, "bank": 1, "refund": 1, "unstock": 1
        }  # fmt: skip
        assert await fate(bus, uid) == ("quarantined", "undone: carrier failed: status 409")
        assert await balanced(bus)


@pytest.mark.slow
async def test_a_message_that_was_undone_and_is_released_begins_again_with_new_ids() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["bank"].answer("409", output(paid=True))
        uid = await sent(bus)
        assert (await fate(bus, uid))[0] == "quarantined"
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert await fate(bus, uid) == ("done", "")
        assert took(bus) == {"stock": 2, "bank": 1, "carrier": 1, "unstock": 1}
        assert len({item.id for item in bus.targets["stock"].taken}) == 2
        assert await balanced(bus)


async def test_finished_steps_are_not_repeated_when_a_later_one_fails_and_the_message_is_released() -> None:
    async with open_harness(config_text(behind="{ set = { \"body.x\" = 'body.missing' } },")) as bus:
        bus.targets["stock"].answer(output(id="S1"))
        uid = await sent(bus)
        assert (await fate(bus, uid))[0] == "quarantined"
        for _ in range(2):
            await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
            bus.bus.outbound.wake()
            await bus.settled()
        assert (await fate(bus, uid))[0] == "quarantined"
        assert took(bus) == {"stock": 1, "bank": 1, "carrier": 1}
        assert await balanced(bus)


async def test_a_sender_that_waits_learns_that_its_order_was_undone_r6() -> None:
    async with open_harness(config_text(reply=', reply = "200 after delivered"')) as bus:
        bus.targets["bank"].answer("409")
        accepted = await bus.send("r", ORDER)
        assert accepted.reply is not None
        assert (accepted.reply.status, json.loads(accepted.reply.body)["detail"]) == (
            502, "undone: bank failed: status 409"
        )  # fmt: skip


async def test_explain_shows_a_saga_by_its_stored_answers_r20() -> None:
    async with open_harness(config_text()) as bus:
        bus.targets["stock"].answer(output(id="S1"))
        bus.targets["carrier"].answer("409")
        uid = await sent(bus)
        store = bus.bus.store
        row = await store.query(lambda db: db.execute("SELECT id FROM message WHERE uid = ?", (uid,)).fetchone()[0])
        [message] = await store.read(stored_messages, [row], store.bodies.file)
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun:
            reported = await explain(rerun, message)
            assert (reported.state, reported.code, reported.reason) == (
                "quarantined",
                "M660",
                "undone: carrier failed: status 409",
            )
            other = await explain(rerun, example_message("r", b'{"id": 8, "sum": 1}', {}, 0.0))
            assert (other.state, other.reason) == ("unknown", "the reply of stock")
