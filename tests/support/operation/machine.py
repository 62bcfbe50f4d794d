"""A machine on which nothing depends on the load: one thread, a simulated time, and no network.

A harness would not do. It cannot know when a real source, an alert or a command has finished its work."""

import asyncio
import errno
import selectors
import socket
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import aiosqlite.core

MONDAY_MORNING = 1_772_431_200.0
RESPONSE_TIMEOUT_S = 300.0


def socket_of(port: int) -> str:
    """The Unix socket in the working directory that stands for a port. Unlike TCP, it has the bytes as soon as they
    are sent."""
    return f"{port}.sock"


class _Selector(selectors.DefaultSelector):
    """Moves the time to the next timer instead of waiting for it."""

    now = 0.0

    def select(self, timeout: float | None = None) -> Any:
        assert timeout is not None, "all tasks wait for each other"
        if not (ready := super().select(0)):
            self.now += timeout
        return ready


class Machine(asyncio.SelectorEventLoop):
    """An event loop whose time passes only while all tasks wait."""

    current: Machine | None = None

    def __init__(self) -> None:
        self._timer = _Selector()
        self._dialed: dict[socket.socket, int] = {}
        super().__init__(self._timer)
        Machine.current = self

    def time(self) -> float:
        return self._timer.now

    def run_for(self, seconds: float) -> None:
        self.call_later(seconds, self.stop)
        self.run_forever()

    def skip(self, seconds: float) -> None:
        """One jump of the time, after which each timer fires once."""
        self._timer.now += seconds

    def run_until_readable(self, descriptor: int) -> None:
        readable = asyncio.Event()
        self.add_reader(descriptor, readable.set)
        try:
            self.run_until_complete(asyncio.wait_for(readable.wait(), RESPONSE_TIMEOUT_S))
        finally:
            self.remove_reader(descriptor)

    async def create_server(self, factory: Any, host: Any = None, port: int = 0, **options: Any) -> asyncio.Server:
        if options.get("sock"):
            return await super().create_server(factory, **options)
        return await self.create_unix_server(factory, socket_of(port), backlog=socket.SOMAXCONN)

    async def subprocess_exec(self, *arguments: Any, **options: Any) -> Any:
        raise SystemExit(f"a process would make the results depend on the load: {arguments}")

    async def sock_connect(self, sock: socket.socket, address: Any) -> None:
        if sock.family == socket.AF_UNIX:
            await super().sock_connect(sock, address)
        else:  # aiohttp connects a socket first, and then passes it to `create_connection`
            self._dialed[sock] = address[1]

    async def create_connection(self, factory: Any, host: Any = None, port: int = 0, **options: Any) -> Any:
        if sock := options.get("sock"):
            port = self._dialed.pop(sock)
            sock.close()
        try:
            return await self.create_unix_connection(factory, socket_of(port))
        except FileNotFoundError:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused") from None


def _call_at_once(pool: ThreadPoolExecutor, function: Callable[..., Any], *arguments: Any) -> Future[Any]:
    future: Future[Any] = Future()
    loop = asyncio._get_running_loop()
    asyncio._set_running_loop(None)  # as in a thread
    try:
        future.set_result(function(*arguments))
    except Exception as error:
        future.set_exception(error)
    finally:
        asyncio._set_running_loop(loop)
    return future


class _DatabaseThread:
    """Stands for the thread of a connection of aiosqlite, and for its queue."""

    def __init__(self, **options: Any) -> None: ...

    def start(self) -> None: ...

    def put_nowait(self, call: tuple[asyncio.Future[Any], Callable[[], Any]]) -> None:
        future, function = call
        try:
            future.get_loop().call_soon(aiosqlite.core.set_result, future, function())
        except Exception as error:
            future.get_loop().call_soon(aiosqlite.core.set_exception, future, error)


def _refuse_sleep(seconds: float) -> None:
    raise AssertionError("the bus cannot work while a command sleeps")


def take_over_process() -> None:
    """Must be called before esb is imported, since modules keep the functions of `time`. Work takes no time from then
    on, and the bus works while a command or a caller waits for its response."""
    read = socket.SocketIO.readinto

    def wait_and_read(stream: socket.SocketIO, buffer: Any) -> int | None:
        Machine.current.run_until_readable(stream.fileno())
        return read(stream, buffer)

    socket.SocketIO.readinto = wait_and_read
    ThreadPoolExecutor.submit = _call_at_once
    aiosqlite.core.Thread = aiosqlite.core.SimpleQueue = _DatabaseThread
    time.sleep = _refuse_sleep
    time.time = time.clock_gettime = lambda *_: MONDAY_MORNING + (Machine.current.time() if Machine.current else 0)
    time.monotonic = time.thread_time = lambda: 1.0
