"""A stand-in for a broker with one queue, for `esb plugin check`."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move
from esb_plugins.adapters.stomp.frames import Frame, FrameParser, encode

from esb import Sample, Script, SourcePeer, Verdict, serve_stand_in

_LOGIN: Final = frozendict({"user": "esb", "password": "secret:broker"})
_PASSWORD: Final = Sample(body=b"").secret
_REFUSALS: Final = {"no": "AMQ339031 Error handling send", "later": "AMQ339011 Error sending message"}


async def _frames(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> AsyncIterator[Frame]:
    """Yields each frame of a client, and answers all but SEND."""
    parser = FrameParser(100_000_000)
    while data := await reader.read(65_536):
        for frame in parser.feed(data):
            if frame.command == "CONNECT" and frame.headers.get("passcode") != _PASSWORD:
                writer.write(encode("ERROR", {"message": "User name [esb] or password is invalid."}))
            elif frame.command == "CONNECT":
                writer.write(encode("CONNECTED", {"version": "1.2", "heart-beat": "60000,0"}))  # no rule idles so long
            elif frame.command != "SEND" and "receipt" in frame.headers:
                writer.write(encode("RECEIPT", {"receipt-id": frame.headers["receipt"]}))
            yield frame


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Answers each message as the script says."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for frame in _frames(reader, writer):
            if frame.command != "SEND":
                continue
            move = await next_move(script, frame.body)
            receipt = frame.headers["receipt"]
            if move in _REFUSALS:
                writer.write(encode("ERROR", {"message": _REFUSALS[move], "receipt-id": receipt}))
            if move in _REFUSALS or move == "close":
                return
            if move != "silence":
                writer.write(encode("RECEIPT", {"receipt-id": "other" if move == "other" else receipt}))

    async with serve_stand_in(serve) as script.server:
        yield {"stomp": f"stomp://{script.server.address}", **_LOGIN}


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Runs a mock STOMP broker against which `esb plugin check` tests the source.

    It delivers each message to the subscriber, and waits for its acknowledgement.
    """
    subscribers: list[tuple[asyncio.StreamWriter, str]] = []
    messages: dict[str, tuple[bytes, asyncio.Future[Verdict]]] = {}

    def deliver(name: str) -> None:
        body, verdict = messages[name]
        if subscribers and not verdict.done() and not subscribers[-1][0].is_closing():
            writer, subscription = subscribers[-1]
            headers = {"subscription": subscription, "message-id": name, "ack": name, "content-length": str(len(body))}
            writer.write(encode("MESSAGE", headers, body))

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for frame in _frames(reader, writer):
            if frame.command == "SUBSCRIBE":
                subscribers.append((writer, frame.headers["id"]))
                for name in messages:
                    deliver(name)
            elif frame.command == "ACK":
                verdict = messages[frame.headers["id"]][1]
                if not verdict.done():
                    verdict.set_result("yes")

    async def send(message: bytes) -> Verdict:
        name = str(len(messages) + 1)
        messages[name] = (message, asyncio.Future())
        deliver(name)
        return await messages[name][1]

    async with serve_stand_in(serve) as server:
        yield SourcePeer({"stomp": f"stomp://{server.address}", **_LOGIN}, send, redelivers=True, server=server)
