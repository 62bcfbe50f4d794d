"""Routes with their cases and recipients, and the sections that serve them: defaults, policies, topics, templates."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Any, Final, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.config.specs.components import OutcomeSpec, Place, ReplySpec, SourceSpec, StepSpec
from esb.config.specs.key_facts import Key, KeyName
from esb.config.specs.targets import AskFirst, WhenStuck
from esb.config.tables.case_rows import CaseRows
from esb.config.tables.decision import Decision
from esb.config.tables.lost_zeros import NumberKeys
from esb.message.topic_names import TOPIC_PREFIX
from esb.plugin.option_types import Duration, DurationOrOff, Size, Template
from esb.plugin.remote_steps import requested_route

AwaitedWork = Literal["all", "keyed", "plan"]
"""What the next message of a route's order key waits for: all deliveries, those with an order key, or only the plan."""
_QUARANTINE: Final = OutcomeSpec("quarantine")
_PARK: Final = OutcomeSpec("park")


class TargetOrder(Struct, frozen=True, kw_only=True):
    """The order of a route's targets, as far as it covers the messages that have not reached them yet."""

    targets: tuple[str, ...]
    """The ordered targets of the route, also behind other routes."""
    blocking: tuple[str, ...]
    """Those of them at which a held message blocks its key."""
    group: tuple[str, ...]
    """These targets, and those of all routes that share one of them. They have one line of waiting messages."""
    is_of_partner: bool
    """The route is made of a row of a table. It shares no line, so that one partner holds up no other."""
    is_direct: bool
    """No later route sends to the group. Otherwise this route has a line of its own, or a message could wait for the
    one that has handed it over."""
    key: Template | None
    """The key of a message as it was read, if it has its fields by then."""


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
    name: Annotated[str, Key.CUSTOM]
    when: Annotated[str | None, Key.CUSTOM]
    do: Annotated[tuple[StepSpec, ...], Key.CUSTOM] = ()
    to: tuple[RecipientSpec, ...] = ()
    outcome: OutcomeSpec | None = None
    note: Annotated[str, Key.CUSTOM] = ""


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
    was: Annotated[str | None, Key.PLAIN, Key.OPERATING, Key.REMARK] = None
    about: Annotated[str, Key.PLAIN, Key.OPERATING, Key.REMARK] = ""
    owner: Annotated[str, Key.CUSTOM, Key.OPERATING, Key.REMARK, Key.RENDERED] = ""
    contact: Annotated[str, Key.PLAIN, Key.OPERATING, Key.REMARK] = ""
    runbook: Annotated[str, Key.PLAIN, Key.OPERATING, Key.REMARK] = ""
    why: Annotated[str, Key.PLAIN, Key.OPERATING, Key.REMARK] = ""
    review_by: Annotated[str, Key.CUSTOM, Key.OPERATING, Key.REMARK] = ""
    sources: Annotated[tuple[SourceSpec, ...], Key.CUSTOM, KeyName("from")] = ()
    from_route: Annotated[bool, Key.PLANNED] = False
    """Whether `from` has `{ route = true }`: other routes may send to it."""
    call_reply: ReplySpec = ReplySpec()  # for requests of other routes, when no `reply` step gives one
    do: Annotated[tuple[StepSpec, ...], Key.CUSTOM, Key.PLANNED] = ()
    cases: Annotated[tuple[CaseSpec, ...], Key.CUSTOM, Key.PLANNED] = ()
    table: Annotated[CaseRows | None, Key.PLANNED] = None
    """The rows of a routing table, which may share their `cases`. A **row index** counts these rows, then `otherwise`.
    Without a table it is the index of a case."""
    decision: Annotated[Decision | None, Key.PLANNED] = None
    """Of a routing table with `when`: each rule belongs to the row with its index."""
    number_keys: NumberKeys | None = None  # of a routing table with `on`
    to: Annotated[tuple[RecipientSpec, ...], Key.CUSTOM, Key.PLANNED] = ()  # for every message, whatever its case
    bad: Annotated[OutcomeSpec, Key.CUSTOM, Key.PLANNED, Key.RENDERED, Key.SHOWN, Key.FROM_POLICY] = _QUARANTINE
    unmatched: Annotated[OutcomeSpec, Key.CUSTOM, Key.PLANNED, Key.RENDERED, Key.SHOWN, Key.FROM_POLICY] = _PARK
    missing: Annotated[OutcomeSpec | None, Key.CUSTOM, Key.PLANNED, Key.RENDERED, Key.SHOWN, Key.FROM_POLICY] = None
    """None stands for `missing = "false"`."""
    allows_empty: bool = False
    """Whether `missing` is not written, and so spares the empty values that a case can compare."""
    match: Annotated[Literal["first", "all"], Key.CUSTOM, Key.PLANNED, Key.RENDERED, Key.SHOWN] = "first"
    once: Annotated[Template | None, Key.CUSTOM, Key.PLANNED, Key.SHOWN] = None
    once_for: Annotated[Duration, Key.CUSTOM, Key.OPERATING, Key.RENDERED, Key.SHOWN] = Duration(7 * 86400)
    duplicate: Annotated[Literal["answer", "drop", "park"], Key.PLAIN, Key.RENDERED, Key.SHOWN] = "answer"
    keys: Annotated[Mapping[str, Template], Key.CUSTOM, Key.OPERATING] = {}
    order_by: Annotated[Template | None, Key.CUSTOM] = None
    is_unordered: bool = False  # `order_by = "none"`
    has_kept_order: bool = False  # esb has chosen its order key, which a message may lack
    order_awaits: AwaitedWork = "all"
    when_stuck: Annotated[Literal["block", "skip"], Key.PLAIN, Key.OPERATING] = "block"
    retain: Annotated[Retention, Key.CUSTOM, Key.OPERATING, Key.RENDERED] = Retention()
    expires: Annotated[Duration | None, Key.PLAIN, Key.PLANNED, Key.SHOWN, Key.FROM_POLICY] = None
    retry: Annotated[str | None, Key.CUSTOM, Key.OPERATING, Key.SHOWN, Key.FROM_POLICY] = None
    off: Annotated[str | None, Key.PLAIN, Key.OPERATING] = None
    paused: Annotated[str | None, Key.PLAIN, Key.OPERATING] = None
    dead_copy_routes: tuple[str, ...] = ()
    """The routes that get the dead letters of its copies. The loader takes them from the targets."""

    @property
    def has_no_body(self) -> bool:
        """Whether all its messages come from sources without a body."""
        return bool(self.sources) and not self.from_route and all("no body" in item.traits for item in self.sources)

    @property
    def has_otherwise(self) -> bool:
        return bool(self.cases) and self.cases[-1].when is None

    @property
    def has_long_table(self) -> bool:
        """Whether its routing table is too long to be shown row by row."""
        return self.table is not None and not self.table.is_listed

    @property
    def row_names(self) -> list[str]:
        """The names under which traces and counts know its cases, by row index."""
        if self.table is None:
            return [case.name for case in self.cases]
        names = [row.name for row in self.table.rows]
        return [*names, self.cases[-1].name] if self.has_otherwise else names

    @property
    def case_indexes(self) -> Sequence[int]:
        """The indexes in `cases`, by row index."""
        if self.table is None:
            return range(len(self.cases))
        return [*self.table.case_indexes, len(self.cases) - 1] if self.has_otherwise else self.table.case_indexes

    def case_of_row(self, index: int) -> CaseSpec:
        """The case for a row index, with the name, the condition and the note of that row."""
        if self.table is None:
            return self.cases[index]
        if index == len(self.table.rows):
            return self.cases[-1]
        row = self.table.rows[index]
        case = self.cases[self.table.case_indexes[index]]
        place = (*case.place[:-1], index)
        return replace(case, place=place, name=row.name, when=self.table.when(index), note=row.note)

    def cases_of_rows(self) -> Iterator[CaseSpec]:
        """Yields a case for each row index. That is slow for a long table."""
        return map(self.case_of_row, range(len(self.case_indexes)))

    @property
    def conditions(self) -> Mapping[Place, str]:
        """The expressions that choose among its cases. Of rows that share a case, the first has one."""
        if self.decision is not None:
            return {(*self.place, "cases", "when", column): text for column, text in self.decision.when.items()}
        return {(*case.place, "when"): case.when for case in self.cases if case.when is not None}

    @property
    def written_conditions(self) -> Mapping[Place, str]:
        """The `conditions` as their author wrote them: a routing table with `on` has one for all of its rows."""
        return self.conditions if self.number_keys is None else {(*self.place, "cases", "on"): self.number_keys.on}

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


class Defaults(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """`[defaults]`: values for routes and targets that set none themselves."""

    owner: str = ""
    retry: str = "patient"
    unmatched: OutcomeSpec = _PARK
    missing: OutcomeSpec | None = None
    bad: OutcomeSpec = _QUARANTINE
    retain: Retention = Retention()
    retain_by_class: RetentionByClass = RetentionByClass()
    once_for: Duration = Duration(7 * 86400)
    digests: str = ""
    id_header: str | None = None
    ask_first: AskFirst | None = None
    safe_to_repeat: bool | None = None


class PolicySpec(Struct, frozen=True, forbid_unknown_fields=True):
    """One `[policy.NAME]`: error settings for routes and targets that name it. Their own settings win."""

    about: str = ""
    bad: OutcomeSpec | None = None
    unmatched: OutcomeSpec | None = None
    missing: OutcomeSpec | None = None
    retry: str | None = None
    expires: Duration | None = None
    when_stuck: WhenStuck | None = None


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
    made from it. A template for the rows of a lookup may also have a connection and a target."""

    route: Mapping[str, Any] = {}
    target: Mapping[str, Any] = {}
    connection: Mapping[str, Any] = {}
    params: Mapping[str, TemplateParameter] = {}
    about: str = ""
    test: Mapping[str, Any] = {}

    @property
    def parts(self) -> dict[str, Mapping[str, Any]]:
        """The sections that the template makes, by their kind."""
        parts = {"connection": self.connection, "target": self.target, "route": self.route}
        return {kind: values for kind, values in parts.items() if values}


class RowSpec(Struct, frozen=True, kw_only=True):
    """A row of a lookup that fills a template. The sections that it makes have its name."""

    name: str
    lookup: str
    place: Place
    template: str
    key: str
    off: str
    was: str
    kinds: tuple[str, ...] = ()
    """The kinds of its sections, such as "target"."""
    values: Mapping[str, Any] = {}
    """The value of each column that its template uses."""
    secrets: Mapping[str, str] = {}
    """The location of each of its own secrets, with the placeholders."""
