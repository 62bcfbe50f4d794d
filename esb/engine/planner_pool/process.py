"""One process of the pool, as the bus sees it: requests go out at once, and responses return in their order."""

from __future__ import annotations

import asyncio
import os
import pickle
import socket
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from subprocess import DEVNULL
from typing import Any, Final

from esb.plugin.child_process import LENGTH_BYTES, ChildProcess, frame

SOCKET_BUFFER_BYTES: Final = 1 << 20
_ENDED: Final = "a process has ended"


class NoAnswer(Exception):
    """The pool has no answer, so the bus must do the work itself."""


class Process(asyncio.Protocol):
    """The line to a process. `keys` are the setups that it has loaded."""

    def __init__(self, child: ChildProcess, on_end: Callable[[], None]) -> None:
        self.child = child
        self.keys: set[str] = set()
        self.is_loading = False
        self.has_ended = False
        self.waiting: deque[asyncio.Future[bytes]] = deque()
        self.transport: asyncio.Transport
        self._on_end = on_end
        self._received = bytearray()

    def serves(self, key: str) -> bool:
        return key in self.keys and not self.is_loading and not self.has_ended

    async def request(self, *request: object) -> Any:
        """Calls a method of `child.Setups`. Raises NoAnswer."""
        if self.transport.is_closing():
            raise NoAnswer(_ENDED)
        response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        try:
            self.transport.write(frame(pickle.dumps(request)))
            self.waiting.append(response)
            failure, result = pickle.loads(await response)
        except NoAnswer:
            raise
        except Exception as error:
            raise NoAnswer(f"a transfer failed with {type(error).__name__}") from error
        if failure:
            raise NoAnswer(failure)
        return result

    def data_received(self, data: bytes) -> None:
        received = self._received
        received += data
        while True:
            end = LENGTH_BYTES + int.from_bytes(received[:LENGTH_BYTES])
            if len(received) < end:
                return
            response = self.waiting.popleft()
            if not response.done():
                response.set_result(bytes(received[LENGTH_BYTES:end]))
            del received[:end]

    def connection_lost(self, exc: Exception | None) -> None:
        self.has_ended = True
        for response in self.waiting:
            if not response.done():
                response.set_exception(NoAnswer(_ENDED))
        self._on_end()


@asynccontextmanager
async def open_process(on_end: Callable[[], None]) -> AsyncIterator[Process]:
    """Runs a process while the block runs. Raises OSError."""
    ours, theirs = socket.socketpair()
    with theirs:
        for end in (ours, theirs):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES)
        child = ChildProcess(["-m", "esb.engine.planner_pool.child"], (theirs.fileno(), DEVNULL, DEVNULL), os.environ)
    process = Process(child, on_end)
    try:
        process.transport, _ = await asyncio.get_running_loop().create_unix_connection(lambda: process, sock=ours)
        try:
            yield process
        finally:
            process.transport.abort()
    finally:
        child.kill()
        child.wait()
