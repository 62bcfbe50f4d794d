"""Counts the fields that the step `repair` has corrected, by route and field.

Each is written in the transaction of its message, beside the accounting.
"""

from collections.abc import Iterable

import msgspec
from msgspec import Struct

from esb.engine.store.outbox.accounting import AccountingEntries, hour_of
from esb.message.csv.joined_rows import PartRows

REPAIRS_BOOK = "repaired"
_MARK = b": repaired: "


class _Notes(Struct):
    """The fields of a decision log that the counts need."""

    notes: tuple[str, ...] = ()
    rows: PartRows | None = None


_notes = msgspec.msgpack.Decoder(_Notes).decode


def count_repairs(
    entries: AccountingEntries, route: str, at: float, trace: bytes | None, before: bytes | None = None
) -> None:
    """Counts the repaired fields in a message's decision log, unless the log had them `before`."""
    if trace is None or _MARK not in trace or (before is not None and _MARK in before):
        return
    log = _notes(trace)
    for note in log.notes:
        step, _, rest = note.partition(": ")
        field, mark, _ = rest.partition(_MARK.decode())
        if mark and step == "repair":
            rows = len(log.rows.index_steps) if log.rows else 1
            entries.add((REPAIRS_BOOK, route, hour_of(at), field), rows)


def has_repairs(traces: Iterable[bytes | None]) -> bool:
    """Whether any of these decision logs may have a repaired field."""
    return _MARK in b"".join(filter(None, traces))
