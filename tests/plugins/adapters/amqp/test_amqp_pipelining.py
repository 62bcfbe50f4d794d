"""Many messages under way at once: each delivery keeps its own outcome, and no message of a queue overtakes another."""

import asyncio
import json
import math
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import aio_pika
import pytest
from esb_plugins.adapters.amqp.client import Client
from esb_plugins.adapters.amqp.properties import HeaderPattern, Properties, encode_content_header
from esb_plugins.adapters.amqp.target import AmqpPublisher
from msgspec.structs import replace
from support.amqp_bus import channel, publish, running, source, target, waiting
from support.fault_proxy import Proxy
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.store import message_queries
from esb.engine.bus import Bus
from esb.engine.ingress.acceptor import Acceptor
from esb.engine.store import unsaved_messages
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.store import Store
from esb.errors import Busy
from esb.message.ids import NumberedUids
from esb.plugin.sources import Incoming

SPLIT = 'do = [{ read = "json" }, { split = "rows" }, { write = "json" }]\n'


@pytest.fixture
def queue() -> str:
    return f"q{uuid4().hex[:10]}"


@pytest.fixture
def groups(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of deliveries in each pipelined call."""
    sizes, deliver = [], AmqpPublisher.deliver_pipelined

    def counting(self: AmqpPublisher, deliveries: Any, results: Any) -> Any:
        sizes.append(len(deliveries))
        return deliver(self, deliveries, results)

    monkeypatch.setattr(AmqpPublisher, "deliver_pipelined", counting)
    return sizes


async def send_rows(bus: Bus, keys: list[str]) -> None:
    """The parts of one message become due together."""
    rows = [{"n": number, "to": key} for number, key in enumerate(keys)]
    await bus.inbound.inject("go", Incoming(body=json.dumps({"rows": rows}).encode()))


async def deliveries(bus: Bus) -> list[tuple[str, str | None, int]]:
    """The state of each delivery, the code of its first failure, and whether the target may have had it twice."""
    query = """SELECT state, (SELECT code FROM attempt WHERE delivery = d.id AND n = 1), maybe_sent
    FROM delivery d ORDER BY id"""
    return await bus.store.query(lambda db: db.execute(query).fetchall())


async def received(broker: Rabbit, queue: str) -> list[tuple[int, str]]:
    found = []
    async with channel(broker) as made:
        theirs = await made.get_queue(queue)
        while (message := await theirs.get(fail=False, no_ack=True, timeout=60)) is not None:
            found.append((json.loads(message.body)["n"], message.message_id))
    return found


async def test_the_rows_of_a_part_that_a_full_queue_refuses_arrive_later_with_their_own_ids(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    async with channel(broker) as made:
        await made.declare_queue(queue, durable=True, arguments={"x-max-length": 15, "x-overflow": "reject-publish"})
    found: list[tuple[int, str]] = []

    async def has_all() -> bool:
        found.extend(await received(broker, queue))
        return len(found) >= 20

    async with running(tmp_path, target(broker, queue, 'retry = "patient"') + SPLIT) as (bus, _):
        await send_rows(bus, [queue] * 20)
        await until(lambda: bus.store.query(select_value, "SELECT count(*) FROM attempt"))
        assert await bus.store.query(select_value, "SELECT rows FROM joined") == 15
        await until(has_all)
        whole = await bus.store.query(select_value, "SELECT uid FROM message WHERE made = 'source'")
        assert (await bus.store.query(check_accounting_now)).balanced
    uids = NumberedUids(whole, "part")
    assert (groups[0], sorted(found)) == (20, [(n, f"{uids.uid(n + 1)}.out") for n in range(20)])


async def test_each_row_of_a_part_has_its_own_id_in_the_id_header(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    await publish(broker, queue)
    async with running(tmp_path, target(broker, queue, 'id_header = "x-id"') + SPLIT) as (bus, _):
        await send_rows(bus, [queue] * 12)
        await until(lambda: bus.store.query(select_value, "SELECT count(*) FROM delivery WHERE state = 'delivered'"))
    async with channel(broker) as made:
        theirs = await made.get_queue(queue)
        messages = [await theirs.get(no_ack=True, timeout=60) for _ in range(12)]
    ids = {message.message_id for message in messages if message.headers["x-id"] == message.message_id}
    assert (groups, len(ids)) == ([12], 12)


async def test_a_part_that_cannot_be_encoded_gives_a_dead_letter_for_each_row(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    async with running(tmp_path, target(broker, "{body.to}") + SPLIT) as (bus, _):
        await send_rows(bus, ["too long" * 40] * 12)
        await until(lambda: bus.store.query(select_value, "SELECT count(*) = 12 FROM delivery WHERE state = 'dead'"))
        assert (groups, await deliveries(bus)) == ([12], [("dead", "D486", 0)] * 12)


async def test_only_the_rows_whose_routing_key_has_no_queue_come_back(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    await publish(broker, queue)
    async with running(tmp_path, target(broker, "{body.to}") + SPLIT) as (bus, _):
        await send_rows(bus, [queue, f"{queue}.none"] * 12)
        await until(lambda: bus.store.query(select_value, "SELECT count(*) = 12 FROM attempt WHERE n = 1"))
        await until(lambda: bus.store.query(select_value, "SELECT count(*) FROM delivery WHERE state = 'delivered'"))
        assert await deliveries(bus) == [("delivered", None, 0), *[("due", "D482", 0)] * 12]
    assert (groups[:2], [n for n, _ in await received(broker, queue)]) == ([12, 12], list(range(0, 24, 2)))


async def test_a_connection_that_ends_in_the_middle_of_a_part_loses_no_row(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    await publish(broker, queue)
    async with Proxy(broker.port).serving() as proxy:
        text = target(broker, queue, 'retry = "patient"').replace(str(broker.port), str(proxy.port)) + SPLIT
        async with running(tmp_path, text) as (bus, _):
            proxy.cut_at = 40
            await send_rows(bus, [queue] * 30)
            await until(lambda: bus.store.query(select_value, "SELECT count(*) FROM attempt"))
            await until(lambda: bus.store.query(select_value, "SELECT max(open) = 0 FROM message"))
            whole = await bus.store.query(select_value, "SELECT uid FROM message WHERE made = 'source'")
            assert (await deliveries(bus))[-1] == ("delivered", "D484", 1)
            assert (await bus.store.query(check_accounting_now)).balanced
    uids = NumberedUids(whole, "part")
    assert (groups[0], set(await received(broker, queue))) == (30, {(n, f"{uids.uid(n + 1)}.out") for n in range(30)})


async def test_each_of_the_deliveries_that_go_out_together_has_its_own_outcome(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    await publish(broker, queue)
    outcomes = {queue: ("delivered", None, 0), f"{queue}-none": ("due", "D482", 0), "k" * 300: ("dead", "D486", 0)}
    keys = [queue, queue, f"{queue}-none", queue, "k" * 300, queue] * 3
    async with running(tmp_path, target(broker, "{body.to}", "concurrency = 32") + SPLIT) as (bus, _):
        await send_rows(bus, keys)

        async def all_tried() -> bool:
            return await deliveries(bus) == [outcomes[key] for key in keys]

        await until(all_tried)
        assert (await bus.store.query(check_accounting_now)).balanced
    assert max(groups) == 8, "four workers share the concurrency"
    found = await received(broker, queue)
    assert sorted(number for number, _ in found) == [number for number, key in enumerate(keys) if key == queue]
    assert len({name for _, name in found}) == len(found)


async def test_deliveries_without_a_confirm_are_unknown_and_go_out_again_with_their_ids_r16(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    proxy = Proxy(broker.port)
    await publish(broker, queue)
    async with proxy.serving():
        text = target(broker, queue, "concurrency = 32").replace(f":{broker.port}/", f":{proxy.port}/")
        async with running(tmp_path, text + SPLIT) as (bus, _):

            async def are(*wanted: tuple[str, str | None, int]) -> bool:
                return await deliveries(bus) == list(wanted)

            async def all_published() -> bool:
                return await waiting(broker, queue) == 21

            await send_rows(bus, [queue])
            await until(lambda: are(("delivered", None, 0)))
            proxy.deaf = True
            await send_rows(bus, [queue] * 20)
            await until(all_published)
            proxy.deaf = False
            proxy.cut()
            await until(lambda: are(("delivered", None, 0), *[("delivered", "D484", 1)] * 20))
    assert groups
    found = await received(broker, queue)
    assert len(found) == 41
    assert len(set(found)) == 21


async def test_a_target_with_a_rate_limit_gets_its_deliveries_one_by_one(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    await publish(broker, queue)
    async with running(tmp_path, target(broker, queue, 'concurrency = 32\nlimit = "1000/s"') + SPLIT) as (bus, _):
        await send_rows(bus, [queue] * 20)

        async def all_there() -> bool:
            return await waiting(broker, queue) == 20

        await until(all_there)
    assert not groups


async def test_a_timeout_is_the_outcome_only_of_the_deliveries_that_have_none(
    broker: Rabbit, queue: str, groups: list[int], tmp_path: Path
) -> None:
    proxy = Proxy(broker.port)
    await publish(broker, queue)
    async with proxy.serving():
        text = target(broker, "{body.to}", 'concurrency = 32\ntimeout = "2s"')
        async with running(tmp_path, text.replace(f":{broker.port}/", f":{proxy.port}/") + SPLIT) as (bus, _):

            async def is_connected() -> bool:
                return [state for state, _, _ in await deliveries(bus)] == ["delivered"]

            async def all_tried() -> bool:
                return (await deliveries(bus))[1:] == [("due", "D451", 1), ("dead", "D486", 0), ("due", "D451", 1)]

            await send_rows(bus, [queue])
            await until(is_connected)
            proxy.black_hole = True
            await send_rows(bus, [queue, "k" * 300, queue])
            await until(all_tried)
            proxy.black_hole = False
            proxy.cut()
    assert groups == [3]


class HeldBatch:
    """Holds back the commit of the first batch of a source, which has `prefetch = 20`."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.held: list[tuple[Any, asyncio.Future[Any]]] = []
        self.is_followed = False
        self._is_first = True
        enqueue, many, many_after = Store.enqueue, Acceptor.many, Acceptor.many_after

        def hold(store: Store, acceptance: Any) -> Any:
            if not self._is_first:
                return enqueue(store, acceptance)
            self.held.append((partial(enqueue, store, acceptance), asyncio.get_running_loop().create_future()))
            return self.held[-1][1]

        async def first(acceptor: Acceptor, messages: Any) -> Any:
            try:
                return await many(acceptor, messages)
            finally:
                self._is_first = False

        async def second(acceptor: Acceptor, messages: Any, earlier: Any) -> Any:
            async def planned() -> None:
                self.is_followed = True
                await earlier()

            return await many_after(acceptor, messages, planned)

        patch.setattr(Store, "enqueue", hold)
        patch.setattr(Acceptor, "many", first)
        patch.setattr(Acceptor, "many_after", second)

    async def followed(self) -> None:
        """Returns when the second batch is planned."""
        await until(lambda: self.held and self.is_followed)


BODIES = [b"%d" % number for number in range(40)]


async def stored_bodies(bus: Bus) -> list[bytes]:
    """In their order, once the last one is there."""
    query = "SELECT data FROM message m JOIN body b ON b.id = m.body ORDER BY m.id"
    found: list[bytes] = []

    async def has_last() -> bool:
        found[:] = [data for (data,) in await bus.store.query(lambda db: db.execute(query).fetchall())]
        return BODIES[-1] in found

    await until(has_last)
    return found


async def test_a_batch_that_was_planned_ahead_waits_for_the_refused_one_before_it(
    broker: Rabbit, queue: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    batch = HeldBatch(monkeypatch)
    await publish(broker, queue, *map(aio_pika.Message, BODIES))
    async with running(tmp_path, source(broker, queue, ", prefetch = 20")) as (bus, _):
        await batch.followed()
        for _, commit in batch.held:
            commit.set_exception(Busy("the store is locked"))
        assert await stored_bodies(bus) == BODIES
    assert await waiting(broker, queue) == 0


async def test_a_batch_that_was_planned_ahead_is_left_to_the_queue_when_the_connection_ends(
    broker: Rabbit, queue: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It could not be acknowledged, so that messages without an id would come twice."""
    batch, proxy, ends, end = HeldBatch(monkeypatch), Proxy(broker.port), [], Client.connection_lost
    monkeypatch.setattr(Client, "connection_lost", lambda client, error: ends.append(end(client, error)))
    await publish(broker, queue, *map(aio_pika.Message, BODIES))
    async with proxy.serving():
        text = source(broker, queue, ", prefetch = 20").replace(f":{broker.port}/", f":{proxy.port}/")
        async with running(tmp_path, text) as (bus, _):
            await batch.followed()
            proxy.refuse(True)
            proxy.cut()
            await until(lambda: ends)
            for write, commit in batch.held:
                commit.set_result(await write())
            await until(lambda: bus.services.healths["route.in"].state == "down")
            assert len(await bus.store.query(message_queries.messages)) == len(batch.held)
            proxy.refuse(False)
            assert await stored_bodies(bus) == BODIES


@pytest.mark.parametrize("properties", [Properties(), Properties("a/b", "", {"h": "é"}, 2, 0, "c", "r", "9", type="t")])
def test_a_header_from_a_pattern_is_the_header_of_its_properties(properties: Properties) -> None:
    whole = encode_content_header(7, replace(properties, message_id="m-1", timestamp=5))
    assert HeaderPattern(properties).encode(7, "m-1", 5) == whole


async def test_messages_that_are_sent_first_outlive_a_cut_before_their_acknowledgement(
    broker: Rabbit, queue: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unsaved_messages, "SEND_FIRST_S", 60.0)
    monkeypatch.setattr("esb.engine.ingress.first_sender.SAMPLE_S", math.inf)
    await publish(broker, queue)
    proxy = Proxy(broker.port)
    async with proxy.serving():
        text = source(broker, queue, ', prefetch = 20, keep = "undelivered"')
        async with running(tmp_path, text.replace(f":{broker.port}/", f":{proxy.port}/")) as (bus, doubles):
            erp = doubles["erp"]

            async def cut_once() -> None:
                if len(erp.taken) == len(BODIES) // 2:
                    proxy.cut()

            async def is_done() -> bool:
                return set(erp.bodies) == set(BODIES) and not await waiting(broker, queue) and bus.store.is_idle

            erp.on_delivered = cut_once
            await until(lambda: bus.outbound.lanes["erp"].queue.idle)
            await publish(broker, queue, *(aio_pika.Message(body, message_id=body.decode()) for body in BODIES))
            await until(is_done)
            assert len({(item.id, item.body) for item in erp.taken}) == len(BODIES)
            assert len(await bus.store.query(message_queries.messages, limit=100)) < len(BODIES)
            assert (await bus.store.query(check_accounting_now)).balanced
