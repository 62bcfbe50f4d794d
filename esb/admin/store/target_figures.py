"""The recent deliveries of each target, from the accounting."""

import json
import sqlite3
from collections.abc import Collection

from esb.engine.store.outbox.accounting import HOUR_S, IS_PROBE, PROBED_DELIVERIES

_DELIVERIES = f"""SELECT name, sum(iif(book = 'deliveries', n, -n)) FROM account
WHERE book IN ('deliveries', '{PROBED_DELIVERIES}') AND name IN (SELECT value FROM json_each(:targets))
AND hour >= :hour AND (entry = 'planned' OR book <> 'deliveries') GROUP BY 1
UNION ALL SELECT d.target, -count(*)
FROM (SELECT id FROM message WHERE {IS_PROBE} AND +accepted_at >= :hour * {HOUR_S}) m
CROSS JOIN delivery d ON d.message = m.id GROUP BY 1"""


def count_deliveries(db: sqlite3.Connection, targets: Collection[str], hour: int) -> dict[str, int]:
    """The deliveries to each target, in any state, for the messages of this hour and later. Probes are left out."""
    counts: dict[str, int] = {}
    for name, n in db.execute(_DELIVERIES, {"hour": hour, "targets": json.dumps(list(targets))}):
        counts[name] = counts.get(name, 0) + n
    return counts
