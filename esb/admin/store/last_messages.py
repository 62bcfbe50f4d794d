"""The time of each route's last message."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from contextlib import closing

from msgspec import Struct

from esb.engine.store.outbox.accounting import HOUR_S, IS_PROBE, PROBED_MESSAGES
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
    for route, digits in newest.items():
        if route in found and float(digits) >= found[route].at:  # else later messages are pruned already
            found[route] = LastMessage(float(digits), True)
    return found


def _read_last_hour(db: sqlite3.Connection, route: str) -> float | None:
    probes = dict(db.execute(_PROBES, (route,)))
    with closing(db.execute(_HOURS, (route,))) as rows:
        return next((hour * HOUR_S for hour, count in rows if count > probes.get(hour, 0)), None)
