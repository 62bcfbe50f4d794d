"""Writes one request to its connection, and knows how much of it the server has."""

import asyncio
import fcntl
import termios
from collections.abc import AsyncIterator
from typing import Any, Final

MAX_WRITE_BYTES: Final = 65_536
"""A larger body is written in pieces, because a TLS transport does not count what waits in the transport below it."""
POLL_S: Final = 0.01
"""Seconds between two checks whether the server has received the last bytes. No event reports that."""
_EMPTY_QUEUE: Final = bytes(4)


async def _in_pieces(body: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(body), MAX_WRITE_BYTES):
        yield body[start : start + MAX_WRITE_BYTES]


class RequestWriter:
    """The writing side of a connection. It writes one request at a time, with flow control.

    A response ends the upload, unless `go_on_after_response` is called for it.
    """

    def __init__(self) -> None:
        self.is_written = False
        """Whether the transport has got the last byte of the request."""
        self.is_uploading = False
        """Whether the server has responded early, and still needs a part of the body."""
        self._transport: asyncio.Transport | None = None
        self._socket: Any = None
        self._writable: asyncio.Future[None] | None = None
        self._is_paused = False

    def attach(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._socket = transport.get_extra_info("socket")

    def detach(self) -> None:
        """Forgets the transport of a lost connection, and ends a wait for it."""
        self._transport = None
        self.resume()

    def pause(self) -> None:
        self._is_paused = True

    def resume(self) -> None:
        self._is_paused = False
        self._wake()

    async def write(self, head: bytes, body: bytes | AsyncIterator[bytes], response: asyncio.Future[Any]) -> None:
        """Writes a request. It aborts the connection if that or the `response` ends the upload early."""
        transport = self._transport
        assert transport is not None
        self.is_written = False
        self.is_uploading = False
        if isinstance(body, bytes) and len(body) <= MAX_WRITE_BYTES:
            self.is_written = True
            transport.write(head + body)
            return
        transport.write(head)
        response.add_done_callback(self._wake)
        pieces = _in_pieces(body) if isinstance(body, bytes) else body
        async for piece in pieces:
            while self._is_paused and self._may_write(response):
                self._writable = asyncio.get_running_loop().create_future()
                await self._writable
            if not self._may_write(response):
                if self._transport is not None:
                    transport.abort()
                return
            transport.write(piece)
        self.is_written = True

    def go_on_after_response(self) -> None:
        """Keeps the upload going although a response has begun, if the server lacks a part of the request."""
        self.is_uploading = not self._has_server_received_all()

    def check_end(self) -> None:
        """Notes the end of an upload that has gone on after an early response."""
        if self.is_uploading and self._has_server_received_all():
            self.is_uploading = False

    async def wait_for_end(self) -> None:
        """Waits until a server that has responded early has the whole body, or until the connection ends."""
        self.check_end()
        while self.is_uploading and self._is_open():
            await asyncio.sleep(POLL_S)
            self.check_end()

    def has_unsent_bytes(self) -> bool:
        return not self.is_written or (self._transport is not None and self._transport.get_write_buffer_size() > 0)

    def _has_server_received_all(self) -> bool:
        """Whether the server has acknowledged the last byte of the request. The socket alone holds megabytes."""
        if not self._is_open() or self.has_unsent_bytes():
            return False
        return fcntl.ioctl(self._socket.fileno(), termios.TIOCOUTQ, _EMPTY_QUEUE) == _EMPTY_QUEUE

    def _may_write(self, response: asyncio.Future[Any]) -> bool:
        return self._is_open() and (self.is_uploading or not response.done())

    def _is_open(self) -> bool:
        return self._transport is not None and not self._transport.is_closing()

    def _wake(self, _: object = None) -> None:
        if self._writable is not None and not self._writable.done():
            self._writable.set_result(None)
