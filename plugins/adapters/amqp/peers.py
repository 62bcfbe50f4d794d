"""A stand-in for a broker, with one channel and one queue, for `esb plugin check`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final

from pamqp import body, commands, frame, header

from esb import Script, SourcePeer, Verdict, serve_streams

_REPLIES: Final[Mapping[str, Any]] = {
    "Connection.StartOk": commands.Connection.Tune(1, 131_072, 0),
    "Connection.Open": commands.Connection.OpenOk(),
    "Connection.Close": commands.Connection.CloseOk(),
    "Channel.Open": commands.Channel.OpenOk(),
    "Confirm.Select": commands.Confirm.SelectOk(),
    "Exchange.Declare": commands.Exchange.DeclareOk(),
    "Queue.Declare": commands.Queue.DeclareOk("orders", 0, 0),
    "Basic.Qos": commands.Basic.QosOk(),
    "Basic.Consume": commands.Basic.ConsumeOk("check"),
}


async def _frames(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> AsyncIterator[Any]:
    """Yields each frame of a client, and answers the frames that open and close."""
    await reader.readexactly(8)
    writer.write(frame.marshal(commands.Connection.Start(server_properties={}), 0))
    name = ""
    while name != "Connection.Close":
        head = await reader.readexactly(7)
        _, channel, received = frame.unmarshal(head + await reader.readexactly(int.from_bytes(head[3:]) + 1))
        if (name := getattr(received, "name", "")) in _REPLIES:
            writer.write(frame.marshal(_REPLIES[name], channel))
        yield received


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Confirms each message as the script says."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tags = count(1)
        async for received in _frames(reader, writer):
            if not isinstance(received, body.ContentBody):
                continue
            move, tag = script.receive(received.value), next(tags)
            if move == "close":
                return
            if move == "late":
                await script.overdue.wait()
            if move == "no":
                writer.write(frame.marshal(commands.Channel.Close(406, "PRECONDITION_FAILED", 60, 40), 1))
            elif move == "later":
                writer.write(frame.marshal(commands.Basic.Nack(tag), 1))
            elif move != "silence":
                writer.write(frame.marshal(commands.Basic.Ack(tag + 1000 if move == "other" else tag), 1))

    async with serve_streams(serve) as address:
        yield {"amqp": f"amqp://{address}/", "password": "secret:broker"}


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Delivers each message to the consumer, and waits for its acknowledgement or rejection."""
    consumer: asyncio.Future[asyncio.StreamWriter] = asyncio.Future()
    verdicts: dict[int, asyncio.Future[Verdict]] = {}

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for received in _frames(reader, writer):
            if isinstance(received, commands.Basic.Consume):
                consumer.set_result(writer)
            elif isinstance(received, (commands.Basic.Ack, commands.Basic.Reject)):
                last = received.delivery_tag or 0
                for tag in range(1 if getattr(received, "multiple", False) else last, last + 1):
                    if not verdicts[tag].done():
                        verdicts[tag].set_result("yes" if isinstance(received, commands.Basic.Ack) else "no")

    async def send(message: bytes) -> Verdict:
        writer, tag = await asyncio.shield(consumer), len(verdicts) + 1
        verdicts[tag] = asyncio.Future()
        writer.write(frame.marshal(commands.Basic.Deliver("check", tag, False, "", "orders"), 1))
        writer.write(frame.marshal(header.ContentHeader(0, len(message)), 1))
        writer.write(frame.marshal(body.ContentBody(message), 1))
        return await verdicts[tag]

    async with serve_streams(serve) as address:
        yield SourcePeer({"amqp": f"amqp://{address}/", "password": "secret:broker", "refused": "reject"}, send)
