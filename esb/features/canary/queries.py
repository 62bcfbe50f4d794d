"""The outcomes of the messages that a configuration planned: the figures by which a canary is judged."""

import sqlite3
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec import Struct

from esb.config.policies.canary_limits import DeliveryCounts
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.parts.registry import count_rows_of
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.staged import inherited
from esb.message.csv.joined_rows import read_part_rows

MAX_MESSAGES: Final = 10_000
"""The newest messages that are counted for a judgement."""

_OUTCOMES = f"""SELECT {inherited.CONFIG_HASH}, m.trace, (m.state IN ('quarantined', 'dead')
OR EXISTS (SELECT 1 FROM delivery d WHERE d.message = m.id AND d.state = 'dead')),
(m.state = 'unmatched' OR EXISTS (SELECT 1 FROM delivery d WHERE d.message = m.id AND d.state = 'parked'))
FROM message m WHERE m.id > max(?, (SELECT coalesce(max(id), 0) FROM message) - ?)
AND m.route IN (SELECT value FROM json_each(?))"""
_SENT = f"""SELECT m.route, d.target, {count_rows_of("m.id")} FROM message m JOIN delivery d ON d.message = m.id
WHERE m.id > ? AND {inherited.CONFIG_HASH} = ?
AND d.id = (SELECT min(id) FROM delivery WHERE message = m.id AND target = d.target)
GROUP BY m.route, d.target ORDER BY m.route, d.target"""
_TRIAL = ("table", "trial")


class TargetMessages(Struct, frozen=True):
    """How many messages of a route went to a target."""

    route: str
    target: str
    messages: int


def save_trial(transaction: Transaction, data: bytes) -> None:
    """Saves the state of the trial, in place of the one before."""
    cursor_table.save(transaction.db, *_TRIAL, data)


def delete_trial(transaction: Transaction) -> None:
    """Deletes the state: no trial goes on at the next start."""
    cursor_table.delete(transaction.db, *_TRIAL)


def read_trial(db: sqlite3.Connection) -> bytes | None:
    """The state of the last trial; None where there is none."""
    return cursor_table.read(db, *_TRIAL)


def last_row(db: sqlite3.Connection) -> int:
    """The row of the newest message; 0 where there is none."""
    (found,) = db.execute("SELECT coalesce(max(id), 0) FROM message").fetchone()
    return int(found)


def read_outcomes(db: sqlite3.Connection, after: int, routes: Iterable[str]) -> Mapping[str, DeliveryCounts]:
    """The outcomes of the newest messages of these routes after a row, by the hash of their configuration."""
    parameters = (after, MAX_MESSAGES, msgspec.json.encode(sorted(routes)).decode())
    found: dict[str, DeliveryCounts] = {}
    for name, trace, is_failed, is_parked in db.execute(_OUTCOMES, parameters):
        count = len(rows.index_steps) if (rows := read_part_rows(trace)) else 1
        found[name] = found.get(name, DeliveryCounts()) + DeliveryCounts(count, count * is_failed, count * is_parked)
    return found


def count_sent(db: sqlite3.Connection, after: int, config_hash: str) -> list[TargetMessages]:
    """Counts, by route and target, the messages that one configuration has processed after the row `after`."""
    return [TargetMessages(*row) for row in db.execute(_SENT, (after, config_hash))]
