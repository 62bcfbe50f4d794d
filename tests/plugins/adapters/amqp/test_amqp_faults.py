"""The amqp adapter when things go wrong between it and a broker: each failure says whether a message was sent."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import aio_pika
import pytest
from support.amqp_bus import channel, codes, publish, running, source, state, target, waiting
from support.fault_proxy import Proxy
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.engine.bus import Bus
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.sources import Incoming

pytestmark = pytest.mark.slow


@pytest.fixture
def queue() -> str:
    return f"q{uuid4().hex[:10]}"


@pytest.fixture
def strict(broker: Rabbit) -> Iterator[Rabbit]:
    """The broker, while it takes small messages only."""
    with broker.limiting_messages(50_000):
        yield broker


def through(proxy: Proxy, text: str, broker: Rabbit) -> str:
    """The same configuration, over the proxy."""
    return text.replace(f":{broker.port}/", f":{proxy.port}/?heartbeat=1")


def health(bus: Bus) -> str:
    """How the source says it is doing, and why."""
    found = bus.services.healths.get("route.in")
    return "" if found is None else f"{found.state} {found.reason}"


async def ended(bus: Bus, *sent: str, as_: str = "done") -> None:
    async def all_ended() -> bool:
        return all([await state(bus, uid) == as_ for uid in sent])

    await until(all_ended)


async def send(bus: Bus, body: bytes = b"hello", **header: str) -> str:
    return (await bus.inbound.inject("go", Incoming(body=body, headers=header))).id


# The source


async def test_a_stop_acknowledges_what_was_stored(broker: Rabbit, queue: str, tmp_path: Path) -> None:
    """Messages without an id cannot be known again: a restart of the bus must not repeat them."""
    await publish(broker, queue, *(aio_pika.Message(b"%d" % n) for n in range(2000)))
    bodies: list[bytes] = []
    stops = 0
    while await waiting(broker, queue):
        async with running(tmp_path, source(broker, queue)) as (_, doubles):
            await until(lambda erp=doubles["erp"]: erp.taken)
        bodies += doubles["erp"].bodies
        stops += 1
    assert stops > 1, "it was stopped under way"
    async with running(tmp_path, source(broker, queue)) as (bus, doubles):
        await until(lambda: len({*bodies, *doubles["erp"].bodies}) == 2000)
        assert (await bus.store.query(check_accounting_now)).balanced
    assert sorted([*bodies, *doubles["erp"].bodies]) == sorted(b"%d" % n for n in range(2000))


async def test_refused_messages_that_fill_the_prefetch_are_reported_and_go_on_after_a_fix(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    rest = 'do = [{ read = "json", bad = "reply 422" }]\n'
    bodies = [b"{no", b"{}", b"{no", b"{}", b"{}", b"{no", b"[]"]
    await publish(broker, queue, *(aio_pika.Message(body) for body in bodies))
    async with running(tmp_path, source(broker, queue, ", prefetch = 3", rest)) as (bus, doubles):
        await until(lambda: health(bus).startswith("down"))
        assert "3 refused" in health(bus)
        await until(lambda: len(doubles["erp"].taken) >= 3)
        assert doubles["erp"].bodies == [b"{}", b"{}", b"{}"]
    async with running(tmp_path, source(broker, queue, ", prefetch = 3")) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == 4)
    assert await waiting(broker, queue) == 0


async def test_a_deleted_queue_is_reported_and_consumed_again_when_it_is_back(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    await publish(broker, queue, aio_pika.Message(b"before"))
    async with running(tmp_path, source(broker, queue)) as (bus, doubles):
        await until(lambda: doubles["erp"].bodies == [b"before"])
        async with channel(broker) as made:
            await made.queue_delete(queue)
        await until(lambda: "no queue" in health(bus))
        await publish(broker, queue, aio_pika.Message(b"after"))
        await until(lambda: doubles["erp"].bodies == [b"before", b"after"])
        await until(lambda: health(bus) == "up ")


async def test_a_declared_queue_drops_nothing_that_comes_back_thirty_times_r22(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    """RabbitMQ 4 gives a message up after twenty, where nothing else is said."""

    def declared() -> bool:
        return queue in broker.ctl("list_queues", "name").split()

    async with running(tmp_path, source(broker, queue, ", declare = true")):
        await until(lambda: asyncio.to_thread(declared))
    async with channel(broker) as made:
        await made.default_exchange.publish(aio_pika.Message(b"patient"), routing_key=queue)
        for _ in range(30):
            connection = await aio_pika.connect(broker.url)
            other = await connection.channel()
            theirs, got = await other.get_queue(queue), None
            async with asyncio.timeout(60):
                while got is None:  # the broker confirms no requeue
                    got = await theirs.get(fail=False, timeout=60)
            await got.reject(requeue=True)
            await connection.close()
    async with running(tmp_path, source(broker, queue, ", declare = true")) as (_, doubles):
        await until(lambda: doubles["erp"].bodies == [b"patient"])


async def test_a_connection_cut_at_every_frame_loses_nothing(broker: Rabbit, queue: str, tmp_path: Path) -> None:
    """Through both: published by the target, taken by the source."""
    proxy = Proxy(broker.port)
    await publish(broker, queue)
    async with proxy.serving():
        text = through(proxy, source(broker, queue) + target(broker, queue, "concurrency = 4"), broker)
        async with running(tmp_path, text) as (bus, doubles):
            sent: list[str] = []
            for frame in range(1, 25):
                proxy.frames, proxy.cut_at = 0, frame
                sent += [await send(bus, b"%d.%d" % (frame, n)) for n in range(3)]
                await ended(bus, *sent[-3:])
            proxy.cut_at = None
            wanted = {b"%d.%d" % (frame, n) for frame in range(1, 25) for n in range(3)}
            await until(lambda: set(doubles["erp"].bodies) == wanted, seconds=60)
            assert len(doubles["erp"].taken) == len(wanted), "the message id makes a repeat known (R2)"
            assert (await bus.store.query(check_accounting_now)).balanced


async def test_a_network_that_swallows_everything_is_noticed_by_the_heartbeat(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    proxy = Proxy(broker.port)
    await publish(broker, queue, aio_pika.Message(b"first"))
    async with proxy.serving(), running(tmp_path, through(proxy, source(broker, queue), broker)) as (bus, doubles):
        await until(lambda: doubles["erp"].bodies == [b"first"])
        proxy.deaf = True
        await until(lambda: "no heartbeat" in health(bus))
        proxy.deaf = False
        proxy.cut()
        await publish(broker, queue, aio_pika.Message(b"second"))
        await until(lambda: set(doubles["erp"].bodies) == {b"first", b"second"})


# The target


async def test_a_publish_without_a_confirm_in_time_is_unknown_and_goes_out_again_with_its_id_r16(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    proxy = Proxy(broker.port)
    await publish(broker, queue)
    async with proxy.serving():
        text = target(broker, queue, 'timeout = "2s"').replace(f":{broker.port}/", f":{proxy.port}/")
        async with running(tmp_path, text) as (bus, _):
            await ended(bus, await send(bus))
            proxy.deaf = True
            sent = await send(bus, b"maybe")

            async def timed_out() -> bool:
                return "D451" in await codes(bus, sent)

            await until(timed_out)
            proxy.deaf = False
            proxy.cut()
            await ended(bus, sent)
            journey = await bus.store.query(read_journey, sent)
            assert journey is not None
            assert journey.deliveries[0].attempt_rows[0].kind == "unknown"
    async with channel(broker) as made:
        theirs = await made.get_queue(queue)
        ids = [message.message_id async for message in _all(theirs)]
        assert ids.count(f"{sent}.out") >= 1
        assert len(set(ids)) == 2


async def _all(queue):  # type: ignore[no-untyped-def]
    while (message := await queue.get(fail=False, no_ack=True, timeout=60)) is not None:
        yield message


@pytest.mark.parametrize("stall_s", [0, 2])
async def test_a_delivery_that_was_never_sent_has_no_unknown_outcome(tmp_path: Path, stall_s: float) -> None:
    """Many deliveries wait for one connection that nobody answers. After a stall of the process the target's timeout
    is over together with that of connecting."""
    loop, stalls = asyncio.get_running_loop(), list[float]()
    time = loop.time
    loop.time = lambda: time() + sum(stalls)

    async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        stalls.append(stall_s)
        await reader.read()
        writer.close()

    server = await asyncio.start_server(silent, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    text = (
        f'[target.out]\namqp = "amqp://127.0.0.1:{port}/"\nrouting_key = "x"\nconcurrency = 8\ntimeout = "2s"\n'
        '[route.go]\nfrom = { memory = "in" }\nto = ["out"]\n'
    )
    async with server, running(tmp_path, text) as (bus, _):
        sent = [await send(bus) for _ in range(8)]

        async def tried() -> bool:
            return all([len(await codes(bus, uid)) > 1 for uid in sent])

        await until(tried)
        assert {code for uid in sent for code in await codes(bus, uid)} <= {"D481", "D414"}


async def test_a_message_that_the_broker_refuses_takes_no_others_with_it(
    strict: Rabbit, queue: str, tmp_path: Path
) -> None:
    """The broker closes the channel over a message that is too large, with all that is under way on it."""
    await publish(strict, queue)
    async with running(tmp_path, target(strict, queue, "concurrency = 32")) as (bus, _):
        large = [await send(bus, b"x" * 60_000) for _ in range(2)]
        small = [await send(bus, b"%d" % n) for n in range(200)]
        await ended(bus, *small)
        await ended(bus, *large, as_="dead")
        assert (await codes(bus, large[0]))[-1] == "D486"
    async with channel(strict) as made:
        theirs = await made.get_queue(queue)
        assert {message.body async for message in _all(theirs)} == {b"%d" % n for n in range(200)}


CANNOT = {
    "a header table over the largest frame": ("headers = { x-a = '{header[\"x-a\"]}' }", {"x-a": "x" * 140_000}),
    "a long correlation id": ("correlation_id = '{header[\"x-a\"]}'", {"x-a": "x" * 300}),
}


@pytest.mark.parametrize("case", CANNOT)
async def test_a_message_that_amqp_cannot_carry_is_refused_before_it_is_sent(
    case: str, broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    more, header = CANNOT[case]
    await publish(broker, queue)
    async with running(tmp_path, target(broker, queue, more)) as (bus, _):
        bad, good = await send(bus, **header), await send(bus, **{"x-a": "é"})
        await ended(bus, good)
        await ended(bus, bad, as_="dead")
        assert await codes(bus, bad) == ["D486"]
        assert len(await codes(bus, good)) <= 1


async def test_a_blocked_broker_is_named_and_gets_everything_once_when_it_takes_again(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    await publish(broker, queue)
    async with running(tmp_path, target(broker, queue, 'timeout = "2s"')) as (bus, _):
        await ended(bus, await send(bus))
        await asyncio.to_thread(broker.ctl, "set_vm_memory_high_watermark", "absolute", "1MB")
        try:
            sent = [await send(bus) for _ in range(5)]

            async def named() -> bool:
                if await state(bus, sent[-1]) == "done":  # the alarm of the broker follows the command
                    sent.append(await send(bus))
                found = bus.services.healths.get("target.out")
                return found is not None and "blocked broker" in found.reason

            await until(named)
            loop = asyncio.get_running_loop()
            after_timeout = loop.time() + 2.5
            await until(lambda: loop.time() > after_timeout)
        finally:
            await asyncio.to_thread(broker.ctl, "set_vm_memory_high_watermark", "0.4")
        await ended(bus, *sent)
        assert await waiting(broker, queue) == 1 + len(sent)
        assert bus.services.healths["target.out"].state == "up"


async def test_an_exchange_that_is_deleted_under_way_is_reported_and_used_again_when_it_is_back(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    async with channel(broker) as made:

        async def there() -> None:
            exchange = await made.declare_exchange(f"x{queue}", "fanout", durable=True)
            await (await made.declare_queue(queue, durable=True)).bind(exchange)

        await there()
        async with running(tmp_path, target(broker, "k", f'exchange = "x{queue}"')) as (bus, _):
            await ended(bus, await send(bus))
            await made.exchange_delete(f"x{queue}")
            sent = await send(bus)

            async def output() -> bool:
                return "D485" in await codes(bus, sent)

            await until(output)
            await there()
            await ended(bus, sent)


async def test_a_right_that_is_missing_pauses_the_target_and_not_each_message_r17(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    await publish(broker, queue)
    await asyncio.to_thread(broker.add_user, queue, "secret-word")
    await asyncio.to_thread(broker.set_permissions, queue, "", "", "")
    more = f'user = "{queue}"\npassword = "secret:mq"\n[secrets]\nmq = "file:mq.key"'
    (tmp_path / "mq.key").write_text("secret-word")
    (tmp_path / "mq.key").chmod(0o600)
    async with running(tmp_path, target(broker, queue, more)) as (bus, _):
        sent = [await send(bus) for _ in range(4)]
        await until(lambda: bus.outbound.lanes["out"].flow.pause is not None)
        assert {code for uid in sent for code in await codes(bus, uid)} <= {"D480", "D484"}
        await asyncio.to_thread(broker.set_permissions, queue, "", ".*", "")
        await bus.pauses.resume("target", "out")
        await ended(bus, *sent)
