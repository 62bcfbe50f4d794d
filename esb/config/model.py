"""The configuration as typed values. The loader builds them from `routes.toml`, and the higher layers read them."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from esb.config.contracts.contract import CompiledSchemas
from esb.config.contracts.known_fields import KnownFields
from esb.config.file_paths import DEFAULT_DATA
from esb.config.file_paths import LOCAL_ADMIN as LOCAL_ADMIN
from esb.config.map_fields import MapSpec as MapSpec
from esb.config.policies.alerts import Alert, Channel
from esb.config.policies.circuit_breaker import OpenAfter
from esb.config.policies.logins import LoginCall, TokenRequest
from esb.config.policies.opening_hours import OpeningHours
from esb.config.policies.retry import RetryPolicy
from esb.config.tables.decision import Decision
from esb.config.tables.lookup import Lookup
from esb.errors import OptionError, Problem
from esb.message.part_names import NO_NAMES, Names
from esb.message.source_names import source_name
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.component import BusOption, Component, OverwrittenKey, Trait
from esb.plugin.effects import UNKNOWN_EFFECT, StepEffect
from esb.plugin.location import Location
from esb.plugin.option_types import (
    Duration,
    DurationOrOff,
    Expression,
    Percent,
    Rate,
    RequestMap,
    RequestTemplate,
    Size,
    Template,
)
from esb.plugin.remote_steps import Promise, requested_route
from esb.plugin.sources import Version, dated_version

Place = tuple[str | int, ...]
"""The path of a value in the configuration: `("route", "orders", "cases", 0, "when")`."""


class OutcomeSpec(Struct, frozen=True):
    """The outcome of a message that goes to no target: the value of `unmatched` or `bad`, or the end of a case.
    In a short form such as "park" esb fills in the `reason`. `status` is for reply only."""

    kind: Literal["quarantine", "park", "dead", "drop", "reply", "note"]
    reason: str = ""
    status: int = 422


class ReplySpec(Struct, frozen=True):
    """When and with what the sender is answered: `"202 after stored" | "200 after delivered" | "200 after
    delivered:TARGET" | "from:TARGET"`."""

    kind: Literal["stored", "delivered", "from"] = "stored"
    status: int = 202
    target: str | None = None
    timeout: float = 30.0
    late: Literal["expire", "deliver"] = "expire"
    headers: tuple[tuple[str, str], ...] = ()
    """The name and the template of each header that the source adds to its response."""

    @property
    def text(self) -> str:
        """The short form, as in the configuration."""
        when = self.kind if self.target is None else f"{self.kind}:{self.target}"
        return when if self.kind == "from" else f"{self.status} after {when}"


class ComponentSpec(Struct, frozen=True, kw_only=True):
    """A component with its options at one place of the configuration. `folder` is the folder of the file that holds
    the place, counted from the main file's folder, or None for that folder itself (`Config.folder_of`)."""

    component: Component[Any]
    options: Any
    place: Place
    folder: Path | None = None
    names: Names = NO_NAMES  # of the renamed targets and routes in its options

    @property
    def main_value(self) -> Any:
        """The value beside the component's key. It is empty for a target that the bus makes for itself."""
        return getattr(self.options, self.component.main) if self.component.main else ""

    @property
    def source_fields(self) -> frozenset[str] | None:
        """The fields of `source` that it declares; None when it declares nothing, or its options are invalid."""
        try:
            declared = self.component.source_fields
            return None if declared is None else frozenset(declared(self.options))
        except OptionError:
            return None

    @property
    def traits(self) -> frozenset[Trait]:
        return frozenset(() if self.component.traits is None else self.component.traits(self.options))

    def place_in(self, name: str) -> Place:
        """Its place behind the route or target with which a `Context.name` begins. Several can share one step."""
        return (*name.split(".")[:2], *self.place)

    def option_place(self, path: Place) -> Place:
        """The place of the value at this path of its options."""
        return (*self.place, self.component.name if path[0] == self.component.main else path[0], *path[1:])

    def option(self, name: BusOption, default: Any = None) -> Any:
        """An option that the bus reads of any component that has it."""
        return getattr(self.options, name, default)

    @property
    def target_names(self) -> tuple[str, ...]:
        """The stored names of the targets in its options."""
        if self.component.targets is None:
            return ()
        return tuple(self.names.stored("target", name) for name in self.component.targets(self.options))


class SourceSpec(ComponentSpec, frozen=True, kw_only=True):
    """One item of `from` that is a component. `{ route = true }` is no SourceSpec: see `RouteSpec.from_route`."""

    once: Template | None = None
    reply: ReplySpec = ReplySpec()
    every: Duration | None = None
    auth: str | None = None
    placement: str | None = None
    is_sole_reader: bool = False  # of a queue whose messages lead to an order
    window: OpeningHours | None = None
    node: str | None = None  # the name of the node that runs it
    name: str | None = None  # of a subscription, whose position is stored under it
    is_named_after_route: bool = False  # a subscription or a timer without a name of its own
    sender: str = ""  # the address that gets digests of quarantined messages
    digest: Duration = Duration(86400)
    limit: Rate | None = None  # of each caller
    burst: int | None = None
    quota: Rate | None = None
    deprecated: date | None = None
    sunset: date | None = None
    successor: str = ""  # the address that replaces this one

    @property
    def properties(self) -> Mapping[str, str]:
        return {} if self.component.properties is None else self.component.properties(self.options)

    @property
    def locations(self) -> tuple[Location, ...]:
        """The locations that it declares to read."""
        return () if self.component.locations is None else tuple(self.component.locations(self.options))

    @property
    def runs_on_one_node(self) -> bool:
        """Whether only one node of a group runs it."""
        alone = self.component.single_node
        if self.placement is None and alone is not None and alone(self.options):
            return True
        return self.is_sole_reader or (self.placement or self.component.placement) == "one node"

    @property
    def has_shared_position(self) -> bool:
        """Whether it has one position for the group. The broker of a source with `seek` keeps that itself."""
        is_pinned = self.node is not None and self.component.position is not None
        return (self.runs_on_one_node or is_pinned) and self.component.seek is None

    @property
    def rereads(self) -> bool | None:
        """The component's declaration for these options; None if it has none."""
        declared = self.component.rereads
        return None if declared is None else bool(declared(self.options))

    @property
    def may_reread(self) -> bool:
        """Whether only its position keeps it from reading its input again. A plugin need not declare that."""
        return not self.component.trusted if self.rereads is None else self.rereads

    @property
    def version(self) -> Version | None:
        """The days of its end; None when it has none."""
        return dated_version("", self.deprecated, self.sunset) if self.deprecated or self.sunset else None

    @property
    def limit_policies(self) -> tuple[str, ...]:
        """Its limits as items of the header `RateLimit-Policy`, which has whole numbers only."""
        policies = []
        for name, rate in (("rate", self.limit), ("day", self.quota)):
            if rate is not None:
                count = max(1, int(rate.count))
                policies.append(f'"{name}";q={count};w={math.ceil(rate.seconds * count / rate.count)}')
        return tuple(policies)

    @property
    def has_lag(self) -> bool:
        """Whether the source can ask its broker for its lag."""
        knows = self.component.knows_lag
        return self.component.lag is not None and (knows is None or knows(self.options))


class StepSpec(ComponentSpec, frozen=True, kw_only=True):
    """One step. `callees` are the targets and routes (as `route:NAME`) that it sends requests to. `inner` are the
    lists of steps within it. `codec_traits` are the traits of the format that it reads or writes."""

    condition: str | None = None  # `if`, CEL
    bad: OutcomeSpec | None = None
    note: str = ""
    callees: tuple[str, ...] = ()
    inner: tuple[tuple[StepSpec, ...], ...] = ()
    codec_traits: frozenset[Trait] = frozenset()
    added_fields: frozenset[str] = frozenset()  # of `source`, by the step or by the format that it reads
    request_maps: tuple[str, ...] = ()  # the maps that make its requests
    promises: Mapping[str, Promise] = {}  # that hold for all its requests to a target

    @property
    def maps(self) -> tuple[str, ...]:
        """The maps that it applies, to the body or for a request."""
        name = self.effect.map
        return self.request_maps if name is None else (name, *self.request_maps)

    @property
    def effect(self) -> StepEffect:
        return UNKNOWN_EFFECT if self.component.effect is None else self.component.effect(self.options)


class RecipientChoice(Struct, frozen=True, kw_only=True):
    """`{ from = "{CEL}", allow = [...] }` in a `to`: the message itself selects its recipients among the allowed
    ones. With `slip` in place of `from` it visits them one after the other. `selector` gives their names."""

    place: Place
    selector: Template
    slip: bool = False

    @property
    def key(self) -> str:
        """The configuration key that holds the selector."""
        return "slip" if self.slip else "from"


class RecipientSpec(Struct, frozen=True, kw_only=True):
    """One item of a `to`: a target, a route (`"route:NAME"`) or a topic (`"topic:NAME"`), with steps for this
    recipient only. `choice` is set when the recipient gets only the messages that select it. `response` is the
    route that gets the target's response, `dead_letters` the route that gets copies of its dead letters."""

    place: Place
    target: str | None = None
    route: str | None = None
    topic: str | None = None
    do: tuple[StepSpec, ...] = ()
    choice: RecipientChoice | None = None
    response: str | None = None
    dead_letters: str | None = None

    @property
    def name(self) -> str:
        """The name as it is written in the configuration."""
        if self.target is not None:
            return self.target
        return f"{TOPIC_PREFIX}{self.topic}" if self.route is None else f"route:{self.route}"


class CaseSpec(Struct, frozen=True, kw_only=True):
    """One case. `when` is None for `otherwise`. It ends either in `to` or in `outcome`.

    In a route with a `decision`, `when` only describes the row. `RouteSpec.conditions` has the expressions."""

    place: Place
    name: str
    when: str | None
    do: tuple[StepSpec, ...] = ()
    to: tuple[RecipientSpec, ...] = ()
    outcome: OutcomeSpec | None = None
    note: str = ""


class Retention(Struct, frozen=True, forbid_unknown_fields=True):
    """The retention of a closed message: its body, and its journey (the rows without the body)."""

    body: Duration = Duration(7 * 86400)
    journey: Duration = Duration(90 * 86400)
    dead: Duration | None = None
    space: Size | None = None
    sent: DurationOrOff | None = None


class ClassRetention(Struct, frozen=True, forbid_unknown_fields=True):
    """The longest times of `Retention` for messages with data of one class."""

    body: Duration | None = None
    journey: Duration | None = None
    dead: Duration | None = None
    sent: Duration | None = None


class RetentionByClass(Struct, frozen=True, forbid_unknown_fields=True):
    """`[defaults] retain_by_class`."""

    pii: ClassRetention | None = None
    phi: ClassRetention | None = None
    pci: ClassRetention | None = None
    secret: ClassRetention | None = None


class RouteSpec(Struct, frozen=True, kw_only=True):
    """One `[route.NAME]`."""

    name: str
    place: Place
    was: str | None = None
    about: str = ""
    owner: str = ""
    contact: str = ""
    runbook: str = ""
    why: str = ""
    review_by: str = ""
    sources: tuple[SourceSpec, ...] = ()
    from_route: bool = False  # whether `from` has `{ route = true }`: other routes may send to it
    call_reply: ReplySpec = ReplySpec()  # for requests of other routes, when no `reply` step gives one
    do: tuple[StepSpec, ...] = ()
    cases: tuple[CaseSpec, ...] = ()
    decision: Decision | None = None  # of a routing table with `when`: each rule belongs to the case with its index
    to: tuple[RecipientSpec, ...] = ()  # for every message, whatever its case
    match: Literal["first", "all"] = "first"
    once: Template | None = None
    once_for: Duration = Duration(7 * 86400)
    duplicate: Literal["answer", "drop", "park"] = "answer"
    keys: Mapping[str, Template] = {}
    order_by: Template | None = None
    is_unordered: bool = False  # `order_by = "none"`
    when_stuck: Literal["block", "skip"] = "block"
    retain: Retention = Retention()
    expires: Duration | None = None
    retry: str | None = None
    bad: OutcomeSpec = OutcomeSpec("quarantine")
    unmatched: OutcomeSpec = OutcomeSpec("park")
    missing: OutcomeSpec | None = None
    strict: bool = False
    off: str | None = None
    paused: str | None = None
    dead_copy_routes: tuple[str, ...] = ()
    """The routes that get the dead letters of its copies. The loader takes them from the targets."""

    @property
    def has_no_body(self) -> bool:
        """Whether all its messages come from sources without a body."""
        return bool(self.sources) and not self.from_route and all("no body" in item.traits for item in self.sources)

    @property
    def conditions(self) -> Mapping[Place, str]:
        """The expressions that choose among its cases."""
        if self.decision is not None:
            return {(*self.place, "cases", "when", column): text for column, text in self.decision.when.items()}
        return {(*case.place, "when"): case.when for case in self.cases if case.when is not None}

    @property
    def recipients(self) -> tuple[RecipientSpec, ...]:
        """The items of every `to` of the route, including its cases."""
        return (*self.to, *(to for case in self.cases for to in case.to))

    @property
    def branches(self) -> list[tuple[Sequence[StepSpec], Sequence[RecipientSpec]]]:
        """The steps and the recipients that follow `do`: first for every message, then for each case."""
        return [((), self.to), *((case.do, case.to) for case in self.cases)]

    @property
    def checks_versions(self) -> bool:
        """Whether one of its own steps checks a contract without naming a version."""
        return any(step.effect.is_check and "@" not in str(step.effect.contract) for step in self.do)

    @property
    def called_routes(self) -> tuple[str, ...]:
        """The routes that its steps send requests to."""
        return tuple(route for step in self.do for route in map(requested_route, step.callees) if route is not None)


class TargetBacklog(Struct, frozen=True, forbid_unknown_fields=True):
    """The backlog of one target at which its sources are refused. None: a quarter of the outbox limit."""

    rows: Annotated[int, Meta(ge=1)] | None = None
    size: Size | None = None


BATCH_FORMS = ("json-array", "ndjson", "lines", "bulk")
"""The ways to join bodies that need no codec."""


class BatchSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """One batch of a target: up to `count` deliveries and `size` bytes, or everything that arrived within `wait`.
    `each` is evaluated for every delivery on the response (`status`, `reply`) and is true when it was accepted; `i`
    is its index in the batch, from 0. `form` is one of `BATCH_FORMS`, or a format with envelopes. With `counter`
    the envelope gets its control numbers from a counter. `envelope` is a document in which `...` stands for the
    bodies. `results` is the list in the response with a `result` for each delivery: in their order, or found by
    `item_key` and `result_key`."""

    count: Annotated[int, Meta(ge=1, le=1000)] = 200
    size: Size = Size(1_000_000)
    wait: Duration = Duration(2)
    form: str = field(name="as", default="json-array")
    each: Expression | None = None
    counter: bool | None = None
    envelope: str | None = None
    results: Expression | None = None
    item_key: Expression | None = None
    result_key: Expression | None = None


class AskFirst(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The question that `target` answers before a delivery with an unknown outcome is repeated. `arrived`,
    `not_arrived` and `response` are evaluated on its answer (`status`, `reply`). `after` is the time in which a request
    can still take effect."""

    target: str
    arrived: Expression
    not_arrived: Expression
    body: RequestTemplate | None = field(name="with", default=None)
    after: Duration | None = None
    response: Expression | None = None


MIN_DEFAULT_QUESTION_WAIT_S = 300.0


class TargetSpec(ComponentSpec, frozen=True, kw_only=True):
    """One `[target.NAME]`."""

    name: str
    was: str | None = None
    auth: str | None = None
    limit: Rate | None = None
    burst: int | None = None
    concurrency: int = 8
    has_default_concurrency: bool = False
    order_by: Template | None = None
    is_unordered: bool = False  # `order_by = "none"`
    has_default_order: bool = False  # `order_by` is `Component.order_by`
    overwrites: OverwrittenKey | None = None  # gives the order, where there is no `order_by`
    former_overwrites: OverwrittenKey | None = None  # may have ordered the deliveries from before its `order_by`
    partitions: int = 0  # queues on RabbitMQ, each delivered by one node at a time; 0: one for all nodes
    when_stuck: Literal["block", "skip", "park-key"] = "block"
    retry: str = "patient"
    timeout: Duration = Duration(30)
    owner: str = ""
    about: str = ""
    off: str | None = None
    paused: str | None = None
    open_after: OpenAfter | None = None
    probe_every: Duration | None = None
    batch: BatchSpec | None = None
    window: OpeningHours | None = None
    do: tuple[StepSpec, ...] = ()
    id_header: str | None = None
    expires: Duration | None = None
    backlog: TargetBacklog | None = None
    dead_letters: str | None = None  # the route that gets a copy of each
    copies_original: bool = False  # that copy is the message as it has entered its route
    accepts: str | None = None  # the contract of the sent body: the last step of `do` checks it
    acknowledged_within: Duration | None = None
    ask_first: AskFirst | None = None
    only_reads: bool = False
    safe_to_repeat: bool = False

    @property
    def keeps_order(self) -> bool:
        """Whether its deliveries have order keys."""
        return self.order_by is not None or self.overwrites is not None

    @property
    def sends_all_ready(self) -> bool:
        """Whether a worker takes all deliveries that are ready, so that `concurrency` counts workers."""
        return "appends" in self.traits or ("confirms" in self.traits and self.has_default_concurrency)

    @property
    def question_wait(self) -> Duration:
        """The time between an unknown outcome and the question of `ask_first`."""
        stated = None if self.ask_first is None else self.ask_first.after
        return Duration(max(MIN_DEFAULT_QUESTION_WAIT_S, 2 * self.timeout)) if stated is None else stated

    @property
    def is_safe_to_repeat(self) -> bool:
        """Whether a repeat does no harm, by its keys or by the options of the component."""
        declared = self.component.safe_to_repeat
        return self.only_reads or self.safe_to_repeat or (declared is not None and declared(self.options))

    @property
    def taken_fields(self) -> frozenset[str] | None:
        """The only fields of the body that it takes besides its placeholders; None for the whole body."""
        declared = self.component.takes_fields
        try:
            fields = None if declared is None else declared(self.options)
        except OptionError:  # the check of the target reports it
            return None
        return None if fields is None else frozenset(fields)

    @property
    def takes_body(self) -> bool:
        """Whether it takes more than its placeholders."""
        return self.taken_fields != frozenset()

    @property
    def request_maps(self) -> tuple[str, ...]:
        """The map that makes the question of `ask_first`."""
        body = None if self.ask_first is None else self.ask_first.body
        return (body.name,) if isinstance(body, RequestMap) else ()

    @property
    def linked_targets(self) -> tuple[str, ...]:
        """The targets that get values of its deliveries: its members, and the one that answers its question."""
        return self.members if self.ask_first is None else (*self.members, self.ask_first.target)

    @property
    def members(self) -> tuple[str, ...]:
        """The member targets of a group target; () for any other target."""
        return self.target_names

    @property
    def responds(self) -> str:
        """`Component.responds` for its options; "" when that is unknown."""
        return "" if self.component.responds is None else self.component.responds(self.options)

    @property
    def joins_lines(self) -> bool:
        """Whether it writes several bodies one after the other, into a file or a batch."""
        is_appending = self.component.heads is not None and self.component.heads(self.options)
        return is_appending or (self.batch is not None and self.batch.form == "lines")


class TlsOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The certificate of a listener. `cert` and `key` are PEM files; `client_ca` makes client certificates
    mandatory."""

    cert: str
    key: str
    client_ca: str | None = None


class Listener(Struct, frozen=True, forbid_unknown_fields=True):
    """An address that HTTP sources share. `[bus] http` is the one named "default". With `openapi` it describes its
    routes at `/openapi.json`; a caller sees only the routes that it may send to."""

    bind: str
    tls: TlsOptions | None = None
    shared: bool = False
    max_body: Size = Size(10_000_000)
    max_header: Size = Size(16_384)
    max_connections: int = 1000
    header_timeout: Duration = Duration(10)
    body_timeout: Duration = Duration(30)
    idle_timeout: Duration = Duration(75)
    openapi: bool = True


class OutboxLimits(Struct, frozen=True, forbid_unknown_fields=True):
    """The size of the outbox at which sources are refused. The backlog limit of a target defaults to a quarter of
    it."""

    rows: int = 10_000_000
    size: Size = Size(10_000_000_000)


class Canary(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A configuration that is tried beside the running one. It plans a `share` of the messages; messages with the
    same `sticky_by` are planned by the same one. For all other messages its result is only compared."""

    config: str = ""
    table: str = ""
    """The older name of `config`."""
    share: Percent = Percent(0.05)
    sticky_by: Template | None = None
    undo_if: tuple[str, ...] = ("errors > 1%",)
    duration: Duration = field(name="for", default=Duration(3600))
    promote: Literal["manual", "auto"] = "manual"

    @property
    def candidate(self) -> str:
        """The file name or the hash of the configuration to try."""
        return self.config or self.table

    @property
    def is_config_hash(self) -> bool:
        """Whether `candidate` is the beginning of a former configuration's hash, not a file name."""
        return re.fullmatch(r"[0-9a-f]{8,64}", self.candidate) is not None


Role = Literal["editor", "viewer", "operator", "admin"]
Right = Literal["see", "payloads", "replay", "edit", "pause", "apply", "approve"]


class Grant(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The rights that a `[user.NAME]` or a `[group.NAME]` gives."""

    about: str = ""
    role: Role = "viewer"
    payloads: bool = False
    rights: dict[str, tuple[Right, ...]] = {}


class UserSpec(Grant, frozen=True, kw_only=True):
    """One `[user.NAME]`: a person or a program that signs in at `[bus] admin`."""

    password_hash: str = ""
    key_hash: str = ""


class GroupSpec(Grant, frozen=True, kw_only=True):
    """One `[group.NAME]`: the people whom the provider `auth` has in its group `name`, by default NAME."""

    auth: str = ""
    name: str = ""


class Tracing(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`[bus.tracing]`: where spans go. A value in `headers` may be `secret:NAME`."""

    otlp: str
    sample: Percent = Percent(1.0)
    headers: dict[str, str] = {}
    ca: str | None = None


class BusSettings(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`[bus]`. `data` is relative to the folder of the main file. `admin` defaults to `unix:DATA/admin.sock`."""

    name: str = "esb"
    data: str = DEFAULT_DATA
    encrypt: str | None = None
    broker: str = "embedded"
    broker_user: str = ""
    broker_password: str | None = None
    broker_ca: str | None = None
    broker_cert: str | None = None
    broker_key: str | None = None
    homes: bool | None = None
    http: str = "127.0.0.1:8080"
    admin: str = ""
    admin_key: str | None = None
    admin_tls: TlsOptions | None = None
    admin_hosts: tuple[str, ...] = ()
    page_url: str = ""
    plugins: str | None = None
    library: tuple[str, ...] = ()
    time_zone: str = "UTC"
    typed_times: Literal["utc", "local"] = "local"
    drain: Duration = Duration(30)
    start: Literal["strict", "last-good"] = "strict"
    reload: Literal["plan", "watch"] = "plan"
    canary: Canary | None = None
    audit_key: str | None = None
    approve: int = 0
    approvers: str = ""
    drafts_allow: tuple[str, ...] = ()
    egress: tuple[str, ...] | None = None
    step_timeout: Duration = Duration(2)
    planners: int | None = None
    budget: int = 1_000_000
    clock_jump: Literal["hold", "accept"] = "hold"
    hide: tuple[str, ...] = ()
    unmask: str = ""
    outbox: OutboxLimits = OutboxLimits()
    log: Literal["text", "json"] = "text"
    tracing: Tracing | None = None

    @property
    def has_homes(self) -> bool:
        """Whether each route that remembers has a home node."""
        return bool(self.homes) and self.broker != "embedded"

    @property
    def spreads_routes(self) -> bool:
        """Whether the messages of a route that remembers can be in the stores of several nodes."""
        return not self.homes and self.broker != "embedded"


class Defaults(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`[defaults]`: values for routes and targets that set none themselves."""

    owner: str = ""
    retry: str = "patient"
    unmatched: OutcomeSpec = OutcomeSpec("park")
    missing: OutcomeSpec | None = None
    strict: bool = False
    bad: OutcomeSpec = OutcomeSpec("quarantine")
    retain: Retention = Retention()
    retain_by_class: RetentionByClass = RetentionByClass()
    once_for: Duration = Duration(7 * 86400)
    digests: str = ""


class CallerCheck(Struct, frozen=True, kw_only=True):
    """The keys of an `[auth.NAME]` that checks callers. `callers` has the password or the certificate of each."""

    callers: Mapping[str, str] = {}
    scopes: Mapping[str, tuple[str, ...]] = {}
    issuer: tuple[str, ...] = ()
    access_token_issuer: tuple[str, ...] = ()
    id_tokens: bool = False
    audience: tuple[str, ...] = ()
    algorithms: tuple[str, ...] = ()
    caller_claim: str | None = None
    scope_claim: tuple[str, ...] = ()
    groups_claim: str | None = None
    ca: str | None = None
    servers: tuple[str, ...] = ()
    distribution_groups: bool | None = None
    base: str = ""
    domain: str = ""
    filter: str = ""
    options: Mapping[str, Any] = {}
    plugin_hash: str = ""


CallerKind = Literal["api-key", "users", "certificates", "jwks", "introspection", "ldap", "oidc", "plugin"]


class AuthSpec(Struct, frozen=True, kw_only=True):
    """One `[auth.NAME]`. `kind` is the key that defines it. Secrets stay references."""

    name: str
    place: Place
    kind: Literal["bearer", "basic", "oauth2", "header", "ntlm", "login", CallerKind]
    value: str = ""  # bearer: secret; header: its name; oauth2, login: URL; ntlm: user; api-key: keys file
    user: str | None = None
    password: str | None = None
    id: str | None = None
    secret: str | None = None
    scope: str | None = None
    refresh_token: str | None = None
    check: CallerCheck = CallerCheck()
    token_request: TokenRequest = TokenRequest()
    call: LoginCall = LoginCall()
    base: AuthSpec | None = None  # login: the one that its `auth` names

    @property
    def keeps_refresh_token(self) -> bool:
        """Whether it has a refresh token in the data folder."""
        own = self.refresh_token is not None or self.token_request.authorize is not None
        return own or (self.base is not None and self.base.keeps_refresh_token)

    @property
    def checks_callers(self) -> bool:
        """Whether it is for sources that listen, and not a login to another system."""
        return self.kind in get_args(CallerKind)


class ScenarioSpec(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A message for a route and its expected result: the common part of `[[test]]` and `[[probe]]`."""

    name: str
    place: Place
    route: str
    given: Mapping[str, Any]
    expect: Mapping[str, Any]


class TestSpec(ScenarioSpec, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One `[[test]]`. `crash` is the moment at which the bus is killed once: the message is stored and its sender
    has no answer yet; the sender has its answer; or a target has received the delivery and the outcome is not stored
    yet."""

    answers: Mapping[str, Any] = {}
    crash: Literal["after commit", "after answer", "after send"] | None = None


class ProbeSpec(ScenarioSpec, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One `[[probe]]`, sent through the running bus every `every`. `to` maps a target to the one that gets its
    deliveries, itself or a stand-in. Deliveries of targets that are not in `to` are not sent."""

    every: Duration
    to: Mapping[str, str] = {}


class PolicySpec(Struct, frozen=True, forbid_unknown_fields=True):
    """One `[policy.NAME]`: error settings for routes and targets that name it. Their own settings win."""

    about: str = ""
    bad: OutcomeSpec | None = None
    unmatched: OutcomeSpec | None = None
    missing: OutcomeSpec | None = None
    retry: str | None = None
    expires: Duration | None = None
    when_stuck: Literal["block", "skip", "park-key"] | None = None


class TopicSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """One `[topic."NAME"]`, which is optional. Events with the same `partition_by` keep their order."""

    about: str = ""
    owner: str = ""
    keep: Duration = Duration(7 * 86400)
    contract: str | None = None
    partition_by: Template | None = None
    shared: bool | None = None


class TemplateParameter(Struct, frozen=True, forbid_unknown_fields=True):
    """One parameter of a template. A route must set it when it has no default."""

    type: Literal["text", "number", "boolean", "duration", "size", "list", "target"] = "text"
    default: Any = None
    about: str = ""


class TemplateSpec(Struct, frozen=True, forbid_unknown_fields=True):
    """One `[template.NAME]`: a route with placeholders (`${name}`), and the test that `esb new` writes for a route
    made from it."""

    route: Mapping[str, Any]
    params: Mapping[str, TemplateParameter] = {}
    about: str = ""
    test: Mapping[str, Any] = {}
    editors: tuple[str, ...] = ()
    approvers: tuple[str, ...] = ()


class Waiver(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One `[[waive]]`: warnings with this code at or below a place are accepted until a date."""

    code: str
    at: str
    reason: str
    until: date
    place: Place


class ConnectionSpec(Struct, frozen=True):
    """One `[connection.NAME]`. `address` is as written, and may have a login. `uses` has the `place` of each source,
    target and lookup that names it."""

    adapter: str
    address: str
    about: str
    uses: tuple[Place, ...]
    pool_size: int | None = None


_BOUND_FIELDS = (
    "names", "unbound", "routes", "targets", "defaults", "alerts", "probes", "lending_targets", "routes_without_cookie",
    "routes_without_body", "stopped_routes", "absent_targets", "class_limits", "named_columns",
)  # fmt: skip


class Config(Struct, frozen=True, kw_only=True):
    """The whole configuration."""

    file: Path
    format: int = 1
    """The value of `esb`: see `esb.message.config_format`."""
    hash: str
    """The SHA-256 (hex) of every file that shapes the configuration."""
    stable_hash: str = ""
    """Like `hash`, without the rows that were read from databases, which change without an edit."""
    shared_hash: str = ""
    """Like `stable_hash`, but of parsed values, and without the addresses and the data folder of this node."""
    contracts_hash: str = ""
    """The hash of the files in `contracts`."""
    snapshot_folder: Path | None = None
    """The folder of a saved copy; contracts are then read from there."""
    bus: BusSettings
    defaults: Defaults
    secrets: Mapping[str, str] = {}
    auth: Mapping[str, AuthSpec] = {}
    users: Mapping[str, UserSpec] = {}
    groups: Mapping[str, GroupSpec] = {}
    listeners: Mapping[str, Listener] = {}
    retry: Mapping[str, RetryPolicy] = {}
    namespaces: Mapping[str, str] = {}
    var: Mapping[str, Any] = {}
    connections: Mapping[str, ConnectionSpec] = {}
    targets: Mapping[str, TargetSpec] = {}
    maps: Mapping[str, MapSpec] = {}
    lookups: Mapping[str, Lookup] = {}
    decisions: Mapping[str, Decision] = {}
    topics: Mapping[str, TopicSpec] = {}
    routes: Mapping[str, RouteSpec] = {}
    alerts: Mapping[str, Alert] = {}
    channels: Mapping[str, Channel] = {}
    tests: tuple[TestSpec, ...] = ()
    probes: tuple[ProbeSpec, ...] = ()
    waivers: tuple[Waiver, ...] = ()
    templates: Mapping[str, TemplateSpec] = {}
    lending_targets: frozenset[str] = frozenset()
    """The targets that others name in `like`."""
    routes_without_cookie: frozenset[str] = frozenset()
    """The routes for which nothing reads the header `Cookie`."""
    routes_without_body: frozenset[str] = frozenset()
    """The routes that only messages without a body enter."""
    stopped_routes: Mapping[str, str] = {}
    """The routes that this machine cannot run (a plugin was left out, a package is missing), with the reasons."""
    absent_targets: Mapping[str, str] = {}
    """The targets that this machine cannot run. They have no spec."""
    field_classes: Mapping[str, str] = {}
    """The class that a contract gives each field name."""
    class_limits: Mapping[str, tuple[ClassRetention, ...]] = {}
    """The limits of `retain_by_class` that hold for each route and `topic:NAME`."""
    file_texts: Mapping[str, str] = {}
    """The text of each file."""
    holiday_files: Mapping[str, bytes] = {}
    """The files that `addWorkdays` may name."""
    stored_tables: Mapping[str, bytes] = {}
    """The contents that were read in place of files in a read-only folder."""
    raw_values: Mapping[str, Any] = {}
    """The merged values as the files have them, with the values of the environment applied."""
    environment: str = ""
    """The name of the overlay."""
    compiled_schemas: CompiledSchemas = {}
    """Grows with each schema that the linter or a bus of this configuration compiles."""
    known_fields: Mapping[Place, Sequence[KnownFields]] = {}
    """The fields that the body may have at each step."""
    named_columns: Mapping[Place, frozenset[str]] = {}
    """The `Context.named_columns` of each step with rows, by its `place_in`."""
    source_numbers: Mapping[str, tuple[int, ...]] = {}
    """The numbers of a route's sources, where they are not the places in `from`. A bus has them from its register."""
    source_map: Any = field(default=None)  # esb.config.toml.diagnostics.SourceMap
    names: Names = NO_NAMES
    """The renamed routes and targets. They have their stored names here: see `esb.config.names.binding`."""
    unbound: Config | None = None
    """The configuration before it got the stored names."""

    @property
    def written(self) -> Config:
        """The configuration with the names that its files have."""
        if self.unbound is None:
            return self
        values = {key: getattr(self.unbound, key) for key in _BOUND_FIELDS}
        numbers = {self.names.shown("route", route): found for route, found in self.source_numbers.items()}
        return replace(self, source_numbers=numbers, **values)

    def raw_section(self, kind: str, name: str | int) -> Any:
        """The raw values of `[kind.name]`, by its stored name; {} if there is none."""
        _, written = self.names.shown_place((kind, name))
        return self.raw_values.get(kind, {}).get(written, {})

    def named_sources(self, route: str) -> dict[str, SourceSpec]:
        """The sources of a route by their names, in the order of `from`."""
        sources = self.routes[route].sources
        numbers = self.source_numbers.get(route, range(len(sources)))
        return {source_name(route, number): source for number, source in zip(numbers, sources, strict=True)}

    def locate(self, place: Place, problem: Problem, offset: int | None = None) -> Problem:
        """Returns the problem with the file, line and column of a place. `offset` is a character index in the text
        there."""
        located: Problem = problem if self.source_map is None else self.source_map.locate(place, problem, offset)
        return located

    @property
    def sources(self) -> list[SourceSpec]:
        """The sources of all routes."""
        return [source for route in self.routes.values() for source in route.sources]

    @property
    def adapters(self) -> list[ComponentSpec]:
        """All targets, then all sources."""
        return [*self.targets.values(), *self.sources]

    def is_strict(self, route: str) -> bool:
        """A route that was removed has the default."""
        return self.routes.get(route, self.defaults).strict

    def find_targets(self, names: Iterable[str]) -> list[TargetSpec]:
        """The targets among these names."""
        return [self.targets[name] for name in names if name in self.targets]

    @property
    def contracts_folder(self) -> Path:
        return (self.snapshot_folder or self.folder) / "contracts"

    @property
    def named_maps(self) -> Mapping[str, MapSpec]:
        """The sections `[map.NAME]`. `maps` also has the inline maps of requests."""
        return {name: spec for name, spec in self.maps.items() if not spec.is_inline}

    @property
    def passes_headers(self) -> bool:
        """Whether a target has `pass_headers`, so that messages keep the capitals and the types of their headers."""
        return any(getattr(target.options, "pass_headers", None) for target in self.targets.values())

    @property
    def hidden_fields(self) -> Mapping[str, str]:
        """The names of fields whose values are hidden, each with its class. Fields that are always hidden are not
        among them."""
        return {**dict.fromkeys(self.bus.hide, "hidden"), **self.field_classes}

    @property
    def folder(self) -> Path:
        """The folder of the main file. Relative paths start here."""
        return self.file.parent

    def folder_of(self, spec: ComponentSpec) -> Path:
        """The folder in which the relative paths of a component start."""
        return self.folder / (spec.folder or "")

    @property
    def data_folder(self) -> Path:
        """The folder of the store."""
        return self.folder / self.bus.data
