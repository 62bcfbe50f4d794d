"""The marks that bind an action on held items to the list or preview that a person has seen. Never writes.

A response has the highest mark of each store as `seen`: `STORE:MARK`, with commas between the stores. An action that
gets it back leaves alone the items with a higher mark. A digest of the selection would refuse every action while an
outage goes on holding items.
"""

import re
import sqlite3
from collections.abc import Sequence
from typing import Final, Protocol

from esb.admin.request_values import BadRequest
from esb.engine.store.sqlite.selects import select_value

_STORE: Final = "SELECT substr(id, -8) || '.' || generation FROM node"
"""The name of a store in `seen`. A restore takes the marks back, so the name has the generation."""
_ENTRY: Final = re.compile(r"(\S+):(\d{1,18})", re.ASCII)


class HeldItem(Protocol):
    """A delivery or a message, by its row."""

    @property
    def row(self) -> int: ...

    @property
    def is_message(self) -> bool: ...


def read_seen(db: sqlite3.Connection) -> str:
    """Reads this store's highest mark of held items, and returns it as an entry of `seen`.

    Call it before reading the items, so that the mark covers none that is not shown.
    """
    return format_seen(db, select_value(db, "SELECT coalesce(max(mark), 0) FROM held_mark"))


def format_seen(db: sqlite3.Connection, mark: int) -> str:
    """Formats a mark as this store's entry of `seen`: `STORE:MARK`. Notices and drift have marks of their own."""
    return f"{select_value(db, _STORE)}:{mark}"


def find_mark(db: sqlite3.Connection, seen: str) -> int:
    """Returns this store's mark in `seen`, or -1 if it has shown nothing. Raises BadRequest."""
    return parse_seen(seen).get(select_value(db, _STORE), -1)


def parse_seen(seen: str) -> dict[str, int]:
    """Returns the marks by the names of their stores. Raises BadRequest."""
    marks = {}
    for entry in seen.split(","):
        match = _ENTRY.fullmatch(entry)
        if match is None:
            raise BadRequest("seen must be the value from a list or a preview of held items, or from the status")
        marks[match[1]] = int(match[2])
    return marks


def keep_seen[Item: HeldItem](db: sqlite3.Connection, items: Sequence[Item], seen: str | None) -> list[Item]:
    """Returns the items without those that were held or changed after `seen`, and all items for None.

    A store that `seen` does not name has shown none of its items. Raises BadRequest.
    """
    if seen is None:
        return list(items)
    highest = find_mark(db, seen)
    query = "SELECT mark FROM held_mark WHERE id = ? AND is_message = ?"
    return [item for item in items if (select_value(db, query, (item.row, item.is_message)) or 0) <= highest]
