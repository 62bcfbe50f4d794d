"""A scripted laboratory analyser that speaks ASTM E1381, written without the code of esb."""

import asyncio
import os
import tty
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing

from support.waiting import connect_when_open

ENQ, ACK, NAK, EOT = b"\x05", b"\x06", b"\x15", b"\x04"
RECORDS = [b"H|\\^&|||A1\r", b"P|1||7\r", b"O|1|S1||^^^GLU\r", b"R|1|^^^GLU|5.4|mmol/L\r", b"L|1|N\r"]
RESULT = b"".join(RECORDS)
ORDER = b"H|\\^&\rP|1||8\rO|1|S2||^^^NA\rL|1|N\r"
QUERY = [b"H|\\^&\r", b"Q|1|^S2||ALL\r", b"L|1|N\r"]


def frame(number: int, text: bytes, end: bytes = b"\x03") -> bytes:
    counted = b"%d%s%s" % (number % 8, text, end)
    return b"\x02%s%02X\r\n" % (counted, sum(counted) % 256)


class Analyser:
    """`frames` are those that it has received."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter | asyncio.WriteTransport) -> None:
        self.reader, self.writer = reader, writer
        self.frames: list[bytes] = []

    async def byte(self) -> bytes:
        return await asyncio.wait_for(self.reader.read(1), 60)

    async def ask(self, data: bytes) -> bytes:
        self.writer.write(data)
        return await self.byte()

    async def begin(self, texts: Sequence[bytes]) -> None:
        """Begins a session, and sends a frame for each text."""
        assert await self.ask(ENQ) == ACK
        for number, text in enumerate(texts, 1):
            assert await self.ask(frame(number, text)) == ACK

    async def send(self, texts: Sequence[bytes] = RECORDS) -> None:
        await self.begin(texts)
        self.writer.write(EOT)

    async def receive(self, *replies: bytes) -> bytes:
        """Receives a session. Its first frames get these replies, the others ACK. Returns the accepted text."""
        assert await self.byte() == ENQ
        self.writer.write(ACK)
        script, texts = list(replies), []
        while (first := await self.byte()) != EOT:
            self.frames.append(raw := first + await self.reader.readuntil(b"\n"))
            assert raw == frame(len(texts) + 1, raw[2:-5], raw[-5:-4])
            self.writer.write(reply := script.pop(0) if script else ACK)
            texts += [raw[2:-5]] if reply[:1] in (ACK, EOT) else []
        return b"".join(texts)


@asynccontextmanager
async def analyser_to(port: int) -> AsyncIterator[Analyser]:
    """An analyser that connects."""
    reader, writer = await connect_when_open(port)
    with closing(writer):
        yield Analyser(reader, writer)


@asynccontextmanager
async def listening_analyser() -> AsyncIterator[tuple[str, asyncio.Queue[Analyser]]]:
    """Yields its address, and an `Analyser` for each connection."""
    connections: asyncio.Queue[Analyser] = asyncio.Queue()
    writers: list[asyncio.StreamWriter] = []

    def on_open(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        connections.put_nowait(Analyser(reader, writer))

    async with await asyncio.start_server(on_open, "127.0.0.1", 0) as server:
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", connections
        finally:
            for writer in writers:
                writer.close()


@asynccontextmanager
async def serial_analyser() -> AsyncIterator[tuple[str, Analyser]]:
    """An analyser on a pseudo-terminal, with the name of the device."""
    ours, theirs = os.openpty()
    tty.setraw(theirs)
    loop, reader = asyncio.get_running_loop(), asyncio.StreamReader()
    reading, _ = await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), os.fdopen(ours, "rb", 0))
    writing, _ = await loop.connect_write_pipe(asyncio.Protocol, os.fdopen(os.dup(ours), "wb", 0))
    with closing(reading), closing(writing), os.fdopen(theirs, "rb", 0):
        yield os.ttyname(theirs), Analyser(reader, writing)
