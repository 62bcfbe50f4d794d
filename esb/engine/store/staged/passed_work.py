"""Finds the work that a message has passed on to its parts, its group or another route."""

import sqlite3
from collections.abc import Iterator
from typing import Final, NamedTuple

from esb.engine.store.outbox.facts import IS_TO_RECIPIENT
from esb.engine.store.outbox.rows import HELD_STATES, unpack_values
from esb.engine.store.records import SUCCESSOR_KINDS, WholeOutcome
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.message.csv.joined_rows import UNSTORED_KEY

WITH_SUCCESSORS: Final = f"""WITH RECURSIVE down (id, made, route, stage, state, reason) AS (
SELECT id, made, route, stage, state, reason FROM message WHERE id = :top
UNION ALL SELECT m.id, m.made, m.route, m.stage, m.state, m.reason FROM message m JOIN down ON m.parent = down.id
WHERE m.made IN {SUCCESSOR_KINDS})"""
"""Defines `down`: the message `:top`, and all that go on in its place."""
_IN_GROUP: Final = f"""{WITH_SUCCESSORS} SELECT 1 FROM message m WHERE m.id = :top AND (m.state = 'gathered'
OR (m.state = 'split' AND m.parts > 0 AND EXISTS (SELECT 1 FROM down WHERE 'gathered' IN (state, made))))"""
_UNFINISHED: Final = f"""{WITH_SUCCESSORS} SELECT 1 FROM down
WHERE id <> :top AND (state = 'open' OR state IN {HELD_STATES}) LIMIT 1"""
_LATE: Final = f"""{WITH_SUCCESSORS} SELECT DISTINCT route, stage, state FROM down
WHERE id <> :top AND state IN ('open', 'expired')"""
_PASSED_ON: Final = f"""SELECT 1 FROM message m WHERE m.id = ? AND (m.state IN ('split', 'gathered')
OR (m.state = 'done' AND EXISTS (SELECT 1 FROM message WHERE parent = m.id AND made = 'route')
AND NOT EXISTS (SELECT 1 FROM delivery WHERE message = m.id AND {IS_TO_RECIPIENT})))"""
_UNTIL_GROUPS: Final = """WITH RECURSIVE down (id, is_part) AS (SELECT :top, :is_part
UNION ALL SELECT m.id, down.is_part OR m.made = 'part' FROM message m JOIN down ON m.parent = down.id
WHERE m.made IN ('part', 'route'))"""
_ENDS: Final = f"""{_UNTIL_GROUPS} SELECT max(m.state IN {HELD_STATES}), max(m.state = 'open'),
max(coalesce(d.round, 0) = 0
  AND ('expired' IN (m.state, d.state) OR (NOT down.is_part AND 'discarded' IN (m.cause, d.cause)))),
max(d.state IS 'delivered' OR EXISTS (SELECT 1 FROM message WHERE parent = down.id AND made = 'event'))
FROM down JOIN message m ON m.id = down.id
LEFT JOIN delivery d ON d.message = down.id AND d.{IS_TO_RECIPIENT}"""
_GROUPS: Final = f"""{_UNTIL_GROUPS} SELECT gathered_into FROM down JOIN message USING (id) WHERE gathered_into <> ''
UNION SELECT m.uid FROM down JOIN message m ON m.parent = down.id WHERE m.made = 'gathered'"""


class _Ends(NamedTuple):
    """Whether any of some messages is held, is open, was given up, and has reached a recipient."""

    is_held: bool = False
    is_open: bool = False
    is_given_up: bool = False
    has_arrived: bool = False


def read_whole_outcome(db: sqlite3.Connection, row: int, state: str) -> WholeOutcome:
    """Returns what has become of the message in this `state`, together with those that continue its work.

    It is delivered if a recipient has it, nothing has expired, and a person has discarded at most some of its parts.
    """
    if state == "open":
        return "open"
    ends = _Ends._make(map(any, zip(*_list_ends(db, row, is_part=False), strict=True)))
    if ends.is_held or ends.is_open:
        return "held" if ends.is_held else "open"
    return "delivered" if ends.has_arrived and not ends.is_given_up else "undelivered"


def _list_ends(db: sqlite3.Connection, row: int, *, is_part: bool) -> Iterator[_Ends]:
    """Yields the ends of a message with its parts and later routes, and those of each group that they have joined.

    The parent of a group may be another message. One of several groups counts as a part.
    """
    values = {"top": row, "is_part": is_part}
    yield _Ends._make(db.execute(_ENDS, values).fetchone())
    trace = select_value(db, "SELECT trace FROM message WHERE id = ?", (row,))
    only_counted, _ = unpack_values(trace).get(UNSTORED_KEY, (0, 0))  # such parts are delivered, and have no rows
    yield _Ends(has_arrived=only_counted > 0)
    groups = db.execute(_GROUPS, values).fetchall()
    for (uid,) in groups:
        group = select_value(db, f"SELECT id FROM message WHERE id = {ROW_OF_UID}", (uid,))
        if group is None:
            yield _Ends(is_open=True)
        else:
            yield from _list_ends(db, group, is_part=is_part or len(groups) > 1)


def has_joined_group(db: sqlite3.Connection, row: int) -> bool:
    """Whether the message or its parts were gathered. A new plan would join a group twice, or make an empty one."""
    return db.execute(_IN_GROUP, {"top": row}).fetchone() is not None


def has_unfinished_successor(db: sqlite3.Connection, row: int) -> bool:
    """Whether a message that continues the work of this one, such as a part, an aggregated message or one in another
    route, still waits or is held.
    """
    return db.execute(_UNFINISHED, {"top": row}).fetchone() is not None


def list_late_successors(db: sqlite3.Connection, uid: str) -> list[tuple[str, str, str]]:
    """Lists route, stage and state of the messages that continue the work of this one, and are open or have expired."""
    row = select_value(db, f"SELECT {ROW_OF_UID}", (uid,))
    return db.execute(_LATE, {"top": row}).fetchall()


def is_spent(db: sqlite3.Connection, row: int) -> bool:
    """Whether the message has passed all its work on to its parts, its group or another route, and that work has ended.
    A new plan would not repeat it.
    """
    has_passed_on = db.execute(_PASSED_ON, (row,)).fetchone() is not None
    return has_passed_on and not has_unfinished_successor(db, row)
