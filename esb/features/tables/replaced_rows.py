"""Finds in the history of a table since when the rows that a change replaced were in force."""

from collections.abc import Mapping, Sequence
from itertools import dropwhile
from typing import cast

lazy from esb.features.tables.responses import TableChangeJson


def replaced_rows_since(history: Sequence[TableChangeJson], change: str) -> str:
    """Returns the time since which the values that a change replaced were in force, or "" if unknown.

    With several cells, this is the earliest time at which one of them got its value.
    """
    entries = list(dropwhile(lambda entry: entry["id"] != change, history))
    if not entries or len(entries[0]["changes"]) < sum(cast(Mapping[str, int], entries[0]["counts"]).values()):
        return ""
    times: list[str] = []
    for row in entries[0]["changes"]:
        columns = list(row["before"]) or [""]
        times += [_last_set_at(entries[1:], row["key"], column) for column in columns]
    return min(times, default="")


def _last_set_at(history: Sequence[TableChangeJson], key: str, column: str) -> str:
    for entry in history:
        for row in entry["changes"]:
            if row["key"] == key and (column in row["before"] or row["kind"] in ("added", "removed")):
                return entry["at"]
    return ""
