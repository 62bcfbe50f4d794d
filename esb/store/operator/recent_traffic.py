"""The newest messages that a route received, and those that a target answered, for a recording."""

from __future__ import annotations

import sqlite3

import msgspec

from esb.store.operator.message_queries import Journey, journey
from esb.store.records import SentRecord

_RECEIVED = "SELECT uid FROM message WHERE route = ? AND made = 'source' AND accepted_at >= ? ORDER BY id DESC LIMIT ?"
_SENT = """SELECT s.record, d.state = 'dead', b.data, b.file FROM sent s JOIN delivery d ON d.id = s.delivery
LEFT JOIN body b ON b.id = s.body WHERE d.target = ? AND d.state IN ('delivered', 'dead') AND d.ended_at >= ?
ORDER BY s.delivery DESC LIMIT ?"""


def read_received(db: sqlite3.Connection, route: str, since: float, limit: int) -> list[Journey]:
    """The messages from the sources of a route, the oldest first."""
    uids = db.execute(_RECEIVED, (route, since, limit)).fetchall()
    return [found for (uid,) in reversed(uids) if (found := journey(db, uid)) is not None]


def read_sent(
    db: sqlite3.Connection, target: str, since: float, limit: int
) -> list[tuple[SentRecord, bool, bytes | None, str | None]]:
    """The last attempts of ended deliveries, the oldest first: the record, whether the delivery is dead, and the bytes
    or the file of its body. A delivery that died without an answer is left out."""
    rows = reversed(db.execute(_SENT, (target, since, limit)).fetchall())
    found = [(msgspec.msgpack.decode(record, type=SentRecord), bool(dead), *body) for record, dead, *body in rows]
    return [
        (record, dead, data, file) for record, dead, data, file in found if not dead or record.status or record.answer
    ]
