"""Finds a held message whose saga was rolled back because one of its requests would have overwritten newer data.

A further release would make the earlier calls again, only to undo them.
"""

import sqlite3
from typing import Final

from esb.engine.store.outbox.newer_values import NewerValues, Outdated
from esb.engine.store.sqlite.selects import select_value
from esb.plugin.remote_steps import UNDO_PREFIX

# Bodies are numbered in their order. An edit after a request may have given it another key.
_HELD_BACK: Final = f"""WITH RECURSIVE called (id) AS (SELECT :row
UNION ALL SELECT c.id FROM called JOIN message c ON c.parent = called.id WHERE c.made = 'call')
SELECT d.id FROM called CROSS JOIN delivery d ON d.message = called.id WHERE d.cause = 'outdated'
AND d.body >= (SELECT coalesce(edited, 0) FROM message WHERE id = :row)
AND EXISTS (SELECT 1 FROM answer a WHERE a.message IN (SELECT id FROM called) AND a.target GLOB '{UNDO_PREFIX}*')"""


def find_outdated_saga(db: sqlite3.Connection, guard: NewerValues, row: int) -> Outdated | None:
    """Returns a finding if retrying this message is futile: its saga was rolled back because a request would overwrite
    newer data, and that request would be stopped again.
    """
    requests = [request for (request,) in db.execute(_HELD_BACK, {"row": row}).fetchall()]
    if not requests:
        return None
    for finding in guard.find(db, requests, are_new=True).values():
        uid = select_value(db, "SELECT uid FROM message WHERE id = ?", (row,))
        return finding._replace(id=uid, is_needless=False)
    return None
