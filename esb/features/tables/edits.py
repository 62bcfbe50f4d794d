"""The edits of a draft's rows. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final

import msgspec
from msgspec import Struct

from esb.admin.request_parsing import BadRequest
from esb.features.tables.table import Cells, Row, Table

MAX_CELL_CHARACTERS: Final = 32_767
"""The limit of a cell in a spreadsheet."""
_END: Final = 0


class _Edit(Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag=str.lower):
    pass


class Set(_Edit, frozen=True):
    row: int
    cells: dict[str, str]


class Insert(_Edit, frozen=True):
    cells: dict[str, str] = {}
    before: int | None = None


class Put(_Edit, frozen=True):
    """Sets the cells of the row with the same key, or adds a row."""

    cells: dict[str, str]


class Remove(_Edit, frozen=True):
    row: int


class Move(_Edit, frozen=True):
    row: int
    before: int | None = None


class RowEditor:
    """Edits rows as a linked list, so that the cost of an edit does not grow with the table."""

    def __init__(self, table: Table, rows: Sequence[Row], next_id: int) -> None:
        self._table = table
        self._cells = dict(rows)
        self._next = dict(zip([_END, *self._cells], [*self._cells, _END], strict=True))
        self._previous = {after: id for id, after in self._next.items()}
        self.next_id = next_id
        self.inserted: list[int] = []

    def rows(self) -> Iterator[Row]:
        id = _END
        while (id := self._next[id]) != _END:
            yield id, self._cells[id]

    def apply(self, edits: Sequence[Mapping[str, object]]) -> None:
        """Raises BadRequest."""
        try:
            parsed = msgspec.convert(edits, list[Set | Insert | Put | Remove | Move])
        except msgspec.ValidationError as error:
            raise BadRequest(f"edits: {error}") from None
        for edit in parsed:
            match edit:
                case Set(row, cells):
                    self._cells[row] = self._fill(cells, self._cells[self._require(row)])
                case Insert(cells, before):
                    self._insert(cells, before)
                case Put(cells):
                    self._put(cells)
                case Remove(row):
                    self._unlink(row)
                    del self._cells[row]
                case Move(row, before) if row != before:
                    self._unlink(row)
                    self._link(row, before)

    @cached_property
    def _by_key(self) -> dict[tuple[str, ...], int]:
        """The first row of each key. A row that is written so goes before one that has only the same value."""
        keys = (self._table.key_by_value, self._table.key_of)
        return {key_of(cells): id for key_of in keys for id, cells in reversed(self._cells.items())}

    def _put(self, cells: Mapping[str, str]) -> None:
        table, filled = self._table, self._fill(cells)
        key, by_value = table.key_of(filled), table.key_by_value(filled)
        if missing := [table.columns[at] for at in table.key if table.columns[at] not in cells]:
            raise BadRequest(f"the row needs its key: {', '.join(missing)}")
        id = self._by_key.get(key, self._by_key.get(by_value, _END))
        if id in self._cells and table.key_by_value(self._cells[id]) == by_value:
            self._cells[id] = self._fill(cells, self._cells[id])
        else:
            self._by_key[key] = self._by_key[by_value] = self._insert(cells, None)

    def _insert(self, cells: Mapping[str, str], before: int | None) -> int:
        id, self.next_id = self.next_id, self.next_id + 1
        self._link(id, before)
        self._cells[id] = self._fill(cells)
        self.inserted.append(id)
        return id

    def _fill(self, cells: Mapping[str, str], old: Cells | None = None) -> Cells:
        columns = self._table.columns
        for name, text in cells.items():
            if name not in columns:
                raise BadRequest(f"there is no column {name!r:.40}; the columns are {', '.join(columns)}")
            if len(text) > MAX_CELL_CHARACTERS or "\0" in text:
                raise BadRequest(f"{name}: a cell has at most {MAX_CELL_CHARACTERS:,} characters, and no NUL")
        return [cells.get(name, old[at] if old else "") for at, name in enumerate(columns)]

    def _require(self, id: int) -> int:
        if id not in self._cells:
            raise BadRequest(f"there is no row {id}")
        return id

    def _unlink(self, id: int) -> None:
        above, below = self._previous[self._require(id)], self._next[id]
        self._next[above], self._previous[below] = below, above

    def _link(self, id: int, before: int | None) -> None:
        below = self._require(before) if before else _END
        above = self._previous[below]
        self._next[above], self._next[id], self._previous[id], self._previous[below] = id, below, above, id
