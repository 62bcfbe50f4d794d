"""The recent activity of routes and targets. Never writes."""

import sqlite3
from collections.abc import Collection
from contextlib import closing
from typing import Final

from msgspec import Struct

from esb.admin.store.message_queries import nest_counts
from esb.engine.store.journeys import AttemptRow, delivery_id
from esb.engine.store.outbox.accounting import HOUR_S, IS_PROBE, PROBED_MESSAGES
from esb.engine.store.outbox.rows import unpack_values
from esb.engine.store.outbox.unsaved_counts import LAST_REQUEST
from esb.engine.store.parts.registry import count_rows_of
from esb.engine.store.sqlite.cursor_table import read_unnamed
from esb.engine.store.sqlite.selects import select_rows

MAX_SEARCHED_ROWS = 2000
"""The newest messages that are searched. An index by route would slow down every commit."""
FIRST_SEARCHED_ROWS = 50
"""The rows that are searched first. They are enough when every route has a message among them."""

_NEWEST = f"""SELECT route, max(id), accepted_at FROM (
SELECT id, route, accepted_at, {IS_PROBE} AS is_probe FROM message ORDER BY id DESC LIMIT ?
) WHERE NOT is_probe GROUP BY route"""
_LAST_HOURS = f"""SELECT name, {HOUR_S} * (SELECT hour FROM account a WHERE book = 'messages' AND a.name = t.name
AND (entry = 'accepted' OR entry LIKE 'made %') AND n > 0 AND hour > 0 ORDER BY hour DESC LIMIT 1) AS at
FROM account_total t WHERE book = 'messages' GROUP BY name"""
_PROBED_ROUTES = f"""SELECT route FROM message WHERE {IS_PROBE}
UNION ALL SELECT name FROM account_total WHERE book = '{PROBED_MESSAGES}'"""
_PROBES = f"""SELECT CAST(accepted_at / {HOUR_S} AS INTEGER), count(*) FROM message
WHERE {IS_PROBE} AND route = ? GROUP BY 1"""
_HOURS = f"""SELECT hour, sum(n) - (
    SELECT total(n) FROM account p WHERE p.book = '{PROBED_MESSAGES}' AND p.name = a.name AND p.hour = a.hour
) FROM account a WHERE book = 'messages' AND name = ? AND hour > 0 AND (entry = 'accepted' OR entry LIKE 'made %')
GROUP BY hour ORDER BY hour DESC"""

_PARKED: Final = """FROM delivery d INDEXED BY delivery_held CROSS JOIN message m ON m.id = d.message
WHERE d.state IN ('dead', 'parked') AND d.state = 'parked'"""
_PARKED_ROWS: Final = frozendict(
    deliveries=f"SELECT m.id, m.accepted_at {_PARKED} AND d.target = ?",
    messages=f"SELECT DISTINCT m.id, m.accepted_at {_PARKED} AND m.route = ? AND m.state = 'open'",
)

SEARCHED_ATTEMPTS: Final = 5000
"""Attempts have no index by target or time, so only the attempts of the newest deliveries are searched."""
SEARCHED_RETRIES: Final = 200
"""Deliveries that wait for a retry whose attempts are searched too, at each end of the backlog."""

_RETRIES = f"""SELECT id FROM (SELECT id FROM delivery INDEXED BY delivery_tried
WHERE state = 'due' AND attempts > 0 AND target = :target ORDER BY id %s LIMIT {SEARCHED_RETRIES})"""
_FAILED = f"""SELECT m.uid, d.nr, d.round, a.n, a.at, a.node, a.class, a.code, a.place, a.params, a.ms FROM (
SELECT delivery AS id FROM (SELECT delivery FROM attempt ORDER BY delivery DESC LIMIT {SEARCHED_ATTEMPTS})
UNION {_RETRIES % "ASC"} UNION {_RETRIES % "DESC"}) chosen
CROSS JOIN delivery d ON d.id = chosen.id CROSS JOIN message m ON m.id = d.message
CROSS JOIN attempt a ON a.delivery = d.id WHERE d.target = :target AND (NOT :retried OR d.state = 'due')
ORDER BY a.at DESC, d.id DESC LIMIT :limit"""


class LastMessage(Struct, frozen=True):
    """The time of a message. Without `is_exact` it is the beginning of the hour or day that the accounting has."""

    at: float
    is_exact: bool


def read_last_messages(
    db: sqlite3.Connection, routes: Collection[str], max_rows: int = MAX_SEARCHED_ROWS
) -> dict[str, LastMessage]:
    """The last message of each of these routes that ever had one. Probe messages are left out."""
    hours: dict[str, float | None] = dict(select_rows(db, "name, at", _LAST_HOURS))
    hours.update({route: _read_last_hour(db, route) for (route,) in set(db.execute(_PROBED_ROUTES))})
    found = {route: LastMessage(at, False) for route in routes if (at := hours.get(route)) is not None}
    newest = dict(select_rows(db, "route, quote(accepted_at)", _NEWEST, (min(FIRST_SEARCHED_ROWS, max_rows),)))
    if found.keys() - newest.keys():
        newest = dict(select_rows(db, "route, quote(accepted_at)", _NEWEST, (max_rows,)))
    unstored = [(owner.removeprefix(LAST_REQUEST), at) for owner, at in read_unnamed(db, LAST_REQUEST).items()]
    for route, digits in (*newest.items(), *unstored):
        if route in found and float(digits) >= found[route].at:  # else later messages are pruned already
            found[route] = LastMessage(float(digits), True)
    return found


def _read_last_hour(db: sqlite3.Connection, route: str) -> float | None:
    probes = dict(db.execute(_PROBES, (route,)))
    with closing(db.execute(_HOURS, (route,))) as rows:
        return next((hour * HOUR_S for hour, count in rows if count > probes.get(hour, 0)), None)


def read_hours(db: sqlite3.Connection, book: str, name: str, first_hour: int) -> dict[int, dict[str, int]]:
    """The accounting entries of each hour that has any."""
    query = "SELECT hour, entry, n FROM account WHERE book = ? AND name = ? AND hour >= ?"
    return nest_counts(db.execute(query, (book, name, first_hour)))


def count_parked_by_hour(db: sqlite3.Connection, book: str, name: str) -> dict[int, int]:
    """Counts a target's parked deliveries, or a route's open messages that have one, by the hour of their acceptance.
    The accounting has no entry for them, because they have not ended.
    """
    hour = f"CAST(accepted_at / {HOUR_S} AS INTEGER)"
    query = f"SELECT {hour}, {count_rows_of('parked.id')} FROM ({_PARKED_ROWS[book]}) parked GROUP BY 1"
    return dict(db.execute(query, (name,)))


def read_failed_attempts(
    db: sqlite3.Connection, target: str, limit: int, retried: bool = False
) -> list[tuple[str, AttemptRow]]:
    """Recent failed attempts with the id of their delivery, the newest first. With `retried` only those of deliveries
    that wait for another attempt."""
    rows = db.execute(_FAILED, {"target": target, "limit": limit, "retried": retried}).fetchall()
    return [
        (
            delivery_id(uid, target, nr, round),
            AttemptRow(n=n, at=at, node=node, kind=kind, code=code, place=place, params=unpack_values(params), ms=ms),
        )
        for uid, nr, round, n, at, node, kind, code, place, params, ms in rows
    ]
