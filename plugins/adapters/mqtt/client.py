"""One connection of paho-mqtt, served by the event loop. It never reconnects: its user opens a new one."""

import asyncio
import os
import selectors
import socket
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

from esb_plugins.adapters.mqtt.odd_publish import parse_publish
from esb_plugins.adapters.mqtt.options import BrokerOptions, split_url
from esb_plugins.adapters.mqtt.packets import ClosedByBroker, ConnectRequest, Publication, Reason, Received, Welcome
from esb_plugins.adapters.outcomes import result_or_raise
from paho.mqtt import client as paho
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode
from paho.mqtt.exception import MQTTException
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from esb import (
    Context,
    DeliveryError,
    Duration,
    EsbError,
    Tls,
    Unauthorized,
    Unavailable,
    check_egress,
    describe,
    one_line,
    unreachable,
)

UNSUPPORTED_VERSION: Final = 0x84
LOGIN_REFUSALS: Final = (0x85, 0x86, 0x87, 0x8A, 0x8C)
_Properties: Any = Properties
"""The class has no types, and its attributes are made at run time."""

CONNECT_TIMEOUT_S: Final = 10.0
CLOSE_TIMEOUT_S: Final = 2.0
SUBSCRIBE_TIMEOUT_S: Final = 30.0
PINGREQ: Final = b"\xc0\0"
MAX_READS: Final = 128
"""Packets that are read before other tasks get their turn."""

Answer = asyncio.Future[Sequence[Reason] | DeliveryError]
"""The broker's reason codes for a request, or the error that has ended the connection before."""


class HandshakingContext(ssl.SSLContext):
    """A TLS context for paho that wraps sockets with `inner`, and makes the handshake at once.

    paho knows no `server_name`, and leaves its socket open when its own handshake fails.
    """

    inner: ssl.SSLContext
    server_name: str

    def wrap_socket(self, sock: Any, *_: Any, **__: Any) -> ssl.SSLSocket:
        return self.inner.wrap_socket(sock, server_hostname=self.server_name)


class TolerantClient(paho.Client):
    """Gives a message whose properties paho refuses to `on_odd_message`, and keeps the connection.

    paho has no public way to such a packet. If it renames the private method, the packet ends the connection again."""

    on_odd_message: Callable[[Received], None]

    def _handle_publish(self) -> MQTTErrorCode:
        try:
            return super()._handle_publish()
        except MQTTException, UnicodeDecodeError:
            if self.protocol != paho.MQTTv5:
                raise
        self.on_odd_message(parse_publish(self._in_packet["command"], bytes(self._in_packet["packet"])))
        return MQTTErrorCode.MQTT_ERR_SUCCESS


def new_client(options: BrokerOptions, context: Context, request: ConnectRequest) -> TolerantClient:
    """Creates a paho client with the login, TLS and will of the options.

    It reads the password and the certificates anew, so that a changed one is used from the next connection on.
    """
    is_5 = options.version == "5"
    client = TolerantClient(
        CallbackAPIVersion.VERSION2,
        request.client_id,
        clean_session=None if is_5 else not request.session_expiry_s,
        protocol=paho.MQTTv5 if is_5 else paho.MQTTv311,
        reconnect_on_failure=False,
        manual_ack=True,
    )
    client.max_inflight_messages = 0  # the broker names its window only after paho has fixed this value
    if options.user is not None:
        try:
            client.username_pw_set(options.user, None if options.password is None else context.secret(options.password))
        except EsbError as error:
            raise Unauthorized(f"{options.url}: {error}", code="D480") from error
    if options.url.startswith("mqtts:"):
        client.tls_set_context(_tls_context(options, context))
    if options.will is not None:
        client.will_set(options.will.topic, options.will.body, 1, options.will.retain)
    return client


def _tls_context(options: BrokerOptions, context: Context) -> ssl.SSLContext:
    tls = options.tls or Tls()
    outer = HandshakingContext(ssl.PROTOCOL_TLS_CLIENT)
    outer.inner = tls.client(context.folder)
    outer.server_name = tls.server_name or split_url(options.url)[0]
    return outer


def connect_arguments(options: BrokerOptions, request: ConnectRequest) -> dict[str, Any]:
    arguments: dict[str, Any] = {"keepalive": int(options.keep_alive)}
    if options.version == "5":
        properties = _Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = request.session_expiry_s
        properties.ReceiveMaximum = request.prefetch
        arguments.update(clean_start=not request.session_expiry_s, properties=properties)
    return arguments


def publish_properties(message: Publication) -> Any:
    properties = _Properties(PacketTypes.PUBLISH)
    if message.properties:
        properties.UserProperty = list(message.properties)
    if message.content_type:
        properties.ContentType = message.content_type
    if message.response_topic:
        properties.ResponseTopic = message.response_topic
    if message.correlation_data:
        properties.CorrelationData = message.correlation_data
    if message.expiration_s is not None:
        properties.MessageExpiryInterval = message.expiration_s
    return properties


def to_received(message: paho.MQTTMessage) -> Received:
    try:
        topic = message.topic
    except UnicodeDecodeError as error:  # old brokers pass such topics on
        topic = error.object.decode(errors="backslashreplace")
    properties = message.properties
    return Received(
        topic=topic,
        body=bytes(message.payload),
        packet_id=message.mid if message.qos else 0,
        is_redelivered=bool(message.dup),
        is_retained=bool(message.retain),
        properties=getattr(properties, "UserProperty", ()),
        content_type=getattr(properties, "ContentType", ""),
        response_topic=getattr(properties, "ResponseTopic", ""),
        correlation_data=bytes(getattr(properties, "CorrelationData", b"")),
        expiry_s=getattr(properties, "MessageExpiryInterval", None),
    )


def to_reason(code: Any, properties: Any) -> Reason:
    if not code.value:
        return Reason(0, "no reason is named")
    name = str(code).lower()
    detail = one_line(getattr(properties, "ReasonString", "")[:200])
    return Reason(code.value, name, detail)


def to_welcome(has_session: bool, properties: Any) -> Welcome:
    usual = Welcome()
    return Welcome(
        has_session=has_session,
        window=min(getattr(properties, "ReceiveMaximum", usual.window), 1000),
        max_packet_bytes=min(getattr(properties, "MaximumPacketSize", usual.max_packet_bytes), usual.max_packet_bytes),
        max_qos=getattr(properties, "MaximumQoS", usual.max_qos),
        can_retain=bool(getattr(properties, "RetainAvailable", usual.can_retain)),
        session_expiry_s=getattr(properties, "SessionExpiryInterval", None),
        keep_alive_s=getattr(properties, "ServerKeepAlive", None),
    )


def refusal(options: BrokerOptions, reason: Reason) -> DeliveryError:
    """The error for a CONNACK that refuses the connection."""
    if reason.code in LOGIN_REFUSALS:
        return Unauthorized(f"{options.url} refuses the login: {reason.text}", code="D480")
    hint = '. Write version = "3.1.1"' if reason.code == UNSUPPORTED_VERSION and options.version == "5" else ""
    return Unavailable(f"{options.url} refuses the connection: {reason.text}{hint}", code="D481")


def _has_room(connection: socket.socket) -> bool:
    """Whether the socket takes a small packet whole."""
    with selectors.DefaultSelector() as selector:
        selector.register(connection, selectors.EVENT_WRITE)
        return bool(selector.select(0))


class Client:
    """One MQTT connection, whose socket the event loop serves.

    `ended` gets the error that ends the connection. `on_message` gets each message; none is acknowledged unasked.
    """

    def __init__(self, options: BrokerOptions, library: TolerantClient, on_message: Callable[[Received], None]) -> None:
        self._options = options
        self._paho = library
        self._on_message = on_message
        self._loop = asyncio.get_running_loop()
        self._descriptor: int | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._packets = 0
        self._pinged_at = self._loop.time()
        self._listened_s = self._received_at_s = 0.0
        self._asked_at_s: float | None = None
        self._is_reading = self._is_writing = self._is_flush_due = False
        self._answers: dict[int, Answer] = {}
        self._unsent: deque[tuple[Publication, Answer, Callable[[], None]]] = deque()
        self._welcomed: asyncio.Future[Any] = self._loop.create_future()
        self.welcome = Welcome()
        self.ended: asyncio.Future[DeliveryError] = self._loop.create_future()

    async def open(self, request: ConnectRequest, seconds: float) -> None:
        """Connects and logs in. Raises DeliveryError or OSError."""
        library = self._paho
        arguments = connect_arguments(self._options, request)
        library.connect_timeout = seconds
        library.on_socket_register_write = lambda *_: None  # with this callback paho writes only in `loop_write`
        dialing = self._loop.run_in_executor(None, lambda: library.connect(*split_url(self._options.url), **arguments))
        try:
            await asyncio.shield(dialing)
        except asyncio.CancelledError:
            dialing.add_done_callback(self._close_late)
            raise
        self._attach()
        await asyncio.wait([self._welcomed, self.ended], return_when=asyncio.FIRST_COMPLETED)
        if not self._welcomed.done():
            raise self.ended.result()

    async def subscribe(self, filters: Sequence[str]) -> Sequence[Reason]:
        """Subscribes with QoS 1, and returns the granted QoS or the refusal of each filter.

        With QoS 2 paho would acknowledge on arrival.
        """
        wish = SubscribeOptions(qos=1, retainHandling=SubscribeOptions.RETAIN_SEND_IF_NEW_SUB)
        wishes: Any = [(name, wish if self._options.version == "5" else 1) for name in filters]
        return await self._ask(self._paho.subscribe(wishes)[1])

    async def unsubscribe(self, filters: Sequence[str]) -> Sequence[Reason]:
        return await self._ask(self._paho.unsubscribe(list(filters))[1])

    def publish(self, message: Publication, on_sent: Callable[[], None] = lambda: None) -> Answer:
        """Sends a message as soon as the broker's window has room, and returns the future of the broker's answer.

        The message is not sent if that future is cancelled before.
        """
        answer: Answer = self._loop.create_future()
        if self.ended.done():
            answer.set_result(self.ended.result())
        else:
            self._unsent.append((message, answer, on_sent))
            self._flush_soon()
        return answer

    def acknowledge(self, packet_ids: Sequence[int]) -> None:
        for packet_id in packet_ids:
            self._paho.ack(packet_id, 1)
        self._flush()

    def set_reading(self, is_reading: bool) -> None:
        """Stops or continues reading from the socket."""
        if self._descriptor is not None and is_reading != self._is_reading:
            self._is_reading = is_reading
            if is_reading:
                self._loop.add_reader(self._descriptor, self._read)
                self._loop.call_soon(self._read)
            else:
                self._loop.remove_reader(self._descriptor)

    async def disconnect(self) -> None:
        """Sends DISCONNECT, and waits until the broker closes its side.

        A socket that is closed with unread bytes is reset, and the broker may then miss the last acknowledgements.
        """
        if self._descriptor is None or not self._welcomed.done():
            return
        with socket.socket(fileno=os.dup(self._descriptor)) as copy, suppress(OSError):
            copy.setblocking(False)
            self._paho.disconnect()
            self._flush()
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await asyncio.wait([self.ended])
                copy.shutdown(socket.SHUT_WR)
                while await self._loop.sock_recv(copy, 1 << 16):
                    pass

    def abort(self, error: DeliveryError | None = None) -> None:
        """Ends the connection at once. Every open request gets the error."""
        if self.ended.done():
            return
        error = error or Unavailable(f"the connection to {self._options.url} was closed", code="D481")
        self.ended.set_result(error)
        if self._detach():
            self._close_socket()
        for answer in [*self._answers.values(), *(answer for _, answer, _ in self._unsent)]:
            if not answer.done():
                answer.set_result(error)
        self._answers.clear()
        self._unsent.clear()

    async def _ask(self, packet_id: int | None) -> Sequence[Reason]:
        """Sends the pending request with this packet id, and waits for the broker's answer. Raises DeliveryError."""
        if self.ended.done() or packet_id is None:
            raise await self.ended
        answer: Answer = self._loop.create_future()
        self._answers[packet_id] = answer
        self._asked_at_s = self._listened_s
        self._flush()
        try:
            return result_or_raise(await answer)
        finally:
            self._asked_at_s = None

    def _attach(self) -> None:
        """Registers paho's callbacks and its socket with the event loop, and starts the keep-alive."""
        library = self._paho
        connection: Any = library.socket()
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._descriptor = connection.fileno()
        library.on_socket_close = self._on_socket_close
        library.on_connect = self._on_connect
        library.on_disconnect = self._on_disconnect
        library.on_message = lambda _, __, message: self._on_publish(to_received(message))
        library.on_odd_message = self._on_publish
        library.on_publish = lambda _, __, number, code, extra: self._on_answer(number, [code], extra)
        library.on_subscribe = library.on_unsubscribe = lambda _, __, *answer: self._on_answer(*answer)
        self.set_reading(True)
        self._keep_alive()

    def _on_socket_close(self, *_: object) -> None:
        self._detach()

    def _detach(self) -> bool:
        """Takes the socket from the event loop. Returns whether it was there."""
        descriptor, self._descriptor, self._is_reading = self._descriptor, None, False
        if self._timer is not None:
            self._timer.cancel()
        if descriptor is not None:
            self._loop.remove_reader(descriptor)
            self._loop.remove_writer(descriptor)
        return descriptor is not None

    def _close_late(self, dialing: asyncio.Future[Any]) -> None:
        """Closes the socket of a connection that was made after its caller was cancelled."""
        if not dialing.cancelled() and dialing.exception() is None:
            self._close_socket()

    def _close_socket(self) -> None:
        if (connection := self._paho.socket()) is not None:
            connection.close()

    def _keep_alive(self) -> None:
        """Pings the broker regularly, and aborts the connection when the broker stays silent.

        Time counts against the broker only while the socket is read, because an answer may wait behind messages. paho's
        own keep-alive cannot be paused, and is not used.
        """
        url = self._options.url
        seconds = self.welcome.keep_alive_s or self._options.keep_alive
        tick_s = min(1.0, seconds / 4)
        self._timer = self._loop.call_later(tick_s, self._keep_alive)
        self._listened_s += tick_s if self._is_reading else 0.0
        if self._listened_s - self._received_at_s > 2 * seconds:
            self.abort(Unavailable(f"{url} has not answered for {Duration(seconds)}", code="D481"))
        elif self._asked_at_s is not None and self._listened_s - self._asked_at_s > SUBSCRIBE_TIMEOUT_S:
            self.abort(Unavailable(f"{url} does not answer the subscription", code="D481"))
        elif self._welcomed.done() and self._loop.time() - self._pinged_at >= seconds / 2:
            self._ping()

    def _ping(self) -> None:
        """Writes a PINGREQ directly to the socket, because paho has no call for that.

        It does nothing while paho has bytes to write, because a packet may be half sent.
        """
        connection: Any = self._paho.socket()
        if self._paho.want_write() or not _has_room(connection):
            return
        self._pinged_at = self._loop.time()
        try:
            connection.send(PINGREQ)
        except OSError:
            self.abort(ClosedByBroker(f"{self._options.url} has closed the connection"))

    def _read(self) -> None:
        """Reads the packets that have arrived, at most MAX_READS in one turn.

        TLS may hold whole packets that the socket no longer shows, so those are read without a further event.
        """
        connection = self._paho.socket()
        self._received_at_s = self._listened_s
        for _ in range(MAX_READS):
            if not self._is_reading:
                return
            before = self._packets
            try:
                is_unreadable = self._paho.loop_read() == MQTTErrorCode.MQTT_ERR_PROTOCOL
            except Exception as error:  # paho raises many kinds for a packet that it cannot parse
                self.abort(self._unreadable(describe(error)))
                return
            if is_unreadable:
                self.abort(self._unreadable("a protocol error"))
            if self._packets == before and not (isinstance(connection, ssl.SSLSocket) and connection.pending()):
                break
        else:
            self._loop.call_soon(self._read)
        self._flush()

    def _unreadable(self, reason: str) -> DeliveryError:
        return ClosedByBroker(f"{self._options.url} has sent a packet that cannot be read: {reason}", 0x81)

    def _flush_soon(self) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Sends the waiting messages that fit into the broker's window, and lets paho write its bytes."""
        self._is_flush_due = False
        while self._unsent and len(self._answers) < self.welcome.window and self._descriptor is not None:
            self._send(*self._unsent.popleft())
        if self._descriptor is not None and self._paho.want_write():
            self._paho.loop_write()
        if self._descriptor is not None and self._paho.want_write() != self._is_writing:
            self._is_writing = not self._is_writing
            if self._is_writing:
                self._loop.add_writer(self._descriptor, self._flush)
            else:
                self._loop.remove_writer(self._descriptor)

    def _send(self, message: Publication, answer: Answer, on_sent: Callable[[], None]) -> None:
        if answer.cancelled():
            return
        properties = publish_properties(message) if self._options.version == "5" else None
        sent = self._paho.publish(message.topic, message.body, 1, message.retain, properties)
        if sent.rc == MQTTErrorCode.MQTT_ERR_SUCCESS:
            self._answers[sent.mid] = answer
            on_sent()
        else:
            self.abort(Unavailable(f"{self._options.url}: {paho.error_string(sent.rc)}", code="D481"))
            answer.set_result(self.ended.result())

    def _on_connect(self, _: object, __: object, flags: paho.ConnectFlags, code: Any, properties: Any) -> None:
        self._packets += 1
        if code.is_failure:
            self.abort(refusal(self._options, to_reason(code, properties)))
        elif not self._welcomed.done():
            self.welcome = to_welcome(flags.session_present, properties)
            self._welcomed.set_result(None)
            if self.welcome.keep_alive_s and self._timer is not None:
                self._timer.cancel()
                self._keep_alive()

    def _on_disconnect(self, _: object, __: object, flags: paho.DisconnectFlags, code: Any, properties: Any) -> None:
        url = self._options.url
        reason = to_reason(code, properties)
        if flags.is_disconnect_packet_from_server:
            self.abort(ClosedByBroker(f"{url} has closed the connection: {reason.text}", reason.code))
        elif not self._welcomed.done():
            hint = "Check the version, TLS and the client certificate"
            self.abort(Unavailable(f"{url} has closed the connection before the login. {hint}", code="D481"))
        else:
            # Later, so that `_read` can name a packet that it could not read as the cause.
            self._loop.call_soon(self.abort, ClosedByBroker(f"{url} has closed the connection"))

    def _on_publish(self, message: Received) -> None:
        self._packets += 1
        self._on_message(message)

    def _on_answer(self, packet_id: int, codes: Sequence[Any], properties: Any) -> None:
        self._packets += 1
        answer = self._answers.pop(packet_id, None)
        if answer is not None and not answer.done():
            answer.set_result([to_reason(code, properties) for code in codes])


@asynccontextmanager
async def open_client(
    options: BrokerOptions,
    context: Context,
    request: ConnectRequest,
    on_message: Callable[[Received], None] = lambda message: None,
) -> AsyncIterator[Client]:
    """Opens a client that is logged in. Raises Unauthorized or Unavailable; the text never has the password."""
    check_egress(*split_url(options.url))
    client = Client(options, new_client(options, context, request), on_message)
    seconds = min(CONNECT_TIMEOUT_S, context.timeout * 0.8)
    try:
        try:
            async with context.logging_in(), asyncio.timeout(seconds):
                await client.open(request, seconds)
        except OSError as error:
            raise unreachable(error, options.url, seconds, host=split_url(options.url)[0]) from error
        will = options.will
        if will is not None and will.online is not None:
            client.publish(Publication(topic=will.topic, body=will.online.encode(), retain=will.retain))
        try:
            yield client
        finally:
            if will is not None and will.online is not None:
                last = client.publish(Publication(topic=will.topic, body=will.body.encode(), retain=will.retain))
                await asyncio.wait([last], timeout=CLOSE_TIMEOUT_S)
            await client.disconnect()
    finally:
        client.abort()
