"""The newest messages that a route received, and the deliveries that a target answered, for a recording."""

from __future__ import annotations

import sqlite3

import msgspec

from esb.admin.store.message_queries import Journey, journey
from esb.engine.store.records import SentRecord
from esb.engine.store.sqlite import body_table

StoredBody = tuple[bytes | None, str | None]
"""The bytes of a body, or its file."""

_RECEIVED = "SELECT uid FROM message WHERE route = ? AND made = 'source' AND +accepted_at >= ? ORDER BY id DESC LIMIT ?"
_SENT = f"""SELECT s.record, d.state = 'dead', {body_table.content()}, {body_table.content("o")} FROM sent s
JOIN delivery d ON d.id = s.delivery LEFT JOIN body b ON b.id = s.body
LEFT JOIN message m ON m.id = d.message LEFT JOIN body o ON o.id = m.body AND o.id <> coalesce(s.body, -1)
WHERE d.target = ? AND d.state IN ('delivered', 'dead') AND d.ended_at >= ?
ORDER BY s.delivery DESC LIMIT ?"""


def read_received(db: sqlite3.Connection, route: str, since: float, limit: int) -> list[Journey]:
    """The messages from the sources of a route, the oldest first."""
    uids = db.execute(_RECEIVED, (route, since, limit)).fetchall()
    return [found for (uid,) in reversed(uids) if (found := journey(db, uid)) is not None]


def read_sent(
    db: sqlite3.Connection, target: str, since: float, limit: int
) -> list[tuple[SentRecord, bool, StoredBody, StoredBody]]:
    """The last attempts of ended deliveries, the oldest first: the record, whether the delivery is dead, its body, and
    the body of its message where that differs. A delivery that died without an answer is left out."""
    rows = reversed(db.execute(_SENT, (target, since, limit)).fetchall())
    found = [(msgspec.msgpack.decode(row[0], type=SentRecord), bool(row[1]), row[2:4], row[4:6]) for row in rows]
    return [
        (record, dead, body, origin)
        for record, dead, body, origin in found
        if not dead or record.status or record.answer
    ]
