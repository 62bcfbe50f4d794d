"""Admin queries on waiting work: deliveries that are due or in the broker, messages whose planning is not finished, and
the last responses of targets. Never writes."""

import sqlite3
from collections.abc import Sequence

from esb.admin.store import message_queries
from esb.engine.store.journeys import (
    MESSAGE,
    AttemptRow,
    DeliveryRow,
    MessageRow,
    delivery_id,
    list_deliveries,
    list_routes,
    message_row,
    read_attempts,
)
from esb.engine.store.outbox import ordering, turns
from esb.engine.store.outbox.facts import TURN_PREFIX
from esb.engine.store.parts.registry import rows_of
from esb.engine.store.sqlite.selects import select_value

_DUE = """SELECT id FROM delivery WHERE target = ?1 AND state = 'due' AND due IS NOT NULL UNION ALL
SELECT id FROM delivery WHERE target = ?1 AND line IS NOT NULL AND +state = 'due' AND due IS NULL"""
_PARKED_MESSAGES = """SELECT m.route, count(*) FROM (
    SELECT message, count(*) AS n FROM delivery INDEXED BY delivery_held
    WHERE state IN ('dead', 'parked') AND state = 'parked' GROUP BY message
) parked JOIN message m ON m.id = parked.message WHERE m.open = parked.n + (m.stage <> '') GROUP BY m.route"""


def open_deliveries(
    db: sqlite3.Connection,
    *,
    target: str | None = None,
    route: str | None = None,
    routes: Sequence[str] | None = None,
    limit: int = 100,
) -> list[DeliveryRow]:
    """Deliveries that are due or in the broker, the oldest first, each with its attempts."""
    found = [
        row
        for state in ("due", "forwarded")
        for row in list_deliveries(
            db, state=state, target=target, route=route, routes=routes, limit=limit, with_attempts=True
        )
    ]
    return sorted(found, key=lambda row: row.row)[:limit]


def unplanned_messages(
    db: sqlite3.Connection, *, route: str | None = None, routes: Sequence[str] | None = None, limit: int = 100
) -> list[MessageRow]:
    """Messages that have no deliveries yet, or not all, the oldest first."""
    terms = "m.stage <> '' AND m.route = coalesce(:route, m.route)"
    terms += "" if routes is None else f" AND {message_queries.IN_ROUTES}"
    given = {"route": route, "routes": list_routes(routes), "limit": limit}
    rows = db.execute(f"{MESSAGE} WHERE {terms} ORDER BY m.id LIMIT :limit", given)
    return [message_row(row) for row in rows.fetchall()]


def first_in_line(db: sqlite3.Connection, target: str, key: str) -> tuple[str, str] | None:
    """The id and the state of the delivery that an order key waits for."""
    row = db.execute(
        "SELECT m.uid, d.target, d.nr, d.round, d.state FROM delivery d JOIN message m ON m.id = d.message"
        " WHERE d.id = ?",
        (ordering.read_awaited(db, target, key),),
    ).fetchone()
    if row is None:
        return None
    *parts, state = row
    return delivery_id(*parts), state


def count_in_turn(db: sqlite3.Connection) -> list[tuple[str, int]]:
    """Counts the messages that wait behind an earlier one with the same `order_by` key, and returns each count with its
    route. They may be very many, so only the index is read.
    """
    return db.execute(
        "SELECT m.route, l.n FROM (SELECT max(seq) AS s, count(*) - count(DISTINCT key) AS n FROM turn GROUP BY line)"
        " AS l CROSS JOIN turn t ON t.seq = l.s CROSS JOIN message m ON m.id = t.message WHERE l.n > 0"
    ).fetchall()


def holder_of_turn(db: sqlite3.Connection, message: int) -> tuple[str, MessageRow] | None:
    """Finds the earlier message with the same `order_by` key, or the earlier list, that this one waits for. Returns its
    ID, and the message that is not finished: the same, or one that was made of it.
    """
    line = db.execute("SELECT line, key FROM turn WHERE message = ?", (message,)).fetchone()
    if line is None:
        return None
    first = turns.read_first(db, line)
    if first is None:
        return None
    row = first.row
    if first.stage.startswith(TURN_PREFIX):
        line_name, _ = line
        row = turns.find_earlier_list(db, line_name, row) or row
    busy = turns.find_busy(db, row, first.mode) or row
    holder, unfinished = (db.execute(f"{MESSAGE} WHERE m.id = ?", (number,)).fetchone() for number in (row, busy))
    return None if holder is None else (message_row(holder).uid, message_row(unfinished))


def retrying(db: sqlite3.Connection) -> dict[str, tuple[int, AttemptRow | None]]:
    """For each target: how many deliveries have failed and are retried, and the last attempt of the newest. It is
    left out if the target has since answered that it is occupied."""
    rows = db.execute(
        "SELECT target, n, (SELECT max(id) FROM delivery INDEXED BY delivery_tried"
        " WHERE state = 'due' AND attempts > 0 AND target = r.target) FROM retrying r WHERE n > 0"
    )
    return {target: (count, _last_failure(db, newest)) for target, count, newest in rows.fetchall()}


def _last_failure(db: sqlite3.Connection, row: int) -> AttemptRow | None:
    if select_value(db, "SELECT cause FROM delivery_facts WHERE id = ?", (row,)) == "occupied":
        return None
    return next(reversed(read_attempts(db, row)), None)


def count_parked_messages(db: sqlite3.Connection) -> dict[str, int]:
    """Counts for each route the messages that are open only because deliveries of them are parked."""
    return dict(db.execute(_PARKED_MESSAGES))


def list_held_links(db: sqlite3.Connection) -> list[tuple[str, str]]:
    """The pairs of a route and a target that have held deliveries which need a person."""
    return db.execute("SELECT DISTINCT route, target FROM held_group WHERE target <> '' AND NOT is_outdated").fetchall()


def count_due(db: sqlite3.Connection, target: str, now: float) -> tuple[int, int]:
    """Counts the waiting deliveries of a target that are due at this time, and those that are not."""
    query = f"""SELECT coalesce(sum(rows), 0), coalesce(sum(rows) FILTER (WHERE due <= ?2), 0)
    FROM (SELECT due, {rows_of("d.message")} AS rows FROM delivery d WHERE id IN ({_DUE}))"""
    waiting, due = db.execute(query, (target, now)).fetchone()
    return due, waiting - due
