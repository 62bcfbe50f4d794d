"""The messages of a sender that were quarantined in a period and still are, for its digest."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from esb.config.contracts.waivers import broken_rules
from esb.engine.store.encryption.sealing import index_of
from esb.engine.store.encryption.statements import opened
from esb.engine.store.outbox.rows import IS_HELD, unpack_values
from esb.message.source_names import receiving_source

MAX_GROUPS: Final = 50
IDS_PER_GROUP: Final = 5

_IN = f"""FROM message m INDEXED BY message_held WHERE {IS_HELD}
AND state = 'quarantined' AND closed_at > :since AND closed_at <= :until"""
_OF = f"AND source_of({opened('source')}, route) IN (SELECT value FROM json_each(:sources))"
"""Comes last in the query, so that it runs only on the rows that are left."""
_GROUPS = f"""SELECT route, fingerprint, count(*), max({opened("reason")}), max(id) {_IN} {_OF}
GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT {MAX_GROUPS}"""
_IDS = f"SELECT uid {_IN} AND route = :route AND fingerprint IS :print {_OF} ORDER BY id LIMIT {IDS_PER_GROUP}"


class RejectedGroup(Struct, frozen=True):
    """Messages of one route that broke one rule ("": none of a contract), and the ids of the first few."""

    route: str
    rule: str
    reason: str
    count: int
    ids: Sequence[str]


def read_rejected(db: sqlite3.Connection, sources: Sequence[str], since: float, until: float) -> list[RejectedGroup]:
    """Quarantined messages of these sources, grouped by rule, the largest group first."""
    db.create_function("source_of", 2, lambda source, route: receiving_source(unpack_values(source), route))
    given = {"sources": json.dumps(list(sources)), "since": since, "until": until}
    found = []
    for route, mark, count, reason, newest in db.execute(_GROUPS, given).fetchall():
        [trace] = db.execute("SELECT trace FROM message WHERE id = ?", (newest,)).fetchone()
        ids = [uid for (uid,) in db.execute(_IDS, {**given, "route": route, "print": mark and index_of(db, mark)})]
        rules = broken_rules(unpack_values(trace))
        found.append(RejectedGroup(route, rules[0] if rules else "", reason, count, ids))
    return found
