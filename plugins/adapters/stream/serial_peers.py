"""Stand-ins for a device, on a pseudo-terminal."""

import asyncio
import fcntl
import os
import struct
import termios
import tty
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from esb_plugins.adapters.stream.tcp import SAMPLE_FRAMES, SAMPLE_OPTIONS

from esb import FrameBuffer, Script, SourcePeer, Verdict


@contextmanager
def _terminal(on_message: Callable[[bytes], None], on_open: Callable[[], None]) -> Iterator[tuple[int, str]]:
    """Yields our end of a pseudo-terminal and the name of the other. In packet mode the first byte of each read signals
    when the other end discards its input, which is the last step of opening a line."""
    ours, theirs = os.openpty()
    tty.setraw(theirs)
    fcntl.ioctl(ours, termios.TIOCPKT, struct.pack("i", 1))
    buffer = FrameBuffer(SAMPLE_FRAMES)
    loop = asyncio.get_running_loop()

    def read() -> None:
        packet = os.read(ours, 65536)
        if packet[0] & termios.TIOCPKT_FLUSHREAD:
            on_open()
        buffer.feed(packet[1:])
        while (message := buffer.next()) is not None:
            on_message(message)

    loop.add_reader(ours, read)
    try:
        yield ours, os.ttyname(theirs)
    finally:
        loop.remove_reader(ours)
        os.close(ours)
        os.close(theirs)


@asynccontextmanager
async def source_peer() -> AsyncIterator[SourcePeer]:
    answers: asyncio.Queue[bytes] = asyncio.Queue()
    opened = asyncio.Event()
    turn = asyncio.Lock()
    with _terminal(answers.put_nowait, opened.set) as (line, name):

        async def send(message: bytes) -> Verdict:
            async with turn:
                await opened.wait()
                os.write(line, SAMPLE_FRAMES.wrap(message))
                return "yes" if await answers.get() == b"yes" else "no"

        yield SourcePeer({"serial": name, **SAMPLE_OPTIONS}, send)


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    def play(message: bytes) -> None:
        if (move := script.receive(message)) != "silence":
            os.write(line, SAMPLE_FRAMES.wrap(move.encode()))

    with _terminal(play, lambda: None) as (line, name):
        yield {"serial": name, **SAMPLE_OPTIONS, "on_nak": "reject"}
