"""The recent activity of one route or target. Never writes."""

from __future__ import annotations

import sqlite3
from typing import Final

from esb.engine.store.journeys import AttemptRow, delivery_id
from esb.engine.store.outbox.rows import unpack_values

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
CROSS JOIN attempt a ON a.delivery = d.id WHERE d.target = :target ORDER BY a.at DESC, d.id DESC LIMIT :limit"""


def read_hours(db: sqlite3.Connection, book: str, name: str, first_hour: int) -> dict[int, dict[str, int]]:
    """The accounting entries of each hour that has any."""
    hours: dict[int, dict[str, int]] = {}
    rows = db.execute(
        "SELECT hour, entry, n FROM account WHERE book = ? AND name = ? AND hour >= ?", (book, name, first_hour)
    )
    for hour, entry, n in rows:
        hours.setdefault(hour, {})[entry] = n
    return hours


def read_failed_attempts(db: sqlite3.Connection, target: str, limit: int) -> list[tuple[str, AttemptRow]]:
    """Recent failed attempts with the id of their delivery, the newest first."""
    rows = db.execute(_FAILED, {"target": target, "limit": limit}).fetchall()
    return [
        (
            delivery_id(uid, target, nr, round),
            AttemptRow(n=n, at=at, node=node, kind=kind, code=code, place=place, params=unpack_values(params), ms=ms),
        )
        for uid, nr, round, n, at, node, kind, code, place, params, ms in rows
    ]
