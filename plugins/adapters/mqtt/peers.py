"""A stand-in for a broker of version 5, for `esb plugin check`."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move
from esb_plugins.formats.binary_numbers import write_varint

from esb import Sample, Script, SourcePeer, Verdict, serve_stand_in

CONNECT = 1
PUBLISH = 3
PUBACK = 4
SUBSCRIBE = 8
PINGREQ = 12
DISCONNECT = 14
_LOGIN: Final = frozendict({"user": "esb", "password": "secret:broker"})
_PASSWORD: Final = Sample(body=b"").secret.encode()
_REASONS: Final = frozendict({"no": b"\x90", "later": b"\x80"})


def packet(first: int, content: bytes) -> bytes:
    """A packet with its first byte and its length."""
    return bytes([first]) + write_varint(len(content)) + content


async def read_packet(reader: asyncio.StreamReader) -> tuple[int, bytes]:
    """The first byte and the content of the next packet."""
    first = await reader.readexactly(1)
    length = bytearray()
    while not length or length[-1] > 127:
        length += await reader.readexactly(1)
    return first[0], await reader.readexactly(_split_length(bytes(length))[0])


def _split_length(content: bytes) -> tuple[int, bytes]:
    last = next(place for place, byte in enumerate(content) if byte < 128)
    return sum((byte & 127) << 7 * place for place, byte in enumerate(content[: last + 1])), content[last + 1 :]


async def _packets(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> AsyncIterator[tuple[int, bytes]]:
    """Yields the type and the content of each packet, and answers those that open and keep a connection."""
    while True:
        first, content = await read_packet(reader)
        if (kind := first >> 4) == DISCONNECT:
            return
        if kind == CONNECT and not content.endswith(_PASSWORD):
            writer.write(packet(0x20, b"\0\x86\0"))
            return
        replies = {CONNECT: (0x20, b"\1\0\0"), SUBSCRIBE: (0x90, content[:2] + b"\0\1"), PINGREQ: (0xD0, b"")}
        if kind in replies:
            writer.write(packet(*replies[kind]))
        yield kind, content


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Acknowledges each message as the script says."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for kind, content in _packets(reader, writer):
            if kind != PUBLISH:
                continue
            rest = content[2 + int.from_bytes(content[:2]) :]
            length, properties = _split_length(rest[2:])
            move = await next_move(script, properties[length:])
            if move == "close":
                return
            if move != "silence":
                writer.write(packet(0x40, (b"\xff\xff" if move == "other" else rest[:2]) + _REASONS.get(move, b"")))

    async with serve_stand_in(serve) as script.server:
        yield {"mqtt": f"mqtt://{script.server.address}", **_LOGIN}


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Sends each message to the subscriber, again after a new connection, and waits for its acknowledgement."""
    subscribers: list[asyncio.StreamWriter] = []
    sent: list[tuple[bytes, asyncio.Future[Verdict]]] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for kind, content in _packets(reader, writer):
            if kind == SUBSCRIBE:
                subscribers[:] = [writer]
                writer.write(b"".join(packet(0x3A, message) for message, verdict in sent if not verdict.done()))
            elif kind == PUBACK:
                verdict = sent[int.from_bytes(content[:2]) - 1][1]
                if not verdict.done():
                    verdict.set_result("yes")

    async def send(body: bytes) -> Verdict:
        verdict: asyncio.Future[Verdict] = asyncio.Future()
        sent.append((b"\0\7plant/a" + (len(sent) + 1).to_bytes(2) + b"\0" + body, verdict))
        if subscribers and not subscribers[0].is_closing():
            subscribers[0].write(packet(0x32, sent[-1][0]))
        return await verdict

    async with serve_stand_in(serve) as server:
        yield SourcePeer({"mqtt": f"mqtt://{server.address}", **_LOGIN}, send, redelivers=True, server=server)
