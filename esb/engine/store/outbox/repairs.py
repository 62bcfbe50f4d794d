"""Counts of repaired fields, by route and field. Each is written in the transaction of its message, beside the
accounting."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

import msgspec
from msgspec import Struct

from esb.engine.store.outbox.accounting import AccountingEntries, hour_of

REPAIRS_BOOK = "repaired"
_MARK = b": repaired: "
_REPAIR_COUNTS = f"SELECT name, entry, sum(n) FROM account WHERE book = '{REPAIRS_BOOK}' GROUP BY 1, 2 ORDER BY 1, 2"


class _Notes(Struct):
    notes: tuple[str, ...] = ()


_notes = msgspec.msgpack.Decoder(_Notes).decode


def count_repairs(
    entries: AccountingEntries, route: str, at: float, trace: bytes | None, before: bytes | None = None
) -> None:
    """Counts the repaired fields in a message's decision log, unless the log had them `before`."""
    if trace is None or _MARK not in trace or (before is not None and _MARK in before):
        return
    for note in _notes(trace).notes:
        step, _, rest = note.partition(": ")
        field, found, _ = rest.partition(_MARK.decode())
        if found and step == "repair":
            entries.add((REPAIRS_BOOK, route, hour_of(at), field))


def has_repairs(traces: Iterable[bytes | None]) -> bool:
    """Whether any of these decision logs may have a repaired field."""
    return _MARK in b"".join(filter(None, traces))


def read_repair_counts(db: sqlite3.Connection) -> dict[str, dict[str, int]]:
    """How often each field was repaired, by route."""
    found: dict[str, dict[str, int]] = {}
    for route, field, n in db.execute(_REPAIR_COUNTS):
        found.setdefault(route, {})[field] = n
    return found
