"""The source `mqtt`: subscribes in a session that the broker keeps, and acknowledges each message when it is stored."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final
from uuid import uuid4

from esb_plugins.adapters.broker_headers import LINE_BREAKS, TEXT, as_bytes, source_properties, valid_media_type
from esb_plugins.adapters.mqtt.kept_session import MAX_PREFETCH, Identifier, Losses, Record, publisher_id
from esb_plugins.adapters.mqtt.options import NEEDS, BrokerOptions, check_broker, split_url
from esb_plugins.adapters.mqtt.packets import ClosedByBroker, ConnectRequest, Received
from esb_plugins.adapters.mqtt.peers import source_peer
from esb_plugins.adapters.mqtt.topics import filter_fault
from msgspec import Struct
from msgspec.structs import replace
lazy from esb_plugins.adapters.mqtt.client import Client, open_client

from esb import (
    BrokerSession,
    Component,
    Consumer,
    Context,
    DeliveryError,
    Duration,
    HeaderType,
    Incoming,
    Leftover,
    Location,
    OptionError,
    Reach,
    Sample,
    StoreError,
    Unauthorized,
    Unavailable,
    describe,
    one_line,
)

_PROPERTIES: Final = {"response-topic": "response_topic", "correlation-data": "correlation_data"} | source_properties(
    "expiry"
)

log = logging.getLogger("esb.mqtt")


# Above these the socket is not read. `prefetch` does not limit messages with QoS 0.
MAX_UNREAD = 10_000
MAX_UNREAD_BYTES = 32_000_000

SESSION_TAKEN_OVER: Final = 0x8E

# A broker that closes so many short connections in a row, and names no reason, has another client with the same id.
CLOSINGS = 3
SHORT_CONNECTION_S = 120.0

WARNING_S: Final = 600.0
"""Time for which the source is degraded after another client has used its id, or after a shortened session expiry."""
SENT_AGAIN: Final = "may be a repeat: the broker has sent it again (DUP), and another node may have had it"
RETAINED_AGAIN: Final = "may be a repeat: it is retained, and an earlier session or another node may have had it"
PROPERTY_LEFT_OUT: Final = "a user property with a line break is left out"


def to_incoming(message: Received, source_id: str, doubt: str = "") -> Incoming:
    notes = [doubt] if doubt else []
    if any(LINE_BREAKS.search(name + value) for name, value in message.properties):
        notes.append(PROPERTY_LEFT_OUT)
    return Incoming(
        body=message.body,
        headers=_headers(message) if message.properties else {},
        header_types=_header_types(message) if message.properties else {},
        properties=_PROPERTIES,
        about={
            "topic": message.topic,
            "levels": message.topic.split("/"),
            "retained": message.is_retained,
            "redelivered": message.is_redelivered,
            "qos": 1 if message.packet_id else 0,
            "content_type": message.content_type,
            "response_topic": message.response_topic,
            "correlation_data": message.correlation_data.hex(),
            "expiry": message.expiry_s,
        },
        source_id=source_id,
        redelivered=message.is_redelivered,
        label=_label(message),
        notes=notes,
        can_reject=False,
        media_type=valid_media_type(message.content_type),
    )


def _label(message: Received) -> str | None:
    """Returns the label of a message whose source message id may change when the broker sends it again.

    A broker must resend a message with its packet id, which tells most equal readings apart.
    """
    if not message.packet_id or message.is_retained or publisher_id(message):
        return None
    return repr((message.topic, message.packet_id, message.properties))


def _header_types(message: Received) -> dict[str, HeaderType]:
    """Returns the header types for the user properties whose name or value `_headers` does not keep exactly."""
    types = {name: TEXT for name, _ in message.properties if not name.islower()}
    for name, value in message.properties:
        if LINE_BREAKS.search(name + value):
            types[name] = HeaderType("lost") if LINE_BREAKS.search(name) else as_bytes(value.encode())
    return types


def _headers(message: Received) -> dict[str, str]:
    """Returns the user properties as headers, with names in lower case.

    The values of a repeated name are joined, as in HTTP. A property with a line break is left out, because other
    protocols could not carry it.
    """
    headers: dict[str, str] = {}
    for name, value in message.properties:
        if LINE_BREAKS.search(name + value):
            log.warning("topic %s: the user property %s is left behind", one_line(message.topic), one_line(name))
        else:
            lowered = name.lower()
            headers[lowered] = f"{headers[lowered]}, {value}" if lowered in headers else value
    return headers


class MqttSource(BrokerOptions, frozen=True, kw_only=True):
    """The options of the source `mqtt`."""

    topic: str | list[str]
    client_id: str
    session_expiry: Duration = Duration(7 * 86_400)
    prefetch: int = 500

    @property
    def filters(self) -> list[str]:
        return [self.topic] if isinstance(self.topic, str) else list(dict.fromkeys(self.topic))

    @property
    def session_name(self) -> str:
        host, port = split_url(self.url)
        return f"client id {self.client_id} at {host}:{port}"


class Item(Struct):
    """A fetched message with its source message id. A message without an id is only acknowledged, not stored."""

    message: Received
    source_id: str | None
    is_settled: bool = False


class Inbox:
    """Messages that have arrived and were not fetched."""

    def __init__(self) -> None:
        self.messages: deque[Received] = deque()
        self.changed = asyncio.Event()
        self.client: Client | None = None
        self._bytes = 0

    def put(self, message: Received) -> None:
        self.messages.append(message)
        self._bytes += len(message.body)
        self.changed.set()
        self._limit_reading()

    def take(self, limit: int) -> list[Received]:
        taken = [self.messages.popleft() for _ in range(min(limit, len(self.messages)))]
        self._bytes -= sum(len(message.body) for message in taken)
        self._limit_reading()
        return taken

    def _limit_reading(self) -> None:
        if self.client is not None:
            self.client.set_reading(len(self.messages) < MAX_UNREAD and self._bytes < MAX_UNREAD_BYTES)


class Session(BrokerSession[Item]):
    """Gives the messages of one MQTT connection to the `Consumer`, and acknowledges them in their order.

    The subscriptions are renewed while its first messages are stored: a broker may send its whole backlog before it
    answers.
    """

    in_order = True

    def __init__(self, options: MqttSource, context: Context, client: Client, inbox: Inbox, record: Record) -> None:
        self._options = options
        self._context = context
        self._client = client
        self._inbox = inbox
        self._record = record
        self._identifier = Identifier(record, resends_retained=options.version != "5")
        self._unacknowledged: deque[Item] = deque()
        self._saved = b""
        self._saving = asyncio.Lock()
        self._freed_series = ""
        self._warning_ends = 0.0
        self._warning = self._lasting_warning = self._store_fault = self._wait = self._reported = ""
        inbox.client = client
        client.ended.add_done_callback(lambda _: inbox.changed.set())

    @property
    def lost(self) -> DeliveryError | None:
        return self._client.ended.result() if self._client.ended.done() else None

    async def fetch(self, limit: int, /) -> Sequence[Item]:
        while not self._inbox.messages and self.lost is None:
            self._inbox.changed.clear()
            await self._inbox.changed.wait()
        if (lost := self.lost) is not None:
            raise lost
        items = [Item(message, self._identifier.identify(message)) for message in self._inbox.take(limit)]
        self._unacknowledged.extend(item for item in items if item.message.packet_id)
        if skipped := self._identifier.skipped_ids:
            self._identifier.skipped_ids = 0
            self._record.losses = self._record.losses.with_gap(skipped, self._context.clock.now())
            self._report()
        await self.save_record()
        await self.acknowledge([item for item in items if item.source_id is None])
        return [item for item in items if item.source_id is not None]

    def size_of(self, item: Item, /) -> int:
        return len(item.message.body)

    def to_incoming(self, item: Item, /) -> Incoming:
        return to_incoming(item.message, item.source_id or "", self._doubt(item.message))

    def _doubt(self, message: Received) -> str:
        """Returns the note that warns of a possible duplicate, for a redelivered or a retained message; else "".

        A repeat that is recognised is not stored, nor its note.
        """
        is_in_group = self._context.share.is_contested
        if message.is_redelivered and is_in_group:
            return SENT_AGAIN
        return RETAINED_AGAIN if message.is_retained and (is_in_group or self._record.losses.session_lost_at) else ""

    def report_wait(self, reason: str, /) -> None:
        self._wait = reason
        self._report()

    async def acknowledge(self, items: Sequence[Item], /) -> None:
        series = self._record.series
        if items and self._freed_series != series:
            self._record.has_freed_ids = True
            await self.save_record()
            self._freed_series = series
        for item in items:
            item.is_settled = True
        packet_ids = []
        waiting = self._unacknowledged
        while waiting and waiting[0].is_settled:
            packet_ids.append(waiting.popleft().message.packet_id)
        if packet_ids:
            self._client.acknowledge(packet_ids)

    async def rescue(self, waiting: Sequence[Item], store: Callable[[Incoming], Awaitable[bool]], /) -> None:
        """Stores the messages with QoS 0, which the broker never sends again."""
        unread = [Item(one, self._identifier.identify(one)) for one in self._inbox.messages if not one.packet_id]
        for item in [*waiting, *unread]:
            if not item.message.packet_id:
                await store(self.to_incoming(item))

    async def save_record(self) -> None:
        """Saves the state of the MQTT session as the checkpoint if it has changed, and retries while the store
        fails.
        """
        async with self._saving:
            while (checkpoint := self._record.encode()) != self._saved:
                try:
                    await self._context.save_checkpoint(checkpoint)
                except StoreError as error:
                    self._store_fault = f"nothing is read until the store works again: {error}"
                    self._report()
                    await self._context.clock.sleep(1.0)
                else:
                    self._saved = checkpoint
                    break
            if self._store_fault:
                self._store_fault = ""
                self._report()

    def _report(self) -> None:
        now = self._context.clock.now()
        warning = self._warning if now < self._warning_ends else ""
        texts = [self._store_fault, self._wait, warning, *self._record.losses.problems(now), self._lasting_warning]
        if (problems := "; ".join(filter(None, texts))) != self._reported:
            self._reported = problems
            self._context.health("degraded" if problems else "up", problems)

    async def maintain(self, warning: str) -> None:
        """Subscribes to the topics, and then keeps the source's health current while the connection lasts.

        Each warning in the health ends after its time. A failure to subscribe ends the connection.
        """
        self._warning = warning
        self._warning_ends = self._context.clock.now() + WARNING_S
        self._report()
        try:
            await self._subscribe()
        except DeliveryError as error:
            self._client.abort(error)
        while self.lost is None:
            self._report()
            await asyncio.wait([self._client.ended], timeout=10.0)

    async def _subscribe(self) -> None:
        """Subscribes to the configured filters, and ends the subscriptions that are no longer configured.

        It subscribes first, so that a topic of both an old and a new filter has no gap.
        """
        record = self._record
        wanted = self._options.filters
        granted = dict(zip(wanted, await self._client.subscribe(wanted), strict=False))
        refused = [f"{name} ({reason.text})" for name, reason in granted.items() if reason.is_failure]
        problems = [f"the broker refuses the subscription to {', '.join(refused)}"] if refused else []
        if len(refused) == len(wanted):
            raise Unauthorized(problems[0], code="D480").as_missing_right()
        if weak := [name for name, reason in granted.items() if reason.code == 0]:
            problems.append(f"the broker grants only QoS 0 for {', '.join(weak)}, so messages can be lost")
        if old := [name for name in record.filters if name not in wanted]:
            if any(reason.is_failure for reason in await self._client.unsubscribe(old)):
                problems.append(f"the broker refuses to end the subscription to {', '.join(old)}")
            else:
                record.filters = wanted
                record.live_filters = [name for name in record.live_filters if name in wanted]
                await self.save_record()
        self._lasting_warning = "; ".join(problems)


class Connector:
    """Opens the connections of a source, and remembers its session between them."""

    def __init__(self, options: MqttSource, context: Context) -> None:
        self._options = options
        self._context = context
        self._record: Record | None = None
        self._closings = 0
        self._conflict = ""

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Session]:
        options = self._options
        context = self._context
        inbox = Inbox()
        known = self._record or await self._read_record()
        request = ConnectRequest(
            client_id=options.client_id, session_expiry_s=int(options.session_expiry), prefetch=options.prefetch
        )
        closings, self._closings, begun = self._closings, 0, context.clock.now()
        conflict, self._conflict = self._conflict, ""
        try:
            async with open_client(options, context, request, inbox.put) as client:
                record = self._record = known if known and client.welcome.has_session else self._new_record(known)
                record.filters = list(dict.fromkeys([*record.filters, *options.filters]))
                session = Session(options, context, client, inbox, record)
                await session.save_record()
                warnings = [conflict, self._expiry_warning(client)]
                task = asyncio.ensure_future(session.maintain("; ".join(filter(None, warnings))))
                task.add_done_callback(lambda _: _abort_after_fault(client, task))
                try:
                    yield session
                finally:
                    task.cancel()
                    await asyncio.wait([task])
        except ClosedByBroker as error:
            is_short = not error.reason and context.clock.now() - begun < SHORT_CONNECTION_S
            self._closings = closings + 1 if is_short else 0
            if error.reason != SESSION_TAKEN_OVER and self._closings < CLOSINGS:
                raise
            doubt = "" if error.reason else "probably "
            self._conflict = f'D931 {doubt}another client uses the client id "{options.client_id}"'
            raise Unavailable(f"{self._conflict}: {error}", code="D931") from error

    def _new_record(self, lost: Record | None) -> Record:
        losses = Losses() if lost is None else replace(lost.losses, session_lost_at=self._context.clock.now())
        return Record(client=self._options.session_name, losses=losses)

    def _expiry_warning(self, client: Client) -> str:
        granted = client.welcome.session_expiry_s
        if granted is None or granted >= int(self._options.session_expiry):
            return ""
        return f"the broker keeps the session only for {Duration(granted)}, and not for {self._options.session_expiry}"

    async def _read_record(self) -> Record | None:
        record = Record.of(await self._context.checkpoint(), self._options.session_name)
        if record is not None and self._context.share.is_contested:
            record.series = ""  # another node may have used all packet ids since
        return record


def _abort_after_fault(client: Client, task: asyncio.Future[None]) -> None:
    """Aborts the connection if the task that subscribes has failed.

    A connection without its subscriptions would look healthy, and bring nothing.
    """
    if task.cancelled():
        return
    error = task.exception()
    if error is not None:
        client.abort(Unavailable(f"the subscription has failed: {describe(error)}", code="D481"))


def check_options(options: MqttSource) -> None:
    """Raises OptionError for invalid options, without connecting."""
    check_broker(options, options.client_id)
    for name in options.filters or [""]:
        if fault := filter_fault(name):
            raise OptionError(
                "topic", f'the topic filter "{name}" {fault}', 'write for example "plant/+/state" or "plant/#"'
            )
    if not 1 <= options.prefetch <= MAX_PREFETCH:
        raise OptionError("prefetch", f"prefetch is {options.prefetch}", f"write 1 to {MAX_PREFETCH}")
    if not 1 <= options.session_expiry < 2**32:
        raise OptionError("session_expiry", f"session_expiry is {options.session_expiry}", 'write for example "7d"')


@asynccontextmanager
async def _open(options: MqttSource, context: Context) -> AsyncIterator[Consumer[Item]]:
    yield Consumer(context, Connector(options, context).connect, f"topic {', '.join(options.filters)}")


async def _probe(options: MqttSource, context: Context) -> str:
    """Tests the login, under another client id: the source's own id would end its connection."""
    request = ConnectRequest(client_id=options.client_id + uuid4().hex[:12])
    async with open_client(replace(options, will=None), context, request):
        return f"{options.url} takes connections with MQTT {options.version}"


_SENDER_FIELDS: Final = {"reply_to": "response_topic", "correlation_id": "correlation_data", "expiration": "expiry"}
_SOURCE_FIELDS = (
    "topic",
    "levels",
    "retained",
    "redelivered",
    "qos",
    "content_type",
    "response_topic",
    "correlation_data",
    "expiry",
)


def _locations(options: MqttSource) -> list[Location]:
    topics = [options.topic] if isinstance(options.topic, str) else options.topic
    topics = [topic.split("/", 2)[-1] if topic.startswith("$share/") else topic for topic in topics]
    return [Location(options.url, topic.replace("+", "*").replace("#", "**"), "/") for topic in topics]


def _leftovers(options: MqttSource) -> list[Leftover]:
    """Describes the session and the subscriptions that stay at the broker when the source no longer uses them."""
    host, port = split_url(options.url)
    server = f"{host.lower()}:{port}"
    session = f'the session of the client id "{options.client_id}"'
    note = f"{session} stays and collects messages until it expires. A clean start with that id ends it"
    found = [Leftover(server, (session,), note)]
    for name in options.filters:
        note = f'the subscription to "{name}" stays in {session}, unless the same source connects from the same node'
        found.append(Leftover(server, (session, name), note, ends_by_checkpoint=True))
    return found


SOURCE = Component(
    kind="source",
    name="mqtt",
    about="Subscribes to topics of an MQTT broker, and acknowledges messages when they are stored",
    options=MqttSource,
    main="url",
    source_fields=lambda options: _SOURCE_FIELDS,
    properties=lambda options: _SENDER_FIELDS if options.version == "5" else {},
    calls=BrokerOptions.calls,
    open=_open,
    trusted=True,
    needs=NEEDS,
    reach=Reach.nothing,
    locations=_locations,
    leftovers=_leftovers,
    check=check_options,
    probe=_probe,
    placement="one node",
    exclusive_names=lambda options: [f"MQTT {options.session_name}"],
    source_id_lifetime=lambda options: 6 * 3600.0,
    sample=Sample(
        body=b'{"id":"A-1"}',
        other=b'{"id":"A-2"}',
        media_type="application/json",
        verdicts=("yes",),
        login="broker",
        source_peer=source_peer,
    ),
    example='from = { mqtt = "mqtts://broker.example.org:8883", topic = "plant/#", client_id = "esb" }',
)
