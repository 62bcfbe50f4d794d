"""Takes over the parts of many rows that releases up to 1.0 have stored.

Such a part counts as one message, has no reserved numbers, and gave its rows other delivery IDs. Some of its rows may
have left a delivery. Its rows keep those IDs, and are counted when it is divided.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from esb.engine.store.outbox.accounting import HOUR_S, KIND_ENTRIES, PRUNED_PREFIX, WAITING_STATES
from esb.engine.store.outbox.rows import END_SEVERITY, HELD_STATES, STATE_BY_SEVERITY, pack, read_params
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts import registry
from esb.engine.store.parts.stored_part import Cells, Piece, StoredPart
from esb.engine.store.sqlite.selects import select_containing
from esb.message.csv.joined_rows import DeliveryRows, read_part_rows
from esb.message.ids import NumberedUids

_SPLIT_ROWS: Final = "FROM message WHERE made IN ('part', 'replay')"
_COUNTED_APART: Final = """SELECT book, name, hour, entry, n FROM account
WHERE book IN ('joined messages', 'joined deliveries') AND entry <> 'accepted'"""
_UNFINISHED: Final = f"""SELECT id FROM joined CROSS JOIN message m ON m.id = joined.message
WHERE m.open > 0 OR m.state IN {HELD_STATES} ORDER BY id"""


def take_over(transaction: Transaction) -> list[int]:
    """Lists the older parts in the table `joined`, once. Returns those that wait or are held: the caller divides them
    before a lane begins.

    The finished rows that these releases counted in books of their own go into the accounting as pruned ones.
    """
    db = transaction.db
    if not db.execute("UPDATE node SET has_older_parts = 0 WHERE has_older_parts").rowcount:
        return []
    found = select_containing(db, "trace", _SPLIT_ROWS, {}, b"rows")
    registry.insert(db, [(row, 1, row, "") for row, trace in found if read_part_rows(trace)])
    entries = transaction.entries
    for book, name, hour, state, count in db.execute(_COUNTED_APART).fetchall():
        if book == "joined deliveries":
            for entry in ("planned", "delivered", PRUNED_PREFIX + "delivered"):
                entries.add_delivery(name, hour * HOUR_S, entry, count)
        elif state not in HELD_STATES:
            for entry in (KIND_ENTRIES["part"], state, PRUNED_PREFIX + state):
                entries.add_message(name, hour * HOUR_S, entry, count)
    return [row for (row,) in db.execute(_UNFINISHED).fetchall()]


def cut_all(transaction: Transaction, part: StoredPart) -> list[Piece]:
    """Returns a piece for each row that a delivery of an older part still has, and counts the pieces in its place."""
    positions = [
        at
        for at in range(len(part.indexes))
        if not part.deliveries or any(at in it.positions for it in part.deliveries)
    ]
    pieces = [_cut(transaction, part, at, is_first=at == positions[0]) for at in positions]
    if pieces:
        _count(transaction, part, pieces)
    return pieces


def _cut(transaction: Transaction, part: StoredPart, at: int, *, is_first: bool) -> Piece:
    """Returns the piece of one row, with new numbers. The first one takes the place of the part."""
    piece = part.cut(range(at, at + 1), transaction.numbers)
    index = part.indexes[at]
    message = {
        **piece.message,
        **_state_of(piece),
        "id": part.cells["id"] if is_first else transaction.numbers.next_message(),
        "uid": part.cells["uid"] if is_first else NumberedUids(part.cells["uid"], "piece").uid(index),
    }
    originals = {item.cells["id"]: item for item in part.deliveries}
    numbers = {old: old if is_first else transaction.numbers.next_delivery() for old, _ in piece.deliveries}
    left = tuple(item.cells["target"] for item in part.deliveries if at in item.rows.left)
    deliveries = []
    for old, cells in piece.deliveries:
        params = read_params(cells["params"])
        name = DeliveryRows(originals[old].rows.whole, [index], round=cells["round"])
        if left:  # another message has the row for these targets
            name = replace(name, part_row=part.cells["id"], others=left)
        own = {
            "id": numbers[old],
            "message": message["id"],
            "seq": originals[old].cells["seq"],
            "params": pack(replace(params, values=name.added_to(params.values))),
        }
        if cells["state"] == "forwarded":  # the receipt of the part would name only the first piece
            own |= {"state": "due", "maybe_sent": 1, "due": transaction.now if cells["line"] is None else None}
        deliveries.append((old, cells | own))
    sent = [{**cells, "delivery": numbers[cells["delivery"]]} for cells in piece.sent]
    return replace(piece, message=message, deliveries=deliveries, sent=sent)


def _state_of(piece: Piece) -> Cells:
    """Returns the cells with the state of a row, which follows from the deliveries that it has not left."""
    message = piece.message
    states = [cells["state"] for _, cells in piece.deliveries]
    if message["fingerprint"] is not None or message["stage"] or not states:
        return {}
    waiting = sum(state in WAITING_STATES for state in states)
    worst = max((END_SEVERITY.get(state, 0) for state in states), default=0)
    if waiting:
        return {"open": waiting, "worst": worst}
    closed_at = message["closed_at"] or max(cells["ended_at"] for _, cells in piece.deliveries)
    return {"open": 0, "worst": worst, "state": STATE_BY_SEVERITY[worst], "closed_at": closed_at}


def _count(transaction: Transaction, part: StoredPart, pieces: Sequence[Piece]) -> None:
    """Counts the pieces in place of their part. `take_over` has counted the finished rows as pruned."""
    entries = transaction.entries
    route = part.cells["route"]
    accepted_at = part.cells["accepted_at"]
    messages = Counter(piece.message["state"] for piece in pieces)
    messages[part.cells["state"]] -= 1
    for state, count in messages.items():
        if state == part.cells["state"] and state not in ("open", *HELD_STATES):
            entries.add_message(route, accepted_at, PRUNED_PREFIX + state, -count)
            continue
        entries.add_message(route, accepted_at, KIND_ENTRIES[part.cells["made"]], count)
        if state != "open":
            entries.add_message(route, accepted_at, state, count)
    for item in part.deliveries:
        target = item.cells["target"]
        state = item.cells["state"]
        sizes = [cells["size"] for piece in pieces for old, cells in piece.deliveries if old == item.cells["id"]]
        count = len(sizes) - 1
        if state == "delivered":
            entries.add_delivery(target, accepted_at, PRUNED_PREFIX + state, -count)
            continue
        entries.add_delivery(target, accepted_at, "planned", count)
        if state in WAITING_STATES:
            entries.add_waiting(target, count, sum(sizes) - item.cells["size"])
        else:
            entries.add_delivery(target, accepted_at, state, count)
