"""Converts rows of the store to the plain values of a response. Times have their offset, and hidden values are
redacted."""

import base64
from collections.abc import Mapping
from typing import Annotated, Any, NotRequired, Protocol, TypedDict

from esb.admin.access.withheld_fields import AttemptTexts, StatusText
from esb.admin.api.merge_rules import Cursors, Earliest, Identity, Latest, Listed
from esb.admin.api.name_fields import GroupName, PartName, TargetName
from esb.admin.api.payload_fields import Reason
from esb.admin.held.titles import make_title
from esb.admin.held.troubles import Trouble
from esb.admin.plain_values import BodyJson as BodyJson
from esb.admin.plain_values import body_bytes as body_bytes
from esb.admin.plain_values import format_time as format_time
from esb.admin.plain_values import to_plain as to_plain
from esb.admin.store import dead_letter_queries
from esb.admin.store.dead_letter_queries import format_group
from esb.admin.store.message_queries import QUEUE_OF_STATE
from esb.config.tables.database_lookup import UNKNOWN_TIME
from esb.engine.store.journeys import AttemptRow, DeliveryRow, MessageRow
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.records import QUESTION_CLASS, REFUSED_VALUES
from esb.message.csv.joined_rows import ORIGINALS_KEY, UNSTORED_KEY, read_part_rows
from esb.message.lookup_log import USED_ROWS_KEY
from esb.remedies import Remedies


class TextRedactor(Protocol):
    """Hides values in texts and keys (see esb.admin.access.redactor)."""

    def redact_text(self, text: str, /) -> str: ...

    def redact_note(self, text: str, /) -> str: ...

    def redact_answer(self, text: str, /) -> str: ...

    def name_group(self, group: str, /) -> str: ...

    def redact_keys(self, route: str, keys: Mapping[str, str], /) -> Mapping[str, str]: ...


class WithNext(TypedDict):
    """A response with the command that a person would type next."""

    next: str


class NodeJson(TypedDict):
    """One node of the cluster, with its state and the time of its last heartbeat."""

    id: str
    name: str
    heard: str | None
    table: str
    shared: NotRequired[str]
    state: str
    why: str


class HomeJson(TypedDict):
    """A group of routes in a response, with the one node that stores their messages (their home). `node` is "" while
    they have none, and `waiting` is None without the broker.
    """

    routes: list[str]
    node: str
    state: str
    waiting: int | None


class NodeList(WithNext):
    nodes: list[NodeJson]
    homes: NotRequired[list[HomeJson]]


class CounterJson(TypedDict):
    """The state of one counter.

    `number` is the next one. `stopped` is the reason why it waits for an operator.
    """

    id: str
    number: int
    changed: str
    stopped: str


class CounterList(WithNext):
    counters: list[CounterJson]
    uncertain: str


class Forgotten(WithNext):
    """The response to a command that forgets something, such as a node of the cluster. `forgotten` is its name."""

    forgotten: str


class LostCount(TypedDict):
    """The number of items of one kind that were lost with a forgotten node."""

    kind: str
    name: str
    count: int


class LossJson(TypedDict):
    """What was lost with a forgotten node: the contents of its store at the time `at`, which is None when they are not
    known.

    All nodes report the same loss, so the numbers are not added up.
    """

    id: Identity[str]
    node: str
    at: str | None
    counts: Annotated[list[LostCount], lambda lists: max(lists, key=len)]
    journal_records: Latest[int | None]
    summary: str


class InboxJson(TypedDict):
    """Counts the accepted messages of a route that are in no store: they wait at the broker for the route's home node,
    or the broker has lost them.
    """

    route: Identity[str]
    waiting: int
    lost: int


class TargetWaiting(TypedDict):
    target: Identity[str]
    waiting: int


class NamedCount(TypedDict):
    name: Identity[str]
    count: int


class NamedTime(TypedDict):
    name: Identity[str]
    first: Earliest[str]


class ProblemJson(TypedDict):
    """A problem of one component, as the status lists it.

    `title` replaces the usual title, which names component and state. Alerts send the title, but never the `reason`.
    """

    component: Identity[str]
    state: str
    reason: Identity[StatusText]
    trouble: NotRequired[str]
    """The reason for a user without the right to payloads, where it says more than the `code`."""
    code: NotRequired[str]
    title: NotRequired[str]
    remedies: NotRequired[Remedies]
    command: NotRequired[str]
    """The command of the first remedy, which `list_problems` adds."""
    commands: NotRequired[list[str]]
    """The commands of the other remedies."""
    summary: NotRequired[StatusText]
    """The reason as the page shows it."""
    position_key: NotRequired[str]
    """The key of the source's position, if only a reset of it ends the problem."""
    paused: NotRequired[bool]
    """A source is down only because its route is paused."""
    cause: NotRequired[str]
    """An id. Alerts tell of a new one, although the component has an open incident."""
    at: NotRequired[Listed[str]]
    """The workers and nodes that have the problem."""
    messages: NotRequired[list[str]]
    """The IDs of the first messages with a wrong result, of `message_count`."""
    message_count: NotRequired[int]
    predicate: NotRequired[str]
    """What has happened to these messages. With their count in all workers and nodes, it replaces the title."""
    awaited: NotRequired[list[TargetName]]
    """The targets whose next answers end the problem."""
    seen: NotRequired[Cursors[str]]
    """Of a notice or a drift. The request that ends it with this `seen` leaves alone what has come later."""


class InformationJson(TypedDict):
    """A fact in the status that needs no action. It affects no exit code, metric of problems or alert."""

    component: Identity[str]
    title: str
    reason: Identity[StatusText]
    trouble: NotRequired[str]
    remedies: NotRequired[Remedies]
    commands: NotRequired[list[str]]
    summary: NotRequired[StatusText]
    seen: NotRequired[Cursors[str]]


class ShownInformation(InformationJson):
    """A fact in the status that needs no action, with the command of its first remedy."""

    command: str


class Contacts(TypedDict):
    """The owner of a route or target, how to reach them, and the runbook."""

    owner: NotRequired[str]
    contact: NotRequired[str]
    runbook: NotRequired[str]


class HoldJson(TypedDict, total=False):
    """Says which actions apply to a held item.

    `hold` decides which actions can work, and `waivable` is the rule that a waiver would pass. `advised` is the action
    that the cause makes the right one, or "". `is_reconfigured` means that the running configuration is not the one
    that planned the message. An item that a `doubt` holds may have the `reading` that a waiver would accept.
    """

    hold: str
    advised: str
    waivable: str
    doubt: str
    reading: str
    is_harmful: bool
    is_reconfigured: bool


class AnswerCount(TypedDict):
    """One answer of a target without its varying parts, and the number of items that have got it."""

    answer: Identity[Reason]
    count: int


class GroupJson(Contacts, HoldJson):
    """A group of held items with the same route, target and cause.

    Where a target has too many different answers, the last group has them all. `answers` counts its frequent ones.
    """

    count: int
    group: Identity[GroupName]
    route: Identity[str]
    target: Identity[str]
    reason: Reason
    trouble: str
    first: Earliest[str]
    last: Latest[str]
    example: str
    rule: str
    title: Reason
    answer: NotRequired[str]
    answers: NotRequired[list[AnswerCount]]
    kind: Identity[str]
    outdated: int


class HeldItemJson(Contacts, HoldJson):
    """One held message or delivery in a response."""

    id: str
    message: str
    route: str
    target: str
    state: str
    reason: Reason
    trouble: str
    attempts: int
    accepted: str
    ended: str | None
    size: int
    group: GroupName
    answer: NotRequired[str]
    title: NotRequired[Reason]
    rows: str
    outdated: NotRequired[bool]


class DeadLetterJson(HeldItemJson):
    edited: bool


class MessageJson(TypedDict):
    id: str
    route: str
    state: str
    reason: Reason
    trouble: str
    cause: str
    made: str
    accepted: str
    closed: str | None
    size: int
    keys: Mapping[str, str]
    part: int | None
    place: str
    stage: str


AttemptJson = TypedDict(
    "AttemptJson",
    {
        "n": int,
        "at": str,
        "class": str,
        "code": str,
        "place": PartName,
        "ms": float,
        "node": str,
        "said": AttemptTexts,
    },
)


class DeliveryJson(TypedDict):
    id: str
    message: str
    route: str
    target: str
    state: str
    reason: Reason
    trouble: str
    attempts: int
    due: str | None
    accepted: str
    ended: str | None
    group: GroupName
    node: str | None
    note: str
    history: list[AttemptJson]


def group_json(item: dead_letter_queries.DeadLetterGroup, redactor: TextRedactor) -> GroupJson:
    return {
        "kind": QUEUE_OF_STATE[item.state],
        "count": item.count,
        "group": redactor.name_group(item.fingerprint),
        "route": item.route,
        "target": item.target,
        "reason": redactor.redact_text(item.reason),
        "trouble": item.trouble.describe(),
        "first": format_time(item.first),
        "last": format_time(item.last),
        "example": item.example,
        "rule": item.rule,
        "title": make_title(item.fault, item.reason, redactor.redact_text),
        "outdated": item.outdated,
    }


def dead_letter_json(item: dead_letter_queries.DeadLetter, redactor: TextRedactor) -> DeadLetterJson:
    return {
        "id": item.id,
        "message": item.uid,
        "route": item.route,
        "target": item.target,
        "state": item.state,
        "reason": redactor.redact_text(item.reason),
        "trouble": item.trouble.describe(),
        "attempts": item.attempts,
        "accepted": format_time(item.accepted_at),
        "ended": None if item.ended_at is None else format_time(item.ended_at),
        "size": item.size,
        "edited": item.edited,
        "group": redactor.name_group(item.fingerprint),
        "rows": item.part,
        "outdated": item.is_outdated,
    }


def message_json(row: MessageRow, redactor: TextRedactor) -> MessageJson:
    return {
        "id": row.uid,
        "route": row.route,
        "state": row.state,
        "reason": redactor.redact_text(row.reason),
        "trouble": row.reason and Trouble.of_message(row.cause, row.trace).describe(),
        "made": row.made,
        "accepted": format_time(row.accepted_at),
        "closed": None if row.closed_at is None else format_time(row.closed_at),
        "size": row.size,
        "keys": redactor.redact_keys(row.route, row.keys),
        "part": row.part,
        "place": row.place,
        "stage": row.stage,
        "cause": row.cause,
    }


def delivery_json(row: DeliveryRow, redactor: TextRedactor) -> DeliveryJson:
    return {
        "id": row.id,
        "message": row.uid,
        "route": row.route,
        "target": row.target,
        "state": row.state,
        "reason": redactor.redact_text(row.reason),
        "trouble": row.reason and Trouble(cause=row.cause, code=row.code).describe(),
        "attempts": _count_attempts(row),
        "due": None if row.due is None else format_time(row.due),
        "accepted": format_time(row.accepted_at),
        "ended": None if row.ended_at is None else format_time(row.ended_at),
        "group": row.fingerprint and redactor.name_group(format_group(row.route, row.target, row.fingerprint)),
        "node": row.node,
        "note": redactor.redact_note(row.note) if row.state == "delivered" else redactor.redact_text(row.note),
        "history": [attempt_json(item, redactor) for item in row.attempt_rows],
    }


def _count_attempts(row: DeliveryRow) -> int:
    """Returns the number of attempts of a delivery. The stored number starts again after a release or a move, so the
    attempts of a delivered one are counted from its history.
    """
    last = row.attempt_rows[-1].n if row.attempt_rows else 0
    last -= sum(item.kind == QUESTION_CLASS for item in row.attempt_rows)
    return max(row.attempts, last + 1) if row.state == "delivered" else row.attempts


def attempt_json(item: AttemptRow, redactor: TextRedactor) -> AttemptJson:
    return {
        "n": item.n,
        "at": format_time(item.at),
        "class": item.kind,
        "code": item.code,
        "place": item.place,
        "ms": round(item.ms, 1),
        "node": item.node,
        "said": {
            key: (redactor.redact_answer if key == "evidence" else redactor.redact_text)(to_text(value))
            for key, value in item.params.items()
            if key != REFUSED_VALUES  # a short value could be guessed from its digest
        },
    }


def _format_read_time(read_at: float) -> str:
    return "a file in the folder lookups" if read_at == UNKNOWN_TIME else format_time(read_at)


def decode_decision(trace: bytes) -> dict[str, object]:
    """The stored routing decisions, without the reason and the bits of the conditions, which are shown elsewhere."""
    fields = unpack_values(trace or None)
    if rows := read_part_rows(trace):
        fields["rows"] = len(rows.index_steps)
    if lookups := fields.get("lookups"):
        fields["lookups"] = {name: list(map(_format_read_time, times)) for name, times in lookups.items()}
    return {
        name: to_plain(value)
        for name, value in fields.items()
        if name not in ("leaves", "doubts", "carries", "own_reason", USED_ROWS_KEY, ORIGINALS_KEY, UNSTORED_KEY)
    }


def to_text(value: Any) -> str:
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)


def body_json(body: bytes | None, media: str = "", cut: int | None = None) -> BodyJson | None:
    """Bytes in JSON: as text where they are UTF-8, else as base64."""
    if body is None:
        return None
    head = body if cut is None else body[:cut]
    view: BodyJson
    try:
        body.decode("utf-8")
    except UnicodeDecodeError:
        view = {"base64": base64.b64encode(head).decode(), "size": len(body)}
    else:
        view = {"text": head.decode("utf-8", "ignore"), "size": len(body)}
    view = with_media(view, media)
    return view if head == body else {**view, "cut": True}


def with_media(view: BodyJson, media: str) -> BodyJson:
    """A body in JSON with its media type, where that is known."""
    return {**view, "media": media} if media else view


def with_whole_size(view: BodyJson | None, size: int) -> BodyJson | None:
    """Marks a body in a response as cut, if it was made of only the beginning of a body of `size` bytes."""
    return view if view is None or view["size"] >= size else {**view, "size": size, "cut": True}


class WithSeen(TypedDict):
    """A response that shows held items. An action with its `seen` takes no item that was held or changed later."""

    seen: Cursors[str]


class WithLater(TypedDict, total=False):
    """The response to an action with `seen`. `later` counts the selected items that it has left alone."""

    later: int
