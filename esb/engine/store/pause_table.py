"""The table `pause`, and the pauses in the journal of actions."""

import asyncio
import logging
import sqlite3
from collections.abc import Iterable, Iterator
from itertools import islice

from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.records import StoredPause
from esb.engine.store.writer import Writer
from esb.message.causes import Cause

log = logging.getLogger("esb.store")


class SavedPauses:
    """Saves and clears the pauses that outlive a restart, and records each change in the journal of actions."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer

    def set_pause(
        self, scope: str, name: str, *, reason: str, until: float | None = None, by: str = "", cause: Cause = ""
    ) -> asyncio.Future[None]:
        """Queues a pause that outlives a restart."""

        def write(transaction: Transaction) -> None:
            transaction.db.execute(
                "INSERT OR REPLACE INTO pause (scope, name, reason, until, by, cause) VALUES (?, ?, ?, ?, ?, ?)",
                (scope, name, reason, until, by, cause),
            )
            log_action(transaction, OperatorAction(what="pause", actor=by, why=reason), f"{scope} {name}")

        return _log_failure(self._writer.enqueue_transaction(write))

    def clear_pause(self, scope: str, name: str, *, by: str = "") -> asyncio.Future[None]:
        """Queues the end of a pause."""

        def write(transaction: Transaction) -> None:
            transaction.db.execute("DELETE FROM pause WHERE scope = ? AND name = ?", (scope, name))
            log_action(transaction, OperatorAction(what="resume", actor=by), f"{scope} {name}")

        return _log_failure(self._writer.enqueue_transaction(write))


def _log_failure(future: asyncio.Future[None]) -> asyncio.Future[None]:
    """Logs the error of a write that no caller has to wait for."""

    def on_done(done: asyncio.Future[None]) -> None:
        if not done.cancelled() and done.exception() is not None:
            log.error("a pause could not be saved: %s", done.exception())

    future.add_done_callback(on_done)
    return future


def delete_route_pauses(transaction: Transaction, routes: Iterable[str]) -> None:
    """Deletes the pauses of removed routes. The journal gets no entry, because nothing is resumed."""
    transaction.db.executemany("DELETE FROM pause WHERE scope = 'route' AND name = ?", [(name,) for name in routes])


def read_pauses(db: sqlite3.Connection) -> list[StoredPause]:
    """The pauses that are in force, with their reasons."""
    query = "SELECT scope, name, reason, until, by, f.cause FROM pause JOIN pause_facts f USING (scope, name)"
    return [StoredPause(*row) for row in db.execute(f"{query} ORDER BY 1, 2")]


def read_pause_time(db: sqlite3.Connection, pause: StoredPause) -> float | None:
    """The time at which a pause was set; None if the journal no longer has it."""
    for at, what, name in _read_actions(db, pause.scope):
        if what == "pause" and name == pause.name:
            return at
    return None


def read_pause_starts(db: sqlite3.Connection, scope: str) -> dict[str, float]:
    """The time at which each pause of this scope was set, by name, as far as the journal has it."""
    wanted = {pause.name for pause in read_pauses(db) if pause.scope == scope}
    starts: dict[str, float] = {}
    if not wanted:
        return starts
    for at, what, name in _read_actions(db, scope):
        if what == "pause" and name in wanted:
            starts.setdefault(name, at)
        if len(starts) == len(wanted):
            break
    return starts


def _read_actions(db: sqlite3.Connection, scope: str) -> Iterator[tuple[float, str, str]]:
    """The time, "pause" or "resume", and the name of each such action, the newest first."""
    query = "SELECT at, what, object FROM action WHERE what IN ('pause', 'resume') ORDER BY rowid DESC"
    for at, what, subject in db.execute(query):
        kind, _, name = subject.partition(" ")
        if kind == scope:  # SQL cannot compare it in an encrypted store
            yield at, what, name


def past_pauses(
    db: sqlite3.Connection, limit: int = 2000, *, scope: str = "target"
) -> dict[str, list[tuple[float, float]]]:
    """The past pauses of each target or connection, in order, with begin and end. One still in force is left out."""
    rows = list(islice(_read_actions(db, scope), limit))
    begun: dict[str, float] = {}
    found: dict[str, list[tuple[float, float]]] = {}
    for at, what, name in reversed(rows):
        if what == "pause":
            begun.setdefault(name, at)
        elif name in begun:
            found.setdefault(name, []).append((begun.pop(name), at))
    return found
