"""Follows released items, and the messages that were made of them since, to their first outcome."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator, Sequence
from typing import Final, NotRequired, TypedDict

from msgspec import Struct

from esb.admin.api.payload_fields import Reason
from esb.admin.store.dead_letter_queries import DeadLetter, read_by_row
from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.facts import IS_NOT_IN_TURN, IS_TO_RECIPIENT
from esb.engine.store.outbox.reentry import IS_HELD
from esb.engine.store.outbox.rows import HAS_RECIPIENTS, unpack_values
from esb.engine.store.sqlite.selects import Columns
from esb.message.csv.joined_rows import UNSTORED_KEY

MAX_HELD_AGAIN: Final = 1000

_WATCHED: Final = f"""WITH RECURSIVE family (member, released) AS (SELECT value, value FROM json_each(:messages)
UNION ALL SELECT id, released FROM family JOIN message ON parent = member WHERE id > :last_message),
sent (member, released) AS (SELECT value, -value FROM json_each(:deliveries) UNION ALL SELECT id, released
FROM family JOIN delivery ON message = member WHERE id > :last_delivery AND {IS_TO_RECIPIENT})"""
_IS_IN_FLIGHT: Final = f"""{_WATCHED} SELECT 1 FROM family JOIN message ON id = member
WHERE stage <> '' AND state = 'open' AND {IS_NOT_IN_TURN} UNION ALL SELECT 1 FROM sent JOIN delivery ON id = member
WHERE state = 'due' AND attempts = 0 AND due <= :now AND target NOT IN (SELECT value FROM json_each(:halted)) LIMIT 1"""
_HELD: Final = f"""{_WATCHED} SELECT 'message', id, released FROM family JOIN message ON id = member WHERE {IS_HELD}
UNION ALL SELECT 'delivery', id, released FROM sent JOIN delivery ON id = member WHERE state IN ('dead', 'parked')"""
_MESSAGE_END: Final = Columns("released, uid, made, state, reason, trace")
_MESSAGE_ENDS: Final = f"""{_WATCHED} SELECT {_MESSAGE_END} FROM family JOIN message m ON id = member
WHERE made NOT IN ('call', 'tap') AND (stage <> '' OR state = 'split' OR {IS_HELD} OR NOT {HAS_RECIPIENTS}
OR (state = 'dropped' AND reason <> ''))"""
_DELIVERY_END: Final = Columns("released, m.uid, d.target, d.nr, d.round, d.state, d.error")
_DELIVERY_ENDS: Final = f"""{_WATCHED} SELECT {_DELIVERY_END}
FROM sent JOIN delivery d ON d.id = member JOIN message m ON m.id = d.message"""
_UNSENT: Final = ("dropped", "expired")
_LAST_ROWS: Final = "SELECT (SELECT coalesce(max(id), 0) FROM message), (SELECT coalesce(max(id), 0) FROM delivery)"


class Watched(Struct, frozen=True):
    """The released items whose outcome is awaited: their rows, and the last rows of the store before the release."""

    last_message: int
    last_delivery: int
    messages: list[int] = []
    deliveries: list[int] = []

    def as_parameters(self) -> dict[str, object]:
        rows = {"messages": json.dumps(self.messages), "deliveries": json.dumps(self.deliveries)}
        return {"last_message": self.last_message, "last_delivery": self.last_delivery, **rows}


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


def read_held_again(db: sqlite3.Connection, watched: Watched) -> tuple[list[DeadLetter], int]:
    """Returns the first items that are held again after a release, and the number of released items to which all of
    them belong.
    """
    found = db.execute(_HELD, watched.as_parameters()).fetchall()
    letters = [letter for kind, row, _ in found[:MAX_HELD_AGAIN] if (letter := read_by_row(db, kind, row))]
    return letters, len({released for _, _, released in found})


def read_dropped(db: sqlite3.Connection, watched: Watched) -> tuple[list[DroppedItem], int]:
    """Returns the first messages and deliveries that were dropped or have expired after a release, and the number of
    released items that have had no other outcome.
    """
    items: list[DroppedItem] = []
    with_drops: set[int] = set()
    with_others: set[int] = set()
    for released, item in _read_ends(db, watched):
        (with_drops if item else with_others).add(released)
        if item and len(items) < MAX_HELD_AGAIN:
            items.append(item)
    return items, len(with_drops - with_others)


def _read_ends(db: sqlite3.Connection, watched: Watched) -> Iterator[tuple[int, DroppedItem | None]]:
    """Yields each outcome of the released items: the released row, and the dropped item or None for any other
    outcome.
    """
    for message in map(_MESSAGE_END.read, db.execute(_MESSAGE_ENDS, watched.as_parameters())):
        item = DroppedItem(id=message.uid, state="dropped", reason=message.reason)
        if message.state == "split":
            delivered, duplicates = unpack_values(message.trace).get(UNSTORED_KEY, (0, 0))
            if duplicates:
                yield message.released, item
            if delivered:
                yield message.released, None
        elif message.state in _UNSENT:
            yield message.released, {**item, "state": message.state}
        else:
            is_known_to_next_route = message.state == "done" and message.reason and message.made != "event"
            yield message.released, item if is_known_to_next_route else None
    for delivery in map(_DELIVERY_END.read, db.execute(_DELIVERY_ENDS, watched.as_parameters())):
        name = delivery_id(delivery.uid, delivery.target, delivery.nr, delivery.round)
        item = DroppedItem(id=name, state=delivery.state, reason=delivery.error)
        yield delivery.released, item if delivery.state in _UNSENT else None
