"""Events are kept for their subscribers: each gets every one once and in order, whenever it comes."""

import asyncio
import json
from collections.abc import Sequence
from pathlib import Path

import pytest
from support.kills_after_commits import deaths, taken
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_trace import trace_message
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.status import read_status
from esb.admin.operation.topics import list_topics, replay_subscription
from esb.admin.request_parsing import UnknownName
from esb.clock import VirtualClock
from esb.config.sections.topics import retention_by_name
from esb.engine import reload as changing
from esb.engine.ingress.source_runner import SourceState
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.testing.harness import Harness, open_config_harness, open_harness

BEGIN = (
    'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.erp]\nmemory = "erp"\n[target.bank]\nmemory = "bank"\n'
)
ORDERS = '[route.orders]\nfrom = { memory = "in" }\nto = ["topic:order.created"]\n'
BILLING = '[route.billing]\nfrom = { topic = "order.*" }\nto = ["bank"]\n'
SHIPPING = '[route.shipping]\nfrom = { topic = "order.created", start = "earliest" }\nto = ["erp"]\n'


BOTH = ["bank", "erp"]


async def send_all(bus: Harness) -> None:
    """Each with a claim: a source that had no answer reads its message again (R2)."""
    for number in range(8):
        await bus.send("orders", str(number), source_id=str(number))


async def events(bus: Harness) -> list[bytes]:
    """The bodies of those that are kept."""
    query = "SELECT data FROM event e JOIN message m ON m.id = e.message JOIN body b ON b.id = m.body ORDER BY seq"
    return [data for (data,) in await bus.bus.store.query(lambda db: db.execute(query).fetchall())]


async def state_of(bus: Harness, uid: str) -> tuple[str, str]:
    found = await bus.bus.store.read(message_state, uid)
    assert found is not None
    return found.state, found.reason


async def test_every_subscriber_gets_what_a_route_publishes() -> None:
    async with open_harness(BEGIN + ORDERS + BILLING + SHIPPING) as bus:
        sent = [await bus.send("orders", f"order {number}") for number in range(3)]
        await bus.settled()
        assert bus.targets["bank"].bodies == bus.targets["erp"].bodies == [b"order 0", b"order 1", b"order 2"]
        assert await state_of(bus, sent[0].id) == ("done", "")
        assert (await bus.bus.store.query(check_accounting_now)).balanced
        assert await bus.bus.store.query(lambda db: db.execute("SELECT count(*) FROM ledger").fetchone()) == (0,)


async def test_a_subscriber_that_is_added_gets_what_was_published_before_it_was_there(tmp_path: Path) -> None:
    async with open_harness(BEGIN + ORDERS, folder=tmp_path) as bus:
        await bus.send("orders", "early")
        await bus.apply_config(BEGIN + ORDERS + BILLING + SHIPPING)
        await bus.settled()
        await bus.send("orders", "late")
        await bus.settled()
        assert bus.targets["erp"].bodies == [b"early", b"late"]
        assert bus.targets["bank"].bodies == [b"late"]


async def test_a_subscriber_that_is_off_falls_behind_and_goes_on_where_it_stood(tmp_path: Path) -> None:
    async with open_harness(BEGIN + ORDERS + BILLING, folder=tmp_path) as bus:
        await bus.send("orders", "one")
        await bus.settled()
        await bus.apply_config(BEGIN + ORDERS + BILLING + 'off = "the ledger is closed"\n')
        await bus.send("orders", "two")
        await bus.settled()
        assert bus.targets["bank"].bodies == [b"one"]
        await bus.apply_config(BEGIN + ORDERS + BILLING)
        await bus.settled()
        assert bus.targets["bank"].bodies == [b"one", b"two"]


async def test_an_event_that_a_subscriber_refuses_is_quarantined() -> None:
    strict = BILLING + 'do = [{ read = "json", bad = "reply 422" }]\n'
    async with open_harness(BEGIN + ORDERS + strict) as bus:
        await bus.send("orders", "no json")
        await bus.settled()
        rows = await bus.bus.store.query(lambda db: db.execute("SELECT route, made, state FROM message").fetchall())
        assert ("billing", "source", "quarantined") in rows
        assert (await bus.bus.store.query(check_accounting_now)).balanced


@pytest.mark.slow
async def test_whenever_the_process_is_killed_every_subscriber_has_each_event_once_r2(tmp_path: Path) -> None:
    async with open_harness(BEGIN + ORDERS + BILLING + SHIPPING) as bus:
        sending = asyncio.ensure_future(send_all(bus))
        left = await deaths(bus, tmp_path, sending, BOTH)
        await bus.settled()
        made = taken(bus, BOTH)
        assert sorted(made.values()) == sorted([b"%d" % number for number in range(8)] * 2)
        assert len(left) > 4
        for place, before in left:
            async with open_config_harness(bus.bus.config, bus.bus.registry, place, clock=VirtualClock()) as again:
                await send_all(again)
                await again.settled()
                assert {**before, **taken(again, BOTH)} == made
                assert (await again.bus.store.query(check_accounting_now)).balanced


async def test_events_go_after_their_time_but_not_before_every_subscriber_has_them_r10() -> None:
    kept = '[topic."order.created"]\nkeep = "1d"\n'
    config = BEGIN + kept + ORDERS + BILLING + SHIPPING
    async with open_harness(config) as bus:
        await bus.send("orders", "old")
        await bus.settled()
        await bus.bus.pauses.pause("route", "billing", "the ledger is closed")
        await bus.send("orders", "unread")
        bus.clock.advance(2 * 86400)
        await bus.bus.store.maintenance.run(retention_by_name(bus.bus.config))
        assert await events(bus) == [b"unread"]
        await bus.bus.pauses.resume("route", "billing")
        await bus.settled()
        await bus.bus.store.maintenance.run(retention_by_name(bus.bus.config))
        assert bus.targets["bank"].bodies == [b"old", b"unread"]
        assert await events(bus) == []
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_status_and_metrics_say_what_a_subscriber_has_yet_to_get() -> None:
    async with open_harness(BEGIN + ORDERS + BILLING + SHIPPING) as bus:
        await bus.bus.pauses.pause("route", "billing", "the ledger is closed")
        for number in range(3):
            await bus.send("orders", str(number))
        await bus.settled()
        status = await read_status(create_control_bus(bus.bus), {})
        assert {item["name"]: item["lag"] for item in status["subscriptions"]} == {"billing": 3, "shipping": 0}
        assert b'esb_subscription_lag{subscription="billing"} 3.0' in Metrics().render(status)
        reported = await list_topics(create_control_bus(bus.bus), {})
        assert [(item["name"], item["events"]) for item in reported["topics"]] == [("order.created", 3)]


async def test_a_subscriber_that_missed_a_notification_finds_the_event_by_polling() -> None:
    """So it is where the store had to be opened anew in the middle of a commit."""
    async with open_harness(BEGIN + ORDERS + BILLING) as bus:
        await bus.settled()
        bus.bus.store.events.on_published = lambda: None
        await bus.send("orders", "one")
        await bus.settled()
        assert bus.targets["bank"].bodies == []

        async def has_looked() -> bool:
            await bus.advance(10)
            return bool(bus.targets["bank"].bodies)

        await until(has_looked)
        assert bus.targets["bank"].bodies == [b"one"]


async def test_a_new_subscriber_gets_events_published_while_the_old_sources_still_close(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """That may take as long as `[bus] drain`, and who publishes goes on meanwhile (R11)."""
    closing, closed = asyncio.Event(), asyncio.Event()

    async def slowly(sources: Sequence[SourceState]) -> None:
        closing.set()
        await closed.wait()

    async with open_harness(BEGIN + ORDERS) as bus:
        await bus.send("orders", "before")
        await bus.settled()
        monkeypatch.setattr(changing, "stop_sources", slowly)
        change = asyncio.create_task(bus.apply_config(BEGIN + ORDERS + BILLING))
        await closing.wait()
        await bus.send("orders", "meanwhile")
        closed.set()
        await change
        await bus.settled()
        assert bus.targets["bank"].bodies == [b"meanwhile"]


async def test_status_says_for_whom_events_stay_beyond_their_time() -> None:
    kept = '[topic."order.created"]\nkeep = "30d"\n'
    async with open_harness(BEGIN + kept + ORDERS + BILLING + 'off = "the ledger is closed"\n' + SHIPPING) as bus:
        await bus.send("orders", "one")
        await bus.settled()
        for days, output in ((29, []), (2, ["subscription.billing"])):
            bus.clock.advance(days * 86400)
            problems = (await read_status(create_control_bus(bus.bus), {}))["problems"]
            assert [item["component"] for item in problems if item["component"].startswith("subscription")] == output


@pytest.mark.slow
async def test_a_subscriber_that_is_set_back_gets_the_events_since_then_as_new_messages() -> None:
    async with open_harness(BEGIN + ORDERS + BILLING + SHIPPING) as bus:
        await bus.send("orders", "old")
        await bus.settled()
        bus.clock.advance(3600)
        since = bus.clock.now()
        await bus.send("orders", "new")
        await bus.settled()
        asked = {"name": "billing", "since": str(since), "actor": "ann", "reason": "the ledger lost a day"}
        assert (await replay_subscription(create_control_bus(bus.bus), asked))["events"] == 1
        await bus.settled()
        assert bus.targets["bank"].bodies == [b"old", b"new", b"new"]
        assert len({item.id for item in bus.targets["bank"].taken}) == 3
        assert bus.targets["erp"].bodies == [b"old", b"new"]
        assert (await bus.bus.store.query(check_accounting_now)).balanced
        with pytest.raises(UnknownName, match='did you mean "billing"'):
            await replay_subscription(create_control_bus(bus.bus), {**asked, "name": "biling"})


async def test_a_replay_from_a_later_time_skips_no_unread_event() -> None:
    async with open_harness(BEGIN + ORDERS + BILLING + SHIPPING) as bus:
        await bus.bus.pauses.pause("route", "billing", "the ledger is closed")
        await bus.send("orders", "unread")
        await bus.settled()
        bus.clock.advance(3600)
        await replay_subscription(create_control_bus(bus.bus), {"name": "billing", "since": str(bus.clock.now())})
        await bus.bus.pauses.resume("route", "billing")
        await bus.settled()
        assert bus.targets["bank"].bodies == [b"unread"]


async def test_an_event_that_breaks_the_contract_of_its_topic_is_bad_data_of_the_publishing_route() -> None:
    contract = '{"type": "object", "required": ["id"]}'
    kept = '[topic."order.created"]\ncontract = "order@1"\n'
    read = ORDERS + 'do = [{ read = "json" }]\n'
    async with open_harness(BEGIN + kept + read + BILLING, files={"contracts/order@1.json": contract}) as bus:
        good, bad = await bus.send("orders", '{"id": 1}'), await bus.send("orders", "{}")
        await bus.settled()
        assert (await state_of(bus, good.id))[0] == "done"
        assert (await state_of(bus, bad.id))[0] == "quarantined"
        assert bus.targets["bank"].bodies == [b'{"id": 1}']


@pytest.mark.slow
async def test_the_contract_of_a_topic_applies_to_the_published_body() -> None:
    contract = '{"type": "object", "required": ["id"]}'
    kept = '[topic."order.created"]\ncontract = "order@1"\n[map.m]\nid = "body.number"\n'
    mapped = ORDERS + 'do = [{ read = "json" }, { map = "m" }, { write = "json" }]\n'
    async with open_harness(BEGIN + kept + mapped + BILLING, files={"contracts/order@1.json": contract}) as bus:
        await bus.send("orders", '{"number": 7}')
        await bus.settled()
        assert bus.targets["bank"].bodies == [b'{"id":7}']
    wrong = mapped.replace('{ map = "m" }, { write = "json" }', '{ remove = ["body.id"] }')
    async with open_harness(BEGIN + kept + wrong + BILLING, files={"contracts/order@1.json": contract}) as bus:
        sent = await bus.send("orders", '{"id": 7}')
        await bus.settled()
        state, reason = await state_of(bus, sent.id)
        assert (state, reason.partition(":")[0]) == (
            "quarantined", "what goes to topic order.created breaks contract order@1"
        )  # fmt: skip


@pytest.mark.slow
async def test_events_have_the_key_by_which_a_target_keeps_their_order() -> None:
    begin = BEGIN.replace('memory = "bank"', 'memory = "bank"\norder_by = "{source.key}"')
    kept = '[topic."order.created"]\npartition_by = "{body.customer}"\n'
    async with open_harness(begin + kept + ORDERS + 'do = [{ read = "json" }]\n' + BILLING) as bus:
        bus.targets["bank"].answer("down")
        for number, customer in enumerate(["ann", "ann", "bob"]):
            await bus.send("orders", json.dumps({"customer": customer, "n": number}))
        await bus.settled()
        assert [json.loads(body)["n"] for body in bus.targets["bank"].bodies] == [2]
        await bus.advance(10)
        assert [json.loads(body)["n"] for body in bus.targets["bank"].bodies] == [2, 0, 1]


async def test_the_journey_of_a_message_goes_on_with_those_who_subscribed() -> None:
    async with open_harness(BEGIN + ORDERS + BILLING + SHIPPING) as bus:
        sent = await bus.send("orders", "order")
        await bus.settled()
        reported = (await trace_message(create_control_bus(bus.bus), {"id": sent.id}))["journeys"]
        routes = ["orders", "topic:order.created", "billing", "shipping"]
        assert [item["route"] for item in reported] == routes
        back = (await trace_message(create_control_bus(bus.bus), {"id": reported[-1]["id"]}))["journeys"]
        assert [item["route"] for item in back][:2] == routes[:2]
        assert (reported[1]["state"], reported[1]["reason"]) == ("done", "for billing, shipping")


async def test_an_event_with_the_key_of_another_one_is_parked_r3() -> None:
    once = BILLING + 'once = "{header.order}"\n'
    async with open_harness(BEGIN + ORDERS + once) as bus:
        for body in ("first", "first", "other"):
            await bus.send("orders", body, headers={"order": "7"})
        await bus.settled()
        assert bus.targets["bank"].bodies == [b"first"]
        query = "SELECT state, reason FROM message WHERE route = 'billing' ORDER BY id"
        first, other = await bus.bus.store.query(lambda db: db.execute(query).fetchall())
        assert first[0] == "done"
        assert other == ("quarantined", "the key '7' was already used with another payload")
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_route_that_gets_what_it_publishes_itself_comes_to_an_end() -> None:
    circle = '[route.echo]\nfrom = { topic = "order.#" }\nto = ["topic:order.again"]\n'
    async with open_harness(BEGIN + ORDERS + circle) as bus:
        await bus.send("orders", "round")
        await bus.settled()
        query = "SELECT state, reason FROM message WHERE route = 'echo' ORDER BY id DESC"
        ends = await bus.bus.store.query(lambda db: db.execute(query).fetchall())
        assert ends[0] == ("dead", "loop: more than 16 hops")
        assert len(ends) == 17


@pytest.mark.slow
async def test_a_subscriber_of_many_topics_misses_no_event_that_arrives_while_it_reads() -> None:
    many = ", ".join(f'"topic:order.m{number}"' for number in range(300))
    before = f'[route.before]\nfrom = {{ memory = "before" }}\nto = [{many}]\n'
    orders = ORDERS.replace('"topic:order.created"', '"topic:order.a", "topic:order.z"')

    async def send(bus: Harness) -> None:
        for _ in range(25):
            await bus.send("orders", "{}")

    async with open_harness(BEGIN + before + orders + BILLING) as bus:
        await bus.send("before", "{}")
        await asyncio.gather(*(send(bus) for _ in range(4)))
        await bus.settled()
        assert len(bus.targets["bank"].taken) == 300 + 200
