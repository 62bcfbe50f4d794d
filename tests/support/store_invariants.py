"""The invariants of the outbox: what holds after every transaction, whatever has happened in it."""

import sqlite3
from typing import Final

from esb.engine.store.outbox.accounting import WAITING_STATES, check_accounting, totals_balance
from esb.engine.store.outbox.facts import IS_NO_SLIP
from esb.engine.store.outbox.list_line import list_key
from esb.engine.store.parts.registry import count_rows_of
from esb.plugin.remote_steps import ROUTE_PREFIX

_IS_BEHIND: Final = """EXISTS (SELECT 1 FROM delivery e WHERE e.target = d.target AND e.order_key = d.order_key
AND e.line IS NOT NULL AND (e.seq, e.id) < (d.seq, d.id))"""
"""The rows of an older part share its position, and so do the follow-ups of a list. The lower row number goes first."""
_IS_BEHIND_CROSSING: Final = f"""EXISTS (SELECT 1 FROM delivery e WHERE e.target = d.target AND e.line IS NOT NULL
AND e.{IS_NO_SLIP} AND (e.order_key = :any) <> (d.order_key = :any) AND e.seq < d.seq)"""
_WAITING: Final = f"""SELECT target, {count_rows_of("d.message")}, sum(size) FROM delivery d
WHERE state IN {WAITING_STATES} GROUP BY 1"""
_KEPT_WAITING: Final = "SELECT target, rows, bytes FROM waiting WHERE rows OR bytes"

RULES: Final = {
    "an open message waits for something": "SELECT uid FROM message WHERE state = 'open' AND open = 0",
    "a message counts its stage, its waiting deliveries, and the group that holds it back": f"""SELECT uid
    FROM message m WHERE open <> (stage <> '' OR (state = 'open' AND id IN (SELECT message FROM item)))
    + (SELECT count(*) FROM delivery WHERE message = m.id AND state IN {WAITING_STATES})""",
    "only the first delivery of a line has a due time": f"""SELECT id FROM delivery d
    WHERE line IS NOT NULL AND state = 'due' AND due IS NOT NULL AND {_IS_BEHIND}""",
    "a delivery without a due time is behind another, or calls a route": f"""SELECT id FROM delivery d
    WHERE state = 'due' AND due IS NULL AND (order_key IS NULL OR {IS_NO_SLIP}) AND NOT {_IS_BEHIND}
    AND NOT {_IS_BEHIND_CROSSING} AND target NOT GLOB '{ROUTE_PREFIX}*'""",
    "a message that waits for its turn is behind another one, or behind a list": """SELECT uid FROM message m
    WHERE stage GLOB 'turn:*' AND state = 'open' AND NOT EXISTS (SELECT 1 FROM turn own JOIN turn other
    ON (other.line = own.line AND other.key = own.key AND other.seq < own.seq) OR other.line = own.line || ' lists'
    WHERE own.message = m.id)""",
    "the backlog counts the waiting deliveries": f"""SELECT * FROM ({_WAITING} EXCEPT {_KEPT_WAITING})
    UNION ALL SELECT * FROM ({_KEPT_WAITING} EXCEPT {_WAITING})""",
}
"""Each rule, with the query for the rows that break it."""


def find_broken_rules(db: sqlite3.Connection) -> list[str]:
    """Returns a line for each rule that the store breaks, with an example.

    It reads every row, so it is not for a busy bus. Call it inside one transaction.
    """
    broken = []
    for rule, query in RULES.items():
        example = db.execute(f"{query} LIMIT 1", {"any": list_key(db)}).fetchone()
        if example:
            broken.append(f"not true for {example}: {rule}")
    totals = [] if totals_balance(db) else ["the running totals do not balance"]
    return [*broken, *check_accounting(db).differences, *totals]
