"""A stand-in for a broker, with one channel and one queue, for `esb plugin check`."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move
from pamqp import body, commands, frame, header

from esb import Sample, Script, SourcePeer, Verdict, serve_stand_in

_PASSWORDS: Final = (Sample(body=b"").secret, "guest")
_REPLIES: Final[Mapping[str, Any]] = {
    "Connection.StartOk": commands.Connection.Tune(channel_max=1, frame_max=131_072, heartbeat=0),
    "Connection.Open": commands.Connection.OpenOk(),
    "Connection.Close": commands.Connection.CloseOk(),
    "Channel.Open": commands.Channel.OpenOk(),
    "Confirm.Select": commands.Confirm.SelectOk(),
    "Exchange.Declare": commands.Exchange.DeclareOk(),
    "Queue.Declare": commands.Queue.DeclareOk("orders", message_count=0, consumer_count=0),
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
        if isinstance(received, commands.Connection.StartOk) and received.response.split("\0")[-1] not in _PASSWORDS:
            refusal = commands.Connection.Close(403, "ACCESS_REFUSED", class_id=10, method_id=11)
            writer.write(frame.marshal(refusal, 0))
            return
        name = getattr(received, "name", "")
        if name in _REPLIES:
            writer.write(frame.marshal(_REPLIES[name], channel))
        yield received


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Plays a broker that answers each message as the script says.

    The target uses the default exchange, because only there a nack means that no queue has the message."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tags = count(1)
        async for received in _frames(reader, writer):
            if not isinstance(received, body.ContentBody):
                continue
            move = await next_move(script, received.value)
            tag = next(tags)
            if move == "close":
                return
            if move == "no":
                refusal = commands.Channel.Close(406, "PRECONDITION_FAILED", class_id=60, method_id=40)
                writer.write(frame.marshal(refusal, 1))
            elif move == "later":
                writer.write(frame.marshal(commands.Basic.Nack(tag), 1))
            elif move != "silence":
                writer.write(frame.marshal(commands.Basic.Ack(tag + 1000 if move == "other" else tag), 1))

    async with serve_stand_in(serve) as script.server:
        yield {"amqp": f"amqp://{script.server.address}/", "password": "secret:broker", "exchange": ""}


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Plays a broker that delivers each message on every new connection, until it is acknowledged or rejected."""
    messages: list[tuple[bytes, asyncio.Future[Verdict]]] = []
    consumers: list[tuple[asyncio.StreamWriter, list[int]]] = []  # each with its messages, in the order of tags

    def deliver(number: int, *, is_repeat: bool) -> None:
        message, verdict = messages[number]
        if consumers and not verdict.done() and not consumers[-1][0].is_closing():
            writer, numbers = consumers[-1]
            numbers.append(number)
            properties = commands.Basic.Properties(message_id=str(number))
            method = commands.Basic.Deliver(
                consumer_tag="check",
                delivery_tag=len(numbers),
                redelivered=is_repeat,
                exchange="",
                routing_key="orders",
            )
            writer.write(frame.marshal(method, 1))
            writer.write(frame.marshal(header.ContentHeader(0, len(message), properties), 1))
            writer.write(frame.marshal(body.ContentBody(message), 1))

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        numbers: list[int] = []
        async for received in _frames(reader, writer):
            if isinstance(received, commands.Basic.Consume):
                consumers.append((writer, numbers))
                for number in range(len(messages)):
                    deliver(number, is_repeat=True)
            elif isinstance(received, (commands.Basic.Ack, commands.Basic.Reject)):
                last = received.delivery_tag or 0
                first = 0 if getattr(received, "multiple", False) else last - 1
                for number in numbers[first:last]:
                    _, verdict = messages[number]
                    if not verdict.done():
                        verdict.set_result("yes" if isinstance(received, commands.Basic.Ack) else "no")

    async def send(message: bytes) -> Verdict:
        verdict: asyncio.Future[Verdict] = asyncio.Future()
        messages.append((message, verdict))
        deliver(len(messages) - 1, is_repeat=False)
        return await verdict

    async with serve_stand_in(serve) as server:
        options = {"amqp": f"amqp://{server.address}/", "password": "secret:broker", "refused": "reject"}
        yield SourcePeer(options, send, redelivers=True, server=server)
