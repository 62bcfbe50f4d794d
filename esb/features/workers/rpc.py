"""Requests and replies between the workers of one machine, over a local socket that stays open."""

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, cast

import msgspec
from msgspec import Raw, Struct

from esb.clock import cancel_and_wait
from esb.config.durable_write import only_for_owner
from esb.errors import Busy, StoreError

log = logging.getLogger("esb.workers")

RETRY_AFTER_S = 2.0
"""The retry delay for a sender while the worker that owns its message is away."""
MAX_FRAME_BYTES = 1 << 30
"""Largest frame."""


class Frame(Struct, frozen=True, array_like=True):
    """A request, or the reply with the same number."""

    number: int
    content: Raw


encode = msgspec.msgpack.Encoder(enc_hook=str).encode
_frame = msgspec.msgpack.Decoder(Frame).decode


class RpcConnection(asyncio.Protocol):
    """One end of a socket between two workers, which carries frames with a length prefix. `on_frame` receives each
    frame, and `on_lost` is called once when the connection has ended.
    """

    def __init__(
        self, on_frame: Callable[[RpcConnection, Frame], None], on_lost: Callable[[RpcConnection], None]
    ) -> None:
        self._on_frame = on_frame
        self._on_lost = on_lost
        self._buffer = bytearray()
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while len(self._buffer) >= 4:
            size = int.from_bytes(self._buffer[:4], "big")
            if size > MAX_FRAME_BYTES:
                self.close()
                return
            if len(self._buffer) < 4 + size:
                return
            frame = _frame(bytes(self._buffer[4 : 4 + size]))
            del self._buffer[: 4 + size]
            self._on_frame(self, frame)

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self._on_lost(self)

    def send(self, number: int, content: Any) -> None:
        """Sends a frame at once. Does nothing when the connection has ended."""
        if self._transport is not None:
            data = encode((number, content))
            self._transport.write(len(data).to_bytes(4, "big") + data)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()


class WorkerClient:
    """Sends requests to another worker over one connection, which is opened when it is needed."""

    def __init__(self, name: str, path: Path) -> None:
        self._name = name
        self._path = path
        self._connection: RpcConnection | None = None
        self._opening = asyncio.Lock()
        self._numbers = itertools.count(1)
        self._pending: dict[int, asyncio.Future[Raw]] = {}

    async def request[T](self, content: Any, reply_type: type[T]) -> T:
        """Sends a request to the worker and returns its reply. Raises Busy while the worker is away, which means that
        it got nothing. Raises StoreError when the worker ended before it replied.
        """
        connection = self._connection or await self._connect()
        number = next(self._numbers)
        future = self._pending[number] = asyncio.get_running_loop().create_future()
        connection.send(number, content)
        try:
            return msgspec.msgpack.decode(await future, type=reply_type)
        finally:
            self._pending.pop(number, None)

    async def _connect(self) -> RpcConnection:
        async with self._opening:
            if self._connection is None:
                loop = asyncio.get_running_loop()
                try:
                    _, self._connection = await loop.create_unix_connection(
                        lambda: RpcConnection(self._on_reply, self._on_lost), str(self._path)
                    )
                except OSError as error:
                    raise Busy(f"{self._name} is not available", retry_after=RETRY_AFTER_S) from error
            return self._connection

    def _on_reply(self, connection: RpcConnection, frame: Frame) -> None:
        future = self._pending.get(frame.number)
        if future is not None and not future.done():
            future.set_result(frame.content)

    def _on_lost(self, connection: RpcConnection) -> None:
        self._connection = None
        for future in self._pending.values():
            if not future.done():
                future.set_exception(StoreError(f"{self._name} ended before it answered. Send the message again"))

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()


@asynccontextmanager
async def serve(path: Path, handle: Callable[[Raw], Awaitable[Any]]) -> AsyncIterator[None]:
    """Handles requests at this socket while the block runs. They are started in the order of arrival, and each reply is
    sent as soon as it is there."""
    tasks: set[asyncio.Task[None]] = set()
    connections: set[RpcConnection] = set()

    async def reply(connection: RpcConnection, frame: Frame) -> None:
        try:
            connection.send(frame.number, await handle(frame.content))
        except Exception as error:
            log.error("a request of another worker failed", exc_info=error)
            connection.close()  # the client gets a StoreError

    def on_frame(connection: RpcConnection, frame: Frame) -> None:
        task = asyncio.ensure_future(reply(connection, frame))
        connections.add(connection)
        tasks.add(task)
        task.add_done_callback(tasks.discard)

    path.unlink(missing_ok=True)
    with only_for_owner():
        server = await asyncio.get_running_loop().create_unix_server(
            lambda: RpcConnection(on_frame, connections.discard), str(path)
        )
    try:
        yield
    finally:
        server.close()
        path.unlink(missing_ok=True)
        await cancel_and_wait(*tasks)
        for connection in [*connections]:
            connection.close()
