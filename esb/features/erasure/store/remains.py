"""Finds the places of a store in which an erasure leaves the subject's value. Never writes."""

from __future__ import annotations

import sqlite3
from typing import Final

from esb.engine.store.encryption.key_names import read_names
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.sqlite import cursor_table
from esb.features.caller_limits.counts import RETAINED_DAYS
from esb.features.erasure.store.subject import MIN_DISTINCT_CHARS, Subject

_CALLERS: Final = "SELECT caller FROM caller_day"
_LACKING_KEY: Final = f"""SELECT DISTINCT route, made = 'part' FROM message WHERE body IS NOT NULL AND stage = ''
AND made IN ('source', 'route', 'part') AND state NOT IN {(*HELD_STATES, "dropped")}
AND id NOT IN (SELECT message FROM keyed WHERE name = ?)"""
_TEXTS: Final = {
    "journal": ("SELECT actor, object FROM action", "a record names a user or an object with the value"),
    "pauses": ("SELECT reason FROM pause", "a reason has the value until its pause ends"),
    "reasons": (
        "SELECT reason FROM message WHERE state IN ('quarantined', 'unmatched', 'dead', 'dropped') AND reason <> ''"
        " UNION SELECT error FROM delivery WHERE error <> ''",
        "the reason of another message or delivery has the value",
    ),
    "attempts": ("SELECT params FROM attempt", "a failed attempt of another delivery has the value"),
    "configuration": (
        "SELECT body FROM definition UNION ALL SELECT content FROM draft UNION ALL SELECT content FROM table_change"
        " UNION ALL SELECT key FROM row_use",
        "the configuration or a table has the value, or their history or a draft",
    ),
    "counters": (
        "SELECT name FROM counter UNION ALL SELECT key FROM awaited UNION ALL SELECT title FROM awaited",
        "the name of a counter or an awaited acknowledgement has the value",
    ),
    "groups": ("SELECT key FROM state", "the key of a group or stream with messages of other people has the value"),
}
"""A query for each place, and its line in the receipt."""


def find_remains(db: sqlite3.Connection, subject: Subject) -> dict[str, str]:
    """A line for each place, by its name. A short value is in many texts by chance, and is not searched in them."""
    rows = [row for row in cursor_table.read_values(db) if not row[0].startswith("drift.")]
    places = {  # a source would read everything again without its position
        f"the stored position or state of {source}": "it has the value until a newer one replaces it"
        for source in sorted({source for source, value in rows if subject.is_in(value)})
    }
    if any(map(subject.is_in, db.execute(_CALLERS))):
        places["counts of callers"] = f"the name of a caller has the value, until {RETAINED_DAYS} days after its calls"
    if len(subject.value) < MIN_DISTINCT_CHARS:
        return places
    if any(
        map(subject.is_in, read_names(db, "SELECT scope, key FROM ledger UNION ALL SELECT scope, key FROM keyring"))
    ):
        places["idempotency keys"] = "those of shared or other messages have the value until they expire"
    return places | {name: line for name, (query, line) in _TEXTS.items() if any(map(subject.is_in, db.execute(query)))}


def find_unsearched(db: sqlite3.Connection, key: str) -> list[tuple[str, bool]]:
    """The routes with bodies that lack the key and are not searched for its value, and whether these are of parts."""
    return sorted((route, bool(is_part)) for route, is_part in db.execute(_LACKING_KEY, (key,)))
