"""`tcp` against asyncio's streams: each message is framed by STX and ETX, and waits for its ACK."""

import asyncio
from contextlib import closing, suppress

from adapter_cases._rates import rate
from esb_plugins.adapters.stream.tcp import TCP_SOURCE, TCP_TARGET
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.ports import free_port

from esb import Delivery, Incoming

BODY = b"ST,GS,+0012.50kg" * 8
DIALECT = {"frame": "stx-etx", "ack": "<ACK>", "nak": "<NAK>"}
TIMEOUT_S = 30


async def bare_sender(count: int, streams: tuple[asyncio.StreamReader, asyncio.StreamWriter]) -> float:
    reader, writer = streams

    async def send() -> None:
        writer.write(b"\x02" + BODY + b"\x03")
        await writer.drain()
        async with asyncio.timeout(TIMEOUT_S):
            assert await reader.readexactly(1) == b"\x06"

    with closing(writer):
        return await rate(count, send)


async def bare_receiver(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    accept = FakeAccept()
    with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
        while True:
            async with asyncio.timeout(TIMEOUT_S):
                frame = await reader.readuntil(b"\x03")
            await accept(Incoming(body=frame[1:-1]))
            writer.write(b"\x06")
            await writer.drain()


async def measure(count: int) -> dict[str, tuple[float, float]]:
    context, port = make_context(FakeServices()), free_port()
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=BODY)
    async with await asyncio.start_server(bare_receiver, "127.0.0.1", port):
        bare = await bare_sender(count, await asyncio.open_connection("127.0.0.1", port))
        async with TCP_TARGET.open(options_of(TCP_TARGET, address=f"127.0.0.1:{port}", **DIALECT), context) as target:
            sent = await rate(count, lambda: target.deliver(delivery))
    options = options_of(TCP_SOURCE, address="127.0.0.1:0", **DIALECT)
    async with TCP_SOURCE.open(options, context) as source, running(source, FakeAccept()):
        while not source.port:
            await asyncio.sleep(0.01)
        received = await bare_sender(count, await asyncio.open_connection("127.0.0.1", source.port))
    return {"send": (sent, bare), "receive": (received, bare)}
