"""The amqp source accepts messages of other systems, also with missing, oversized or invalid headers."""

import asyncio
import struct
from pathlib import Path
from uuid import uuid4

import aio_pika
import pytest
from esb_plugins.adapters.amqp import client
from support.amqp_bus import (
    channel,
    codes,
    entry,
    long,
    publish,
    running,
    send_raw,
    short,
    source,
    state,
    target,
    waiting,
)
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Incoming

CONTENT_TYPE, HEADERS, CORRELATION, MESSAGE_ID, TIMESTAMP = 0x8000, 0x2000, 0x0400, 0x0080, 0x0040

deep = b""
for _ in range(2000):
    deep = entry(b"a", b"F", long(deep))

FOREIGN = {
    "a message id in Latin-1": (MESSAGE_ID, short(b"caf\xe9")),
    "a content type that is none": (CONTENT_TYPE, short(b"text/plain\r\nX-Evil: 1")),
    "a correlation id of raw bytes": (CORRELATION, short(bytes(range(128, 256)))),
    "a header name in Latin-1": (HEADERS, long(entry(b"caf\xe9", b"S", long(b"x")))),
    "a time in nanoseconds": (TIMESTAMP, struct.pack(">Q", 1_700_000_000_000_000_000)),
    "a time beyond all times": (TIMESTAMP, struct.pack(">Q", 2**64 - 1)),
    "a header with a time beyond all times": (HEADERS, long(entry(b"t", b"T", struct.pack(">Q", 2**63)))),
    "a header of 2,000 tables in each other": (HEADERS, long(deep)),
    "a header of 100,000 bytes": (HEADERS, long(entry(b"x", b"S", long(b"x" * 100_000)))),
    "ten thousand headers": (HEADERS, long(b"".join(entry(b"%d" % n, b"S", long(b"v")) for n in range(10_000)))),
}


@pytest.fixture
def queue() -> str:
    return f"q{uuid4().hex[:10]}"


@pytest.mark.parametrize("case", FOREIGN)
@pytest.mark.soak(ci_step=3)
async def test_a_message_that_breaks_the_rules_is_taken_and_holds_up_nobody(
    case: str, broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    flags, properties = FOREIGN[case]
    await publish(broker, queue)
    await send_raw(broker, queue, flags, properties, b"foreign")
    await publish(broker, queue, aio_pika.Message(b"next"))
    async with running(tmp_path, source(broker, queue)) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == 2)
        assert doubles["erp"].bodies == [b"foreign", b"next"]
    assert await waiting(broker, queue) == 0


async def test_a_routing_key_in_latin_1_is_shown_and_holds_up_nobody(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    bound = ', declare = true, exchange = "amq.topic", bindings = ["#"]'
    text = source(broker, queue, bound, "once = '{source.routing_key}'\n")
    await publish(broker, queue)
    async with running(tmp_path, text) as (_, doubles), channel(broker) as made:

        async def is_consumed() -> bool:
            return bool((await made.declare_queue(queue, passive=True)).declaration_result.consumer_count)

        await until(is_consumed)
        for _ in range(2):
            await send_raw(broker, queue, 0, b"", b"foreign", exchange=b"amq.topic", key=b"caf\xe9")
        await send_raw(broker, queue, 0, b"", b"next", exchange=b"amq.topic", key=b"caf\xe8")
        await until(lambda: len(doubles["erp"].taken) == 2)
        assert doubles["erp"].bodies == [b"foreign", b"next"]


async def test_a_header_that_the_broker_has_made_larger_than_a_frame_holds_up_nobody(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    """The way through a retry queue adds `x-death`."""
    back = {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}
    await publish(broker, queue)
    async with channel(broker) as made:
        await made.declare_queue(f"{queue}.retry", durable=True, arguments=back)
        long_one = aio_pika.Message(b"long", headers={"stack-trace": "x" * 130_900})
        await made.default_exchange.publish(long_one, f"{queue}.retry")
    await until(lambda: waiting(broker, queue))
    await publish(broker, queue, aio_pika.Message(b"next"))
    async with running(tmp_path, source(broker, queue)) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == 2)
        assert doubles["erp"].bodies == [b"long", b"next"]


@pytest.mark.parametrize("size", [300_000, 16 << 20])
async def test_a_body_of_many_frames_arrives_whole(broker: Rabbit, queue: str, tmp_path: Path, size: int) -> None:
    await publish(broker, queue, aio_pika.Message(b"x" * size), aio_pika.Message(b"next"))
    async with running(tmp_path, source(broker, queue)) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == 2)
        assert sorted(map(len, doubles["erp"].bodies)) == [4, size]


@pytest.mark.parametrize(("header_size", "body_size"), [(140_000, 1), (1, (128 << 20) + 1)])
async def test_a_delivery_that_is_too_large_is_one_dead_letter(
    broker: Rabbit, queue: str, tmp_path: Path, header_size: int, body_size: int
) -> None:
    await publish(broker, queue)
    large = Incoming(body=b"x" * body_size, headers={"x-trace": "x" * header_size})
    messages = [Incoming(body=b"first"), large, Incoming(body=b"last")]
    async with running(tmp_path, target(broker, queue, 'pass_headers = ["*"]\nconcurrency = 32')) as (bus, _):
        accepted = await asyncio.gather(*(bus.inbound.inject("go", message) for message in messages))

        async def have_ended() -> bool:
            return [await state(bus, item.id) for item in accepted] == ["done", "dead", "done"]

        await until(have_ended)
        assert (await codes(bus, accepted[1].id))[-1] == "D486"


async def test_a_message_that_ends_each_connection_is_reported_and_takes_no_other_with_it(
    broker: Rabbit, queue: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    parse = client.parse_content_header

    def fail_at_odd(payload: bytes) -> object:
        if b"odd-header" in payload:
            raise ValueError("a fault of the parser")
        return parse(payload)

    monkeypatch.setattr(client, "parse_content_header", fail_at_odd)
    monkeypatch.setattr("esb.network.consumer.FIRST_RECONNECT_DELAY_S", 0.01)
    bodies = [b"%d" % number for number in range(5)]
    async with channel(broker) as made:
        await made.declare_queue(queue, durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 3})
        for message in (aio_pika.Message(b"odd", headers={"odd-header": 1}), *map(aio_pika.Message, bodies)):
            await made.default_exchange.publish(message, queue)
    async with running(tmp_path, source(broker, queue)) as (bus, doubles):
        await until(lambda: len(doubles["erp"].taken) == len(bodies))
        assert sorted(doubles["erp"].bodies) == bodies
        healths = bus.services.healths
        await until(lambda: "returned to the broker 4 times" in healths["route.in"].reason)
        async with channel(broker) as made:
            await made.default_exchange.publish(aio_pika.Message(b"later"), queue)
        await until(lambda: b"later" in doubles["erp"].bodies)
        assert healths["route.in"].state == "degraded"
