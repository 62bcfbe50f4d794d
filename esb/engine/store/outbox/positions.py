"""The positions of sources: for each partition the offset of the last message that is stored.

They are rows of the table `cursor`, written in the transaction of their messages.
"""

import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from esb.engine.store.outbox.idempotency.body_comparison import has_other_body
from esb.engine.store.outbox.rows import PendingWrite
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import SAVED_ELSEWHERE, Acceptance, Stored
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.uid_index import ROWS_OF_UIDS

_PREFIX = "position:"
_STORED = f"SELECT uid, id, state FROM message WHERE id IN {ROWS_OF_UIDS}"


def read_positions(db: sqlite3.Connection, source: str) -> dict[str, int]:
    """Returns the positions of a source, by partition."""
    values = cursor_table.read_all(db, source).items()
    return {name.removeprefix(_PREFIX): int(value) for name, value in values if name.startswith(_PREFIX)}


def highest(positions: Iterable[Mapping[str, int]]) -> dict[str, int]:
    """Returns the highest position of each partition among those of several stores."""
    pairs = [pair for of_store in positions for pair in of_store.items()]
    return dict(sorted(pairs))  # the last pair of a partition wins


def advance(transaction: Transaction, source: str, offsets: Mapping[str, int]) -> None:
    """Moves the positions of these partitions forwards, never backwards."""
    for partition, offset in offsets.items():
        if offset > _read_one(transaction.db, source, partition):
            cursor_table.save(transaction.db, source, _PREFIX + partition, b"%d" % offset)


def delete_positions(transaction: Transaction, source: str, partitions: Collection[str]) -> None:
    """Deletes the positions of these partitions."""
    cursor_table.delete(transaction.db, source, *(_PREFIX + partition for partition in partitions))


def save_positions(transaction: Transaction, pending_writes: Sequence[PendingWrite]) -> None:
    """Saves the offsets of the stored messages as the positions of their sources.

    A duplicate only moves a position forwards. A new message also moves it back, because its partition has begun again.
    """
    offsets: dict[tuple[str, str], int] = {}
    for pending_write in pending_writes:
        acceptance = pending_write.acceptance
        if acceptance is None or acceptance.position is None:
            continue
        position = acceptance.position
        if isinstance(pending_write.outcome, Stored) and position != SAVED_ELSEWHERE:
            name = (acceptance.source, position.partition)
            if name not in offsets:
                offsets[name] = _read_one(transaction.db, *name)
            offsets[name] = max(position.offset, offsets[name]) if pending_write.outcome.duplicate else position.offset
    for (source, partition), offset in offsets.items():
        cursor_table.save(transaction.db, source, _PREFIX + partition, b"%d" % offset)


def without_repeats(transaction: Transaction, pending_writes: Sequence[PendingWrite]) -> Sequence[PendingWrite]:
    """Returns the pending writes that are not stored already. The others get their outcome.

    A message with a position has no row in the ledger, and is recognised by its uid. Only messages up to the position
    are looked up. Any other repeat fails the insert, and `registration.resolve_known_uid` finds it.
    """
    saved: dict[tuple[str, str], int] = {}
    read_again: list[Acceptance] = []
    for pending_write in pending_writes:
        acceptance = pending_write.acceptance
        if acceptance is None or acceptance.position is None:
            continue
        if acceptance.key is not None:
            return pending_writes  # it may be refused, and with it the repeats behind it
        name = (acceptance.source, acceptance.position.partition)
        if name not in saved:
            saved[name] = _read_one(transaction.db, *name)
        if acceptance.position.offset <= saved[name]:
            read_again.append(acceptance)
    if not read_again:
        return pending_writes
    known = _find_under_former_uids(transaction.db, read_again)
    known |= find_stored(transaction.db, [acceptance.message.uid for acceptance in read_again])
    fresh: list[PendingWrite] = []
    for pending_write in pending_writes:
        if pending_write.acceptance is not None and pending_write.acceptance.message.uid in known:
            pending_write.outcome = known[pending_write.acceptance.message.uid]
        else:
            fresh.append(pending_write)
    return fresh


def _find_under_former_uids(db: sqlite3.Connection, read_again: Sequence[Acceptance]) -> dict[str, Stored]:
    """Finds duplicates among messages that a route's second or later source stored before 0.9 under other uids.

    Returns them by their present uids. They have the uids that only the first source gives now, so the body must be
    equal too.
    """
    seeded = {item.source_uid: item for item in read_again if item.source_uid != item.message.uid}
    found = {}
    for uid, first in find_stored(db, list(seeded)).items():
        acceptance = seeded[uid]
        if not has_other_body(db, acceptance.message.body, acceptance.payload, first):
            found[acceptance.message.uid] = first
    return found


def find_stored(db: sqlite3.Connection, uids: Sequence[str]) -> dict[str, Stored]:
    """Returns the messages with these uids that the store has, as duplicates."""
    rows = db.execute(_STORED, (msgspec.json.encode(uids),))
    return {uid: Stored(uid=uid, duplicate=True, state=state, message=row) for uid, row, state in rows}


def _read_one(db: sqlite3.Connection, source: str, partition: str) -> int:
    """Returns the saved position of a partition, or -1 if it has none."""
    return int(cursor_table.read(db, source, _PREFIX + partition) or -1)
