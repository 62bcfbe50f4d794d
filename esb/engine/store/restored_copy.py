"""Marks a store that is a restored copy, and prepares its first start.

The copy is marked until that start, which gives it a new generation and pauses everything: the original may have sent
the same deliveries.
"""

import logging
import re
import sqlite3
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from esb.config.durable_write import fsync_file
from esb.engine.store.counter_guards import cast_doubt
from esb.engine.store.encryption.statements import opened
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.registry import count_rows_of
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.records import QUESTION_NOTES, StoredPause
from esb.engine.store.sqlite.machine_needs import file_system
from esb.engine.store.sqlite.open_checks import DATABASE_NAME
from esb.engine.store.sqlite.selects import select_value

log = logging.getLogger("esb.store")

RESTORE_ACTOR = "restore"
"""The actor of the pauses after a restore."""
UNTIL_RESUMED = ". Routes and targets are paused until you resume the bus"
"""Follows the reason of such a pause in the status."""
_HOME = "home"
"""The file that has the inode numbers of itself and of the store beside it."""
_LASTING = re.compile("ext[234]|xfs|btrfs|zfs|f2fs|tmpfs")
"""File systems on which a file keeps its inode number; on others it may change with each mount."""
_COPY = "copy"
_BUS = "bus"
_MARK = "INSERT OR IGNORE INTO pause (scope, name, reason, by) VALUES (?, '', ?, ?)"
_HOLD = """INSERT INTO pause (scope, name, reason, by) VALUES (?, ?, ?, ?) ON CONFLICT (scope, name) DO UPDATE SET
reason = excluded.reason, cause = '', until = NULL, by = excluded.by WHERE until IS NOT NULL"""


class CopyMark(Struct, frozen=True):
    """Describes a restored copy of a store: when it was `taken`, and what the original may have sent since.

    That is the waiting `deliveries`, and the `messages` that were not planned to the end. The original may also have
    used the `counters`.
    """

    taken: str
    deliveries: int
    messages: int
    counters: int = 0

    def __str__(self) -> str:
        planned = f", and {self.messages} messages are not planned completely" if self.messages else ""
        counters = f". {self.counters} counters wait until you set or confirm them" if self.counters else ""
        return (
            f"restored from a copy of {self.taken}: {self.deliveries} deliveries wait and may be repeated{planned}."
            f" Messages accepted later are not in the copy{counters}"
        )


def mark_copy(db: sqlite3.Connection, at: float) -> None:
    """Marks this file as a copy of that time, unless it is marked already."""
    db.execute(_MARK, (_COPY, datetime.fromtimestamp(at, UTC).isoformat(timespec="seconds"), RESTORE_ACTOR))


def read_copy_mark(db: sqlite3.Connection) -> CopyMark | None:
    """Returns the description of this store if it is a restored copy that was not started yet, else None."""
    found = select_value(db, "SELECT reason FROM pause WHERE scope = ?", (_COPY,))
    if found is None:
        return None
    waiting = f"SELECT {count_rows_of('d.message')} FROM delivery d WHERE state IN ('due', 'forwarded')"
    deliveries = db.execute(waiting).fetchone()[0]
    messages = db.execute("SELECT count(*) FROM message WHERE stage <> ''").fetchone()[0]
    counters = db.execute("SELECT count(*) FROM counter").fetchone()[0]
    return CopyMark(found, deliveries, messages, counters)


def read_restore_pauses(db: sqlite3.Connection) -> list[StoredPause]:
    """The pauses of a restore that nobody has ended. A copy that was not started yet has that of the whole bus."""
    mark = read_copy_mark(db)
    pauses = [pause for pause in read_pauses(db) if pause.by == RESTORE_ACTOR]
    return [replace(pause, scope=_BUS, reason=str(mark)) if pause.scope == _COPY else pause for pause in pauses]


def save_file_numbers(folder: Path) -> None:
    """Saves the inode numbers of the store's files, by which a copied folder is recognised."""
    file = folder / _HOME
    file.touch(mode=0o600)
    if file.read_text() != (inodes := _file_numbers(folder)):
        file.write_text(inodes)
        fsync_file(file)


def _mark_moved_copy(db: sqlite3.Connection, folder: Path) -> None:
    """Marks a store whose files were copied: they have other inode numbers.

    When it was copied while a bus ran on it, that bus went on, so this is a copy. After a clean end it has more likely
    moved to another disk, and goes on without a pause.
    """
    file = folder / _HOME
    if (
        not file.exists()
        or file.read_text() in ("", _file_numbers(folder))
        or not _LASTING.fullmatch(file_system(folder))
    ):
        return
    clean, seen = db.execute("SELECT clean, coalesce(seen, 0) FROM node").fetchone()
    if not clean:
        mark_copy(db, seen)
    elif read_copy_mark(db) is None:
        log.warning("the store was copied to %s after a normal stop: no other bus may run with the original", folder)


def _file_numbers(folder: Path) -> str:
    return f"{(folder / _HOME).stat().st_ino} {(folder / DATABASE_NAME).stat().st_ino}"


def start_copy(transaction: Transaction, folder: Path) -> None:
    """Prepares the first start of a copied store: gives it a new generation, pauses the whole bus and stops the
    counters.

    It changes nothing in any other store. The time is part of the generation, so that two restores of one backup
    differ.
    """
    _mark_moved_copy(transaction.db, folder)
    found = read_copy_mark(transaction.db)
    if found is None:
        return
    log.error("the store is %s", found)
    transaction.db.execute("UPDATE node SET generation = max(generation + 1, ?)", (int(transaction.now),))
    # The broker's deliveries of the time of the copy have had their outcome; no receipt for them reaches a copy.
    query = "UPDATE delivery SET state = 'due', due = ?, maybe_sent = 1, note = '' WHERE state = 'forwarded'"
    transaction.db.execute(query, (transaction.now,))
    forget_questions(transaction)
    transaction.db.execute("DELETE FROM pause WHERE scope = ?", (_COPY,))
    transaction.db.execute(_MARK, (_BUS, str(found), RESTORE_ACTOR))
    cast_doubt(transaction, f"they are from a copy of {found.taken}, and later numbers are not in it")
    log_action(transaction, OperatorAction(what="restore", actor="bus", why=str(found)), "store")


def forget_questions(transaction: Transaction) -> None:
    """Resets the `ask_first` state of all due deliveries, so that each waits and asks its target again. The delivery
    may have been sent since the last question.
    """
    query = f"UPDATE delivery SET note = '' WHERE state = 'due' AND {opened('note')} IN (?, ?)"
    transaction.db.execute(query, QUESTION_NOTES)


def pause_each(transaction: Transaction, things: Iterable[tuple[str, str]]) -> None:
    """Turns the pause of the whole bus into one for each (scope, name), so that a person can resume them one by one. A
    person's own pause without an end is left as it is."""
    found = select_value(transaction.db, "SELECT reason FROM pause WHERE scope = ?", (_BUS,))
    if found is None:
        return
    transaction.db.executemany(_HOLD, [(scope, name, found, RESTORE_ACTOR) for scope, name in things])
    transaction.db.execute("DELETE FROM pause WHERE scope = ?", (_BUS,))
