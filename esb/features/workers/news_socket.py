"""Control messages between the workers of one machine when there is no broker: datagrams between the folders of their
stores.

It implements `ControlChannel` for heartbeats; requests use the admin sockets.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from esb.config.durable_write import only_for_owner
from esb.engine.peers import Disconnected
from esb.features.cluster.rabbitmq.interfaces import ControlMessage

MAX_DATAGRAM_BYTES = 1 << 20
"""Bytes of one datagram at most."""
RETRY_DELAY_S = 0.02
"""Seconds before a datagram is sent again to a worker whose buffer is full."""
SEND_TIMEOUT_S = 1.0
"""Seconds after which a datagram that cannot be sent is dropped."""

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(ControlMessage).decode


class NewsSocket:
    """Carries the heartbeats between the workers of one machine, as datagrams on Unix sockets. `folder` has this
    worker's store, and the folders of the other workers are beside it.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / "line.sock"
        self._socket: socket.socket | None = None
        self._received: asyncio.Queue[ControlMessage] = asyncio.Queue()
        self.on_message: Callable[[ControlMessage], Awaitable[None]] = _ignore_message
        self.on_connected: Callable[[], Awaitable[None]] = _do_nothing
        self.on_closing: Callable[[], Awaitable[None]] = _do_nothing

    @property
    def connected(self) -> bool:
        return self._socket is not None

    def reconnect(self) -> None:
        """Does nothing: datagrams need no connection."""

    async def broadcast(self, kind: str, body: bytes, *, seconds: float, about: str = "") -> None:
        for path in sorted(self._path.parents[1].glob(f"*/{self._path.name}")):
            await self._send(str(path), kind, body, about)

    async def reply(self, to: ControlMessage, kind: str, body: bytes, *, seconds: float) -> None:
        await self._send(to.reply_to, kind, body, to.about)

    async def _send(self, path: str, kind: str, body: bytes, about: str) -> None:
        """Sends one datagram. A worker that is away does not get it, and asks for heartbeats when it is back. Raises
        Disconnected."""
        if self._socket is None:
            raise Disconnected("it is not open")
        data = _pack(ControlMessage(kind, body, str(self._path), about))
        for _ in range(int(SEND_TIMEOUT_S / RETRY_DELAY_S)):
            try:
                self._socket.sendto(data, path)
            except BlockingIOError:
                await asyncio.sleep(RETRY_DELAY_S)
            except OSError:
                return
            else:
                return

    async def run(self) -> None:
        """Keeps the socket open until cancelled."""
        loop = asyncio.get_running_loop()
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as opened:
            self._bind(opened)
            loop.add_reader(opened, self._receive, opened)
            self._socket = opened
            try:
                await self.on_connected()
                while True:
                    await self.on_message(await self._received.get())
            finally:
                await self.on_closing()
                self._socket = None
                loop.remove_reader(opened)
                self._path.unlink(missing_ok=True)

    def _bind(self, opened: socket.socket) -> None:
        """Binds the socket with access for this user only, in place of one that a killed process has left."""
        opened.setblocking(False)
        self._path.unlink(missing_ok=True)
        with only_for_owner():
            opened.bind(str(self._path))

    def _receive(self, opened: socket.socket) -> None:
        with suppress(OSError, msgspec.DecodeError):
            self._received.put_nowait(_unpack(opened.recv(MAX_DATAGRAM_BYTES)))


async def _ignore_message(message: ControlMessage) -> None:
    """The default for `on_message`."""


async def _do_nothing() -> None:
    """The default for `on_connected` and `on_closing`."""
