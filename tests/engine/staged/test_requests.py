"""Steps that ask other systems: the message is committed first, and its requests are deliveries (R1, R20)."""

import asyncio
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.held_items import resend_deliveries
from support.message_outcomes import balanced, fate

from esb.admin.store.dead_letter_queries import Selection
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.explain import example_message, explain
from esb.dry_run.replan import open_replanner
from esb.engine.routing.probe_mark import ProbeMark
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.staged.open_messages import stored_messages
from esb.engine.store.staged.step_requests import RequestTurn
from esb.errors import Rejected, StoreError
from esb.message.message import Delivery
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming
from esb.plugin.targets import Reply
from esb.testing.harness import Harness, open_config_harness, open_harness, write_config

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[retry.short]
transient = { attempts = 3, first = "10s" }
[target.catalogue]
http = "GET http://127.0.0.1:1/products/{body}"
retry = "short"
[target.wms]
http = "POST http://127.0.0.1:1/stock"
retry = "short"
[target.erp]
http = "POST http://127.0.0.1:1/orders"
[route.r]
from = { http = "POST /r" }
do = [{ read = "json" }, STEP, { write = "json" }]
to = ["erp"]
"""
ENRICH = '{ enrich = "catalogue", with = "{body.sku}", into = "body.product"MORE }'
ASK = '{ ask = ["catalogue", "wms"], with = "{body.sku}", into = "body.told"MORE }'


def config_text(step: str, more: str = "") -> str:
    return CONFIG.replace("STEP", step.replace("MORE", more))


def output(**tree: Any) -> Reply:
    return Reply(status=200, body=json.dumps(tree).encode())


MANY = 10_000
"""So many messages come at the most while the first one is to go on; a few hundred do on a machine that is busy."""


async def sent(bus: Harness, **body: Any) -> str:
    accepted = await bus.send("r", json.dumps(body))
    await bus.settled()
    return accepted.id


def got(bus: Harness) -> list[Any]:
    return [json.loads(body) for body in bus.targets["erp"].bodies]


async def test_a_message_goes_on_with_what_another_system_has_answered_r20() -> None:
    async with open_harness(config_text(ENRICH)) as bus:
        bus.targets["catalogue"].answer(output(name="Bolt"))
        uid = await sent(bus, sku="A-1")
        assert got(bus) == [{"sku": "A-1", "product": {"name": "Bolt"}}]
        (asked,) = bus.targets["catalogue"].taken
        assert asked.id == f"{uid}.catalogue.2000"
        assert list(asked.values.values()) == ["GET http://127.0.0.1:1/products/A-1"]
        assert await fate(bus, uid) == ("done", "")
        assert await balanced(bus)
        rows = await bus.bus.store.query(lambda db: [row for (row,) in db.execute("SELECT id FROM delivery")])
        acted = await bus.bus.store.write(
            lambda transaction: resend_deliveries(transaction, rows, OperatorAction(what="replay"))
        )
        assert (len(rows), acted.count) == (2, 1), "a question is not sent again with the message"


@pytest.mark.slow
async def test_a_system_that_is_down_is_asked_again_by_its_retry_policy() -> None:
    async with open_harness(config_text(ENRICH)) as bus:
        bus.targets["catalogue"].answer("down", "down", output(name="Bolt"))
        uid = await sent(bus, sku="A-1")
        assert await fate(bus, uid) == ("open", "")
        await bus.advance(60)
        assert got(bus) == [{"sku": "A-1", "product": {"name": "Bolt"}}]


@pytest.mark.parametrize(
    ("answers", "more", "state", "bodies"),
    [
        ([Reply(status=404)], "", "quarantined", []),
        (["down"] * 3, "", "quarantined", []),
        ([Rejected("status 400")], "", "quarantined", []),
        (["ok"], "", "quarantined", []),
        ([Reply(status=404)], ', miss = "park"', "unmatched", []),
        ([Reply(status=404)], ', miss = "null"', "done", [{"sku": "A-1", "product": None}]),
        (["down"] * 3, ", miss = { name = 7 }", "done", [{"sku": "A-1", "product": {"name": 7}}]),
    ],
)
@pytest.mark.slow
async def test_a_failed_request_ends_and_leaves_nothing_waiting(
    answers: list[Any], more: str, state: str, bodies: list[Any]
) -> None:
    async with open_harness(config_text(ENRICH, more)) as bus:
        bus.targets["catalogue"].answer(*answers)
        uid = await sent(bus, sku="A-1")
        await bus.advance(600)
        found, reason = await fate(bus, uid)
        assert (found, got(bus)) == (state, bodies)
        assert ("catalogue: " in reason) == (state != "done")
        assert await balanced(bus)


async def test_an_answer_that_is_no_text_is_bad_data() -> None:
    async with open_harness(config_text(ENRICH)) as bus:
        bus.targets["catalogue"].answer(Reply(status=200, body=b"\xff\xd8", media_type="text/plain"))
        uid = await sent(bus, sku="A-1")
        state, reason = await fate(bus, uid)
        assert state == "quarantined"
        assert reason.startswith("a response of type text/plain is not UTF-8")


@pytest.mark.slow
async def test_a_message_that_is_released_asks_again() -> None:
    async with open_harness(config_text(ENRICH)) as bus:
        bus.targets["catalogue"].answer(Reply(status=404), output(name="Bolt"))
        uid = await sent(bus, sku="A-1")
        assert (await fate(bus, uid))[0] == "quarantined"
        await held_items.release(bus.bus.store, "quarantine", Selection(), OperatorAction(what="release"))
        bus.bus.outbound.wake()
        await bus.settled()
        assert got(bus) == [{"sku": "A-1", "product": {"name": "Bolt"}}]
        assert [item.id for item in bus.targets["catalogue"].taken] == [
            f"{uid}.catalogue.2000", f"{uid}.catalogue.2001"
        ]  # fmt: skip
        assert await balanced(bus)


@pytest.mark.slow
async def test_an_answer_is_cached_as_long_as_configured() -> None:
    more = ', cache = "10m", negative = "1m", miss = "null"'
    async with open_harness(config_text(ENRICH, more)) as bus:
        catalogue = bus.targets["catalogue"]
        catalogue.answer(output(n=1), Reply(status=404), output(n=2), output(n=3))
        for sku in ("A", "B", "A", "B"):
            await sent(bus, sku=sku)
        assert [item["product"] for item in got(bus)] == [{"n": 1}, None, {"n": 1}, None]
        await bus.advance(61)
        await sent(bus, sku="B")
        await bus.advance(600)
        await sent(bus, sku="A")
        assert [item["product"] for item in got(bus)[4:]] == [{"n": 2}, {"n": 3}]
        assert len(catalogue.taken) == 4


@pytest.mark.slow
async def test_a_cached_answer_is_dropped_when_its_target_changes() -> None:
    """A wrong address was mended: what the wrong system has said is not worth an hour more."""
    text = config_text(ENRICH.replace("catalogue", "wms"), ', cache = "1h"')
    async with open_harness(text) as bus:
        bus.targets["wms"].answer(output(n=1))
        await sent(bus, sku="A")
        await bus.apply_config(text.replace("/orders", "/orders/new"))
        await sent(bus, sku="A")
        bus.targets["wms"].answer(output(n=2))
        await bus.apply_config(text.replace("/stock", "/mended"))
        await sent(bus, sku="A")
        assert [item["product"] for item in got(bus)] == [{"n": 1}, {"n": 1}, {"n": 2}]


async def test_all_targets_are_asked_at_once_and_their_answers_are_joined() -> None:
    async with open_harness(config_text(ASK)) as bus:
        bus.targets["catalogue"].answer(output(a=1))
        bus.targets["wms"].answer("down", output(b=2))
        await sent(bus, sku="A-1")
        assert got(bus) == []
        await bus.advance(30)
        assert got(bus) == [{"sku": "A-1", "told": {"catalogue": {"a": 1}, "wms": {"b": 2}}}]
        assert bus.targets["wms"].taken[0].body == b'"A-1"'
        assert await balanced(bus)


async def test_the_first_answer_is_enough_where_the_configuration_says_so() -> None:
    async with open_harness(config_text(ASK, ', need = "first"')) as bus:
        bus.targets["catalogue"].answer("down for 1h")
        bus.targets["wms"].answer(output(b=2))
        await sent(bus, sku="A-1")
        assert got(bus) == [{"sku": "A-1", "told": {"wms": {"b": 2}}}]
        assert await balanced(bus)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("missing", "state", "reported"),
    [("error", "quarantined", []), ("null", "done", [{"catalogue": None, "wms": {"b": 2}}])],
)
async def test_a_target_that_does_not_answer_in_time_is_no_longer_waited_for(
    missing: str, state: str, reported: Any
) -> None:
    async with open_harness(config_text(ASK, f', timeout = "5s", missing = "{missing}"')) as bus:
        bus.targets["catalogue"].answer("down for 1h")
        bus.targets["wms"].answer(output(b=2))
        uid = await sent(bus, sku="A-1")
        assert (await fate(bus, uid))[0] == "open"
        await bus.advance(5.1)
        assert ((await fate(bus, uid))[0], [item["told"] for item in got(bus)]) == (state, reported)
        assert await balanced(bus)


async def test_a_second_request_may_use_the_first_answer() -> None:
    second = '{ enrich = "wms", with = "{body.product.place}", into = "body.left" }'
    async with open_harness(config_text(f"{ENRICH.replace('MORE', '')}, {second}")) as bus:
        bus.targets["catalogue"].answer(output(place="B7"))
        bus.targets["wms"].answer(Reply(status=200, body=b"12", media_type="text/plain"))
        await sent(bus, sku="A-1")
        assert got(bus) == [{"sku": "A-1", "product": {"place": "B7"}, "left": "12"}]
        assert bus.targets["wms"].taken[0].body == b'"B7"'


async def test_parts_of_a_split_ask_each_for_itself() -> None:
    async with open_harness(config_text(f'{{ split = "body" }}, {ENRICH.replace("MORE", "")}')) as bus:

        def answer(delivery: Delivery) -> Reply:
            return output(of=next(iter(delivery.values.values()))[-1])

        bus.targets["catalogue"].answer(answer, answer)
        await bus.send("r", '[{"sku": "A"}, {"sku": "B"}]')
        await bus.settled()
        assert sorted(item["product"]["of"] for item in got(bus)) == ["A", "B"]


@pytest.mark.slow
@pytest.mark.parametrize(("to", "asked"), [({"catalogue": "catalogue"}, 1), ({"catalogue": "wms"}, 0), ({}, 0)])
async def test_a_probe_sends_real_requests_to_the_targets_that_it_names(to: dict[str, str], asked: int) -> None:
    async with open_harness(config_text(ENRICH, ', miss = "null"')) as bus:
        bus.targets["catalogue"].answer(output(name="Bolt"))
        mark = ProbeMark(name="alive", to={**to, "erp": "erp"})
        await bus.settled()  # nothing is left that a start looks for
        accepted = await bus.bus.inbound.inject("r", Incoming(body=b'{"sku": "A"}'), mark)
        async with asyncio.timeout(60):
            while (await fate(bus, accepted.id))[0] == "open":
                await bus.settled()
        assert await fate(bus, accepted.id) == ("done", "")
        assert (len(bus.targets["catalogue"].taken), len(bus.targets["wms"].taken)) == (asked, 0)
        assert got(bus) == [{"sku": "A", "product": {"name": "Bolt"} if asked else None}]


async def test_a_request_is_skipped_when_its_if_is_false() -> None:
    async with open_harness(config_text(ENRICH, ", if = 'body.ask'")) as bus:
        await sent(bus, sku="A-1", ask=False)
        assert got(bus) == [{"sku": "A-1", "ask": False}]
        assert bus.targets["catalogue"].received == []


@pytest.mark.slow
async def test_an_answer_that_came_before_the_bus_ended_is_not_asked_for_again_r20(tmp_path: Path) -> None:
    registry, clock = load_plugins(), VirtualClock()
    loaded = load(write_config(tmp_path, config_text(ASK), {}), registry)
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets["catalogue"].answer(output(a=1))
        bus.targets["wms"].answer("down for 1h")
        await sent(bus, sku="A-1")
        assert got(bus) == []
    async with open_config_harness(loaded, registry, tmp_path, clock=clock) as bus:
        bus.targets["wms"].answer(output(b=2))
        await bus.advance(30)
        assert got(bus) == [{"sku": "A-1", "told": {"catalogue": {"a": 1}, "wms": {"b": 2}}}]
        assert bus.targets["catalogue"].received == []
        assert await balanced(bus)


async def test_explain_goes_by_the_answers_that_a_message_has_had_and_says_where_there_are_none_r20() -> None:
    async with open_harness(config_text(ENRICH)) as bus:
        bus.targets["catalogue"].answer(output(name="Bolt"))
        uid = await sent(bus, sku="A-1")
        store = bus.bus.store
        row = await store.query(lambda db: db.execute("SELECT id FROM message WHERE uid = ?", (uid,)).fetchone()[0])
        [message] = await store.read(stored_messages, [row], store.bodies.file)
        async with open_replanner(bus.bus.config, bus.bus.registry, bus.clock, bus.bus.watchdog) as rerun:
            reported = await explain(rerun, message)
            assert ("enrich", "catalogue answered") in [(line.name, line.text) for line in reported.lines]
            assert rerun.plan(message).deliveries[0].body.data == b'{"sku":"A-1","product":{"name":"Bolt"}}'  # type: ignore[union-attr]
            other = await explain(rerun, example_message("r", b'{"sku": "B"}', {}, 0.0))
            assert (other.state, other.reason) == ("unknown", "the reply of catalogue")
        assert len(bus.targets["catalogue"].received) == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("answer", "status", "body"), [(output(name="Bolt"), 200, {"order": 7}), (Reply(status=404), 502, None)]
)
async def test_a_sender_gets_the_outcome_of_its_message_after_the_requests_r6(
    answer: Reply, status: int, body: Any
) -> None:
    text = config_text(ENRICH).replace('"POST /r"', '"POST /r", reply = "from:erp"')
    async with open_harness(text) as bus:
        bus.targets["catalogue"].answer("down", answer)
        bus.targets["erp"].answer(output(order=7))
        sender = asyncio.ensure_future(bus.send("r", '{"sku": "A-1"}'))
        assert await bus.run_until_done(60, sender)
        reply = sender.result().reply
        assert reply is not None and reply.status == status
        assert body is None or json.loads(reply.body) == body


@pytest.mark.slow
async def test_a_message_with_its_answer_goes_on_though_new_ones_keep_coming() -> None:
    async with open_harness(config_text(ENRICH)) as bus:
        bus.targets["catalogue"].answer(*[output(name="Bolt")] * MANY)
        sent = 0
        while not bus.targets["erp"].received and sent < MANY:
            await asyncio.gather(*(bus.bus.inbound.inject("r", Incoming(body=b'{"sku": "A"}')) for _ in range(50)))
            sent += 50
        assert sent < MANY
        await bus.settled()
        assert len(got(bus)) == sent


@pytest.mark.slow
@pytest.mark.parametrize("page", [1, 64])
async def test_one_message_that_cannot_be_committed_holds_up_no_other(
    page: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither one whose body is gone from the disk, nor one that SQLite cannot take."""
    monkeypatch.setattr("esb.engine.staged.request_reply.PAGE_MESSAGES", page)
    async with open_harness(config_text(ENRICH)) as bus:
        bus.targets["catalogue"].answer(*[output(name="Bolt")] * 3)
        real = bus.bus.store.staged.save_requests

        async def some(turns: Sequence[RequestTurn]) -> Any:
            for progress in (turn.progress for turn in turns):
                body = progress.message.body or b""
                if b"gone" in body:
                    raise FileNotFoundError("its body")
                if b"odd" in body and progress.state == "open":
                    raise OverflowError("Python int too large to convert to SQLite INTEGER")
            return await real(turns)

        monkeypatch.setattr(bus.bus.store.staged, "save_requests", some)
        gone, odd, _ = await asyncio.gather(*(sent(bus, sku=sku) for sku in ("gone", "odd", "A-1")))
        await bus.advance(5)
        assert [item["sku"] for item in got(bus)] == ["A-1"]
        assert [(await fate(bus, uid))[0] for uid in (gone, odd)] == ["open", "quarantined"]


async def test_an_answer_is_not_forgotten_because_the_store_failed_just_then(monkeypatch: pytest.MonkeyPatch) -> None:
    """The other question may wait for ever."""
    async with open_harness(config_text(ASK, ', need = "first"')) as bus:
        bus.targets["wms"].answer("down", "down")
        bus.targets["catalogue"].answer(output(n=1))
        real, failed = bus.bus.store.staged.save_requests, []

        async def once(turns: Sequence[RequestTurn]) -> Any:
            if turns[0].progress.stage != turns[0].progress.message.stage and not failed:
                failed.append(turns)
                raise StoreError("the disk is full")
            return await real(turns)

        monkeypatch.setattr(bus.bus.store.staged, "save_requests", once)
        await bus.bus.pauses.pause("target", "wms", "repairs", by="test")
        await sent(bus, sku="A-1")
        await bus.advance(5)
        assert failed
        assert len(got(bus)) == 1
