"""Follows released or replayed items, and the messages that were made of them since, to their outcomes."""

import json
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Literal, NotRequired, TypedDict, get_args

from msgspec import Struct
from msgspec.structs import replace

from esb.admin.api.payload_fields import Reason
from esb.admin.store.message_queries import find_delivery
from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.facts import IS_NOT_IN_TURN, IS_REQUEST, IS_TO_RECIPIENT
from esb.engine.store.outbox.reentry import IS_HELD
from esb.engine.store.outbox.rows import HAS_RECIPIENTS, marking_damage, unpack_values
from esb.engine.store.parts.registry import rows_of
from esb.engine.store.sqlite.selects import Columns
from esb.engine.store.sqlite.uid_index import find_row
from esb.engine.store.staged import inherited
from esb.groups import group_by
from esb.message.csv.joined_rows import UNSTORED_KEY

OutcomeState = Literal["held", "retried", "sending", "waiting", "arrived", "dropped"]
"""sending: a step or the first attempt is still to come. retried: an attempt has failed, and another will follow.
waiting: for the rest of a group, or behind a held delivery of its key. An item has the first state that any of its
messages and deliveries has."""
OPEN_STATES: Final = ("retried", "sending", "waiting")

_WATCHED: Final = f"""WITH RECURSIVE family (member, released) AS (SELECT value, value FROM json_each(:messages)
UNION ALL SELECT message, -value FROM json_each(:deliveries) JOIN delivery d ON d.id = value WHERE d.{IS_REQUEST}
UNION ALL SELECT id, released FROM family JOIN message ON parent = member WHERE id > :last_message),
sent (member, released) AS (SELECT value, -value FROM json_each(:deliveries) UNION ALL SELECT id, released
FROM family JOIN delivery ON message = member
WHERE (id > :last_delivery AND {IS_TO_RECIPIENT}) OR ({IS_REQUEST} AND state IN ('due', 'forwarded', 'parked')))"""
_IS_IN_FLIGHT: Final = f"""{_WATCHED} SELECT 1 FROM family JOIN message ON id = member
WHERE stage <> '' AND state = 'open' AND {IS_NOT_IN_TURN} UNION ALL SELECT 1 FROM sent JOIN delivery ON id = member
WHERE (state = 'forwarded' OR (state = 'due' AND due <= :now)) AND attempts = 0
AND target NOT IN (SELECT value FROM json_each(:halted)) LIMIT 1"""
_WAITING_TARGETS: Final = f"""{_WATCHED} SELECT DISTINCT target FROM sent JOIN delivery ON id = member
WHERE state IN ('due', 'forwarded')"""
_MESSAGE: Final = Columns(f"""released, m.id, uid, made, state, stage, reason, trace, ({IS_HELD}) AS is_held,
{HAS_RECIPIENTS} AS has_recipients,
iif(state = 'gathered', (SELECT gathered_into FROM message_facts f WHERE f.id = m.id), '') AS gathered_into""")
_MESSAGES: Final = f"{_WATCHED} SELECT {_MESSAGE} FROM family JOIN message m ON m.id = member"
_DELIVERY: Final = Columns(f"""{rows_of("m.id")} AS rows, released, d.id, m.uid, d.target, d.nr,
d.round, d.state, d.error, d.attempts,
iif(d.state = 'due' AND d.due IS NULL, (SELECT h.state FROM delivery h WHERE h.target = d.target
AND h.order_key = d.order_key AND h.line IS NOT NULL ORDER BY h.seq LIMIT 1), '') AS first_in_line""")
_DELIVERIES: Final = f"""{_WATCHED} SELECT {_DELIVERY}
FROM sent JOIN delivery d ON d.id = member JOIN message m ON m.id = d.message WHERE d.state <> 'superseded'"""
_LAST_ROWS: Final = "SELECT (SELECT coalesce(max(id), 0) FROM message), (SELECT coalesce(max(id), 0) FROM delivery)"
_HELD_DELIVERY: Final = ("dead", "parked")
_UNSENT: Final = ("dropped", "expired")


class Watched(Struct, frozen=True):
    """The released items whose outcome is awaited: their rows, and the last rows of the store before the release."""

    last_message: int
    last_delivery: int
    messages: list[int] = []
    deliveries: list[int] = []

    def as_parameters(self) -> dict[str, object]:
        rows = {"messages": json.dumps(self.messages), "deliveries": json.dumps(self.deliveries)}
        return {"last_message": self.last_message, "last_delivery": self.last_delivery, **rows}


class Outcome(Struct, frozen=True, kw_only=True):
    """What has become of one message or delivery of a released item. A message has no `target`."""

    state: OutcomeState
    row: int
    id: str
    uid: str
    target: str = ""
    reason: str = ""
    is_expired: bool = False


class DroppedItem(TypedDict):
    """A message or delivery that has ended unsent. Its `state` is `dropped` or `expired`."""

    id: str
    state: str
    reason: Reason
    trouble: NotRequired[str]


def begin_watch(db: sqlite3.Connection) -> Watched:
    return Watched(*db.execute(_LAST_ROWS).fetchone())


def is_in_flight(db: sqlite3.Connection, watched: Watched, now: float, halted: Sequence[str]) -> bool:
    """Whether released items still await their first outcome: a step is still to run, or a first attempt is due at a
    target that is not `halted`.
    """
    given = {**watched.as_parameters(), "now": now, "halted": json.dumps(halted)}
    return db.execute(_IS_IN_FLIGHT, given).fetchone() is not None


def read_waiting_targets(db: sqlite3.Connection, watched: Watched) -> list[str]:
    """Returns the targets for which deliveries or requests of the released items wait."""
    return [target for (target,) in db.execute(_WAITING_TARGETS, watched.as_parameters())]


def state_of(outcomes: Iterable[Outcome]) -> OutcomeState:
    """The state of an item with these outcomes. One without any has arrived, and was pruned."""
    return min((outcome.state for outcome in outcomes), key=get_args(OutcomeState).index, default="arrived")


def read_outcomes(db: sqlite3.Connection, watched: Watched) -> dict[int, list[Outcome]]:
    """Returns the outcomes of each watched item, by the row of a message or the negative row of a delivery."""
    items = [*watched.messages, *(-row for row in watched.deliveries)]
    found: dict[int, list[Outcome]] = {item: [] for item in items}
    messages = list(map(_MESSAGE.read, db.execute(_MESSAGES, watched.as_parameters())))
    for message in messages:
        found[message.released] += _list_own_outcomes(message)
    for delivery in map(_DELIVERY.read, db.execute(_DELIVERIES, watched.as_parameters())):
        found[delivery.released] += [_delivery_outcome(delivery)] * delivery.rows
    gathered = group_by((item for item in messages if item.gathered_into), lambda item: item.gathered_into)
    for uid, members in gathered.items():
        outcomes = _read_group(db, watched, uid)
        for released, member in {member.released: member for member in members}.items():
            found[released] += [_message_outcome(member, "waiting")] if outcomes is None else outcomes
    return found


def read_named_outcomes(db: sqlite3.Connection, start: Watched, items: Sequence[str]) -> Mapping[str, list[Outcome]]:
    """Returns the outcomes of items that were sent after `start`. An item is the IDs of its messages and deliveries,
    with spaces between them.
    """
    numbers = {name: number for item in items for name in item.split() if (number := _find_item(db, name))}
    messages = [number for number in numbers.values() if number > 0]
    deliveries = [-number for number in numbers.values() if number < 0]
    found = read_outcomes(db, replace(start, messages=messages, deliveries=deliveries))
    return {item: [one for name in item.split() if name in numbers for one in found[numbers[name]]] for item in items}


def _find_item(db: sqlite3.Connection, name: str) -> int | None:
    delivery = find_delivery(db, name)
    return find_row(db, name) if delivery is None else -delivery


def _read_group(db: sqlite3.Connection, watched: Watched, uid: str) -> list[Outcome] | None:
    """Returns the outcomes of the message that a group has become, or None while the group is open."""
    row = find_row(db, uid)
    return None if row is None else read_outcomes(db, replace(watched, messages=[row], deliveries=[]))[row]


def _list_own_outcomes(message: Any) -> Iterator[Outcome]:
    """Yields the outcomes of a message that none of its deliveries, parts or successors shows."""
    if message.is_held:
        yield _message_outcome(message, "held")
    elif message.made in ("call", "tap") or message.state == "gathered":
        return
    elif message.state == "split":
        delivered, duplicates = unpack_values(message.trace).get(UNSTORED_KEY, (0, 0))
        if duplicates:
            yield _message_outcome(message, "dropped")
        if delivered:
            yield _message_outcome(message, "arrived")
    elif message.state == "open" and message.stage:
        yield _message_outcome(message, "sending")
    elif message.state in _UNSENT:
        if not message.has_recipients or (message.state == "dropped" and message.reason):
            yield _message_outcome(message, "dropped")
    elif not message.has_recipients:
        is_known_to_next_route = message.state == "done" and message.reason and message.made != "event"
        yield _message_outcome(message, "dropped" if is_known_to_next_route else "arrived")


def _message_outcome(message: Any, state: OutcomeState) -> Outcome:
    is_expired = message.state == "expired"
    uid = message.uid
    return Outcome(state=state, row=message.id, id=uid, uid=uid, reason=message.reason, is_expired=is_expired)


def _delivery_outcome(delivery: Any) -> Outcome:
    return Outcome(
        state=_state_of_delivery(delivery),
        row=delivery.id,
        id=delivery_id(delivery.uid, delivery.target, delivery.nr, delivery.round),
        uid=delivery.uid,
        target=delivery.target,
        reason=delivery.error,
        is_expired=delivery.state == "expired",
    )


def _state_of_delivery(delivery: Any) -> OutcomeState:
    if delivery.state == "delivered":
        return "arrived"
    if delivery.state in _HELD_DELIVERY:
        return "held"
    if delivery.state in _UNSENT:
        return "dropped"
    if delivery.attempts:
        return "retried"
    return "waiting" if delivery.first_in_line in _HELD_DELIVERY else "sending"


def read_traces(db: sqlite3.Connection, rows: Sequence[int]) -> dict[int, tuple[bytes, str]]:
    """Reads the stored decisions of these messages and the configuration that has accepted each, by row.

    Damaged decisions count as none.
    """
    query = (
        f"SELECT m.id, m.trace, {inherited.CONFIG_HASH} FROM message m WHERE m.id IN (SELECT value FROM json_each(?))"
    )
    found = marking_damage(db.execute(query, (json.dumps(rows),)), instead=b"")
    return {row: (trace or b"", config_hash) for row, trace, config_hash in found.fetchall()}
