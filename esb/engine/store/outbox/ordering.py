"""Keeps the order of deliveries with the same target and order key.

They form a line, in which the cell `seq` is the position. Only the head of a line is due. When it ends or leaves the
line, the next delivery becomes due.

The stops of a routing slip are such a line, which goes from target to target. The line of lists
crosses the other lines of its target: see `list_line.py`.
"""

import sqlite3
from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile

import msgspec
from msgspec import Struct

from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.outbox import list_line
from esb.engine.store.outbox.facts import IS_NO_SLIP, IS_NOT_IN_TURN, is_slip, uid_of_slip
from esb.engine.store.outbox.rows import DELIVERY_CELLS, PendingWrite, Row, fingerprint
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import NewDelivery, Stored, StoredDelivery
from esb.engine.store.sqlite.bulk_insert import MAX_STATEMENT_ROWS, padded_values, values_clause
from esb.engine.store.sqlite.selects import select_rows
from esb.engine.store.sqlite.uid_index import ROW_OF_UID
from esb.message.csv.joined_rows import ANY_KEY

IN_LINE = 1
"""The cell `line` of a delivery that is in the line of its order key."""
STUCK_HEAD = 2
"""The cell `line` of a stuck head, behind which the others are parked (`when_stuck = "park-key"`)."""

_AT_TARGET = "target = ? AND order_key = ? AND line IS NOT NULL"
_ON_SLIP = f"message = {ROW_OF_UID} AND order_key = ? AND line IS NOT NULL"
_OF_LINE = "FROM delivery INDEXED BY delivery_line WHERE target = column1 AND order_key = column2 AND line IS NOT NULL"
_END_CELLS = f"(SELECT line {_OF_LINE} ORDER BY seq LIMIT 1) AS state, (SELECT max(seq) {_OF_LINE}) AS last"
"""Only the first and the last row of a line are read: it may be long."""
_LINE_END = f"SELECT {_END_CELLS} FROM (VALUES (?, ?))"
_SLIP_END = f"SELECT max(line), max(seq) FROM delivery WHERE {_ON_SLIP}"
_LINE_HEAD = f"SELECT id, state, due FROM delivery WHERE {_AT_TARGET} ORDER BY seq LIMIT 1"
_EARLIER = f"SELECT 1 FROM delivery INDEXED BY delivery_line WHERE {_AT_TARGET} AND id < ? LIMIT 1"
_SLIP_HEAD = f"SELECT id, state, due FROM delivery WHERE {_ON_SLIP} ORDER BY seq LIMIT 1"
_LINE_ENDS = f"SELECT column3 AS number, {_END_CELLS} FROM {{}} WHERE EXISTS (SELECT 1 {_OF_LINE})"
_WAITING_HEADS = f"""SELECT json_group_object(CAST(head.id AS TEXT), ended.id), {list_line.WITH_LISTS}
FROM json_each(:ended) wanted
CROSS JOIN delivery ended ON ended.id = wanted.value CROSS JOIN delivery head ON head.id = (
SELECT id FROM delivery INDEXED BY delivery_line
WHERE target = ended.target AND order_key = ended.order_key AND line IS NOT NULL ORDER BY seq LIMIT 1)
WHERE head.state = 'due' AND head.due IS NULL AND NOT {list_line.IS_BEHIND_OTHERS}"""
"""The heads without a due time in the lines that some rows have left, each with one of these rows. The same
statement names the targets with lists, because most have none, and a second statement would slow each commit."""
_WAKE = "UPDATE delivery SET due = ? WHERE id IN (SELECT value FROM json_each(?))"
_WAKE_FREE = f"""UPDATE delivery AS head SET due = :due WHERE id IN (SELECT value FROM json_each(:rows))
AND +state = 'due' AND due IS NULL AND id = (SELECT id FROM delivery INDEXED BY delivery_line
WHERE target = head.target AND order_key = head.order_key AND line IS NOT NULL ORDER BY seq LIMIT 1)
AND NOT {list_line.IS_BEHIND_OTHERS}"""
_IN_LINE = f"""SELECT id, state = 'due' AND due IS NULL AND NOT {list_line.IS_BEHIND_OTHERS} FROM delivery head
WHERE target = :target AND order_key = :key AND line IS NOT NULL ORDER BY seq LIMIT :limit"""
_PARK_FOLLOWERS = """UPDATE delivery SET state = 'parked', error = ?, cause = '', fingerprint = ?
WHERE target = ? AND order_key = ?
AND line IS NOT NULL AND state = 'due' AND due IS NULL"""
_STUCK_HEADS = f"""SELECT id, order_key FROM delivery WHERE target = ? AND line = {IN_LINE}
AND state IN ('dead', 'parked') AND {IS_NO_SLIP}
AND seq = (SELECT min(seq) FROM delivery h WHERE h.target = delivery.target
AND h.order_key = delivery.order_key AND h.line IS NOT NULL)"""
_OPEN_HEAD = """SELECT 1 FROM delivery INDEXED BY delivery_line WHERE target = ? AND line IS NOT NULL AND id <= ?
AND (state = 'forwarded' OR (state = 'due' AND due IS NOT NULL)) LIMIT 1"""
_STAGED = f"""FROM message INDEXED BY message_staged WHERE stage <> '' AND route = :route AND state = 'open'
AND {IS_NOT_IN_TURN}"""
_UNPLANNED = f"SELECT 1 {_STAGED} AND id <= :last LIMIT 1"
_UNPLANNED_PART = f"""WITH RECURSIVE up (id) AS (SELECT parent {_STAGED} AND id > :last AND parent IS NOT NULL
UNION SELECT m.parent FROM message m JOIN up ON m.id = up.id) SELECT 1 FROM up WHERE id <= :last LIMIT 1"""
_KEYLESS = "target = :target AND order_key IS NULL AND batch = ''"
_WITHOUT_KEY = f"""SELECT id FROM delivery INDEXED BY delivery_due
WHERE state = 'due' AND due IS NOT NULL AND (attempts OR due <= :now) AND {_KEYLESS} UNION ALL
SELECT id FROM delivery INDEXED BY delivery_held WHERE state IN ('dead', 'parked') AND {_KEYLESS} ORDER BY id"""
_SPAN = "coalesce((SELECT last_message - joined.message FROM joined WHERE joined.message = delivery.message), 0)"
_JOIN_LINE = f"UPDATE delivery SET seq = id + {_SPAN}, line = {IN_LINE} WHERE id = ? AND state = 'due'"
_END_LINES = f"""UPDATE delivery INDEXED BY delivery_line
SET line = NULL, order_key = NULL, due = CASE state WHEN 'due' THEN coalesce(due, ?) ELSE due END
WHERE target = ? AND line IS NOT NULL AND {IS_NO_SLIP}"""
STUCK_REASON = "key-stuck: an earlier delivery of this key is stuck"

Line = tuple[str, str]
"""A target and an order key."""

_ID, _TARGET, _STATE, _DUE, _KEY = DELIVERY_CELLS.positions("id", "target", "state", "due", "order_key")
(_MESSAGE,) = DELIVERY_CELLS.positions("message")
_SEQ, _LINE, _ERROR, _FINGERPRINT = DELIVERY_CELLS.positions("seq", "line", "error", "fingerprint")
_decode_heads = msgspec.json.Decoder(dict[int, int]).decode


class Head(Struct, frozen=True):
    """The first delivery in the line of an order key, which the others wait for."""

    row: int
    state: str
    due: float | None


def read_head(db: sqlite3.Connection, target: str, key: str) -> Head | None:
    """Returns the first delivery of a line, which is the queue of one order key at a target.

    The stops of a routing slip are one line, whatever their targets.
    """
    if is_slip(key):
        cells = db.execute(_SLIP_HEAD, (uid_of_slip(key), key)).fetchone()
    else:
        cells = db.execute(_LINE_HEAD, (target, index_of(db, key))).fetchone()
    return None if cells is None else Head(*cells)


def read_awaited(db: sqlite3.Connection, target: str, key: str) -> int | None:
    """Returns the row of the delivery that a line waits for: its head, or the first one that its head waits for."""
    head = read_head(db, target, key)
    if head is None:
        return None
    is_behind = head.due is None and not is_slip(key) and list_line.is_behind_others(db, head.row)
    return list_line.first_of_target(db, target) if is_behind else head.row


def list_followers(db: sqlite3.Connection, head: StoredDelivery, limit: int) -> list[int]:
    """Returns the first rows behind the head of a line that only wait for their turn, in their order."""
    key = head.order_key and index_of(db, head.order_key)
    values = {"target": head.target, "key": key, "any": list_line.list_key(db), "limit": limit + 1}
    line = db.execute(_IN_LINE, values).fetchall()
    if [row for row, _ in line[:1]] != [head.row]:
        return []
    followers = (row if is_ready else 0 for row, is_ready in line[1:])
    return list(takewhile(bool, followers))


def has_earlier(db: sqlite3.Connection, delivery: NewDelivery, number: int) -> bool:
    """Whether the line of a delivery that is not stored has one that was planned before it, so has a lower `number`."""
    keys = delivery.order_spellings
    return any(db.execute(_EARLIER, (delivery.target, index_of(db, key), number)).fetchone() for key in keys)


def last_row(db: sqlite3.Connection) -> int:
    """Returns the number of the newest delivery."""
    return int(db.execute("SELECT coalesce(max(id), 0) FROM delivery").fetchone()[0])


def has_open_up_to(db: sqlite3.Connection, targets: Sequence[str], last: int) -> bool:
    """Whether ordered deliveries to these targets, up to the row `last`, are still in progress: the first one of some
    order key is due or forwarded, and not stuck.
    """
    return any(db.execute(_OPEN_HEAD, (target, last)).fetchone() for target in targets)


def has_unplanned_up_to(db: sqlite3.Connection, route: str, last: int) -> bool:
    """Whether a message of the route up to this row, or one that was made of it, has deliveries still to be planned."""
    values = {"route": route, "last": last}
    return any(db.execute(query, values).fetchone() for query in (_UNPLANNED, _UNPLANNED_PART))


def _line_end(db: sqlite3.Connection, target: str, key: str | None) -> tuple[int, int]:
    """Returns the state of an order key's queue (IN_LINE or STUCK_HEAD) and its last position. Both are 0 for an empty
    queue.
    """
    if key is not None and is_slip(key):
        state, last = db.execute(_SLIP_END, (uid_of_slip(key), key)).fetchone()
    else:
        state, last = db.execute(_LINE_END, (target, key and index_of(db, key))).fetchone()
    return state or 0, last or 0


def _line_ends(db: sqlite3.Connection, lines: Sequence[tuple[str, str | None]]) -> dict[Line, tuple[int, int]]:
    """Returns the state and the last position of the queues of many order keys, with few statements. Routing slips are
    left out, and the result for a single queue is empty.
    """
    wanted = list({(target, key) for target, key in lines if key is not None and not is_slip(key)})
    if len(wanted) < 2:
        return {}
    ends = dict.fromkeys(wanted, (0, 0))
    for start in range(0, len(wanted), MAX_STATEMENT_ROWS):
        targets, keys = zip(*wanted[start : start + MAX_STATEMENT_ROWS], strict=True)
        indexed_keys = [index_of(db, key) for key in keys]
        numbers = range(start + 1, start + 1 + len(keys))
        size, values = padded_values([targets, indexed_keys, numbers])
        query = _LINE_ENDS.format(values_clause(3, size))
        for number, state, last in select_rows(db, "number, state, last", query, values):
            ends[wanted[number - 1]] = (state, last)
    return ends


def assign_positions(db: sqlite3.Connection, pending_writes: Sequence[PendingWrite]) -> None:
    """Appends each new delivery that has an order key to the queue of that key at its target.

    Each goes behind the deliveries on disk, and behind the earlier ones of the batch.
    """
    pending_writes = [pending_write for pending_write in pending_writes if pending_write.is_ordered]
    stored_ends = _line_ends(
        db, [(row[_TARGET], row[_KEY]) for pending_write in pending_writes for row in pending_write.deliveries]
    )
    batch_ends: dict[Line, tuple[int, int]] = {}
    crossing_ends = list_line.CrossingEnds(db)
    for pending_write in pending_writes:
        followers: set[int] = set()
        former_keys = dict(pending_write.former_order_keys or ())
        for index, row in enumerate(pending_write.deliveries):
            if row[_KEY] is None or row[_STATE] not in ("due", "parked"):
                continue
            former = former_keys.get(row[_ID])
            if former is not None:
                former_line = (row[_TARGET], former)
                former_state, _ = batch_ends.get(former_line) or _line_end(db, *former_line)
                if former_state:  # the former line goes on until it is empty
                    row = DELIVERY_CELLS.replace(row, order_key=former)
            target = "" if is_slip(row[_KEY]) else row[_TARGET]
            line = (target, row[_KEY])
            state, last = batch_ends.get(line) or stored_ends.get(line) or _line_end(db, *line)
            overwrites = row[_KEY].startswith(list_line.OVERWRITE_PREFIX)
            crossing = crossing_ends.last_before(*line) if overwrites else 0
            # Row numbers are given out before the transaction: one that commits late must not get an earlier position.
            seq = max(row[_ID], last + 1, crossing + 1)
            if pending_write.parts and row[_MESSAGE] in pending_write.parts:
                seq += pending_write.parts[row[_MESSAGE]].span  # a part has the position of its last row
            batch_ends[line] = (max(state, IN_LINE), seq)
            if overwrites:
                crossing_ends.add(*line, seq)
            if crossing:
                state = max(state, IN_LINE)
            pending_write.deliveries[index] = _with_position(row, state, seq)
            if state:
                followers.add(row[_ID])
        if followers:
            _remove_waiting(pending_write, followers)


def _with_position(row: Row, line_state: int, seq: int) -> Row:
    """Returns a delivery's row with its position in the queue of its order key: due as the first one, else waiting, or
    parked behind a stuck one.
    """
    cells = list(row)
    cells[_SEQ] = seq
    cells[_LINE] = IN_LINE
    if line_state:
        cells[_DUE] = None
    if line_state == STUCK_HEAD and row[_STATE] == "due":
        cells[_STATE] = "parked"
        cells[_ERROR] = STUCK_REASON
        cells[_FINGERPRINT] = fingerprint(STUCK_REASON)
    return tuple(cells)


def _remove_waiting(pending_write: PendingWrite, followers: set[int]) -> None:
    """Keeps the new deliveries that wait behind another of their order key from being dispatched after the commit."""
    pending_write.rows = [row for row in pending_write.rows if row.row not in followers]
    if isinstance(pending_write.outcome, Stored):
        before = pending_write.outcome
        pending_write.outcome = Stored(
            uid=before.uid, state=before.state, message=before.message, deliveries=pending_write.rows
        )


def leave_line(transaction: Transaction, row: int, target: str, key: str) -> list[StoredDelivery]:
    """Removes a delivery from the line of its order key. Makes the next one due, and returns it."""
    transaction.db.execute("UPDATE delivery SET line = NULL WHERE id = ?", (row,))
    return wake_head(transaction, target, key)


def wake_head(transaction: Transaction, target: str, key: str) -> list[StoredDelivery]:
    """Makes the first delivery of an order key due, and returns it, if it has only waited for the deliveries before
    it.
    """
    db = transaction.db
    if not is_slip(key):
        list_line.wake_crossing(transaction, target, has_list_left=key == ANY_KEY)
    head = read_head(db, target, key)
    if head is None or head.state != "due" or head.due is not None:
        return []
    if not is_slip(key) and list_line.is_behind_others(db, head.row):
        return []
    transaction.db.execute("UPDATE delivery SET due = ? WHERE id = ?", (transaction.now, head.row))
    return transaction.read_deliveries((head.row,))


def wake_heads(transaction: Transaction, ended: Sequence[StoredDelivery]) -> dict[int, StoredDelivery]:
    """Makes the next delivery due for the order key of each `ended` delivery, like `wake_head`.

    Returns each of these by the row of its predecessor. The deliveries must not be stops of routing slips.
    """
    db = transaction.db
    for target in {row.target for row in ended if row.order_key == ANY_KEY}:
        list_line.wake_crossing(transaction, target, has_list_left=True)
    values = {
        "ended": msgspec.json.encode([row.row for row in ended]),
        "targets": msgspec.json.encode({row.target for row in ended if row.order_key != ANY_KEY}),
        "any": list_line.list_key(db),
    }
    encoded, with_lists = db.execute(_WAITING_HEADS, values).fetchone()
    for target in msgspec.json.decode(with_lists):
        list_line.wake_crossing(transaction, target, has_list_left=False)
    predecessors = _decode_heads(encoded)
    if not predecessors:
        return {}
    transaction.has_followers = True
    transaction.db.execute(_WAKE, (transaction.now, msgspec.json.encode(list(predecessors))))
    return {predecessors[head.row]: head for head in transaction.read_deliveries(predecessors)}


def wake_free(transaction: Transaction, rows: Sequence[int], due: float) -> None:
    """Makes those of these deliveries due that are in a line, and wait for no other."""
    values = {"rows": msgspec.json.encode(rows), "due": due, "any": list_line.list_key(transaction.db)}
    transaction.db.execute(_WAKE_FREE, values)


def park_line(transaction: Transaction, row: int, target: str, key: str) -> int:
    """Parks the deliveries behind the stuck first one of an order key, and marks the line so that later ones are parked
    too. Returns how many it parked now.
    """
    transaction.db.execute("UPDATE delivery SET line = ? WHERE id = ?", (STUCK_HEAD, row))
    parameters = (STUCK_REASON, fingerprint(STUCK_REASON), target, index_of(transaction.db, key))
    return transaction.db.execute(_PARK_FOLLOWERS, parameters).rowcount


def apply_when_stuck(transaction: Transaction, target: str, when_stuck: str) -> int:
    """Applies the target's current `when_stuck` to each order key whose first delivery is dead or parked: the later
    deliveries skip it, or are parked too. Returns the number of these keys.

    This is needed after a death or a new configuration.
    """
    stuck = transaction.db.execute(_STUCK_HEADS, (target,)).fetchall()
    for row, key in stuck:
        if when_stuck == "skip":
            leave_line(transaction, row, target, key)
        else:
            park_line(transaction, row, target, key)
    return len(stuck)


def end_lines(transaction: Transaction, target: str) -> int:
    """Dissolves the queues of order keys at a target that needs no order any more. Returns how many deliveries were in
    them.
    """
    return transaction.db.execute(_END_LINES, (transaction.now, target)).rowcount


def next_position(transaction: Transaction, target: str, key: str | None) -> int:
    """Returns a position behind all deliveries in the queue of this order key."""
    number = transaction.numbers.next_delivery()
    _, last = _line_end(transaction.db, target, key)
    return max(number, last + 1, _last_crossing(transaction.db, target, key) + 1)


def _last_crossing(db: sqlite3.Connection, target: str, key: str | None) -> int:
    if key is None or is_slip(key):
        return 0
    return list_line.last_crossing(db, target, of_list=key == ANY_KEY)


def is_head(db: sqlite3.Connection, row: int, target: str, key: str) -> bool:
    """Whether no delivery is before this one in the queue of its order key, or in a crossing one."""
    head = read_head(db, target, key)
    if head is None:
        return not _last_crossing(db, target, key)
    return head.row == row and (is_slip(key) or not list_line.is_behind_others(db, row))


def read_without_key(db: sqlite3.Connection, target: str, now: float) -> list[int]:
    """Returns the deliveries that were planned before their target kept an order, the oldest first.

    A delayed one has no order, and a batch that was sent stays together.
    """
    return [row for (row,) in db.execute(_WITHOUT_KEY, {"target": target, "now": now})]


def add_keys(
    transaction: Transaction, rows: Sequence[int], find_key: Callable[[Mapping[str, str], bytes], str | None]
) -> None:
    """Gives these deliveries their order keys, and the due ones their positions. No lane may have them in memory."""
    db = transaction.db
    for row in transaction.read_deliveries(rows):
        key = find_key(row.values, row.content or b"")
        if key is None:
            continue
        head = read_head(db, row.target, key)
        db.execute("UPDATE delivery SET order_key = ? WHERE id = ?", (key, row.row))
        joined = db.execute(_JOIN_LINE, (row.row,))
        if joined.rowcount and head is not None:
            follower = max(head.row, row.row)
            db.execute("UPDATE delivery SET due = NULL WHERE id = ?", (follower,))
