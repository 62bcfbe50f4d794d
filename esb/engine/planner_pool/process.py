"""One process of the pool, as the bus sees it: requests go out at once, and responses return in their order."""

import asyncio
import os
import pickle
import socket
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from subprocess import DEVNULL
from typing import Any, Final, Literal, NamedTuple, cast

from esb.engine.planner_pool.code_version import CODE_VERSION, EXIT_OTHER_CODE
from esb.plugin.child_process import LENGTH_BYTES, ChildProcess, frame
from esb.plugin.process_clock import ProcessClock

ANSWER_S = 2.0
"""A process that needs longer for one question hangs. Its waits for a processor do not count."""
LOAD_S: Final = 120.0
SOCKET_BUFFER_BYTES: Final = 1 << 20
_WATCH_S: Final = 0.1
_EXIT_POLL_S: Final = 0.01
_EXIT_POLLS: Final = 200


class NoAnswer(Exception):
    """Raised when the pool gives no answer, so that the bus must do the work itself."""


class _Request(NamedTuple):
    """A request that waits for its response, with its time limit."""

    response: asyncio.Future[bytes]
    limit_s: float


class Process(asyncio.Protocol):
    """The bus's connection to one process of the pool: sends its requests and matches their responses. `keys` are the
    setups that it has loaded.
    """

    def __init__(self, child: ChildProcess, on_end: Callable[[], None]) -> None:
        self.child = child
        self.keys: set[str] = set()
        self.is_loading = False
        self.waiting: deque[_Request] = deque()
        self._transport: asyncio.Transport | None = None
        self._has_hung = False
        self._on_end = on_end
        self._received = bytearray()

    @property
    def has_ended(self) -> bool:
        return self._transport is None or self._transport.is_closing()

    def serves(self, key: str) -> bool:
        return key in self.keys and not self.is_loading and not self.has_ended

    async def request(self, verb: Literal["load", "drop", "ask"], *arguments: object) -> Any:
        """Calls the method `verb` of `child.Setups` in the process, and returns its result. Raises NoAnswer."""
        try:
            payload = pickle.dumps((verb, *arguments))
            failure, result = pickle.loads(await self._send(payload, ANSWER_S if verb == "ask" else LOAD_S))
        except Exception as error:
            raise NoAnswer(f"a transfer failed with {type(error).__name__}") from error
        if failure:
            raise NoAnswer(failure)
        return result

    def _send(self, payload: bytes, limit_s: float) -> asyncio.Future[bytes]:
        if self._transport is None or self.has_ended:
            raise EOFError
        response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._transport.write(frame(payload))
        self.waiting.append(_Request(response, limit_s))
        return response

    async def watch(self) -> None:
        """Kills the process when it takes too long for a request. It counts its own sleeps, not the clock's time,
        because a bus that was blocked has read no responses.
        """
        while not self._has_hung:
            await asyncio.sleep(_WATCH_S)
            if self.waiting:
                self._has_hung = await self._is_overdue(self.waiting[0])
        self.kill()

    async def _is_overdue(self, request: _Request) -> bool:
        clock = ProcessClock(self.child.pid)
        waited_s = 0.0
        while waited_s < request.limit_s:
            await asyncio.sleep(_WATCH_S)
            if not self.waiting or self.waiting[0] is not request:
                return False
            waited_s += _WATCH_S * clock.share()
        return True

    def kill(self) -> None:
        self.child.kill()
        if self._transport is not None:
            self._transport.abort()

    async def close(self) -> None:
        self.kill()
        await self.wait_for_exit()

    async def wait_for_exit(self) -> None:
        """Waits about two seconds at most for the process to exit, because it may be stuck in the kernel."""
        for _ in range(_EXIT_POLLS):
            await asyncio.sleep(_EXIT_POLL_S)
            if self.child.poll() is not None:
                return

    def describe_end(self) -> str:
        """The reason why a process has ended that the pool still needed."""
        code = self.child.poll()
        if self._has_hung or code is None:
            return "a process did not respond"
        if code == EXIT_OTHER_CODE:
            return "the installation of esb has changed since the start. Restart the bus"
        return f"a process was ended by signal {-code}" if code < 0 else f"a process ended with exit code {code}"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        received = self._received
        received += data
        while True:
            end = LENGTH_BYTES + int.from_bytes(received[:LENGTH_BYTES])
            if len(received) < end:
                return
            response = self.waiting.popleft().response
            if not response.done():
                response.set_result(bytes(received[LENGTH_BYTES:end]))
            del received[:end]

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        while self.waiting:
            response = self.waiting.popleft().response
            if not response.done():
                response.set_exception(EOFError())
        self._on_end()


@asynccontextmanager
async def open_process(on_end: Callable[[], None]) -> AsyncIterator[Process]:
    """Runs a process while the block runs. Raises OSError."""
    ours, theirs = socket.socketpair()
    async with AsyncExitStack() as stack:
        stack.enter_context(ours)
        with theirs:
            _widen(ours)
            _widen(theirs)
            arguments = ["-m", "esb.engine.planner_pool.child", *map(str, CODE_VERSION)]
            process = Process(ChildProcess(arguments, (theirs.fileno(), DEVNULL, DEVNULL), os.environ), on_end)
        stack.push_async_callback(process.close)
        await asyncio.get_running_loop().create_unix_connection(lambda: process, sock=ours)
        stack.callback(asyncio.create_task(process.watch()).cancel)
        yield process


def _widen(line: socket.socket) -> None:
    """Enlarges the send buffer of a socket, so that a process can go on with its next question while the bus is
    busy.
    """
    with suppress(OSError):
        line.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES)
