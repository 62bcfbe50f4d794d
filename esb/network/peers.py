"""Stand-ins for the other side of a framed protocol, for the `Sample` of a component."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from esb.clock import cancel_and_wait
from esb.errors import Unavailable
from esb.network.connection import Connection
from esb.network.dialing import connect
from esb.network.frames import BrokenFrame, Frames
from esb.network.peer_servers import LOOPBACK, Serve, serve_stand_in
from esb.plugin.samples import Move, Script, SourcePeer, Verdict

CONNECT_ATTEMPTS = 200
CONNECT_INTERVAL_S = 0.025


def framed_target_peer(
    name: str, frames: Frames, answer: Callable[[bytes, Move], bytes]
) -> Callable[[Script], AbstractAsyncContextManager[Mapping[str, Any]]]:
    """The `target_peer` for the target of this name. `answer(message, move)` makes the answer for the moves "yes",
    "no", "later" and "other"."""

    async def play(connection: Connection, script: Script) -> None:
        try:
            with suppress(OSError, BrokenFrame):
                while True:
                    message = await connection.receive()
                    move = script.receive(message)
                    if move == "close":
                        return
                    if move == "late":
                        await script.overdue.wait()
                    if move != "silence":
                        await connection.send(answer(message, "yes" if move == "late" else move))
        finally:
            connection.abort()

    @asynccontextmanager
    async def peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
        tasks: list[asyncio.Task[None]] = []

        def on_open(connection: Connection) -> None:
            tasks.append(asyncio.create_task(play(connection, script)))

        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: Connection(frames, on_open=on_open), LOOPBACK, 0)
        try:
            yield {name: f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}"}
        finally:
            server.close()
            await asyncio.sleep(0)  # a task that is cancelled before it begins would not close its connection
            await cancel_and_wait(*tasks)

    return peer


def framed_source_peer(
    name: str, frames: Frames, verdict: Callable[[bytes], Verdict]
) -> Callable[[Path], AbstractAsyncContextManager[SourcePeer]]:
    """The `source_peer` for the source of this name. It sends each message on a new connection; `verdict(answer)` says
    what the answer means."""

    @asynccontextmanager
    async def peer(folder: Path) -> AsyncIterator[SourcePeer]:
        with socket.create_server((LOOPBACK, 0)) as probe:
            address = f"{LOOPBACK}:{probe.getsockname()[1]}"
        answers: list[bytes] = []

        async def send(message: bytes) -> Verdict:
            connection = await _connect_when_open(address, frames)
            try:
                answers.append(await connection.request(message))
                return verdict(answers[-1])
            except OSError, BrokenFrame:
                return "none"
            finally:
                connection.abort()

        yield SourcePeer({name: address}, send, answers=answers)

    return peer


@asynccontextmanager
async def serve_streams(serve: Serve) -> AsyncIterator[str]:
    """Like `serve_stand_in`, but yields only its `HOST:PORT`."""
    async with serve_stand_in(serve) as server:
        yield server.address


async def _connect_when_open(address: str, frames: Frames) -> Connection:
    """Waits for a source that is starting. Raises Unavailable when it does not listen."""
    for _ in range(CONNECT_ATTEMPTS):
        with suppress(Unavailable):
            return await connect(address, frames)
        await asyncio.sleep(CONNECT_INTERVAL_S)
    return await connect(address, frames)
