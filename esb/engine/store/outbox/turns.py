"""Keeps the order of messages on a route with `order_by`: only the first message of a key has its turn.

The others wait at the stage `turn:NEXT`, and have no deliveries yet. A turn ends when the message and all that was made
of it have ended. The same transaction gives the next message its stage NEXT, or at once the deliveries of its kept
plan.

The routes before an ordered target share a line, which `free_turns.py` lets most messages pass. A message there also
waits while an earlier list is being split, whose parts go before it.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

import msgspec

from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.outbox.facts import IS_ASKING, LISTS_SUFFIX, PLAN_IN_TURN, TURN_PREFIX, is_target_line, lists_line
from esb.engine.store.outbox.rows import AWAITS_PARTS, HELD_STATES
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import Turn
from esb.engine.store.sqlite.selects import select_value
from esb.engine.store.sqlite.uid_index import ROW_OF_UID

SWEPT_LINES = 200
"""Lines that one round of the maintenance checks."""

_JOIN = """INSERT INTO turn (line, key, message, mode) SELECT ?, ?, id, ? FROM message WHERE id = ?
AND cause <> 'duplicate' AND NOT (cause = 'returned' AND stage = '')
AND (stage <> '' OR fingerprint IS NOT NULL) ON CONFLICT DO NOTHING"""
"""The commit may have found that a message is a repeat, or have held it as a possible one: the original has the place.
A released message keeps the position that it has."""
_IN_A_LINE = "SELECT message FROM turn WHERE message IN (SELECT value FROM json_each(?))"
_LEAVE_OTHER_LINE = "DELETE FROM turn WHERE message = ? AND (line <> ? OR key <> ?) RETURNING line, key"
_LINES_OF = """WITH RECURSIVE up (id) AS (SELECT value FROM json_each(?)
UNION SELECT m.parent FROM up CROSS JOIN message m ON m.id = up.id WHERE m.parent IS NOT NULL)
SELECT DISTINCT line, key FROM up CROSS JOIN turn ON turn.message = up.id"""
_HEADS = """SELECT t.message, t.mode FROM turn t JOIN message m ON m.id = t.message
WHERE t.seq IN (SELECT min(seq) FROM turn GROUP BY line, key) AND m.route = ? AND m.accepted_at <= ?"""
_NEXT_HEADS = """SELECT t.message FROM turn t WHERE t.message > ?
AND NOT EXISTS (SELECT 1 FROM turn WHERE line = t.line AND key = t.key AND seq < t.seq) ORDER BY t.message LIMIT ?"""
_BLOCKING_MODES = ("block", "block-plan", "block-keyed")
_IS_AWAITED = """mode NOT IN ('block-plan', 'skip-plan')
AND (mode NOT IN ('block-keyed', 'skip-keyed') OR d.order_key IS NOT NULL)"""
_IS_BUSY = f"""(m.stage <> '' OR (blocks AND (m.state IN {HELD_STATES} OR {AWAITS_PARTS}))
OR EXISTS (SELECT 1 FROM delivery d
WHERE d.message = m.id AND (d.state IN ('due', 'forwarded') OR (blocks AND d.state IN ('dead', 'parked')))
AND {_IS_AWAITED}))"""
_BUSY = f"""WITH RECURSIVE down (id, mode, blocks) AS (
SELECT :top, :mode, :blocks AND NOT EXISTS (SELECT 1 FROM message WHERE id = :top AND made = 'call')
UNION ALL SELECT m.id, mode, blocks AND m.made <> 'call' FROM down CROSS JOIN message m ON {{}}
WHERE m.made IN ('part', 'gathered', 'route', 'call'))
SELECT m.id FROM down CROSS JOIN message m ON m.id = down.id WHERE {_IS_BUSY} LIMIT 1"""
"""A called message that has failed blocks nothing: its caller has the failure."""
_ANY_BUSY = _BUSY.format("m.parent = down.id")
_LAST_BUSY = _BUSY.format("m.id = (SELECT id FROM message WHERE parent = down.id ORDER BY part DESC LIMIT 1)")
"""Follows only the last part of each split. That usually ends last, which spares the walk over all parts."""
_FIRST = f"""SELECT message, mode, coalesce(m.stage, ''), {_IS_BUSY},
EXISTS (SELECT 1 FROM message child WHERE child.parent = m.id)
FROM (SELECT t.message, t.mode, t.mode IN {_BLOCKING_MODES} AND own.made <> 'call' AS blocks
FROM turn t LEFT JOIN message own ON own.id = t.message WHERE t.line = ? AND t.key = ? ORDER BY t.seq LIMIT 1) head
LEFT JOIN message m ON m.id = head.message"""
_EARLIER = """SELECT 1 FROM turn t CROSS JOIN message m ON m.id = t.message
WHERE t.line = ? AND t.key = ? AND m.accepted_at <= ? LIMIT 1"""
_BEGIN = f"UPDATE message SET stage = substr(stage, {len(TURN_PREFIX) + 1}) WHERE id = ?"
_AGE = "coalesce(m.root, m.id)"
_IN_LINE = "FROM turn t CROSS JOIN message m ON m.id = t.message WHERE t.line = ?"
_FIRST_AGE = f"SELECT m.id, {_AGE} {_IN_LINE} AND t.key = ? ORDER BY t.seq LIMIT 1"
_FIRST_LIST = f"SELECT m.id, {_AGE} {_IN_LINE} AND t.key = ? AND m.stage <> '' ORDER BY t.seq LIMIT 1"
_RUNNING = f"SELECT m.uid {_IN_LINE} AND {IS_ASKING} AND {_AGE} < ? LIMIT 1"
_LAST_OLDER = f"SELECT t.seq {_IN_LINE} AND t.key = ? AND {_AGE} <= ? AND t.seq <= ? ORDER BY t.seq DESC LIMIT 1"
_NEWER = f"SELECT t.message, t.mode {_IN_LINE} AND t.key = ? AND {_AGE} > ? AND t.seq > ? ORDER BY t.seq"
_ORIGINAL_PLACE = """SELECT original.seq FROM turn original JOIN turn new USING (line, key)
WHERE new.message = ? AND original.message = ? AND original.seq < new.seq"""
_SKIP_STUCK = """UPDATE turn SET mode = replace(mode, 'block', 'skip') WHERE mode GLOB 'block*'
AND (SELECT route FROM message WHERE id = turn.message) IN (SELECT value FROM json_each(?)) RETURNING message"""
_PLACES = "SELECT DISTINCT m.route, t.line, m.made = 'part' FROM turn t CROSS JOIN message m ON m.id = t.message"
_MOVE = """UPDATE turn SET line = ? WHERE line = ?
AND EXISTS (SELECT 1 FROM message WHERE id = turn.message AND route = ? AND (made = 'part') = ?)"""

Line = tuple[str, str]
"""The name of a line, and a key."""


class First(NamedTuple):
    """The first message of an order key on a route, which the later messages of that key wait for."""

    row: int
    mode: str
    """See `Turn.mode`."""
    stage: str
    is_busy: int | None
    """The message itself is unfinished, whatever its children do."""
    has_children: int
    """Other messages were made of it."""


def has_any(db: sqlite3.Connection) -> bool:
    """Whether any message has a place in the order of a route with `order_by`."""
    return db.execute("SELECT 1 FROM turn LIMIT 1").fetchone() is not None


def advance(transaction: Transaction) -> None:
    """Puts the new messages of a transaction into the queues of their `order_by` keys, and lets each message begin
    whose turn has come.
    """
    db = transaction.db
    lines: list[Line] = []
    if transaction.new_turns:
        lines = _join(db, transaction.new_turns)
        _replace_originals(transaction)
    if transaction.may_end_any_turn:
        lines += db.execute("SELECT DISTINCT line, key FROM turn")
    elif transaction.advanced:
        lines += lines_of(db, transaction.advanced)
    begun = _advance_lines(transaction, lines)
    if PLAN_IN_TURN in begun and transaction.save_plans is not None:
        saved = transaction.save_plans(transaction, begun[PLAN_IN_TURN])
        if saved == len(begun[PLAN_IN_TURN]):
            del begun[PLAN_IN_TURN]
    transaction.begun_stages.update(begun)


def advance_behind(transaction: Transaction, rows: Sequence[int]) -> None:
    """Advances the `order_by` queues of these messages after their cached plans were saved: the next message of a key
    begins if nothing is left to wait for.
    """
    lines = lines_of(transaction.db, rows)
    begun = _advance_lines(transaction, lines)
    transaction.begun_stages.update(begun)


class Sweep:
    """A periodic transaction that unblocks `order_by` queues whose first message has ended unnoticed, as by pruning.
    Each call checks the next few keys.
    """

    def __init__(self) -> None:
        self._after = 0

    def __call__(self, transaction: Transaction) -> None:
        rows = [row for (row,) in transaction.db.execute(_NEXT_HEADS, (self._after, SWEPT_LINES))]
        self._after = rows[-1] if len(rows) == SWEPT_LINES else 0
        transaction.advanced += rows


def _join(db: sqlite3.Connection, new_turns: Sequence[tuple[int, Turn]]) -> list[Line]:
    """Puts messages at the ends of their lines, the queues of their `order_by` keys, and returns the lines that have
    changed.

    A corrected message may have another key now, and then leaves its former line.
    """
    lines = [(turn.line, turn.key) for _, turn in new_turns]
    rows = msgspec.json.encode([row for row, _ in new_turns])
    in_a_line = {row for (row,) in db.execute(_IN_A_LINE, (rows,))}
    for row, turn in new_turns:
        if row in in_a_line:
            for left in db.execute(_LEAVE_OTHER_LINE, (row, turn.line, index_of(db, turn.key))).fetchall():
                lines += [left, *_lines_behind(db, left)]
    former_end = select_value(db, "SELECT coalesce(max(seq), 0) FROM turn")
    db.executemany(_JOIN, [(turn.line, turn.key, turn.mode, row) for row, turn in new_turns])
    for name, key, age in {(turn.line, turn.key, turn.age) for _, turn in new_turns if turn.age}:
        _move_newer_back(db, (name, key), age, former_end)
    return lines


def _move_newer_back(db: sqlite3.Connection, line: Line, age: int, former_end: int) -> None:
    """Puts the messages that came after a list behind its parts, which have just joined behind the place `former_end`.

    Only the end of the line is read, because it may have all rows of the list.
    """
    name, key = line
    parameters = (name, index_of(db, key), age)
    last_older = select_value(db, _LAST_OLDER, (*parameters, former_end))
    newer = db.execute(_NEWER, (*parameters, last_older or 0)).fetchall()
    db.executemany("DELETE FROM turn WHERE message = ?", [(row,) for row, _ in newer])
    db.executemany(_JOIN, [(name, key, mode, row) for row, mode in newer])


def _replace_originals(transaction: Transaction) -> None:
    """Gives each corrected message the place of its held original, if they have the same key."""
    db = transaction.db
    pairs = [(row, original.row) for row, original in transaction.originals if not original.is_conflict]
    pairs += [(select_value(db, f"SELECT {ROW_OF_UID}", (uid,)), row) for uid, row in transaction.corrected.items()]
    for row, original in pairs:
        place = select_value(db, _ORIGINAL_PLACE, (row, original))
        if place is not None and not select_value(db, "SELECT stage FROM message WHERE id = ?", (original,)):
            db.execute("UPDATE OR REPLACE turn SET seq = ? WHERE message = ?", (place, row))


def _lines_behind(db: sqlite3.Connection, line: Line) -> list[Line]:
    """Returns the lines that wait for the lists of this line. The result is empty for any other line."""
    name, _ = line
    if not (is_target_line(name) and name.endswith(LISTS_SUFFIX)):
        return []
    return db.execute(
        "SELECT DISTINCT line, key FROM turn WHERE line = ?", (name.removesuffix(LISTS_SUFFIX),)
    ).fetchall()


def lines_of(db: sqlite3.Connection, rows: Sequence[int]) -> list[Line]:
    """Returns the `order_by` queues of these messages, and of the messages that they were made of."""
    return db.execute(_LINES_OF, (msgspec.json.encode(rows),)).fetchall()


def _advance_lines(transaction: Transaction, lines: Iterable[Line]) -> dict[str, list[int]]:
    """Advances each `order_by` queue once. Returns the rows of the messages that begin, by their stage."""
    begun: dict[str, list[int]] = {}
    for line in dict.fromkeys(lines):
        _advance_line(transaction, line, begun)
    return begun


def _advance_line(transaction: Transaction, line: Line, begun: dict[str, list[int]]) -> None:
    """Removes the messages whose turns are over from the front of one `order_by` queue. Adds the row of a message that
    begins to `begun`, by its stage.
    """
    db = transaction.db
    has_ended = False
    while True:
        first = read_first(db, line)
        if first is None:
            break
        if first.stage.startswith(TURN_PREFIX):
            if find_earlier_list(db, line[0], first.row) is not None:
                break
            db.execute(_BEGIN, (first.row,))
            next_stage = first.stage.removeprefix(TURN_PREFIX)
            begun.setdefault(next_stage, []).append(first.row)
            transaction.has_passed_turn |= has_ended
        if _keeps_turn(db, first):
            break
        db.execute("DELETE FROM turn WHERE message = ?", (first.row,))
        has_ended = True
    if has_ended:
        for behind in _lines_behind(db, line):
            _advance_line(transaction, behind, begun)


def _keeps_turn(db: sqlite3.Connection, first: First) -> bool:
    """Whether the next message with the same `order_by` key must still wait for this one."""
    if first.mode == "split":
        return bool(first.stage)
    if first.is_busy:
        return True
    return bool(first.has_children) and is_unfinished(db, first.row, first.mode)


def read_first(db: sqlite3.Connection, line: Line) -> First | None:
    """Returns the first message in the queue of an `order_by` key, or None if the queue is empty."""
    name, key = line
    cells = db.execute(_FIRST, (name, index_of(db, key))).fetchone()
    return None if cells is None else First(*cells)


def has_line(db: sqlite3.Connection, name: str) -> bool:
    """Whether a message with any key is in the line with this name."""
    return db.execute("SELECT 1 FROM turn WHERE line = ? LIMIT 1", (name,)).fetchone() is not None


def has_other_first(db: sqlite3.Connection, turn: Turn, own_row: int = 0) -> bool:
    """Whether the line of this turn begins with a message that goes before the one in `own_row`, or a new one."""
    first = db.execute(_FIRST_AGE, (turn.line, index_of(db, turn.key))).fetchone()
    if first is None:
        return False
    row, first_age = first
    return bool(row != own_row and (not turn.age or first_age <= turn.age))


def read_age(db: sqlite3.Connection, row: int) -> int:
    """Returns the age of a message: the row of the message with which it began."""
    return int(select_value(db, f"SELECT {_AGE} FROM message m WHERE id = ?", (row,)))


def read_first_list(db: sqlite3.Connection, name: str) -> tuple[int, int] | None:
    """Returns the row and the age of the first list that is being split for the line with this name."""
    if not is_target_line(name):
        return None
    first: tuple[int, int] | None = db.execute(_FIRST_LIST, (lists_line(name), index_of(db, ""))).fetchone()
    return first


def find_earlier_list(db: sqlite3.Connection, name: str, row: int) -> int | None:
    """Returns the row of a list that came before this message of the line `name`, and is still being split."""
    first = read_first_list(db, name)
    if first is None:
        return None
    list_row, age = first
    return list_row if age < read_age(db, row) else None


def find_running_before(db: sqlite3.Connection, name: str, row: int) -> str | None:
    """Returns the uid of a message in the line `name` that came before this list, and is being planned."""
    uid: str | None = select_value(db, _RUNNING, (name, read_age(db, row)))
    return uid


def skip_stuck(transaction: Transaction, routes: Collection[str]) -> None:
    """Lets the messages go on that wait for a held message of these routes."""
    changed = transaction.db.execute(_SKIP_STUCK, (msgspec.json.encode(list(routes)),))
    transaction.advanced += [row for (row,) in changed]


def move_lines(transaction: Transaction, find_line: Callable[[str, str, bool], str]) -> None:
    """Moves messages to the lines in which later ones will look for them. They keep their order.

    `find_line` gets the route of a message, its present line, and whether it is a part.
    """
    db = transaction.db
    has_moved = False
    for route, line, is_part in db.execute(_PLACES).fetchall():
        new_line = find_line(route, line, bool(is_part))
        if new_line != line:
            db.execute(_MOVE, (new_line, line, route, is_part))
            has_moved = True
    if has_moved:  # any line may have lost its first message
        transaction.advanced += [row for (row,) in db.execute(_NEXT_HEADS, (0, -1))]


def has_earlier(db: sqlite3.Connection, turn: Turn, accepted_at: float) -> bool:
    """Whether the queue of this turn's key has a message that was accepted by this time."""
    return db.execute(_EARLIER, (turn.line, index_of(db, turn.key), accepted_at)).fetchone() is not None


def is_unfinished(db: sqlite3.Connection, row: int, mode: str) -> bool:
    """Whether this message, or one that was made of it, still has planning or deliveries left, and so keeps its turn.
    In a `mode` that blocks, a held message or delivery counts too.
    """
    return any(db.execute(query, _parameters(row, mode)).fetchone() for query in (_LAST_BUSY, _ANY_BUSY))


def find_busy(db: sqlite3.Connection, row: int, mode: str) -> int | None:
    """Returns the row of an unfinished message that keeps the `order_by` queue of this one from advancing: itself, or
    one that was made of it.

    In a `mode` that blocks, a message or a delivery that needs attention counts too.
    """
    busy_row: int | None = select_value(db, _ANY_BUSY, _parameters(row, mode))
    return busy_row


def _parameters(row: int, mode: str) -> dict[str, int | str]:
    return {"top": row, "mode": mode, "blocks": mode in _BLOCKING_MODES}


def has_running_up_to(db: sqlite3.Connection, route: str, accepted_at: float) -> bool:
    """Whether an `order_by` queue of the route begins with a message that was accepted by this time and is still in
    progress, not stuck.
    """
    heads: Iterable[tuple[int, str]] = db.execute(_HEADS, (route, accepted_at)).fetchall()
    return any(is_unfinished(db, row, "skip") for row, _ in heads)
