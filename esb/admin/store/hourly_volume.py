"""How many messages each route had in some hours, from the accounting."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection

_IS_ARRIVAL = "(entry = 'accepted' OR entry IN ('made route', 'made call', 'made tap', 'made event'))"
"""Parts, aggregates and replays are made of messages that were counted already."""
_COUNT = f"SELECT total(n) FROM account WHERE book = 'messages' AND name = ? AND hour = ? AND {_IS_ARRIVAL}"
_FIRST = "SELECT min(hour) FROM account WHERE book = 'messages' AND name = ?"


def read_volumes(db: sqlite3.Connection, routes: Collection[str], hours: Collection[int]) -> dict[str, dict[int, int]]:
    """The messages of each route by hour since the epoch. Hours before its first message are left out: they say
    nothing about its usual volume."""
    volumes = {}
    for route in routes:
        (first,) = db.execute(_FIRST, (route,)).fetchone()
        known = [hour for hour in hours if first is not None and hour >= first]
        volumes[route] = {hour: int(db.execute(_COUNT, (route, hour)).fetchone()[0]) for hour in known}
    return volumes
