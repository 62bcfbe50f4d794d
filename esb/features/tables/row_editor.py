"""The edits of a request, and how they change the rows of a draft. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from typing import Final

import msgspec
from msgspec import Struct

from esb.admin.request_parsing import BadRequest
from esb.features.tables.draft import DraftRows
from esb.features.tables.table import Cells, Row, Table
from esb.message.csv.column_names import spell_columns

MAX_CELL_CHARACTERS: Final = 32_767
"""The limit of a cell in a spreadsheet."""
_END: Final = 0


class _Edit(Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag=str.lower):
    """One edit of a draft's rows in a request. The field `op` has the name of its class in lower case.

    The ID -1 names the first row that the same request has added, -2 the second, and so on.
    """


class Set(_Edit, frozen=True):
    """An edit that sets cells of the row with this ID."""

    row: int
    cells: dict[str, str]


class Insert(_Edit, frozen=True):
    """An edit that adds a row before the row `before`, or at the end."""

    cells: dict[str, str] = {}
    before: int | None = None


class Put(_Edit, frozen=True):
    """An edit that sets the cells of the row with the same key, or adds a row if there is none."""

    cells: dict[str, str]


class Remove(_Edit, frozen=True):
    """An edit that removes the row with this ID."""

    row: int


class Restore(_Edit, frozen=True):
    """An edit that brings back the removed row with this ID, at its place before the draft or else at the end."""

    row: int
    cells: dict[str, str]


class Move(_Edit, frozen=True):
    """An edit that moves a row before the row `before`, or to the end."""

    row: int
    before: int | None = None


class RowEditor:
    """Edits rows as a linked list, so that the cost of an edit does not grow with the table."""

    def __init__(self, table: Table, content: DraftRows) -> None:
        self._table = table
        self._base_count = len(content.base)
        self._cells = dict(content.rows)
        self._next = dict(zip([_END, *self._cells], [*self._cells, _END], strict=True))
        self._previous = {after: id for id, after in self._next.items()}
        self.next_id = content.next_id
        self.inserted: list[int] = []

    def rows(self) -> Iterator[Row]:
        id = _END
        while (id := self._next[id]) != _END:
            yield id, self._cells[id]

    def apply(self, edits: Sequence[Mapping[str, object]]) -> None:
        """Parses the edits of a request, and applies them to the rows in their order. Raises BadRequest."""
        try:
            parsed = msgspec.convert(edits, list[Set | Insert | Put | Remove | Restore | Move])
        except msgspec.ValidationError as error:
            raise BadRequest(f"edits: {error}") from None
        for edit in parsed:
            match edit:
                case Set(row, cells):
                    id = self._require(row)
                    self._cells[id] = self._fill(cells, self._cells[id])
                case Insert(cells, before):
                    self._insert(cells, before)
                case Put(cells):
                    self._put(cells)
                case Remove(row):
                    self._unlink(row)
                    del self._cells[self._require(row)]
                case Restore(row, cells):
                    self._restore(self._resolve(row), cells)
                case Move(row, before) if self._resolve(row) != self._resolve(before or _END):
                    self._unlink(row)
                    self._link(self._require(row), before)

    @cached_property
    def _by_key(self) -> dict[tuple[str, ...], int]:
        """Indexes the table's rows: maps each key to the ID of its first row.

        An exact spelling wins over a key with only the same value.
        """
        keys = (self._table.key_by_value, self._table.key_of)
        return {key_of(cells): id for key_of in keys for id, cells in reversed(self._cells.items())}

    def _put(self, cells: Mapping[str, str]) -> None:
        table = self._table
        filled = self._fill(cells)
        key = table.key_of(filled)
        by_value = table.key_by_value(filled)
        if missing := [table.columns[at] for at in table.key if table.columns[at] not in self._spelled(cells)]:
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

    def _restore(self, id: int, cells: Mapping[str, str]) -> None:
        if id in self._cells or not 0 < id < self.next_id:
            raise BadRequest(f"row {id} was not removed")
        following = range(id + 1, self._base_count + 1)
        self._link(id, next((below for below in following if below in self._cells), None))
        self._cells[id] = self._fill(cells)

    def _spelled(self, cells: Mapping[str, str]) -> dict[str, str]:
        return dict(zip(spell_columns(list(cells), self._table.columns), cells.values(), strict=True))

    def _fill(self, cells: Mapping[str, str], old: Cells | None = None) -> Cells:
        columns, cells = self._table.columns, self._spelled(cells)
        for name, text in cells.items():
            if name not in columns:
                raise BadRequest(f"there is no column {name!r:.40}. The columns are {', '.join(columns)}")
            if len(text) > MAX_CELL_CHARACTERS or "\0" in text:
                raise BadRequest(f"{name}: a cell has at most {MAX_CELL_CHARACTERS:,} characters, and no NUL")
        return [cells.get(name, old[at] if old else "") for at, name in enumerate(columns)]

    def _resolve(self, row: int) -> int:
        return self.inserted[-row - 1] if 0 < -row <= len(self.inserted) else row

    def _require(self, row: int) -> int:
        id = self._resolve(row)
        if id not in self._cells:
            raise BadRequest(f"there is no row {row}")
        return id

    def _unlink(self, row: int) -> None:
        id = self._require(row)
        above = self._previous[id]
        below = self._next[id]
        self._next[above] = below
        self._previous[below] = above

    def _link(self, id: int, before: int | None) -> None:
        below = self._require(before) if before else _END
        above = self._previous[below]
        self._next[above] = id
        self._next[id] = below
        self._previous[id] = above
        self._previous[below] = id


def edit_rows(table: Table, content: DraftRows, edits: Sequence[Mapping[str, object]]) -> tuple[DraftRows, list[int]]:
    """Returns the edited rows of a draft, and the IDs of the new ones. Raises BadRequest."""
    editor = RowEditor(table, content)
    editor.apply(edits)
    return DraftRows(table.columns, content.base, list(editor.rows()), editor.next_id), editor.inserted
