"""Waiting deliveries that another configuration may have planned, and the conflicts of their new outputs."""

import json
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal

from msgspec import Struct

from esb.admin.repair.later_messages import find_newer
from esb.admin.store.message_queries import find_delivery
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.journal_chain import OperatorAction, log_action
from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox import ordering, transitions
from esb.engine.store.outbox.facts import IS_NOT_IN_TURN, IS_TO_RECIPIENT, is_slip
from esb.engine.store.outbox.newer_values import NewerValues, Planned
from esb.engine.store.outbox.reentry import UNSENT, ReplacementContent
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.registry import require_deliveries_alone, rows_of
from esb.engine.store.staged import inherited, topic_events
from esb.groups import group_pairs
from esb.message.topic_names import topic_matches

SCANNED_ROWS: Final = 20_000
"""Waiting deliveries that one query reads."""

Conflict = Literal["unclear", "overtaken", "blocked"]
"""unclear: it is on a routing slip. overtaken: a later message of its new order key or record is ahead.
blocked: the first delivery of its order key is dead, and its replay would reach the new target later."""

_WAITING = """SELECT id FROM (
SELECT id FROM delivery INDEXED BY delivery_due WHERE target = :target AND state = 'due' AND due IS NOT NULL
UNION ALL SELECT id FROM delivery INDEXED BY delivery_line
WHERE target = :target AND line IS NOT NULL AND state = 'due' AND due IS NULL
UNION ALL SELECT id FROM delivery INDEXED BY delivery_forwarded WHERE target = :target AND state = 'forwarded'
UNION ALL SELECT id FROM delivery INDEXED BY delivery_held
WHERE target = :target AND state IN ('dead', 'parked') AND state = 'parked'
) WHERE id > :after ORDER BY +id LIMIT :limit"""
_CANDIDATES = f"""SELECT d.id, m.uid, d.nr, d.round, d.state, {UNSENT}, d.edited, d.size + coalesce(b.size, 0), m.route,
{inherited.CONFIG_HASH} AS table_hash, d.order_key FROM delivery d JOIN message m ON m.id = d.message
LEFT JOIN body b ON b.id = m.body
WHERE d.id IN (SELECT value FROM json_each(:rows)) AND d.{IS_TO_RECIPIENT} AND (d.edited IS NOT NULL
OR m.accepted_at < :started OR {inherited.CONFIG_HASH} NOT IN (SELECT value FROM json_each(:current))
OR EXISTS (SELECT 1 FROM delivery s WHERE s.message = d.message AND s.state = 'superseded'))
ORDER BY d.id LIMIT :limit"""
_LATEST = """SELECT target, order_key, max(message) FROM delivery WHERE message > ? AND state <> 'superseded'
AND order_key IN (SELECT value FROM json_each(?)) GROUP BY 1, 2"""
_WAITING_CELLS = "SELECT message, target, order_key FROM delivery WHERE id = ?"
_UNSENT_ROW = f"SELECT id FROM delivery WHERE id = ? AND {UNSENT}"
_UNFINISHED = f"""SELECT route, finding, total, uid FROM (
SELECT route, finding, uid, sum(rows) OVER alike AS total, row_number() OVER alike AS position FROM (
SELECT uid, route, {inherited.CONFIG_HASH} AS config_hash, iif({IS_NOT_IN_TURN}, 'unfinished', 'in_turn') AS finding,
1 AS rows FROM message m INDEXED BY message_staged WHERE stage <> '' AND state = 'open'
UNION SELECT m.uid, s.route, s.table_hash, 'unfinished', {rows_of("m.id")} FROM state s
CROSS JOIN item i ON i.round = s.round AND i.step = s.step CROSS JOIN message m ON m.id = i.message WHERE s.held > 0
) WHERE config_hash NOT IN (SELECT value FROM json_each(?)) WINDOW alike AS (PARTITION BY route, finding)
) WHERE position <= ?"""
_UNREAD = f"""SELECT :route, 'unread', count(*) OVER (), m.uid FROM event e CROSS JOIN message m ON m.id = e.message
WHERE e.topic IN (SELECT value FROM json_each(:topics)) AND e.seq > :position
AND {inherited.CONFIG_HASH} NOT IN (SELECT value FROM json_each(:current)) LIMIT :limit"""


class UnplannedGroup(Struct, frozen=True):
    """The messages of one route that have no deliveries yet for the same reason: their number, and the ids of some."""

    route: str
    finding: str
    messages: int
    examples: list[str]


class Candidate(Struct, frozen=True):
    """A waiting delivery that may be outdated. `size` includes the body of its message."""

    id: str
    row: int
    uid: str
    round: int
    state: str
    is_unsent: bool
    edited: int | None
    size: int
    route: str
    config_hash: str
    order_key: str | None


def read_candidates(
    db: sqlite3.Connection, target: str, after: int, limit: int, current: Sequence[str], started: float
) -> tuple[list[Candidate], int | None]:
    """The next deliveries behind the row `after`, and the row to continue from; None at the end. Deliveries that a
    `current` configuration has planned since the bus `started` are left out: a start may bring other plugins."""
    rows = [row for (row,) in db.execute(_WAITING, {"target": target, "after": after, "limit": SCANNED_ROWS})]
    given = {"rows": json.dumps(rows), "current": json.dumps(current), "started": started, "limit": limit}
    found = [
        Candidate(delivery_id(uid, target, nr, round_), row, uid, round_, *rest)
        for row, uid, nr, round_, *rest in db.execute(_CANDIDATES, given)
    ]
    require_deliveries_alone(db, [item.row for item in found], limit)
    if len(found) == limit:
        return found, found[-1].row
    return found, rows[-1] if len(rows) == SCANNED_ROWS else None


def read_unfinished(db: sqlite3.Connection, current: Sequence[str], limit: int) -> list[UnplannedGroup]:
    """Counts the messages that are still being processed or aggregated under an earlier configuration, in groups with
    `limit` examples each.
    """
    return _to_groups(db.execute(_UNFINISHED, (json.dumps([*current, ""]), limit)))


def read_unread(
    db: sqlite3.Connection, subscribers: Mapping[str, str], current: Sequence[str], limit: int
) -> list[UnplannedGroup]:
    """The unread events that an earlier configuration has published. `subscribers` are routes by subscription."""
    groups = []
    for subscription in topic_events.read_subscriptions(db):
        if subscription.lag and subscription.name in subscribers:
            topics = [topic for topic in topic_events.read_topics(db) if topic_matches(subscription.pattern, topic)]
            given = {
                "route": subscribers[subscription.name],
                "topics": json.dumps(topics),
                "position": subscription.position,
                "current": json.dumps([*current, ""]),
                "limit": limit,
            }
            groups += _to_groups(db.execute(_UNREAD, given))
    return groups


def _to_groups(rows: Iterable[tuple[str, str, int, str]]) -> list[UnplannedGroup]:
    examples = group_pairs(((route, finding, total), uid) for route, finding, total, uid in rows)
    return [UnplannedGroup(*group, examples=uids) for group, uids in examples.items()]


def find_conflicts(
    db: sqlite3.Connection, guard: NewerValues, wanted: Mapping[str, Sequence[ReplacementContent]]
) -> dict[str, Conflict]:
    """Finds the waiting deliveries that must not be updated with their new content in `wanted`, and returns the
    conflict of each by its ID.
    """
    rows = {name: row for name in wanted if (row := db.execute(_WAITING_CELLS, (find_delivery(db, name),)).fetchone())}
    keys = [item.order_key for name in rows for item in wanted[name] if item.target and item.order_key is not None]
    keys = [form for key in keys for form in cipher_of(db).index_forms(key)]
    later = db.execute(_LATEST, (min(row for row, *_ in rows.values()), json.dumps(keys))).fetchall() if keys else ()
    latest = {(target, key): message for target, key, message in sorted(later)}
    found = {name: _find_conflict(db, guard, row, wanted[name], latest) for name, row in rows.items()}
    return {name: conflict for name, conflict in found.items() if conflict}


def _find_conflict(
    db: sqlite3.Connection,
    guard: NewerValues,
    row: tuple[int, str, str | None],
    outputs: Sequence[ReplacementContent],
    latest: Mapping[tuple[str, str | None], int],
) -> Conflict | None:
    message, target, key = row
    added = [item for item in outputs if item.target]
    if added and any(is_slip(name) for name in (key, *(item.order_key for item in added)) if name):
        return "unclear"
    for item in added or [item for item in outputs if item.order_key != key]:
        planned = Planned(item.target or target, item.order_key, item.content, item.params.values)
        newer = find_newer(db, guard, message, planned)
        # A newer value that still waits at the same target may be behind it, in the line of the old key.
        overwrites = newer and not newer.doubt and (item.target or newer.has_arrived)
        if overwrites or latest.get((item.target, item.order_key), 0) > message:
            return "overtaken"
    head = None if key is None else ordering.read_head(db, target, key)
    return "blocked" if head and head.state == "dead" and any(item.order_key is not None for item in added) else None


def park_unsent(transaction: Transaction, reasons: Mapping[str, str], act: OperatorAction, *, skips: bool) -> list[str]:
    """Parks due deliveries, each with its reason, unless they may have been sent. Returns the ids of the parked.
    With `skips` later deliveries of their order keys go on."""
    parked = []
    for name, reason in reasons.items():
        rows = [row for (row,) in transaction.db.execute(_UNSENT_ROW, (find_delivery(transaction.db, name),))]
        if transitions.park_deliveries(transaction, rows, reason, skips=skips):
            log_action(transaction, act, f"delivery {name}")
            parked.append(name)
    return parked
