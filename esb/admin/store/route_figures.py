"""The counts of each route from the accounting, and its oldest open message. No cost grows with the backlog."""

import json
import sqlite3
from collections.abc import Collection, Iterator
from contextlib import closing

from msgspec import Struct

from esb.admin.store.message_queries import QUEUE_STATES, nest_counts
from esb.engine.store.outbox.accounting import (
    CLOSED_STATES,
    EVIDENCE_BOOK,
    HOUR_S,
    IS_PROBE,
    KIND_ENTRIES,
    PROBED_MESSAGES,
    hour_of,
)
from esb.engine.store.outbox.repairs import REPAIRS_BOOK
from esb.engine.store.outbox.unsaved_counts import UNSAVED_BOOK
from esb.engine.store.reader import as_of_one_moment
from esb.engine.store.sqlite.selects import select_rows

_IS_ARRIVAL = "(entry = 'accepted' OR entry IN ('made route', 'made call', 'made tap', 'made event'))"
"""Parts, aggregates and replays are made of messages that were counted already."""
_COUNT = f"SELECT total(n) FROM account WHERE book = 'messages' AND name = ? AND hour = ? AND {_IS_ARRIVAL}"
_FIRST = "SELECT min(hour) FROM account WHERE book = 'messages' AND name = ?"

MAX_SEARCHED_ROWS = 500
"""The rows that are searched at the head of each queue. An index by route would slow down every commit."""

_ARRIVALS = tuple(KIND_ENTRIES.values())
_TOTALS = f"SELECT name, sum(n) AS n FROM account_total WHERE book = 'messages' AND entry IN {_ARRIVALS} GROUP BY name"
_ACCEPTED = f"""SELECT name, (SELECT coalesce(sum(n), 0) FROM account a
WHERE (a.book, a.name, a.entry) = (t.book, t.name, t.entry) AND hour >= :hour) AS n FROM account_total t
WHERE book = 'messages' AND entry IN {_ARRIVALS} AND name IN (SELECT value FROM json_each(:routes))"""
_LEFT_OUT = f"""SELECT route, count(*) FROM message WHERE {IS_PROBE} AND accepted_at >= :hour * {HOUR_S} GROUP BY 1
UNION ALL SELECT name, sum(n) FROM account WHERE book = '{PROBED_MESSAGES}' AND hour >= :hour GROUP BY 1
UNION ALL SELECT name, sum(n) FROM account WHERE book = '{EVIDENCE_BOOK}' AND entry = 'done' AND hour >= :hour
GROUP BY 1"""
_COUNT_OPEN = f"sum(iif(entry IN {_ARRIVALS}, n, iif(entry IN {CLOSED_STATES}, -n, 0)))"
_OPEN = f"SELECT name, {_COUNT_OPEN} AS open FROM account_total WHERE book = 'messages' GROUP BY name HAVING open > 0"
_OPEN_BY_HOUR = f"""SELECT hour, {_COUNT_OPEN} FROM account WHERE book = 'messages' AND name = ?
GROUP BY hour ORDER BY hour DESC"""
_OF_QUEUE = """SELECT m.route, min(m.accepted_at) FROM (SELECT message FROM delivery WHERE target = ? AND {} LIMIT ?) d
CROSS JOIN message m ON m.id = d.message GROUP BY 1"""
_QUEUES = (
    "state = 'due' AND due IS NOT NULL ORDER BY due, id",
    "state = 'due' AND attempts > 0 ORDER BY id",
    "state = 'forwarded' ORDER BY id",
)
_UNPLANNED = """SELECT route, min(accepted_at) FROM (
SELECT route, accepted_at FROM message WHERE stage <> '' ORDER BY id LIMIT ?) GROUP BY 1"""
_PARKED = """SELECT route, (SELECT min(accepted_at) FROM held WHERE (state, route, target, fingerprint) =
(g.state, g.route, g.target, g.fingerprint) AND is_outdated = g.is_outdated) FROM held_group g WHERE state = 'parked'"""
_REPAIR_COUNTS = f"SELECT name, entry, sum(n) FROM account WHERE book = '{REPAIRS_BOOK}' GROUP BY 1, 2 ORDER BY 1, 2"
_UNSAVED_COUNT = f"""SELECT coalesce(sum(n), 0) FROM account WHERE book = '{UNSAVED_BOOK}'
AND name = coalesce(?, name) AND entry = coalesce(?, entry)
AND hour >= coalesce(?, hour) AND hour <= coalesce(?, hour)"""


def read_volumes(db: sqlite3.Connection, routes: Collection[str], hours: Collection[int]) -> dict[str, dict[int, int]]:
    """The messages of each route by hour since the epoch. Hours before its first message are left out: they say
    nothing about its usual volume."""
    volumes = {}
    for route in routes:
        (first,) = db.execute(_FIRST, (route,)).fetchone()
        known = [hour for hour in hours if first is not None and hour >= first]
        volumes[route] = {hour: int(db.execute(_COUNT, (route, hour)).fetchone()[0]) for hour in known}
    return volumes


class OldestOpen(Struct, frozen=True):
    """The time at which the oldest open message of a route was accepted.

    Without `is_exact` it is the beginning of its hour or day in the accounting.
    """

    at: float
    is_exact: bool


class AcceptedCounter:
    """Counts the recent messages of each route of one store. The total of a route grows with each message, so that its
    hours are added up again only when that has changed. For one thread."""

    def __init__(self) -> None:
        self._hour = 0
        self._totals: dict[str, int] = {}
        self._counts: dict[str, int] = {}

    def count(self, db: sqlite3.Connection, hour: int) -> dict[str, int]:
        """The messages of each route in this hour and later. Probe messages and evidence are left out."""
        with as_of_one_moment(db):  # totals, hours and probes must agree
            self._update(db, hour)
            counts = dict(self._counts)
            for name, n in db.execute(_LEFT_OUT, {"hour": hour}):
                counts[name] = counts.get(name, 0) - n
        return counts

    def _update(self, db: sqlite3.Connection, hour: int) -> None:
        totals: dict[str, int] = dict(select_rows(db, "name, n", _TOTALS))
        changed = {name: 0 for name, n in totals.items() if hour != self._hour or n != self._totals.get(name)}
        for name, n in select_rows(db, "name, n", _ACCEPTED, {"hour": hour, "routes": json.dumps(list(changed))}):
            changed[name] += n
        self._hour, self._totals, self._counts = hour, totals, self._counts | changed


def read_oldest_open(db: sqlite3.Connection, max_rows: int = MAX_SEARCHED_ROWS) -> dict[str, OldestOpen]:
    """The oldest open message of each route that has one."""
    hours = {route: _find_first_open_hour(db, route, count) for route, count in db.execute(_OPEN).fetchall()}
    found = {route: OldestOpen(hour * HOUR_S, False) for route, hour in hours.items()}
    for route, at in sorted(_search_queues(db, max_rows) if hours else (), reverse=True):
        if hours.get(route) == at // HOUR_S:
            found[route] = OldestOpen(at, True)
    return found


def _find_first_open_hour(db: sqlite3.Connection, route: str, missing: int) -> int:
    """Goes back through the accounting until all open messages of the route are found."""
    with closing(db.execute(_OPEN_BY_HOUR, (route,))) as rows:
        first = 0
        for hour, count in rows:
            first, missing = hour, missing - count
            if missing <= 0:
                break
    return first


def _search_queues(db: sqlite3.Connection, max_rows: int) -> Iterator[tuple[str, float]]:
    yield from db.execute(_UNPLANNED, (max_rows,)).fetchall()
    yield from db.execute(_PARKED).fetchall()
    for (target,) in db.execute("SELECT target FROM waiting WHERE rows > 0").fetchall():
        for queue in _QUEUES:
            yield from db.execute(_OF_QUEUE.format(queue), (target, max_rows)).fetchall()


def count_by_queue(db: sqlite3.Connection) -> dict[str, int]:
    """The number of dead, parked and quarantined items."""
    counts = dict(db.execute("SELECT state, sum(n) FROM held_group GROUP BY 1"))
    return {queue: sum(counts.get(state, 0) for state in set(states)) for queue, states in QUEUE_STATES.items()}


def read_repair_counts(db: sqlite3.Connection) -> dict[str, dict[str, int]]:
    """How often each field was repaired, by route."""
    return nest_counts(db.execute(_REPAIR_COUNTS))


def read_unsaved_count(
    db: sqlite3.Connection, route: str | None, target: str | None, since: float | None, until: float | None
) -> int:
    """Counts the deliveries of a period that the store has not kept (`keep = "undelivered"`), so that they cannot be
    replayed. The period is widened to whole hours. An argument that is None selects all.
    """
    hours = [None if at is None else hour_of(at) for at in (since, until)]
    count: int = db.execute(_UNSAVED_COUNT, (route, target, *hours)).fetchone()[0]
    return count
