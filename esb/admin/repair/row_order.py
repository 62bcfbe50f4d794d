"""Checks that a message which is split again has its rows at their old positions.

Otherwise a row would get the content of another one: one would be lost, and one sent twice.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

MAX_FIELDS: Final = 64

Columns = Mapping[str, Sequence[int]]
"""For each field, the hash of its value in each row. It is 0 where the value or the row is missing."""


def hash_columns(rows: Iterable[tuple[int, Any]], count: int) -> Columns:
    """`rows` are trees with their positions. The field "" stands for the whole row."""
    columns: dict[str, array[int]] = {}
    for at, tree in rows:
        for path, value in _list_values(tree):
            if path not in columns and len(columns) < MAX_FIELDS:
                columns[path] = array("q", [0]) * count
            if path in columns and at < count:
                columns[path][at] = hash(str(value))
    return columns


def _list_values(tree: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    yield path, tree
    if isinstance(tree, Mapping):
        for name, value in tree.items():
            yield from _list_values(value, f"{path}.{name}")


def are_in_place(old: Columns, new: Columns, *, accepts_tie: bool = False) -> bool:
    """The fields that keep the most distinct values identify the rows. Most of these must have stayed in place.

    If no field tells the rows apart, only their positions are left, and these count if all old rows are known.
    A tie means that rows have swapped a value, such as debit and credit, or that they were sorted and numbered anew.
    """
    votes: dict[int, list[bool]] = {}
    for path, after in new.items():
        values = set(after)
        if len(values) == 1:
            continue
        names = [path] if path in old else old.keys() - new.keys()  # a field may have been renamed
        for name in names:
            kept = values.intersection(old[name]) - {0}
            if kept:
                stays = all(was == now for was, now in zip(old[name], after, strict=True) if was in kept)
                votes.setdefault(len(kept), []).append(stays)
    if not votes:
        return "" in old and all(old[""])
    best = votes[max(votes)]
    if best.count(True) == best.count(False):
        return accepts_tie
    return best.count(True) > best.count(False)
