"""The interfaces that a plugin implements. A call that returns has done its work; a call that raises has not."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from pathlib import Path
from typing import Any, Final, Generic, Literal, NamedTuple, Protocol, TypeVar, runtime_checkable
from uuid import uuid4

from msgspec import Struct

from esb.clock import Clock
from esb.errors import MessageError
from esb.message.message import BadPart, Decoded, Delivery, Message, Part
from esb.plugin.remote_steps import RemoteStep
from esb.plugin.samples import Sample

Body = bytes | Path | AsyncIterator[bytes]
Kind = Literal["source", "target", "codec", "step"]

RESERVED_KEYS: Final[Mapping[str, frozenset[str]]] = {
    "source": frozenset(
        {"reply", "once", "every", "auth", "placement", "window", "except", "name", "node", "sender", "digest"}
    ),
    "target": frozenset(
        {
            "auth", "limit", "concurrency", "order_by", "when_stuck", "retry", "accepts", "timeout", "batch", "owner",
            "about", "off", "paused", "window", "except", "open_after", "probe_every", "do", "id_header", "expires",
            "backlog", "partitions", "policy",
        }
    ),
    "step": frozenset({"if", "bad", "note"}),
    "codec": frozenset({"if", "bad", "note"}),
}  # fmt: skip
"""Configuration keys that the bus reads itself and never passes to a plugin. A component whose name or options use one
is refused at load. (`bad` of a source belongs to the plugin: it is the file source's folder. The route's own `bad`
decides what happens to bad messages.)"""


class Incoming(Struct, frozen=True, kw_only=True):
    """A received message, as a source passes it to `accept`.

    `body`: a Path is copied, never moved; an iterator is read once. `headers`: names become lower-case, and names that
    begin with `esb-` are removed. `once`: the sender's own id of the message. `claim`: the source's id of the message
    until the source has acknowledged it; it recognises the repeat after a crash between our commit and that
    acknowledgement. `checkpoint`: a cursor that is committed with the message. `can_reject`: False when the source
    cannot leave an invalid message with its sender; `Accept.many` then quarantines the message. `on_stored` is
    called once when the message is on disk, before `accept` waits for the route's reply. `urgent`: the source
    is ending and has the only copy; the message is stored although a backlog is full or the bus stops. `sha256`: the
    digest of the body, where the source has computed it anyway. `keep`: with "undelivered" a busy `Accept.many` may
    send a message with a `claim` first, and only count it when that succeeds. Such a source sets `maybe_sent` when it
    may have passed the message before.
    """

    body: Body
    headers: Mapping[str, str] = {}
    about: Mapping[str, Any] = {}
    once: str | None = None
    claim: str | None = None
    checkpoint: bytes | None = None
    caller: str = ""
    media_type: str = ""
    can_reject: bool = True
    on_stored: Callable[[], None] | None = None
    urgent: bool = False
    sha256: bytes = b""
    keep: Literal["all", "undelivered"] = "all"
    maybe_sent: bool = False


class Reply(Struct, frozen=True, kw_only=True):
    """A reply to the sender with an HTTP status. Sources of other protocols translate the status."""

    status: int = 200
    body: bytes = b""
    headers: Mapping[str, str] = {}
    media_type: str = "application/json"


class Outcome(Struct, frozen=True, kw_only=True):
    """The result of planning a message wholly, with all its parts.

    `state` is the message's state in the accounting: "open" while deliveries wait, and when only some of its targets
    cannot get it. `rejected` are the parts that no target gets, in order: (line, raw, reason).
    """

    state: str
    reason: str = ""
    parts: int = 0
    rejected: Sequence[tuple[int | None, bytes, str]] = ()


class Accepted(Struct, frozen=True, kw_only=True):
    """The message is on disk. `duplicate`: its `once` or `claim` is known; the source answers as the first time.

    `reply` is set when the route replies with more than "stored". `planned()` returns when planning is finished.
    """

    id: str
    duplicate: bool = False
    reply: Reply | None = None
    planned: Callable[[], Awaitable[Outcome]] | None = None


class Accept(Protocol):
    """Stores and routes a message. It is on disk when the call returns.

    Raises `Busy` or `Closing` when the message cannot be accepted now, a `MessageError` when it never can (`Invalid`
    carries the HTTP `status`), and `StoreError` when it is unknown whether it was stored."""

    async def __call__(self, message: Incoming, /) -> Accepted: ...

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        """Accepts several messages in one commit. Returns their results in order."""
        ...


@runtime_checkable
class PipelinedAccept(Accept, Protocol):
    """An `accept` that can plan one batch while the batch before it is committed."""

    async def many_after(
        self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /
    ) -> Sequence[Accepted | Exception]:
        """Like `many`, but commits only when `earlier` has returned, and raises what that raises."""
        ...


class Share:
    """Divides the work of a source among the processes that run it. This one runs alone and does everything."""

    is_contested = False
    """Whether another node may run the whole source at the same time, as it does while the broker is away."""

    def is_ending(self) -> bool:
        """Whether another node is taking the source over, so that this process should begin nothing."""
        return False

    def takes(self, name: str, /) -> bool:
        """Whether this process should begin an item of this name that no process has begun."""
        return True

    def claim(self) -> str:
        """A new claim id. Work begun under it is finished by this process."""
        return uuid4().hex

    def owns(self, claim: str, /) -> bool:
        """Whether this process finishes the work that an earlier run left under this claim id."""
        return True


class AcceptedFormat(Struct, frozen=True, kw_only=True):
    """The message format of a route, for its senders.

    `media_type`: the format that the route reads, "" for any bytes. `contract`: the name of the contract that each
    message must meet. `schema`: the contract as a JSON Schema 2020-12, empty when it restricts nothing. `schemas`: the
    schemas that it refers to under `#/components/schemas/`. `answered`: the reply comes from a target.
    `follows_charset`: the route reads a body in the charset of its media type."""

    media_type: str = ""
    contract: str = ""
    schema: Any = {}
    schemas: Mapping[str, Any] = {}
    answered: bool = False
    follows_charset: bool = False


@runtime_checkable
class Source(Protocol):
    """Receives messages and passes them to `accept`. Runs until cancelled; a running `accept` is not cancelled."""

    async def run(self, accept: Accept, /) -> None: ...


class Receipt(Struct, frozen=True, kw_only=True):
    """The response of a target: `note`, at most 1 kB, is stored with the delivery; `reply` is for a waiting sender."""

    note: str = ""
    reply: Reply | None = None


@runtime_checkable
class Target(Protocol):
    """Sends a delivery. Raises `Unavailable`, `Throttled`, `Unauthorized`, `Rejected` or `MaybeSent` when that fails.
    Any other exception counts as a fault of the plugin."""

    async def deliver(self, delivery: Delivery, /) -> Receipt | None: ...


@runtime_checkable
class BatchTarget(Target, Protocol):
    async def deliver_many(self, batch: Sequence[Delivery], /) -> Sequence[Receipt | Exception | None]: ...


@runtime_checkable
class Codec(Protocol):
    """Converts bytes to a plain tree and back. Raises `DecodeError` and `EncodeError` only.

    Two members are optional. `keeps(codec)` tells whether this codec writes the format that `codec` reads, so that an
    unchanged body is sent as its original bytes; without it they are always sent. `whole = True`: a body is read to its
    end before its first part is used, because the end can make it invalid.

    `personal` is optional too: the paths of numbered fields about persons (`"PID"`, `"PV1.7"`), for `esb record`.
    A `?` stands for any character.
    """

    media_type: str

    def decode(self, body: bytes, /) -> Decoded: ...

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """The same tree gives the same bytes. `memory` is the `memory` that `decode` returned with this tree."""
        ...

    def decode_part(self, raw: bytes, /) -> Decoded:
        """Decodes the `Part.raw` of a part to the same tree that the part had (a CSV row, an element's content)."""
        ...

    def parts(self, chunks: Iterable[bytes], path: str, /) -> Iterable[Part | BadPart]:
        """Yields the parts at `path` in constant memory. A DecodeError ends them."""
        ...


@runtime_checkable
class HeadedCodec(Codec, Protocol):
    """A codec whose bodies may begin with a header, such as the column names of a CSV file. A file that joins several
    bodies has the header once."""

    def head(self, tree: Any, /) -> bytes:
        """The header at the beginning of `encode(tree)`; b"" when these options write none."""
        ...


class Envelope(Struct, frozen=True, kw_only=True):
    """The batch that an `EnvelopeCodec` joins. `id` is the id of the batch, and `created` the time at which its oldest
    message was accepted, in seconds since the epoch. Both are the same on every attempt."""

    id: str
    created: float


@runtime_checkable
class EnvelopeCodec(Codec, Protocol):
    """A codec that joins several bodies between a head and a foot, for a target with `batch = { as = "FORMAT" }`. Its
    `Component` declares `joins=True`."""

    def join(self, bodies: Sequence[bytes], envelope: Envelope, /) -> bytes:
        """One document with all bodies, in their order. The same arguments give the same bytes. Runs in a thread.
        Raises `DecodeError` or `EncodeError` when the bodies do not fit into one envelope: the batch is then halved."""
        ...


@runtime_checkable
class Step(Protocol):
    """A pure function from one message to none, one or several. It must not wait."""

    def apply(self, message: Message, /) -> Sequence[Message]: ...


Fate = Literal["taken", "waits", "passes", "dropped", "parked"]


class Folded(Struct, frozen=True, kw_only=True):
    """The decision of a stateful step (`Fold`) about a message or an expired time.

    `state`: plain values for the next message of the same key; None clears the state. `due`: when `over` is called, in
    seconds since the epoch. `fate`: "taken" stores the message's `item` until the aggregation group ends, "waits" holds
    the message until it is released, "passes" lets it continue, "dropped" and "parked" end it for a `reason`. `place`:
    the position of the item in the group. `ends`: why the group is complete; one message is made of all its items.
    `frees`: releases the waiting messages up to this place, in order; allowed only in the result of `over`.
    """

    state: Any = None
    due: float | None = None
    fate: Fate = "taken"
    reason: str = ""
    item: Any = None
    place: int = 0
    ends: str = ""
    frees: int | None = None


@runtime_checkable
class Fold(Protocol):
    """A step with a state between messages: pure functions of the state, the message and the time. The core stores the
    state, in one commit with the outcome of the message and with the messages that were made.

    `version` numbers the format of the state. A state of another version is not continued: its group ends as it is.
    `of_parts`: a group consists of the parts of one split message and ends with the last of them.
    """

    version: int
    of_parts: bool

    def key(self, message: Message, /) -> str:
        """The key that all messages of one aggregation group have in common."""
        ...

    def fold(self, state: Any, message: Message, now: float, /) -> Folded: ...

    def over(self, state: Any, now: float, /) -> Folded:
        """Called when the `due` time or the last part has come. `fate`, `item` and `place` of the result are
        ignored."""
        ...

    def told(self, message: Message, /) -> str:
        """What the step does with this message, in words for `esb explain`."""
        ...

    def body(self, items: Sequence[Any], /) -> Any:
        """The body tree of the message that is made of all items, which come in the order of their places."""
        ...


Run = Callable[[int, Message], Sequence[Message]]
"""Runs one inner list of steps, by its number from 0, over a message. When the message ends there, it ends wholly."""


class Inner(NamedTuple):
    """A list of steps within a step, as configured, and the path of keys from the step to the list."""

    path: tuple[str | int, ...]
    steps: Sequence[Any]


@runtime_checkable
class Block(Protocol):
    """A pure step with inner steps. It decides which of them run."""

    def around(self, message: Message, run: Run, /) -> Sequence[Message]: ...


class Dropped(Exception):
    """Raised by a pure step to end the message on purpose. The reason is mandatory."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Program(Protocol):
    """A compiled expression (see esb.expressions)."""

    text: str

    def evaluate(self, scope: Message | Mapping[str, Any], /) -> Any:
        """Evaluates over a message, or over plain variables where there is no message (`ok`: status, reply)."""
        ...


class Text(Protocol):
    """A compiled template, filled from a message or from plain variables. `quote` escapes each value: `"url"`,
    `"header"`, `"html"`, `"file"`, or None for none. `"log"` writes pseudonyms for the hidden values of a message."""

    text: str

    def fill(self, given: Message | Mapping[str, Any], /, quote: str | None = None) -> Any: ...


PostForm = Callable[[str, Mapping[str, str], Mapping[str, str]], Awaitable[tuple[int, bytes]]]
"""Posts a form with headers to a URL and returns status and body. Raises DeliveryError. Used for token endpoints."""


class Auth(Protocol):
    """A login of `[auth.NAME]`."""

    def use(self, post: PostForm, /) -> None:
        """Outbound: sets the function that reaches a token endpoint. An HTTP adapter calls this before `headers`."""
        ...

    async def headers(self) -> Mapping[str, str]:
        """Outbound: the login headers for a request. Raises `Unauthorized` or `Unavailable`."""
        ...

    def refused(self) -> None:
        """Outbound: the peer answered 401. Discards a cached token."""
        ...

    def caller(self, headers: Mapping[str, str], /) -> str:
        """Inbound: the id of the API key in these headers. Raises `Unauthorized`."""
        ...


class Events(Protocol):
    """The events of a subscription to topics, each as a message."""

    async def next(self) -> Sequence[Incoming]:
        """The next events in order; waits until there are some. Returns the same ones until `taken` is called."""
        ...

    async def taken(self) -> None:
        """Confirms the events of the last `next`: the subscription continues after them."""
        ...


class Services(Protocol):
    """Services of the bus for components, reached through `Context`."""

    def expression(self, text: str, /) -> Program: ...

    def template(self, text: str, /) -> Text: ...

    def secret(self, reference: str, /) -> str: ...

    def codec(self, name: str, options: Mapping[str, Any], /) -> Codec: ...

    def contract(self, name: str, /) -> Any: ...

    def mapping(self, name: str, /) -> Any: ...

    def lookup(self, name: str, /) -> Any: ...

    def decision(self, name: str, /) -> Any: ...

    def resource(self, path: str, /) -> Path: ...

    def function(self, reference: str, /) -> Callable[..., Any]: ...

    def listener(self, name: str, /) -> Any: ...

    def namespaces(self) -> Mapping[str, str]: ...

    def health(self, component: str, state: str, reason: str, /) -> None: ...

    def count_connections(self, component: str, change: int, /) -> None: ...

    async def checkpoint(self, source: str, name: str, /) -> bytes | None: ...

    async def save_checkpoint(self, source: str, checkpoint: bytes, /) -> None: ...

    async def whereabouts(self, uid: str, /) -> Any: ...

    def events(self, subscription: str, /) -> AbstractAsyncContextManager[Events]: ...

    def set_aside(self, uid: str, data: bytes, /) -> str: ...

    def left_behind(self, reference: str, /) -> tuple[bytes, str] | None: ...

    async def shared(self, key: object, open: Callable[[], AbstractAsyncContextManager[Any]], /) -> Any: ...

    async def thread(self, call: Callable[..., Any], /, *arguments: Any) -> Any: ...

    def waiting(self, seconds: float, /) -> AbstractContextManager[None]: ...


class Context(Struct, frozen=True, kw_only=True):
    """The environment of one component: its name, the common options, and the services of the bus.

    `name`: for example `route.orders` or `target.erp`. `folder`: the base of relative paths, which is the folder of the
    configuration file. `every`, `timeout`: the common options in seconds. `auth`: the login of `auth = "NAME"`.
    `time_zone`: that of the bus. Only for sources: `encoding` is the encoding that the route's first read expects,
    `share` divides the work when several processes run the source, `taken` returns the message format of the route in
    the running configuration, and `subscription` is the name of a subscription to topics. `shares_ports`: other workers
    of this bus listen on the same ports. `reply` is that of a source: "202 after stored", "from:erp" and so on.
    `is_traced`: the bus sends spans, so that a trace context is worth reading.
    `siblings` returns the options of the other sources of the same kind in the running configuration, open or not.
    """

    name: str
    folder: Path
    services: Services
    clock: Clock
    every: float | None = None
    timeout: float = 30.0
    auth: Auth | None = None
    time_zone: str = "UTC"
    id_header: str | None = None
    reply: str | None = None
    encoding: str | None = None
    share: Share = Share()
    taken: Callable[[], AcceptedFormat] = AcceptedFormat
    siblings: Callable[[], Sequence[Any]] = tuple
    subscription: str = ""
    shares_ports: bool = False
    is_traced: bool = False

    def expression(self, text: str) -> Program:
        """Compiles a CEL expression. Raises OptionError with the offset of the fault."""
        return self.services.expression(text)

    def template(self, text: str) -> Text:
        """Compiles a text with `{CEL}` in it. Raises OptionError with the offset of the fault."""
        return self.services.template(text)

    def secret(self, reference: str) -> str:
        """The current value of `secret:NAME`."""
        return self.services.secret(reference)

    def codec(self, name: str, options: Mapping[str, Any] | None = None) -> Codec:
        return self.services.codec(name, options or {})

    def contract(self, name: str) -> Any:
        """The contract `NAME@VERSION` (esb.config.contracts.Contract)."""
        return self.services.contract(name)

    def mapping(self, name: str) -> Any:
        """The compiled `[map.NAME]` (esb.routing.mapping.Mapping)."""
        return self.services.mapping(name)

    def lookup(self, name: str) -> Any:
        """The rows of `[lookup.NAME]` (esb.config.tables.lookup.Lookup)."""
        return self.services.lookup(name)

    def decision(self, name: str) -> Any:
        """The decision table `[decision.NAME]` (esb.routing.component_services.ScopedDecision)."""
        return self.services.decision(name)

    def resource(self, path: str) -> Path:
        """A file beside the configuration, such as a stylesheet. It is stored with the configuration's version. Raises
        OptionError."""
        return self.services.resource(str(self.folder / path))

    def function(self, reference: str) -> Callable[..., Any]:
        """The function `MODULE:FUNCTION` in the folder of `[bus] plugins`. Raises OptionError."""
        return self.services.function(reference)

    def listener(self, name: str = "default") -> Any:
        """The `[listener.NAME]` settings (esb.config.model.Listener)."""
        return self.services.listener(name)

    def namespaces(self) -> Mapping[str, str]:
        """`[namespaces]` of the configuration: prefix to URI."""
        return self.services.namespaces()

    def health(self, state: Literal["up", "down", "degraded"], reason: str = "") -> None:
        """Reports the health of this component, for `esb status`, `esb doctor` and the `ready` endpoint."""
        self.services.health(self.name, state, reason)

    def count_connections(self, change: int) -> None:
        """Reports that this component has opened (1) or closed (-1) a connection, for `esb status` and the metrics."""
        self.services.count_connections(self.name, change)

    async def checkpoint(self, name: str = "") -> bytes | None:
        """The cursor that was last committed with a message of this source."""
        return await self.services.checkpoint(self.name, name)

    async def save_checkpoint(self, checkpoint: bytes) -> None:
        """Commits the cursor of this source without a message. Raises StoreError."""
        await self.services.save_checkpoint(self.name, checkpoint)

    async def whereabouts(self, uid: str) -> Any:
        """What a sender may know about a message: `route`, `caller`, `state`; None when the message is unknown."""
        return await self.services.whereabouts(uid)

    def events(self) -> AbstractAsyncContextManager[Events]:
        """Opens this source's subscription to topics for the duration of the block."""
        return self.services.events(self.subscription)

    def set_aside(self, uid: str, data: bytes) -> str:
        """A reference to a body that is stored with the message of this uid. A `Copy("")` with that body stores it.
        So `keep` stores all messages of a route with a plugin's step, unless that has `sets_aside = False`."""
        return self.services.set_aside(uid, data)

    def left_behind(self, reference: str) -> tuple[bytes, str] | None:
        """The stored body of such a reference with its media type; None when it is no longer stored."""
        return self.services.left_behind(reference)

    async def shared(self, key: object, open: Callable[[], AbstractAsyncContextManager[Any]]) -> Any:
        """A resource that several components use, such as a port or a pool. It is opened once and closed with the
        bus."""
        return await self.services.shared(key, open)

    async def thread(self, call: Callable[..., Any], *arguments: Any) -> Any:
        """Runs a blocking call in a thread."""
        return await self.services.thread(call, *arguments)

    def waiting(self, seconds: float) -> AbstractContextManager[None]:
        """For a step with `blocking = true`: waiting in this block, up to that many seconds, does not count against
        `step_timeout`."""
        return self.services.waiting(seconds)


O = TypeVar("O", bound=Struct)  # noqa: E741
Opened = Source | Target | Codec | Step | RemoteStep


class Component(Struct, Generic[O], frozen=True, kw_only=True):
    """The declaration of a component. Parsing, lint, docs, the editor's schema and a test follow from it.

    For every component: `name`: its key in the configuration. `main`: the option that takes the value beside that key.
    `example`: TOML that `esb check` accepts. `needs`: import names and the extras that install them, `{"asyncssh":
    "sftp"}`. `probe`: connects and logs in, but sends nothing. `check`: raises OptionError for wrong options before
    anything is opened. `claims`: names that only one place of the configuration may use, such as a path on a port; `*`
    in a name matches any text, `?` any character, and `{here}` is the folder that relative paths count from.
    `sample`: a message and a stand-in for the other side, with which `esb plugin check` tries the component.
    `needs_with`: like `needs`, for packages that only some options need.

    For sources and targets: `check_files` reads the files that describe the peer, such as a WSDL, and raises
    OptionError; it connects to nothing. Such a component is opened again when a file in `contracts` has changed.

    For codecs: `heads` tells whether bodies with these options have a separate header. `reading` and `writing` are the
    options that only a `read`, or only a `write`, uses. `joins`: the codec is an `EnvelopeCodec`.

    For sources: `alone`: with these options it runs on one node, whatever its `placement` is. `answers`: the sender
    gets the `reply`. `shares`: several processes of one machine may run the source at once with these options, each
    with its `Context.share`. `closed`: tells senders that the route is paused or off; `gone` ends that when a new
    configuration has no such source. `position`: where the source stands, as texts by name, from its checkpoint and the
    checkpoint "reset" that `esb sources reset` saves; raises ValueError for a wrong reset. `rereads`: with these
    options only its node knows what it has read, and another node would read all of it again; so no other node takes it
    over while the broker is away.

    For targets: `harmless`: a repeated delivery has no further effect with these options, even when the target does not
    recognise its id. `heads`: the header is written once for all bodies that the target joins. `rivals`: the targets
    that get a copy of a delivery with these values, so that their answers are compared. `ping`: replaces `probe` for an
    operator, and may send a request without effect; returns whether the answer proves that the target works, and a
    description.

    For steps: `stateful`: the step is a `Fold`. `asks`: the targets that the step sends requests to; it is then a
    `RemoteStep`. `inner`: the lists of steps within it; it is then a `Block`.

    `targets`: the targets that the options name. A step sends them messages with `aside`. A target with `targets` is a
    group: the opened object has `order(delivery)`, the names in the order in which they are tried, and `share_ids`,
    whether all members know a delivery that one of them accepted; `takers` are the members that accept any delivery,
    when not all do.
    """

    kind: Kind
    name: str
    about: str
    options: type[O]
    main: str
    open: Callable[[O, Context], AbstractAsyncContextManager[Any]]
    example: str
    idempotent: Literal["yes", "by id", "no"] = "no"
    harmless: Callable[[O], bool] | None = None
    placement: Literal["every node", "one node"] = "every node"
    blocking: bool = False
    needs: Mapping[str, str] = {}
    needs_with: Callable[[O], Mapping[str, str]] | None = None
    probe: Callable[[O, Context], Awaitable[str]] | None = None
    ping: Callable[[O, Context], Awaitable[tuple[bool, str]]] | None = None
    position: Callable[[O, bytes | None, bytes | None], Mapping[str, str]] | None = None
    rereads: Callable[[O], bool] | None = None
    check: Callable[[O], None] | None = None
    check_files: Callable[[O, Context], object] | None = None
    claims: Callable[[O], Sequence[str]] | None = None
    heads: Callable[[O], bool] | None = None
    reading: frozenset[str] = frozenset()
    writing: frozenset[str] = frozenset()
    answers: bool = False
    shares: Callable[[O], bool] | None = None
    closed: Callable[[O, Context], Awaitable[None]] | None = None
    gone: Callable[[O, Context], Awaitable[None]] | None = None
    stateful: bool = False
    asks: Callable[[O], Sequence[str]] | None = None
    targets: Callable[[O], Sequence[str]] | None = None
    inner: Callable[[O], Sequence[Inner]] | None = None
    rivals: Callable[[O, Mapping[str, str]], Sequence[str]] | None = None
    alone: Callable[[O], bool] | None = None
    sample: Sample | None = None
    joins: bool = False
    api: int = 1


class Parked(Exception):
    """Raised by a step to park the message for an operator, with the reason. When released it is planned again."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


MISS_ERROR: Final = "error"
"""The default of a step's option `miss`: the message is bad data, and the route's `bad` decides about it."""


def instead(miss: Any, error: MessageError) -> Any:
    """The configured replacement of a missing value: None for `"null"`, else `miss` itself. Raises the error for
    `"error"` and Parked for `"park"`."""
    match miss:
        case "error":
            raise error
        case "park":
            raise Parked(str(error)) from error
        case "null":
            return None
        case _:
            return miss
