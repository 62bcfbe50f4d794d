"""The amqp source accepts messages of other systems, also with missing, oversized or invalid headers."""

from __future__ import annotations

import struct
from pathlib import Path
from uuid import uuid4

import aio_pika
import pytest
from support.amqp_bus import channel, entry, long, publish, running, send_raw, short, source, waiting
from support.servers.rabbit import Rabbit
from support.waiting import until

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
