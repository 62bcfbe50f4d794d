"""Dead letters: deliveries and messages that need attention (dead, parked, quarantined), in groups and one by one.
Never writes."""

import sqlite3
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.held.group_names import name_group
from esb.admin.held.titles import HeldFault
from esb.admin.held.troubles import Trouble
from esb.admin.store.failed_calls import FailedCall, read_failed_calls
from esb.admin.store.message_keys import read_messages
from esb.admin.store.message_queries import (
    IN_ROUTES,
    QUEUE_OF_STATE,
    QUEUE_STATES,
    HeldKind,
    HeldQueue,
    find_delivery,
    nest_counts,
)
from esb.config.contracts.waivers import broken_rules
from esb.config.group_key import load_group_key
from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.encryption.statements import opened
from esb.engine.store.journeys import (
    DELIVERY_CAUSE,
    LAST_CODE,
    MESSAGE_CAUSE,
    AttemptRow,
    DeliveryRow,
    Journey,
    delivery_id,
    list_routes,
    read_attempts,
    read_journey,
)
from esb.engine.store.outbox.rows import ENDED_IN_PLANNING, IS_HELD, Row, marking_damage, read_params, unpack_values
from esb.engine.store.reader import as_of_one_moment
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_table import folder_of
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.message.causes import Cause
from esb.message.csv.joined_rows import name_part

Kind = Literal["delivery", "message"]


class Selection(Struct, frozen=True, kw_only=True):
    """Selects deliveries or messages: by ids, by group, by route and target, by when they were accepted."""

    ids: tuple[str, ...] = ()
    fingerprint: str | None = None
    route: str | None = None
    routes: tuple[str, ...] | None = None
    """The routes that the caller is limited to."""
    target: str | None = None
    since: float | None = None
    until: float | None = None

    def has_route(self, route: str) -> bool:
        return self.route in (None, route) and (self.routes is None or route in self.routes)

    def covers(self, item: DeadLetter | DeliveryRow) -> bool:
        """Whether the item meets all criteria other than `ids`."""
        return (
            self.fingerprint in (None, item.fingerprint)
            and self.target in (None, item.target)
            and self.has_route(item.route)
            and (self.since is None or item.accepted_at >= self.since)
            and (self.until is None or item.accepted_at < self.until)
        )


class DeadLetterGroup(Struct, frozen=True, kw_only=True):
    """Dead letters with one reason: how many, since when, and the newest as an example. `rule` is the contract rule
    that they broke. `outdated` of them need no person, and are the example only if all are."""

    fingerprint: str
    kind: Kind
    route: str
    target: str
    state: str
    reason: str
    count: int
    first: float
    last: float
    example: str
    rule: str = ""
    outdated: int = 0
    fault: HeldFault = HeldFault()
    trouble: Trouble = Trouble()


class DeadLetter(Struct, frozen=True, kw_only=True):
    """One held delivery, or one message that ended in planning (`target` "" and no attempts then)."""

    id: str
    kind: Kind
    row: int
    uid: str
    route: str
    target: str
    state: str
    reason: str
    fingerprint: str
    accepted_at: float
    ended_at: float | None
    attempts: int
    crashes: int
    size: int
    edited: bool
    by_delivery: bool = False
    cause: Cause = ""
    part: str = ""
    """The place of a part in the split message, such as `line 5`."""
    is_outdated: bool = False
    trouble: Trouble = Trouble()

    @property
    def is_message(self) -> bool:
        return self.kind == "message"


class DeadLetterBody(Struct, frozen=True):
    """A body: in `data`, or in the store's `file`; None and None when it was pruned."""

    id: int
    data: bytes | None
    file: str | None
    size: int
    media: str


class DeadLetterRecord(Struct, frozen=True, kw_only=True):
    """Everything known of one dead letter. `original` is the body as it was accepted, `sent` as the target would get it
    (or as it was at the failing step), `edited` as a person changed it."""

    letter: DeadLetter
    journey: Journey
    original: DeadLetterBody | None
    sent: DeadLetterBody | None
    edited: DeadLetterBody | None
    step: str
    kind: str
    code: str
    place: str
    errors: tuple[Any, ...]
    attempts: tuple[AttemptRow, ...]
    values: dict[str, str]
    maybe_sent: bool = False
    failed_calls: tuple[FailedCall, ...] = ()
    call_attempts: tuple[AttemptRow, ...] = ()
    """The attempts of the failed requests that the message has sent itself."""


_HELD_DELIVERY = "FROM held h WHERE h.id = d.id AND h.target = d.target"
_HELD_MESSAGE = "FROM held h WHERE h.id = m.id AND h.target = ''"
_NAMES = frozendict(
    d=f"m.route || '/' || d.target || '/' || coalesce((SELECT {opened('h.fingerprint')} {_HELD_DELIVERY}), '')",
    m=f"m.route || '/' || coalesce((SELECT {opened('h.fingerprint')} {_HELD_MESSAGE}), '')",
)
"""The names of groups: similar errors within a route, and for deliveries at one target."""
# The first terms repeat the condition of the index: SQLite does not see by itself that it covers one state.
_HELD_DELIVERIES = """FROM delivery d INDEXED BY delivery_held JOIN message m ON m.id = d.message
WHERE d.state IN ('dead', 'parked') AND d.state = :state"""
_HELD_MESSAGES = f"WHERE {IS_HELD} AND m.state = :state AND m.{ENDED_IN_PLANNING}"
_OF_DELIVERY = Columns(f"""d.id, m.uid, d.target, d.nr, d.round, m.route, d.state, d.error,
{_NAMES["d"]} AS group_name, m.accepted_at, d.ended_at, d.attempts, d.crashes, d.size,
d.edited IS NOT NULL AS is_edited, {DELIVERY_CAUSE} AS cause, m.made, m.part, m.trace,
(SELECT h.is_outdated {_HELD_DELIVERY}) AS is_outdated, {LAST_CODE} AS code""")
_DELIVERY = f"SELECT {_OF_DELIVERY}"
_OF_MESSAGE = Columns(f"""m.id, m.uid, m.route, m.state, m.reason, {_NAMES["m"]} AS group_name, m.accepted_at,
m.closed_at, coalesce(b.size, 0) AS size, m.edited IS NOT NULL AS is_edited,
m.state = 'dead' AND NOT m.{ENDED_IN_PLANNING} AS by_delivery, {MESSAGE_CAUSE} AS cause, m.made, m.part, m.trace,
(SELECT h.is_outdated {_HELD_MESSAGE}) AS is_outdated""")
_MESSAGE = f"SELECT {_OF_MESSAGE}"
_DELIVERIES = f"{_DELIVERY} {_HELD_DELIVERIES}"
_MESSAGES = f"""{_MESSAGE} FROM message m INDEXED BY message_held LEFT JOIN body b ON b.id = m.body {_HELD_MESSAGES}"""
_ONE_DELIVERY = f"{_DELIVERY} FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"
_ITS_DELIVERIES = f"{_DELIVERY} FROM delivery d JOIN message m ON m.id = d.message WHERE m.id = {ROW_OF_UID}"
_ONE_MESSAGE = f"{_MESSAGE} FROM message m LEFT JOIN body b ON b.id = m.body WHERE m.id = {ROW_OF_UID}"
_EXAMPLE_DELIVERY = f"""SELECT {DELIVERY_CAUSE}, d.maybe_sent, m.uid, d.target, d.nr, d.round
FROM delivery d JOIN message m ON m.id = d.message WHERE d.id = ?"""
_EXAMPLE_MESSAGE = f"SELECT {MESSAGE_CAUSE}, m.uid, m.trace FROM message m WHERE m.id = ?"
_TERMS = frozendict(
    fingerprint="{name} = :fingerprint",
    route="m.route = :route",
    since="m.accepted_at >= :since",
    until="m.accepted_at < :until",
)
_DELIVERY_GROUPS = f"""SELECT {_NAMES["d"]}, m.route, d.target, d.state, max({opened("d.error")}), count(*),
min(m.accepted_at), max(m.accepted_at), max(d.id), sum((SELECT h.is_outdated {_HELD_DELIVERY}))
{_HELD_DELIVERIES}"""
_MESSAGE_GROUPS = f"""SELECT {_NAMES["m"]}, m.route, '', m.state, max({opened("m.reason")}), count(*),
min(m.accepted_at), max(m.accepted_at), max(m.id), sum((SELECT h.is_outdated {_HELD_MESSAGE}))
FROM message m INDEXED BY message_held {_HELD_MESSAGES}"""

_WITHOUT_TARGET = f"""SELECT target, sum(state = 'parked' AND {DELIVERY_CAUSE} = 'no-target'),
    sum(state = 'parked'), count(*)
FROM delivery d INDEXED BY delivery_held WHERE state IN ('dead', 'parked') GROUP BY target"""
_HELD_BY_ROUTE = "SELECT route, sum(n) FROM held_group WHERE state = :state AND target = '' GROUP BY route"
_OUTDATED = "SELECT route, target, state, sum(n) FROM held_group WHERE is_outdated GROUP BY 1, 2, 3"
_COUNTED_GROUPS = """SELECT state, route, target, fingerprint, is_outdated, n FROM held_group
WHERE state IN (?, ?) AND route = coalesce(?, route) AND target = coalesce(?, target)"""
_GROUP_END = """SELECT accepted_at, id FROM held WHERE state = ? AND route = ? AND target = ? AND fingerprint = ?
AND is_outdated = ? ORDER BY accepted_at {0}, id {0} LIMIT 1"""


def count_without_target(db: sqlite3.Connection) -> dict[str, tuple[int, int, int]]:
    """For each target: how many deliveries are parked because the configuration had no target of its name, how many
    are parked for any reason, and how many are held."""
    return {name: (missing, parked, held) for name, missing, parked, held in db.execute(_WITHOUT_TARGET) if missing}


def count_held_messages(db: sqlite3.Connection) -> dict[str, dict[HeldQueue, int]]:
    """How many messages of each route are held in each queue; deliveries are not counted."""
    return nest_counts(
        (route, box, count)
        for box, (_, state) in QUEUE_STATES.items()
        for route, count in db.execute(_HELD_BY_ROUTE, {"state": state})
    )


def count_outdated(db: sqlite3.Connection) -> list[tuple[str, str, HeldQueue, int]]:
    """Route, target, queue and number of the outdated items. Messages have no target."""
    return [(route, target, QUEUE_OF_STATE[state], count) for route, target, state, count in db.execute(_OUTDATED)]


def _list_queues(kind: HeldKind) -> list[HeldQueue]:
    return [box for box in QUEUE_STATES if kind in (box, "held")]


def group_dead_letters(db: sqlite3.Connection, kind: HeldKind, which: Selection = Selection()) -> list[DeadLetterGroup]:
    """The dead letters of a kind in groups of similar errors, the largest first."""
    read = _read_counted_groups if which.since is None and which.until is None else _count_groups
    with as_of_one_moment(db):  # a group must agree with its example
        which = _with_stored_group(db, which)
        groups = [group for box in _list_queues(kind) for group in read(db, box, which)]
    return sorted(groups, key=lambda group: (-group.count, group.route, group.target))


def _with_stored_group(db: sqlite3.Connection, which: Selection) -> Selection:
    """Replaces the name of a group in a selection by the group as the store has it."""
    if which.fingerprint is None:
        return which
    route = which.fingerprint.partition("/")[0]
    rows = db.execute("SELECT target, fingerprint FROM held_group WHERE route = ?", (route,)).fetchall()
    groups = (format_group(route, target, fingerprint) for target, fingerprint in rows)
    key = load_group_key(folder_of(db))
    stored = next((group for group in groups if name_group(group, key) == which.fingerprint), which.fingerprint)
    return replace(which, fingerprint=stored)


def format_group(route: str, target: str, fingerprint: str) -> str:
    """A group as the store has it. A group of messages has no `target`."""
    return f"{route}/{target}/{fingerprint}" if target else f"{route}/{fingerprint}"


def _read_counted_groups(db: sqlite3.Connection, box: HeldQueue, which: Selection) -> list[DeadLetterGroup]:
    """Reads the groups of dead letters from the counters that the store maintains, so the cost does not depend on their
    sizes.
    """
    found: dict[str, DeadLetterGroup] = {}
    groups = db.execute(_COUNTED_GROUPS, (*QUEUE_STATES[box], which.route, which.target)).fetchall()
    for state, route, target, fingerprint, is_outdated, count in groups:
        name = format_group(route, target, fingerprint)
        if which.fingerprint in (None, name) and which.has_route(route):
            key = (state, route, target, index_of(db, fingerprint), is_outdated)
            (first, _), (last, row) = (db.execute(_GROUP_END.format(way), key).fetchone() for way in ("ASC", "DESC"))
            query = "SELECT error FROM delivery WHERE id = ?" if target else "SELECT reason FROM message WHERE id = ?"
            (reason,) = db.execute(query, (row,)).fetchone()
            cells = (name, route, target, state, reason, count, first, last, row, count if is_outdated else 0)
            group = _group(db, "delivery" if target else "message", cells)
            found[name] = _join_groups(found[name], group) if name in found else group
    return list(found.values())


def _join_groups(one: DeadLetterGroup, other: DeadLetterGroup) -> DeadLetterGroup:
    """Joins the outdated and the other items of one group, which the store counts apart."""
    return replace(
        other if one.outdated else one,
        count=one.count + other.count,
        outdated=one.outdated + other.outdated,
        first=min(one.first, other.first),
        last=max(one.last, other.last),
    )


def _count_groups(db: sqlite3.Connection, box: HeldQueue, which: Selection) -> list[DeadLetterGroup]:
    """Groups the dead letters of a span of time by counting them row by row."""
    delivery, message = QUEUE_STATES[box]
    found: list[DeadLetterGroup] = []
    if delivery:
        where, values = _terms(which, "d", delivery)
        rows = db.execute(f"{_DELIVERY_GROUPS}{where} GROUP BY 1, 2, 3", values).fetchall()
        found += [_group(db, "delivery", row) for row in rows]
    if which.target is None:
        where, values = _terms(which, "m", message)
        rows = db.execute(f"{_MESSAGE_GROUPS}{where} GROUP BY 1, 2", values).fetchall()
        found += [_group(db, "message", row) for row in rows]
    return found


def _terms(which: Selection, row: str, state: str) -> tuple[str, dict[str, Any]]:
    given: dict[str, Any] = {"state": state}
    where = ""
    for name, text in _TERMS.items():
        value = getattr(which, name)
        if value is not None:
            where += f" AND {text.format(name=_NAMES[row])}"
            given[name] = value
    if which.routes is not None:
        where += f" AND {IN_ROUTES}"
        given["routes"] = list_routes(which.routes)
    if which.target is not None:
        where += " AND d.target = :target"
        given["target"] = which.target
    return where, given


def _group(db: sqlite3.Connection, kind: Kind, row: Row) -> DeadLetterGroup:
    fingerprint, route, target, state, reason, count, first, last, newest, outdated = row
    if kind == "delivery":
        cause, maybe_sent, *name = db.execute(_EXAMPLE_DELIVERY, (newest,)).fetchone()
        example = delivery_id(*name)
        attempts = read_attempts(db, newest)
        error_class = attempts[-1].kind if attempts else ""
        fault = HeldFault.of_delivery(cause, state, error_class, maybe_sent=bool(maybe_sent))
        trouble = Trouble(cause=cause, code=attempts[-1].code if attempts else "")
        rules = []
    else:
        cause, example, trace = db.execute(_EXAMPLE_MESSAGE, (newest,)).fetchone()
        decisions = unpack_values(trace)
        fault = HeldFault.of_message(cause, decisions)
        trouble = Trouble.of_message(cause, trace)
        rules = broken_rules(decisions)
    return DeadLetterGroup(
        fingerprint=fingerprint,
        kind=kind,
        route=route,
        target=target,
        state=state,
        reason=reason,
        count=count,
        first=first,
        last=last,
        example=example,
        rule=rules[0] if rules else "",
        outdated=outdated,
        fault=fault,
        trouble=trouble,
    )


def read_dead_letters(
    db: sqlite3.Connection,
    kind: HeldKind,
    which: Selection = Selection(),
    *,
    limit: int = 100,
    after: tuple[int, int] = (0, 0),
) -> list[DeadLetter]:
    """The dead letters of a kind: deliveries, then messages, the oldest first. `after` are the last rows of the page
    before."""
    boxes = _list_queues(kind)
    which = _with_stored_group(db, which)
    if which.ids:
        found = [item for name in which.ids for item in _read_by_id(db, name)]
        return [item for item in found if any(_is_in_queue(item, box) for box in boxes) and which.covers(item)]
    # The queues are merged by row, because one cursor serves them all.
    found = [item for box in boxes for item in _read_queue(db, box, which, limit, after)]
    return sorted(found, key=lambda item: (item.kind == "message", item.row))[:limit]


def _read_queue(
    db: sqlite3.Connection, box: HeldQueue, which: Selection, limit: int, after: tuple[int, int]
) -> list[DeadLetter]:
    delivery, message = QUEUE_STATES[box]
    items: list[DeadLetter] = []
    if delivery:
        where, given = _terms(which, "d", delivery)
        query = f"{_DELIVERIES}{where} AND d.id > :after ORDER BY d.id LIMIT :limit"
        rows = db.execute(query, {**given, "after": after[0], "limit": limit})
        items += [_delivery_letter(row) for row in rows.fetchall()]
    if which.target is None and len(items) < limit:
        where, given = _terms(which, "m", message)
        query = f"{_MESSAGES}{where} AND m.id > :after ORDER BY m.id LIMIT :limit"
        rows = db.execute(query, {**given, "after": after[1], "limit": limit - len(items)})
        items += [_message_letter(row) for row in rows.fetchall()]
    return items


def _read_by_id(db: sqlite3.Connection, name: str) -> list[DeadLetter]:
    """A delivery by its id, or a message with all its deliveries by the message's id."""
    found = read_dead_letter(db, name)
    if found is None or found.kind == "delivery":
        return [] if found is None else [found]
    return [found, *(_delivery_letter(row) for row in db.execute(_ITS_DELIVERIES, (name,)).fetchall())]


def _is_in_queue(item: DeadLetter, box: HeldQueue) -> bool:
    """Whether a dead letter belongs to the queue. A message that is dead only because of a delivery belongs to none."""
    return item.state == QUEUE_STATES[box][0 if item.kind == "delivery" else 1] and not item.by_delivery


def last_rows(items: Sequence[DeadLetter], before: tuple[int, int] = (0, 0)) -> tuple[int, int]:
    """The last delivery's row and the last message's of a page: the next page begins `after` them."""
    return (
        max((item.row for item in items if item.kind == "delivery"), default=before[0]),
        max((item.row for item in items if item.kind == "message"), default=before[1]),
    )


def _delivery_letter(cells: Row) -> DeadLetter:
    row = _OF_DELIVERY.read(cells)
    return DeadLetter(
        id=delivery_id(row.uid, row.target, row.nr, row.round),
        kind="delivery",
        row=row.id,
        uid=row.uid,
        route=row.route,
        target=row.target,
        state=row.state,
        reason=row.error,
        fingerprint=row.group_name,
        accepted_at=row.accepted_at,
        ended_at=row.ended_at,
        attempts=row.attempts,
        crashes=row.crashes,
        size=row.size,
        edited=bool(row.is_edited),
        cause=row.cause,
        trouble=Trouble(cause=row.cause, code=row.code),
        is_outdated=bool(row.is_outdated),
        part=name_part(row.part, row.trace) if row.made == "part" else "",
    )


def _message_letter(cells: Row) -> DeadLetter:
    row = _OF_MESSAGE.read(cells)
    return DeadLetter(
        id=row.uid,
        kind="message",
        row=row.id,
        uid=row.uid,
        route=row.route,
        target="",
        state=row.state,
        reason=row.reason,
        fingerprint=row.group_name,
        accepted_at=row.accepted_at,
        ended_at=row.closed_at,
        attempts=0,
        crashes=0,
        size=row.size,
        edited=bool(row.is_edited),
        by_delivery=bool(row.by_delivery),
        trouble=Trouble.of_message(row.cause, row.trace),
        cause=row.cause,
        is_outdated=bool(row.is_outdated),
        part=name_part(row.part, row.trace) if row.made == "part" else "",
    )


def read_dead_letter(db: sqlite3.Connection, name: str) -> DeadLetter | None:
    """A delivery or a message by its id, in any state."""
    number = find_delivery(db, name)
    if number is not None:
        return _delivery_letter(db.execute(_ONE_DELIVERY, (number,)).fetchone())
    row = db.execute(_ONE_MESSAGE, (name,)).fetchone()
    return None if row is None else _message_letter(row)


def read_troubles(db: sqlite3.Connection, names: Sequence[str]) -> dict[str, str]:
    """Says without values what is wrong with each of these deliveries or messages; "" for one that is not stored."""
    items = {name: read_dead_letter(db, name) for name in names}
    return {name: "" if item is None else item.trouble.describe() for name, item in items.items()}


def read_keys(db: sqlite3.Connection, uids: Sequence[str]) -> dict[str, Mapping[str, str]]:
    """The business keys of each of these messages."""
    return {message.uid: message.keys for message in read_messages(db, uids)}


def read_by_row(db: sqlite3.Connection, kind: Kind, number: int) -> DeadLetter | None:
    """A delivery or a message by its row, in any state."""
    if kind == "delivery":
        row = db.execute(_ONE_DELIVERY, (number,)).fetchone()
        return None if row is None else _delivery_letter(row)
    uid = select_value(db, "SELECT uid FROM message WHERE id = ?", (number,))
    return None if uid is None else read_dead_letter(db, uid)


def read_details(db: sqlite3.Connection, name: str) -> DeadLetterRecord | None:
    """Everything known of one dead letter; None when there is no such id."""
    item = read_dead_letter(db, name)
    if item is None:
        return None
    whole = read_journey(db, item.uid)
    assert whole is not None
    if item.kind == "delivery":
        query = "SELECT d.body, d.edited, d.params, d.maybe_sent FROM delivery d WHERE d.id = ?"
    else:
        query = "SELECT m.body, m.edited, NULL, 0 FROM message m WHERE m.id = ?"
    sent, edited, packed, maybe_sent = marking_damage(db.execute(query, (item.row,))).fetchone()
    params = read_params(packed)
    trace = unpack_values(whole.trace or None)
    tries = read_attempts(db, item.row) if item.kind == "delivery" else ()
    errors = tuple(trace.get("errors", ()))
    last = tries[-1] if tries else None
    calls = read_failed_calls(db, item.row, item.reason) if item.kind == "message" else {}
    return DeadLetterRecord(
        letter=item,
        journey=whole,
        original=_body(db, whole.body_id),
        sent=_body(db, sent, params.media),
        edited=_body(db, edited, params.media),
        step=trace.get("step", ""),
        kind=last.kind if last else "",
        code=last.code if last else str(errors[0].get("code", "")) if errors else "",
        place=last.place if last else str(errors[0].get("place", "")) if errors else "",
        errors=errors,
        attempts=tries,
        values=dict(params.values),
        maybe_sent=bool(maybe_sent),
        failed_calls=tuple(calls.values()),
        call_attempts=tuple(attempt for row in whole.deliveries if row.row in calls for attempt in row.attempt_rows),
    )


def _body(db: sqlite3.Connection, number: int | None, media: str | None = None) -> DeadLetterBody | None:
    """A stored body. `media` is the delivery's own media type, where it shares the bytes with its message."""
    found = db.execute(f"SELECT id, {body_table.content()}, size, media FROM body b WHERE id = ?", (number,))
    row = marking_damage(found).fetchone()
    if row is None:
        return None
    body_id, data, file, size, own_media = row
    return DeadLetterBody(body_id, data, file, size, media or own_media)


def count_held_deliveries(db: sqlite3.Connection) -> list[tuple[str, str, str, int]]:
    """Route, target, state and number of the dead and parked deliveries."""
    return db.execute(
        "SELECT route, target, state, sum(n) FROM held_group WHERE target <> '' GROUP BY 1, 2, 3"
    ).fetchall()
