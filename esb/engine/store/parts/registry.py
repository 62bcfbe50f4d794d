"""The table `joined`, which lists the parts of many rows, and the checks by which a query asks for single rows."""

import json
import sqlite3
from bisect import bisect_left
from collections.abc import Container, Iterable, Sequence
from contextvars import ContextVar
from itertools import accumulate
from typing import Final

from esb.engine.store.sqlite.bulk_insert import BulkInsert
from esb.engine.store.sqlite.selects import select_value
from esb.message.csv.joined_rows import read_part_rows
from esb.message.ids import UID_PATTERN, NumberedUids

KEPT_WHOLE: Final[ContextVar[Container[int] | None]] = ContextVar("kept_whole", default=None)
"""Set by a caller that handles `RowsJoined`: the parts that it has failed to divide. Any other caller of a query gets
all parts as they are stored."""

MAX_SPAN: Final = 2000
"""Rows of a split from the first row of a part to its last, with those between them that are not in it."""

insert: Final = BulkInsert("joined (message, rows, last_message, last_uid)").insert

_AMONG: Final = "SELECT message, rows FROM json_each(?) CROSS JOIN joined ON message = value"
_OF_DELIVERIES: Final = """SELECT j.message, j.rows FROM json_each(?) wanted
CROSS JOIN delivery d ON d.id = wanted.value CROSS JOIN joined j ON j.message = d.message"""
_AROUND: Final = f"SELECT message FROM joined WHERE message BETWEEN ?1 - {MAX_SPAN} AND ?1 AND last_message > ?1"
_WITH_UID: Final = """SELECT m.id, m.uid, m.trace FROM joined j CROSS JOIN message m ON m.id = j.message
WHERE j.last_uid BETWEEN :uid AND :highest AND m.uid <= :uid"""
_UID_RANGES: Final = """SELECT m.id, m.uid, j.last_uid FROM joined j CROSS JOIN message m ON m.id = j.message
WHERE j.rows > 1 ORDER BY j.message DESC"""


class RowsJoined(Exception):
    """Raised by a query that needs the rows of these `parts` alone. Divide them, and ask again."""

    def __init__(self, parts: Sequence[int]) -> None:
        super().__init__(f"the messages {parts} are parts of many rows")
        self.parts = parts


def rows_of(message: str) -> str:
    """Returns the SQL for the number of rows that a message stands for, and so each of its deliveries."""
    return f"coalesce((SELECT joined.rows FROM joined WHERE joined.message = {message}), 1)"


def count_rows_of(message: str) -> str:
    """Returns the SQL that replaces `count(*)` for messages or deliveries. `message` is the column with the row of
    the message, and must name its table.
    """
    return f"coalesce(sum({rows_of(message)}), 0)"


def row_or_part(row: str) -> str:
    """Returns the SQL for the message that stands for a member of a group: itself, or else a part around its number."""
    is_around = f"joined.message BETWEEN {row} - {MAX_SPAN} AND {row} AND last_message >= {row}"
    part = f"SELECT max(joined.message) FROM joined WHERE {is_around}"
    return f"coalesce((SELECT id FROM message WHERE id = {row}), ({part}), {row})"


def read_rows(db: sqlite3.Connection, message: int) -> int | None:
    """Returns the number of rows that a part counts as; None for any other message."""
    rows: int | None = select_value(db, "SELECT rows FROM joined WHERE message = ?", (message,))
    return rows


def take_rows(db: sqlite3.Connection, messages: Sequence[int], limit: int) -> Sequence[int]:
    """Returns the first of these messages, until the parts among them have `limit` rows."""
    counts = dict(db.execute(_AMONG, (json.dumps(messages),)).fetchall())
    if not counts:
        return messages
    totals = list(accumulate(counts.get(message, 0) for message in messages))
    return messages[: bisect_left(totals, limit) + 1]


def read_uids(db: sqlite3.Connection, message: int) -> list[str]:
    """Returns the uid of a part, unless it is gone."""
    return [uid for (uid,) in db.execute("SELECT uid FROM message WHERE id = ?", (message,)).fetchall()]


def find_of_deliveries(db: sqlite3.Connection, deliveries: Iterable[int], limit: int = -1) -> list[int]:
    """Returns the parts that have these deliveries, in their order, until they have `limit` rows."""
    return _first_parts(db.execute(_OF_DELIVERIES, (json.dumps(list(deliveries)),)).fetchall(), limit)


def _first_parts(found: Iterable[tuple[int, int]], limit: int) -> list[int]:
    parts: dict[int, None] = {}
    rows = 0
    kept_whole = KEPT_WHOLE.get() or ()
    for message, count in found:
        if 0 <= limit <= rows:
            break
        if message in kept_whole:
            continue
        parts[message] = None
        rows += count
    return list(parts)


def find_by_uid(db: sqlite3.Connection, uid: str) -> int | None:
    """Returns the part that has the row with this uid."""
    highest = NumberedUids.after(uid, MAX_SPAN)
    for message, first, trace in db.execute(_WITH_UID, {"uid": uid, "highest": highest}).fetchall():
        rows = read_part_rows(trace)
        distances = accumulate(rows.index_steps[1:], initial=0) if rows else ()
        if NumberedUids.distance(first, uid) in distances:
            return int(message)
    return None


def require_alone(db: sqlite3.Connection, messages: Iterable[int], limit: int = -1) -> None:
    """Raises RowsJoined if some of these messages are parts of many rows. The caller needs the first `limit` rows."""
    if _can_divide():
        _raise_for(_first_parts(db.execute(_AMONG, (json.dumps(list(messages)),)).fetchall(), limit))


def require_deliveries_alone(db: sqlite3.Connection, deliveries: Iterable[int], limit: int = -1) -> None:
    """Raises RowsJoined if some of these deliveries belong to parts of many rows."""
    if _can_divide():
        _raise_for(find_of_deliveries(db, deliveries, limit))


def require_uids_alone(db: sqlite3.Connection, uids: Iterable[str]) -> None:
    """Raises RowsJoined if some of these uids belong to rows in parts. A text that is no uid belongs to none."""
    if _can_divide():
        parts = {find_by_uid(db, uid) for uid in uids if UID_PATTERN.fullmatch(uid)}
        _raise_for([part for part in parts if part is not None])


def require_ending_alone(db: sqlite3.Connection, ending: str) -> None:
    """Raises RowsJoined if a part may have a row whose uid has this ending."""
    if not _can_divide():
        return
    parts = []
    for part, first, last in db.execute(_UID_RANGES).fetchall():
        candidates = (uid[: -len(ending)] + ending for uid in (first, last))
        if any(first <= uid <= last for uid in candidates):
            parts.append(part)
    _raise_for(parts)


def require_page_alone(db: sqlite3.Connection, newest_first: Sequence[int], limit: int) -> None:
    """Raises RowsJoined if a page of the newest messages lacks rows.

    A part has the place of its first row, so a full page also lacks the later rows of a part that begins before it.
    """
    require_alone(db, newest_first, limit)
    if _can_divide() and 0 < limit <= len(newest_first):
        _raise_for([part for (part,) in db.execute(_AROUND, (newest_first[-1],)).fetchall()])


def _can_divide() -> bool:
    return KEPT_WHOLE.get() is not None


def _raise_for(parts: Sequence[int]) -> None:
    kept_whole = KEPT_WHOLE.get() or ()
    if wanted := [part for part in parts if part not in kept_whole]:
        raise RowsJoined(wanted)
