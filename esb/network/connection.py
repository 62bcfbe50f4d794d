"""One connection of a framed protocol, over TCP, TLS or any other transport of asyncio."""

import asyncio
import socket
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from esb.clock import wait_for_event
from esb.network.frames import BrokenFrame, FrameBuffer, Frames

READ_AHEAD_BYTES: Final = 256 * 1024
"""Bytes that are buffered while no task waits for a message. Beyond them, reading pauses."""
LAST_READ_S: Final = 0.002
"""After a pause the loop reads once more: it may have been too busy to see the bytes that came."""
SHORT_END_S: Final = 0.2
"""The pause after which a `short_end` counts as the end of its frame."""
KEEPALIVE_S: Final = 60
"""Idle time after which the operating system tests whether the peer is still there."""


class Connection(asyncio.Protocol):
    """Sends and receives whole messages. `peer` is the other side's address. `on_open` is called when the connection
    is open, `on_send` before each message is written."""

    read_ahead = READ_AHEAD_BYTES

    def __init__(self, frames: Frames, peer: str = "", on_open: Callable[[Connection], None] | None = None) -> None:
        self.peer = peer
        self.on_send: Callable[[], None] | None = None
        self._frames = frames
        self._on_open = on_open
        self._buffer = FrameBuffer(frames)
        self._found: deque[bytes | BrokenFrame] = deque()
        self._found_bytes = 0
        self._pause_timer: asyncio.TimerHandle | None = None
        self._transport: Any = None
        self._waiters: list[asyncio.Future[bool]] = []
        self._writable = asyncio.Event()
        self._closed = asyncio.Event()
        self._end: OSError | None = None
        self._is_cut_off = self._is_paused = self._is_stopped = False
        self._writable.set()

    @property
    def is_open(self) -> bool:
        """Whether neither side has ended the connection."""
        return self._end is None

    @property
    def is_stale(self) -> bool:
        """Whether the connection has ended, or has unrequested bytes that would be read as the next answer."""
        return self._end is not None or not self._buffer.is_empty or bool(self._found)

    @property
    def is_stopped(self) -> bool:
        """Whether the source is ending, so that the messages that have arrived must be stored now."""
        return self._is_stopped

    @property
    def unread(self) -> int:
        """The number of bytes that have arrived and were not received yet."""
        return len(self._buffer) + self._found_bytes

    def take_skipped(self) -> int:
        """Returns the number of bytes that have come outside of frames, and resets the count."""
        count, self._buffer.skipped = self._buffer.skipped, 0
        self._buffer.outside.clear()
        return count

    @property
    def outside(self) -> bytes:
        """The first of the bytes that have come outside of frames since the last `take_skipped`."""
        return bytes(self._buffer.outside)

    @property
    def unfinished(self) -> bytes:
        """The beginning of the bytes that are no complete frame yet."""
        return self._buffer.head

    def detail(self, name: str) -> Any:
        """Returns a value of the transport's `get_extra_info`, such as `"peername"` or `"peercert"`."""
        return self._transport.get_extra_info(name)

    async def receive(self, seconds: float | None = None) -> bytes:
        """The next message. Raises TimeoutError when none begins within `seconds`, BrokenFrame for one that cannot be
        read, and ConnectionError when the connection has ended."""
        loop = asyncio.get_running_loop()
        until = None if seconds is None else loop.time() + seconds
        while (message := self._next()) is None:
            if self._end is not None:
                if (message := self._last_message()) is not None:
                    return message
                raise self._end
            is_begun = self._buffer.is_begun
            size = len(self._buffer)
            try:
                await self._wait_for_bytes(self._frame_deadline() if is_begun else until)
            except TimeoutError:
                if not is_begun:
                    raise
                if len(self._buffer) == size:
                    message = self._end_after_pause()
                    if message is not None:
                        return message
        return message

    def take_arrived(self, count: int) -> list[bytes]:
        """Returns up to `count` messages that are complete now, without waiting.

        A broken frame ends them, and is left for `receive`.
        """
        messages: list[bytes] = []
        try:
            while len(messages) < count:
                message = self._next()
                if message is None:
                    break
                messages.append(message)
        except BrokenFrame as error:
            self._found.appendleft(error)
        return messages

    async def receive_mark(self, marks: Sequence[bytes]) -> bytes:
        """Returns the next unframed mark, such as an ACK. Raises BrokenFrame for bytes that are none of
        `marks`, and ConnectionError."""
        while (mark := self._buffer.next_mark(marks)) is None:
            if self._end is not None:
                raise self._end
            await self._wait_for_bytes(None)
        return mark

    async def receive_bytes(self, seconds: float | None = None) -> bytes:
        """The bytes that have arrived, for a protocol that finds its frames itself. Raises TimeoutError when none come
        within `seconds`, and ConnectionError."""
        if not len(self._buffer) and self._end is None and seconds != 0:
            with suppress(TimeoutError):
                await self._wait_for_bytes(None if seconds is None else asyncio.get_running_loop().time() + seconds)
        if not len(self._buffer):
            raise self._end or TimeoutError()
        return self._buffer.take_all()

    async def wait_for_end(self) -> None:
        """Discards all input until the peer closes the connection. Raises ConnectionError when it is cut off."""
        while self._end is None:
            self._buffer = FrameBuffer(self._frames)
            await self._wait_for_bytes(None)
        if self._is_cut_off and not isinstance(self._end, ConnectionAbortedError):
            raise self._end

    def _next(self) -> bytes | None:
        if not self._found:
            return self._buffer.next()
        found = self._found.popleft()
        if isinstance(found, BrokenFrame):
            raise found
        self._found_bytes -= len(found)
        return found

    def _frame_deadline(self) -> float | None:
        """The time at which an incomplete frame is dropped. With `quiet`, the timer of the pause ends it."""
        seconds = SHORT_END_S if self._buffer.has_short_end else self._frames.patience
        return None if self._frames.quiet else asyncio.get_running_loop().time() + seconds

    def _time_pause(self, *, is_last_read: bool = False) -> None:
        """Restarts the timer that ends a frame after `quiet` seconds without a byte.

        Pauses are timed as the bytes come, so that they separate messages also while no task receives.
        """
        if self._pause_timer is not None:
            self._pause_timer.cancel()
        if self._frames.quiet is None or self._is_paused or self._end is not None:
            return
        loop = asyncio.get_running_loop()
        if is_last_read:
            self._pause_timer = loop.call_later(LAST_READ_S, self._end_quiet_frame)
        else:
            self._pause_timer = loop.call_later(self._frames.quiet, lambda: self._time_pause(is_last_read=True))

    def _end_quiet_frame(self) -> None:
        """Queues the buffered bytes as one message, because the line has been quiet."""
        try:
            self._buffer.next()
            if (message := self._buffer.finish("")) is not None:
                self._found.append(message)
                self._found_bytes += len(message)
        except BrokenFrame as error:
            self._found.append(error)
        self._wake()

    def _end_after_pause(self) -> bytes | None:
        """Ends the begun frame after its timeout: returns it if it counts as complete, or raises BrokenFrame."""
        cause = f"no byte came for {self._frames.patience:g}s"
        if self._frames.is_open_ended and not self._frames.keep_rest:
            raise self._buffer.abandon(cause)
        return self._buffer.finish(cause)

    def _last_message(self) -> bytes | None:
        """Returns the message that the end of the connection completes, if any. Raises BrokenFrame for a cut one.

        Only an orderly end by the peer completes an open-ended frame.
        """
        if self._is_cut_off and self._frames.is_open_ended and self._buffer.is_begun and not self._frames.keep_rest:
            raise self._buffer.abandon(str(self._end))
        return self._buffer.finish(str(self._end))

    async def _wait_for_bytes(self, until: float | None) -> None:
        """Waits until more bytes come or the connection ends. Raises TimeoutError at the loop time `until`.

        A future with a timer costs half as much as an event within `asyncio.timeout`.
        """
        if self._is_paused and not self._is_stopped:
            self._is_paused = False
            self._transport.resume_reading()
            self._time_pause()
        loop = asyncio.get_running_loop()
        waiter = loop.create_future()
        self._waiters.append(waiter)
        timer = None if until is None else loop.call_at(until, _resolve, waiter, False)
        try:
            if not await waiter:
                raise TimeoutError
        finally:
            self._waiters.remove(waiter)
            if timer is not None:
                timer.cancel()

    def _wake(self) -> None:
        for waiter in self._waiters:
            _resolve(waiter, True)

    async def send(self, message: bytes) -> None:
        """Sends a message in its frame. Raises EncodeError when it does not fit the framing, and ConnectionError."""
        await self.send_raw(self._frames.wrap(message))

    async def send_raw(self, data: bytes) -> None:
        """Sends bytes without a frame, such as an ACK. Returns when the operating system has them."""
        if self._closed.is_set() or self._transport.is_closing():
            raise self._end or ConnectionResetError("the connection was closed")
        if self.on_send is not None:
            self.on_send()
        self._transport.write(data)
        await self._writable.wait()
        if self._closed.is_set() and self._is_cut_off:
            raise ConnectionResetError(str(self._end))

    def post(self, message: bytes) -> None:
        """Sends a message without waiting, for a callback such as `Incoming.on_stored`. Does nothing when the peer is
        gone. Raises EncodeError when it does not fit the framing."""
        if not self._closed.is_set() and not self._transport.is_closing():
            if self.on_send is not None:
                self.on_send()
            self._transport.write(self._frames.wrap(message))

    async def flush(self) -> None:
        """Returns when the operating system has the posted bytes, or the connection has ended."""
        await self._writable.wait()

    async def request(self, message: bytes, seconds: float | None = None) -> bytes:
        """Sends a message and returns the next one that arrives."""
        await self.send(message)
        return await self.receive(seconds)

    def end_sending(self) -> None:
        """Signals the end of sending to the peer. Without TLS its answer can still be received."""
        if self._transport.can_write_eof():
            self._transport.write_eof()
        elif not self._transport.is_closing():
            self._transport.close()

    def stop_reading(self) -> None:
        """Reads no more. The messages that have arrived can still be received and answered."""
        self._is_stopped = True
        if self._end is None:
            self._transport.pause_reading()
            self._set_end(ConnectionAbortedError("the source stopped"), is_cut_off=True)

    def close(self) -> None:
        """Closes the connection after the buffered bytes are written."""
        self._set_end(ConnectionAbortedError("the connection was closed"), is_cut_off=True)
        if not self._transport.is_closing():  # a TLS transport that is closed twice cannot abort
            self._transport.close()

    async def aclose(self, seconds: float = 1.0) -> None:
        """Closes the connection and waits for that. After `seconds` it is cut off."""
        self.close()
        try:
            await wait_for_event(self._closed, seconds)
        finally:
            self.abort()

    def abort(self) -> None:
        """Cuts the connection off, also when bytes are not sent yet."""
        self._set_end(ConnectionAbortedError("the connection was closed"), is_cut_off=True)
        if not self._closed.is_set():
            self._transport.abort()

    def _set_end(self, error: OSError, *, is_cut_off: bool) -> None:
        if self._end is None:
            self._end = error
            self._is_cut_off = is_cut_off
        self._time_pause()
        self._wake()

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._transport.set_write_buffer_limits(1 if transport.get_extra_info("sslcontext") else 0, 0)
        address = transport.get_extra_info("peername")
        if isinstance(address, tuple):
            self.peer = self.peer or (f"[{address[0]}]" if ":" in address[0] else address[0]) + f":{address[1]}"
            keep_alive(transport.get_extra_info("socket"))
        if self._on_open is not None:
            self._on_open(self)

    def data_received(self, data: bytes) -> None:
        self._buffer.feed(data)
        self._wake()
        if not self._waiters and self.unread > self.read_ahead and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()
        if self._frames.quiet is not None:
            self._time_pause()

    def eof_received(self) -> bool:
        """Notes that the peer has ended its side, and without TLS stays open for writing.

        A sender may end its side and then wait for the answer.
        """
        self._set_end(ConnectionResetError("the peer closed the connection"), is_cut_off=False)
        return self._transport.get_extra_info("sslcontext") is None

    def connection_lost(self, exc: Exception | None) -> None:
        self._set_end(ConnectionResetError(str(exc or "the peer closed the connection")), is_cut_off=exc is not None)
        self._is_cut_off = self._is_cut_off or (exc is not None and not self._writable.is_set())
        self._closed.set()
        self._writable.set()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()


def _resolve(waiter: asyncio.Future[bool], has_arrived: bool) -> None:
    if not waiter.done():
        waiter.set_result(has_arrived)


def keep_alive(wire: Any) -> None:
    """Turns on TCP keep-alives for a socket, so that a firewall does not drop it while it is idle."""
    with suppress(OSError, AttributeError):  # the peer may be gone already; not every system has the second option
        wire.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        wire.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
