"""The last unclean ends of the process, the routes and targets that are blamed for them, and their notices (R15).

The kernel's kill for lack of memory leaves the same traces as `kill -9`. So an end counts as a crash only if a fault
such as SIGSEGV was recorded, or if a message was in a step where a kill would hardly have met it.
"""

import sqlite3
from collections.abc import Collection, Sequence
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.notice_table import RECORDS_PREFIX
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES, MAX_UNEXPLAINED_CRASHES, NO_ROUTE

HISTORY_S: Final = 86_400.0
"""Seconds for which an end counts against a route or a target."""
MAX_KILLS: Final = 10
KILLS_WITHIN_S: Final = 3600.0
"""So many unclean ends within this time are a problem, also with no message to blame."""

_HISTORY_OWNER: Final = "unclean ends"
_NOTICE_PREFIX: Final = "crash-"


class Suspect(Struct, frozen=True, kw_only=True):
    """A route that had a message in a step, or a target that had a delivery, when the process ended."""

    scope: Literal["route", "target"]
    name: int | str
    """The name of a target, or the `mark_route` of a route."""
    blamed: frozenset[str] = frozenset()
    """The messages or deliveries that have probably caused the end."""
    is_receiving: bool = False
    """The message was not stored yet, so its sender can bring it again in another form."""


class UncleanEnd(Struct, frozen=True):
    """A run that did not end cleanly. `at` is the time of the next start."""

    at: float
    suspects: Sequence[Suspect]


class CrashNotice(Struct, frozen=True, kw_only=True):
    """The crashes of one route, or of none, that nobody has acknowledged."""

    route: int
    """Its `mark_route`."""
    crashes: int = 0
    refusals: int = 0
    """How often a message was refused because of its crashes."""
    at: float = 0.0

    @property
    def name(self) -> str:
        """The name for `esb resume notice`. It is the same in all workers and nodes."""
        return f"{_NOTICE_PREFIX}{self.route:08x}"


def save_end(transaction: Transaction, suspects: Sequence[Suspect], routes: Collection[int]) -> None:
    """Adds an unclean end to the history, and to the notices of the `routes` for which it is a crash."""
    now = transaction.now
    ends = [*_read_history(transaction.db, now), UncleanEnd(now, suspects)]
    _save_history(transaction, ends[-MAX_UNEXPLAINED_CRASHES:])
    for route in routes:
        _add_to_notice(transaction, route, crashes=1)
    recent = sum(end.at > now - KILLS_WITHIN_S for end in ends)
    if not routes and recent >= MAX_KILLS:
        _add_to_notice(transaction, NO_ROUTE, crashes=MAX_KILLS if recent == MAX_KILLS else 1)


def save_refusal(transaction: Transaction, route: int) -> None:
    """Adds a message that was refused because of its crashes to the notice of its route."""
    _add_to_notice(transaction, route, refusals=1)


def find_culprits(db: sqlite3.Connection, now: float) -> dict[tuple[str, int | str], int]:
    """Returns the routes and targets that keep crashing the process, by scope and name, with their crashes."""
    ends = _read_history(db, now)
    suspects = ends[-1].suspects if ends else ()
    series = {(one.scope, one.name): _list_series(ends, one) for one in suspects}
    return {part: len(found) for part, found in series.items() if _keeps_crashing(found)}


def forget_culprit(transaction: Transaction, scope: str, name: int | str) -> None:
    """Forgets the crashes of a route or target that is paused for them, so that its resume ends the problem.

    A notice stays if it reports a refused message.
    """
    ends = [
        replace(end, suspects=[one for one in end.suspects if (one.scope, one.name) != (scope, name)])
        for end in _read_history(transaction.db, transaction.now)
    ]
    _save_history(transaction, ends)
    for notice in read_crash_notices(transaction.db):
        if notice.route == name and not notice.refusals:
            cursor_table.delete_all(transaction.db, RECORDS_PREFIX + notice.name)


def read_crash_notices(db: sqlite3.Connection) -> list[CrashNotice]:
    """Returns the notices of crashes that nobody has acknowledged."""
    values = cursor_table.read_unnamed(db, RECORDS_PREFIX + _NOTICE_PREFIX).values()
    return [msgspec.json.decode(value, type=CrashNotice) for value in values]


def _list_series(ends: Sequence[UncleanEnd], suspect: Suspect) -> list[Suspect]:
    """Returns a route or target as the suspect of the last ends in a row, the newest first.

    An end for which another one is blamed does not interrupt the series.
    """
    series = []
    for end in reversed(ends):
        same = [one for one in end.suspects if (one.scope, one.name) == (suspect.scope, suspect.name)]
        if not same and not any(one.blamed for one in end.suspects):
            break
        series += same
    return series


def _keeps_crashing(series: Sequence[Suspect]) -> bool:
    """Whether different messages have caused the crashes of a series, so that setting one aside does not help."""
    known: set[str] = set()
    different = 0
    for suspect in series[: MAX_CRASHES * MAX_CRASHES]:
        if suspect.blamed and known.isdisjoint(suspect.blamed):
            known |= suspect.blamed
            different += 1
    return different >= MAX_CRASHES or sum(one.is_receiving for one in series) >= MAX_UNEXPLAINED_CRASHES


def _add_to_notice(transaction: Transaction, route: int, *, crashes: int = 0, refusals: int = 0) -> None:
    notices = {notice.route: notice for notice in read_crash_notices(transaction.db)}
    old = notices.get(route, CrashNotice(route=route))
    new = replace(old, crashes=old.crashes + crashes, refusals=old.refusals + refusals, at=transaction.now)
    cursor_table.save(transaction.db, RECORDS_PREFIX + new.name, "", msgspec.json.encode(new))


def _read_history(db: sqlite3.Connection, now: float) -> list[UncleanEnd]:
    ends = msgspec.json.decode(cursor_table.read(db, _HISTORY_OWNER) or b"[]", type=list[UncleanEnd])
    return [end for end in ends if end.at > now - HISTORY_S]


def _save_history(transaction: Transaction, ends: Sequence[UncleanEnd]) -> None:
    cursor_table.save(transaction.db, _HISTORY_OWNER, "", msgspec.json.encode(ends))
