"""An AMQP 0-9-1 client: one connection with one channel. It implements only the methods that the adapter needs, and
never retries.

The adapter does not use aio-pika, for three reasons. It rejects a message with malformed properties without requeue,
which loses the message (property_parser.py). Its errors do not show whether a message was sent. And it is slower when
each message is sent by itself: the same loop from queue to queue reaches twice the rate on this client, with a seventh
of the CPU time (benchmarks/amqp.py).

The nodes of esb use aio-pika between themselves; esb/features/cluster/rabbitmq/connect.py gives the reason.
"""

import asyncio
import ssl
import struct
from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Any, Final, cast

from esb_plugins.adapters.amqp.properties import Properties
from esb_plugins.adapters.amqp.property_parser import parse_content_header, parse_short_string
from msgspec import Struct
from pamqp import commands, frame
from pamqp.base import Frame

from esb import check_egress, connect_socket

METHOD = 1
HEADER = 2
BODY = 3
HEARTBEAT = 8
FRAME_END: Final = b"\xce"
HEARTBEAT_FRAME: Final = b"\x08\0\0\0\0\0\0" + FRAME_END
MAX_SILENT_BEATS: Final = 4
"""Number of half heartbeat intervals without any data after which the connection is aborted."""
CLOSE_TIMEOUT_S: Final = 2.0
"""Time limit for the broker's `close-ok`."""
LINGER_S: Final = 0.2
"""Time that the peer has to close the socket after `close-ok`, before it is aborted."""
_FRAME_HEADER: Final = struct.Struct(">BHI")
_TAG_AND_FLAGS: Final = struct.Struct(">QB")
_FRAME_KINDS: Final = frozenset((METHOD, HEADER, BODY, HEARTBEAT))
_DELIVER, _RETURN, _ACK, _NACK = (number.to_bytes(4) for number in (0x3C003C, 0x3C0032, 0x3C0050, 0x3C0078))
_ACK_FRAME: Final = _FRAME_HEADER.pack(METHOD, 1, len(_ACK) + _TAG_AND_FLAGS.size) + _ACK
_PUBLISH: Final = struct.pack(">IH", 0x3C0028, 0)
_DIRECT_REPLY_PREFIX: Final = b"amq.rabbitmq.reply-to."
CAPABILITIES: Final = {
    "authentication_failure_close": True,
    "basic.nack": True,
    "connection.blocked": True,
    "consumer_cancel_notify": True,
    "publisher_confirms": True,
}


class ConnectionEnded(Exception):
    """The connection has ended. `code` is the broker's reply code, or 0 when the connection was lost; `unconfirmed` is
    the number of messages that were sent without a confirm."""

    def __init__(self, text: str, code: int = 0, unconfirmed: int = 0) -> None:
        super().__init__(text)
        self.code = code
        self.unconfirmed = unconfirmed


class MessageReturned(Exception):
    """The broker returned the message: no queue is bound for its routing key."""


class PublishRefused(Exception):
    """The broker rejected the message (`basic.nack`): a queue is full or not available. Other queues may have it."""


class Login(Struct, frozen=True):
    """Address and credentials of a broker. `tls` is None for a plain connection; `heartbeat` is in seconds."""

    host: str
    port: int
    vhost: str
    user: str
    password: str
    heartbeat: int
    name: str
    tls: ssl.SSLContext | None = None

    def __repr__(self) -> str:
        return f"{self.user}@{self.host}:{self.port}/{self.vhost}"


class ReceivedMessage(Struct, frozen=True):
    """A message that was delivered from a queue. `size` counts the bytes of its body and its properties."""

    tag: int
    redelivered: bool
    exchange: str
    routing_key: str
    properties: Properties
    body: bytes
    size: int = 0
    received_at: float = 0.0
    """The time of arrival.

    It is set only with an expiration, which the broker cannot apply while esb waits for room."""


FLUSH_MESSAGES: Final = 100
"""So many messages are written at once, so that the broker works on them while the next ones are encoded."""

OutgoingMessage = tuple[bytes, bytes, bytes, str]
"""The frame of `publish_frame`, the content header, the body and the message id."""


class Confirms(Struct):
    """The broker's confirms of messages that were published together.

    `first` is the number of the first message on its channel. `outcomes` has an entry for each message that is decided,
    by its index: None if the broker has accepted it, Unroutable or PublishRefused if not, and ConnectionEnded if that
    is unknown. `complete` is done when all are decided."""

    first: int
    message_ids: list[str]
    outcomes: dict[int, Exception | None]
    complete: asyncio.Future[None]


def publish_frame(exchange: bytes, key: bytes) -> bytes:
    """Returns the frame of `basic.publish`.

    `exchange` and `key` are encoded short strings. The message is mandatory, so the broker returns it if no queue takes
    it. A direct reply is the exception, because RabbitMQ 3 would return it although it has delivered it."""
    is_mandatory = exchange != b"\0" or not key.startswith(_DIRECT_REPLY_PREFIX, 1)
    method = b"".join((_PUBLISH, exchange, key, is_mandatory.to_bytes()))
    return _FRAME_HEADER.pack(METHOD, 1, len(method)) + method + FRAME_END


class Client(asyncio.Protocol):
    """A connection to a broker. Call `open` first. Every pending call raises ConnectionEnded when the connection
    ends."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._tcp_transport: asyncio.Transport | None = None
        self._socket_closed = asyncio.Event()
        self._unparsed = b""
        self._reply: asyncio.Future[Frame] | None = None
        self._content_method = b""
        self._last_address = (b"", "", "")
        self._properties = Properties()
        self._missing_bytes = self._header_bytes = 0
        self._is_reading = True
        self._is_closing = False
        self._body_frames: list[bytes] = []
        self._unconfirmed: dict[int, Confirms] = {}
        self._returned: set[int] = set()
        self._last_publish_number = 0
        self._write_buffer: list[bytes] = []
        self._writable = asyncio.Event()
        self._beat_interval_s = 0.0
        self._is_open = False
        self._silent_beats = 0
        self._heartbeat_timer: asyncio.TimerHandle | None = None
        self._max_frame_bytes = 131_072
        self.max_payload_bytes = self._max_frame_bytes - 8
        """The room in one frame. A content header must fit into it, or else the broker closes the connection."""
        self.has_failed_to_read = False
        """Whether the connection has ended at bytes that could not be read."""
        """Whether the broker has answered the closing of the connection, after all that was written."""
        self.blocked_reason = ""
        self.blocked_changed: asyncio.Future[None] = self._loop.create_future()
        self.ended: asyncio.Future[ConnectionEnded] = self._loop.create_future()
        self.on_message: Callable[[ReceivedMessage], None] = lambda _: None

    # Opening and closing

    async def open(self, login: Login) -> None:
        """Connects, logs in and opens the channel. Raises ConnectionEnded, OSError or Unavailable."""
        check_egress(login.host, login.port)
        connected = await connect_socket(login.host, login.port)
        tcp_transport, _ = await self._loop.create_connection(lambda: self, sock=connected)
        self._tcp_transport = tcp_transport
        if login.tls is not None:
            self._transport = await self._loop.start_tls(tcp_transport, self, login.tls, server_hostname=login.host)
        start = await self._request(b"AMQP\0\0\x09\x01", commands.Connection.Start)
        if "PLAIN" not in start.mechanisms.split():
            raise ConnectionEnded(f"the broker offers no login by password, only {start.mechanisms}", 403)
        client_properties: Any = {"product": "esb", "connection_name": login.name, "capabilities": CAPABILITIES}
        start_ok = commands.Connection.StartOk(
            client_properties, mechanism="PLAIN", response=f"\0{login.user}\0{login.password}", locale="en_US"
        )
        tune = await self._request(frame.marshal(start_ok, 0), commands.Connection.Tune)
        self._max_frame_bytes = tune.frame_max or 131_072
        self.max_payload_bytes = self._max_frame_bytes - 8
        heartbeat = min(login.heartbeat, tune.heartbeat) if tune.heartbeat else login.heartbeat
        tune_ok = commands.Connection.TuneOk(channel_max=1, frame_max=self._max_frame_bytes, heartbeat=heartbeat)
        self._write(frame.marshal(tune_ok, 0))
        await self._request(frame.marshal(commands.Connection.Open(login.vhost), 0), commands.Connection.OpenOk)
        self._beat_interval_s = heartbeat / 2
        self._is_open = True
        self._send_heartbeat()
        await self.call(commands.Channel.Open(), commands.Channel.OpenOk)

    async def close(self) -> None:
        """Closes the connection by the protocol, so that the broker has read everything that was written."""
        if self._is_open and not self.ended.done():
            self._is_closing = True
            self.on_message = lambda _: None
            self.set_reading(True)
            close_method = commands.Connection.Close(reply_code=200, reply_text="closed", class_id=0, method_id=0)
            try:
                async with asyncio.timeout(CLOSE_TIMEOUT_S):
                    await self._request(frame.marshal(close_method, 0), commands.Connection.CloseOk)
            except TimeoutError:
                self._abort("closed")
            except asyncio.CancelledError:
                self._abort("closed")  # a blocked broker does not answer, and heartbeats would keep the connection
                raise
            except ConnectionEnded:
                pass
        self._end(ConnectionEnded("closed"))
        await self._close_socket()

    async def _close_socket(self) -> None:
        """Waits until the socket is closed, and aborts it after LINGER_S. Without the abort it would stay open for
        seconds after a refused login or a TLS shutdown, and for ever after an interrupted handshake."""
        if self._tcp_transport is None:
            return
        try:
            async with asyncio.timeout(LINGER_S):
                await self._socket_closed.wait()
        except TimeoutError:
            pass
        finally:
            self._tcp_transport.abort()
        await asyncio.sleep(0)

    def _end(self, reason: ConnectionEnded) -> None:
        """Marks the connection as ended, fails the pending call and all unconfirmed messages, and closes the socket."""
        if self.ended.done():
            return
        self.ended.set_result(reason)
        if self._heartbeat_timer is not None:
            self._heartbeat_timer.cancel()
        error = ConnectionEnded(str(reason), reason.code, len(self._unconfirmed))
        for number, confirms in self._unconfirmed.items():
            confirms.outcomes[number - confirms.first] = error
            if not confirms.complete.done():
                confirms.complete.set_result(None)
        if self._reply is not None and not self._reply.done():
            self._reply.set_exception(error)
        self._writable.set()
        self._flush()
        if self._transport is not None and not self._transport.is_closing():
            self._transport.close()

    # Methods

    async def call[M: Frame](self, method: Frame, reply_type: type[M]) -> M:
        """Sends a method on the channel and returns the reply. Only one call may be pending at a time."""
        return await self._request(frame.marshal(method, 1), reply_type)

    def send(self, method: Frame) -> None:
        """Sends a method that has no reply."""
        self._write(frame.marshal(method, 1))

    async def _request[M: Frame](self, data: bytes, reply_type: type[M]) -> M:
        """Sends encoded data, and returns the reply. Raises ConnectionEnded, also for a reply of another type."""
        self._check_open()
        self._reply = self._loop.create_future()
        self._write(data)
        try:
            reply = await self._reply
        finally:
            self._reply = None
        if not isinstance(reply, reply_type):
            raise ConnectionEnded(f"the broker sent {reply.name}, not {reply_type.name}")
        return reply

    def _check_open(self) -> None:
        """Raises ConnectionEnded if the connection has ended."""
        if self.ended.done():
            reason = self.ended.result()
            raise ConnectionEnded(str(reason), reason.code)

    @property
    def is_ready(self) -> bool:
        """Whether the broker takes messages now."""
        return self._writable.is_set() and not self.blocked_reason and not self.ended.done()

    def _set_blocked(self, reason: str) -> None:
        """Records why the broker takes no messages, or "" if it takes them again, and wakes the waiting publishers."""
        self.blocked_reason = reason
        self.blocked_changed.set_result(None)
        self.blocked_changed = self._loop.create_future()

    async def wait_writable(self) -> None:
        """Waits until the socket accepts more data. Raises ConnectionEnded; then nothing was sent."""
        if not self._writable.is_set():
            await self._writable.wait()
        self._check_open()

    def publish(self, messages: Sequence[OutgoingMessage]) -> Confirms:
        """Sends messages without waiting, and returns the object that collects their confirms."""
        pack = _FRAME_HEADER.pack
        max_chunk = self.max_payload_bytes
        frames: list[bytes] = []
        message_ids = []
        for method, header, body, message_id in messages:
            message_ids.append(message_id)
            frames += (method, pack(HEADER, 1, len(header)), header, FRAME_END)
            if 0 < len(body) <= max_chunk:
                frames += (pack(BODY, 1, len(body)), body, FRAME_END)
                continue
            for offset in range(0, len(body), max_chunk):
                chunk = body[offset : offset + max_chunk]
                frames += (pack(BODY, 1, len(chunk)), chunk, FRAME_END)
        confirms = Confirms(
            first=self._last_publish_number + 1,
            message_ids=message_ids,
            outcomes={},
            complete=self._loop.create_future(),
        )
        self._last_publish_number += len(messages)
        self._unconfirmed |= dict.fromkeys(range(confirms.first, self._last_publish_number + 1), confirms)
        self._write(b"".join(frames))
        if len(messages) >= FLUSH_MESSAGES:
            self._flush()
        return confirms

    def acknowledge(self, tag: int, *, multiple: bool = False) -> None:
        """Acknowledges a message, and with `multiple` all earlier ones too."""
        self._write(_ACK_FRAME + _TAG_AND_FLAGS.pack(tag, multiple) + FRAME_END)

    def reject(self, tag: int) -> None:
        """Rejects a message for good. The broker deletes it, or gives it to the dead letter exchange of its queue."""
        self.send(commands.Basic.Reject(tag, requeue=False))

    # The network

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._writable.set()

    def connection_lost(self, error: Exception | None) -> None:
        self._socket_closed.set()
        self._end(ConnectionEnded(str(error or "") or "the connection was lost"))

    def set_reading(self, is_wanted: bool) -> None:
        """Pauses or resumes reading from the socket.

        While the socket is not read, heartbeats are still sent, but none is expected."""
        # RabbitMQ still closes a connection that is not read for 30 s, which can happen while the store is full.
        if is_wanted != self._is_reading and self._transport is not None and not self.ended.done():
            self._is_reading = is_wanted
            if is_wanted:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def _write(self, data: bytes) -> None:
        """Buffers the data until the end of this event loop iteration: one system call costs more than a message."""
        if self.ended.done():
            return
        if not self._write_buffer:
            self._loop.call_soon(self._flush)
        self._write_buffer.append(data)

    def _flush(self) -> None:
        chunks, self._write_buffer = self._write_buffer, []
        if chunks and self._transport is not None:
            self._transport.write(chunks[0] if len(chunks) == 1 else b"".join(chunks))

    def _send_heartbeat(self) -> None:
        """Sends a heartbeat every half interval, and aborts the connection when the broker is silent for too long. The
        silence is counted in our own heartbeats, so that a pause of this process is not counted as one of the
        broker."""
        if not self._beat_interval_s or self.ended.done():
            return
        self._silent_beats = self._silent_beats + 1 if self._is_reading else 0
        if self._silent_beats > MAX_SILENT_BEATS:
            self._abort(f"no heartbeat from the broker for {MAX_SILENT_BEATS * self._beat_interval_s:g} s")
            return
        self._write(HEARTBEAT_FRAME)
        self._heartbeat_timer = self._loop.call_later(self._beat_interval_s, self._send_heartbeat)

    def _abort(self, reason: str) -> None:
        """Ends the connection without waiting for the broker."""
        self._end(ConnectionEnded(reason))
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        """Splits the received bytes into frames, and handles each complete one.

        A message arrives as a method, a content header and any number of body frames. A content header cannot be
        split, so RabbitMQ sends it whole even if it exceeds `frame_max`. The size of a frame therefore shows another
        protocol only until the connection is open."""
        self._silent_beats = 0
        self.has_failed_to_read = True  # until the last line is reached
        data = self._unparsed + data if self._unparsed else data
        offset = 0
        size = len(data)
        has_ended = self.ended.done
        unpack = _FRAME_HEADER.unpack_from
        while size - offset > 7 and not has_ended():
            kind, _, length = unpack(data, offset)
            end = offset + 7 + length
            if kind not in _FRAME_KINDS or (length > self._max_frame_bytes and not self._is_open):
                self._abort("the server at this address is no AMQP 0-9-1 broker")
                return
            if end >= size:
                break
            payload, offset = data[offset + 7 : end], end + 1
            if kind == METHOD:
                if payload[:4] in (_DELIVER, _RETURN):
                    self._content_method = payload
                else:
                    self._on_method(payload)
            elif kind == HEADER:
                self._missing_bytes, self._properties = parse_content_header(payload)
                self._header_bytes = length
                self._body_frames.clear()
                if not self._missing_bytes:
                    self._on_content(b"")
            elif kind == BODY:
                self._missing_bytes -= length
                if self._missing_bytes > 0:
                    self._body_frames.append(payload)
                    continue
                if self._body_frames:
                    payload = b"".join((*self._body_frames, payload))
                    self._body_frames.clear()
                self._on_content(payload)
        self._unparsed = data[offset:]
        self.has_failed_to_read = False

    @property
    def has_unread_bytes(self) -> bool:
        """Whether a message has arrived only in part, or could not be read."""
        return self.has_failed_to_read or bool(self._unparsed or self._content_method)

    def _on_method(self, payload: bytes) -> None:
        """Handles a method without content. Confirms are frequent, so they are parsed without pamqp."""
        method_id = payload[:4]
        if method_id in (_ACK, _NACK):
            tag, flags = _TAG_AND_FLAGS.unpack_from(payload, 4)
            self._on_confirm(tag, multiple=bool(flags & 1), is_accepted=method_id == _ACK)
        else:
            _, _, method = frame.unmarshal(_FRAME_HEADER.pack(METHOD, 1, len(payload)) + payload + FRAME_END)
            self._on_control_method(method)

    def _on_content(self, body: bytes) -> None:
        """Handles a complete message: one from a queue, or a published one that the broker returns."""
        method = self._content_method
        if method[:4] == _RETURN:
            self._on_return()
            self._content_method = b""
            return
        offset = 5 + method[4]  # behind the consumer tag
        tag, redelivered = _TAG_AND_FLAGS.unpack_from(method, offset)
        address = method[offset + _TAG_AND_FLAGS.size :]
        last_address, exchange, key = self._last_address
        if address != last_address:
            exchange, offset = parse_short_string(address, 0)
            key, _ = parse_short_string(address, offset)
            self._last_address = (address, exchange, key)
        size = self._header_bytes + len(body)
        message = ReceivedMessage(
            tag=tag,
            redelivered=redelivered != 0,
            exchange=exchange,
            routing_key=key,
            properties=self._properties,
            body=body,
            size=size,
        )
        self.on_message(message)
        self._content_method = b""

    @property
    def consumer_tag(self) -> str:
        """The consumer of the message for which `on_message` is called."""
        return parse_short_string(self._content_method, 4)[0]

    def _on_return(self) -> None:
        """Marks a published message as returned. The broker still confirms it afterwards; that confirm is no
        success."""
        message_id = self._properties.message_id
        for number, confirms in self._unconfirmed.items():
            if confirms.message_ids[number - confirms.first] == message_id and number not in self._returned:
                self._returned.add(number)
                return

    def _on_confirm(self, tag: int, *, multiple: bool, is_accepted: bool) -> None:
        """Records the outcome of a published message, and with `multiple` of all earlier ones too."""
        unconfirmed = self._unconfirmed
        returned = self._returned
        # The delivery tag 0 with `multiple` means all outstanding messages (AMQP 0-9-1, basic.ack).
        last_tag = tag or self._last_publish_number
        numbers = list(takewhile(last_tag.__ge__, unconfirmed)) if multiple else (tag,)
        for number in numbers:
            confirms = unconfirmed.pop(number, None)
            if confirms is None:
                continue
            outcomes = confirms.outcomes
            if number in returned:
                returned.remove(number)
                outcomes[number - confirms.first] = MessageReturned()
            else:
                outcomes[number - confirms.first] = None if is_accepted else PublishRefused()
            is_decided = len(outcomes) == len(confirms.message_ids)
            if is_decided and not confirms.complete.done():  # a future that is done was cancelled
                confirms.complete.set_result(None)

    def _on_control_method(self, method: Any) -> None:
        """Handles a notice of the broker about the connection, or gives a reply to the pending call."""
        match method:
            case commands.Connection.Close() | commands.Channel.Close():
                channel = 1 if isinstance(method, commands.Channel.Close) else 0
                close_ok = commands.Channel.CloseOk() if channel else commands.Connection.CloseOk()
                self._write(frame.marshal(close_ok, channel))
                self._end(ConnectionEnded(method.reply_text or "", method.reply_code or 0))
            case commands.Basic.Cancel():
                self._end(ConnectionEnded("the broker cancelled the consumer: a timeout, or the queue is gone", 404))
            case commands.Connection.Blocked():
                self._set_blocked(method.reason or "blocked")
            case commands.Connection.Unblocked():
                self._set_blocked("")
            case _ if self._is_closing and not isinstance(method, commands.Connection.CloseOk):
                pass  # the reply to a call that was cancelled
            case _:
                if self._reply is not None and not self._reply.done():
                    self._reply.set_result(method)
