"""Finds deliveries that would overwrite a newer value of their key if they were sent again."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Sequence
from typing import Final

from esb.admin.store.replay import Selected
from esb.config.model import Config
from esb.config.sections.overwrites import find_overwritten
from esb.engine.store.encryption.sealing import cipher_of
from esb.engine.store.journeys import delivery_id
from esb.engine.store.outbox.facts import IS_NO_SLIP
from esb.engine.store.outbox.rows import read_params
from esb.message.joined_rows import ANY_KEY, DeliveryRows

MAX_NAMED: Final = 5
"""Deliveries that get a warning of their own; the others are counted."""

_ENDED: Final = f"""SELECT d.id, m.uid, d.target, d.nr, d.round, d.message, d.order_key, d.params
FROM delivery d JOIN message m ON m.id = d.message WHERE d.id IN (SELECT value FROM json_each(?))
AND d.target IN (SELECT value FROM json_each(?)) AND d.line IS NULL AND d.{IS_NO_SLIP}"""
_NEWEST: Final = """SELECT d.target, d.order_key, max(d.message), m.uid, d.nr, d.round
FROM delivery d JOIN message m ON m.id = d.message
WHERE d.message > ? AND (d.state IN ('due', 'forwarded', 'delivered') OR d.maybe_sent)
AND d.order_key IN (SELECT order_key FROM delivery WHERE id IN (SELECT value FROM json_each(?))) GROUP BY 1, 2"""
_OF_PARTS: Final = """SELECT id FROM delivery WHERE id IN (SELECT value FROM json_each(?))
AND order_key IN (SELECT value FROM json_each(?))"""
_HELD: Final = "SELECT id FROM delivery WHERE id IN (SELECT value FROM json_each(?)) AND state <> 'delivered'"


def find_outdated(db: sqlite3.Connection, config: Config, rows: Sequence[int]) -> dict[int, tuple[str, str]]:
    """The deliveries that a newer one has passed: the ids of both, by the row. No index has the keys of
    ended deliveries, so call this once for a selection."""
    targets = [name for name, target in config.targets.items() if find_overwritten(config, target)]
    ended = db.execute(_ENDED, (json.dumps(rows), json.dumps(targets))).fetchall() if targets else []
    if not ended:
        return {}
    ended = [(*name, _part_of(params) or message, key) for *name, message, key, params in ended]
    found = db.execute(_NEWEST, (min(message for *_, message, _ in ended), json.dumps(rows))).fetchall()
    newest = {
        (target, key): (message, delivery_id(uid, target, nr, round))
        for target, key, message, uid, nr, round in sorted(found)
    }
    return {
        row: (delivery_id(uid, target, nr, round), newer[1])
        for row, uid, target, nr, round, message, key in ended
        if (newer := newest.get((target, key), (0, "")))[0] > message
    }


def _part_of(params: bytes | None) -> int:
    """A row that has left its part is as old as that part, although it was stored behind later ones."""
    rows = DeliveryRows.of(read_params(params).values)
    return 0 if rows is None else rows.part_row


def find_newer(db: sqlite3.Connection, config: Config, rows: Sequence[int]) -> dict[str, str]:
    """A warning for each outdated one of these deliveries, by its id."""
    passed, any_key = find_outdated(db, config, rows), [*cipher_of(db).index_forms(ANY_KEY)]
    advice = {row: "; discard it to keep that value" for (row,) in db.execute(_HELD, (json.dumps([*passed]),))}
    unsure = {row for (row,) in db.execute(_OF_PARTS, (json.dumps([*passed]), json.dumps(any_key)))}
    return {
        old: f"sending {old} may overwrite a newer value: later rows were sent, and esb does not compare their keys"
        if row in unsure
        else f"sending {old} overwrites a newer value of its key, that of {new}{advice.get(row, '')}"
        for row, (old, new) in passed.items()
    }


def warn_of_newer(db: sqlite3.Connection, config: Config, rows: Sequence[int]) -> list[str]:
    """The warnings for sending these deliveries again."""
    warnings = list(find_newer(db, config, rows).values())
    more = len(warnings) - MAX_NAMED
    return warnings if more <= 0 else [*warnings[:MAX_NAMED], f"{more} more overwrite a newer value of their key"]


def read_warnings(db: sqlite3.Connection, config: Config, items: Sequence[Selected]) -> list[str]:
    """`warn_of_newer` for the items of a replay."""
    return warn_of_newer(db, config, [item.row for item in items if not item.is_message])
