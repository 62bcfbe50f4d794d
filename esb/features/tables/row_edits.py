"""Records the edits of single rows, and repeats them on another version of their table. Pure."""

from collections.abc import Collection, Iterable, Sequence
from operator import eq
from typing import Any, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.features.tables.differences import align_rows, compare_rows
from esb.features.tables.table import Cells, TableFile
from esb.groups import group_by

Key = tuple[str, ...]
NamedCells = dict[str, str]
"""Cells by the name of their column in lower case, because another version may have other columns."""


class RowEdit(Struct, frozen=True, kw_only=True, array_like=True):
    """The edit of one row by an applied change, in a form that can be repeated on another file.

    `before` has the former text of each changed cell. `twins` are the other rows with the same key.
    """

    change: str
    authors: list[str]
    kind: Literal["added", "changed", "removed", "moved"]
    cells: NamedCells
    before: NamedCells
    twins: list[NamedCells]
    neighbours: list[Key] = []
    """The keys above and below a moved row before its move."""
    contained_at: float = 0.0
    """The time at which a file that esb had not written first contained the edit."""


class EditDecoder:
    """Decodes stored edits one by one, and lets them share equal values.

    Each upload may add an edit for every row. Decoded at once, these would take over 1 kB each."""

    def __init__(self) -> None:
        self._decoder = msgspec.msgpack.Decoder(RowEdit)
        self._texts: dict[str, str] = {}
        self._parts: dict[bytes, Any] = {}

    def decode_list(self, packed: msgspec.Raw) -> list[RowEdit]:
        """Decodes a list of edits from MessagePack. Raises msgspec.DecodeError."""
        items = msgspec.msgpack.decode(packed, type=list[msgspec.Raw])
        return [self._share_values(self._decoder.decode(item)) for item in items]

    def _share_values(self, edit: RowEdit) -> RowEdit:
        return replace(
            edit,
            change=self._share_text(edit.change),
            authors=self._share(edit.authors),
            cells=self._share({name: self._share_text(text) for name, text in edit.cells.items()}),
            before=self._share({name: self._share_text(text) for name, text in edit.before.items()}),
            twins=self._share(edit.twins),
            neighbours=self._share(edit.neighbours),
        )

    def _share_text(self, text: str) -> str:
        return self._texts.setdefault(text, text)

    def _share[T](self, part: T) -> T:
        shared: T = self._parts.setdefault(msgspec.msgpack.encode(part), part)
        return shared


class Restored(Struct, frozen=True):
    """The result of applying recorded row edits again to a table's file, which may have lost them.

    `rows` have all edits. `missing` are the edits that the file lacked, and `open` are all edits of the rows that these
    touch.
    """

    rows: list[Cells]
    missing: list[RowEdit]
    open: list[RowEdit]


def name_changes(edits: Iterable[RowEdit]) -> str:
    """Summarises row edits for a person by change and author, as in `3 changes by anna`.

    It names no cell, because a cell may be hidden.
    """
    by_authors = group_by(edits, lambda edit: " and ".join(edit.authors))
    names = []
    for authors, own in by_authors.items():
        count = len({edit.change for edit in own})
        names.append(f"change {own[0].change} by {authors}" if count == 1 else f"{count} changes by {authors}")
    return ", ".join(names)


def list_edits(old: TableFile, new: TableFile, change: str, authors: list[str]) -> list[RowEdit]:
    """The edits that lead from one version to the next."""
    same: set[Key] = set()
    if new.kind == "lookup":  # it may be large, and its rows have neither an order nor twins
        same = {tuple(cells) for _, cells in old.rows} & {tuple(cells) for _, cells in new.rows}
    old_rows = [row for row in old.rows if tuple(row[1]) not in same]
    rows = align_rows(new, old_rows, [cells for _, cells in new.rows if tuple(cells) not in same], len(old.rows) + 1)
    by_key = group_by(rows, lambda row: new.key_by_value(row[1]))
    edits = []
    for item in compare_rows(new, old_rows, rows):
        same_key = by_key.get(new.key_by_value(item["cells"]), [])
        edit = RowEdit(
            change=change,
            authors=authors,
            kind=item["kind"],
            cells=name_cells(new, item["cells"]),
            before={name.casefold(): text for name, text in item["before"].items()},
            twins=[name_cells(new, cells) for id, cells in same_key if id != item["row"]],
            neighbours=_list_neighbours(old, item["row"]) if item["kind"] == "moved" else [],
        )
        edits.append(edit)
    return edits


def _list_neighbours(table: TableFile, id: int) -> list[Key]:
    """Returns the keys of the rows above and below a row, or () at the table's edge. IDs count from 1."""
    return [table.key_by_value(table.rows[at][1]) if 0 <= at < len(table.rows) else () for at in (id - 2, id)]


def list_returned(table: TableFile, edits: Sequence[RowEdit]) -> list[RowEdit]:
    """Returns all edits of the rows that a file has reverted to their state before one of these edits."""
    if not edits:
        return []
    by_key = group_by(table.rows, lambda row: table.key_by_value(row[1]))
    keyed = [(key_of_edit(table, edit), edit) for edit in edits]
    returned = {key for key, edit in keyed if _is_as_before(table, edit, dict(by_key.get(key, [])))}
    return [edit for key, edit in keyed if key in returned]


def _is_as_before(table: TableFile, edit: RowEdit, found: dict[int, Cells]) -> bool:
    if edit.kind == "added":
        return len(found) <= len(edit.twins)
    if edit.kind == "moved":
        return any(any(map(eq, edit.neighbours, _list_neighbours(table, id))) for id in found)
    return any(_fill(table, edit.cells | edit.before, cells) == cells for cells in found.values())


def key_of_edit(table: TableFile, edit: RowEdit) -> Key:
    return key_of_cells(table, edit.cells)


def key_of_cells(table: TableFile, named: NamedCells) -> Key:
    return table.key_by_value(_fill(table, named))


def name_cells(table: TableFile, cells: Cells) -> NamedCells:
    return {name.casefold(): text for name, text in zip(table.columns, cells, strict=True)}


def _fill(table: TableFile, named: NamedCells, row: Cells | None = None) -> Cells:
    return [named.get(name.casefold(), row[at] if row else "") for at, name in enumerate(table.columns)]


def restore_edits(table: TableFile, edits: Sequence[RowEdit], order: Sequence[NamedCells]) -> Restored:
    """Repeats recorded edits on a version of a table's file, and finds the edits that it lacked.

    `order` has the rows as the editors left them, if the order of rows has a meaning.
    """
    rows = dict(table.rows)
    by_key = group_by(table.rows, lambda row: table.key_by_value(row[1]))
    edits_by_key = group_by(edits, lambda edit: key_of_edit(table, edit))
    missing: list[RowEdit] = []
    next_id = len(rows) + 1
    for key, own in edits_by_key.items():
        found = dict(by_key.get(key, []))
        edited, needed = _repeat_edits(table, own, found, next_id)
        next_id += len(own)
        if sorted(edited.values()) != sorted(found.values()):
            missing += needed
            rows.update(edited)
            for id in found.keys() - edited.keys():
                del rows[id]
    moves = {key_of_edit(table, edit): edit for edit in edits if edit.kind in ("added", "moved")}
    moves |= {key: own[-1] for key, own in edits_by_key.items() if key not in by_key}
    ordered, moved = _restore_order(table, list(rows.values()), order, moves)
    missing += [moves[key] for key in moved]
    keys = {key_of_edit(table, edit) for edit in missing}
    return Restored(ordered, missing, [edit for edit in edits if key_of_edit(table, edit) in keys])


def _repeat_edits(
    table: TableFile, edits: Sequence[RowEdit], found: dict[int, Cells], first_id: int
) -> tuple[dict[int, Cells], list[RowEdit]]:
    """Applies recorded edits to the rows `found` that have their key. Returns the resulting rows, and the edits that
    had an effect.
    """
    rows = dict(found)
    needed = []
    undone = _find_undone(edits)
    for new_id, edit in enumerate(edits[_count_contained(table, edits, found) :], first_id):
        former = dict(rows)
        id = _find_row(table, edit, rows)
        if id is None:
            if edit.kind == "added" or edit.before.keys() - undone:
                rows[new_id] = _fill(table, edit.cells)
        elif edit.kind == "removed":
            del rows[id]
        elif edit.kind == "added":
            rows[id] = _fill(table, edit.cells, rows[id])
        else:
            present = name_cells(table, rows[id])
            names = [name for name, was in edit.before.items() if name not in undone or present.get(name) == was]
            rows[id] = _fill(table, {name: edit.cells[name] for name in names}, rows[id])
        if rows != former:
            needed.append(edit)
    return rows, needed


def _count_contained(table: TableFile, edits: Sequence[RowEdit], found: dict[int, Cells]) -> int:
    """Returns how many of a row's edits, from the oldest on, a table's file has already.

    The result of these edits is exactly the rows `found`.
    """
    for count in range(len(edits), 0, -1):
        edit = edits[count - 1]
        result = edit.twins if edit.kind == "removed" else [*edit.twins, edit.cells]
        if sorted(_fill(table, named) for named in result) == sorted(found.values()):
            return count
    return 0


def _find_undone(edits: Sequence[RowEdit]) -> set[str]:
    """Returns the columns of a row that a series of edits has changed, and then changed back.

    A deployed file may give these columns a new text.
    """
    first = {name: text for edit in reversed(edits) for name, text in edit.before.items()}
    last = {name: edit.cells[name] for edit in edits for name in edit.before}
    return {name for name in first if first[name] == last[name]}


def _find_row(table: TableFile, edit: RowEdit, rows: dict[int, Cells]) -> int | None:
    """The id of the edited row among the rows with its key."""
    left = dict(rows)

    def find(named: NamedCells) -> int | None:
        return next((id for id, cells in left.items() if _fill(table, named, cells) == cells), None)

    for twin in edit.twins:
        left.pop(find(twin) or 0, None)
    same = find(edit.cells) or find(edit.cells | edit.before)
    return same or (next(iter(left)) if len(rows) > len(edit.twins) else None)


def _restore_order(
    table: TableFile, rows: list[Cells], order: Sequence[NamedCells], movable: Collection[Key]
) -> tuple[list[Cells], list[Key]]:
    """Puts each movable row between its former neighbours. Returns the rows, and the keys of the moved rows."""
    if not order:
        return rows, []
    former = list(enumerate((_fill(table, named) for named in order), 1))
    cells = dict(align_rows(table, former, rows, len(former) + 1))
    keys = {id: table.key_by_value(row) for id, row in cells.items()}
    present = list(cells)
    wanted = [id for id, _ in former if id in cells]
    moved = []
    for at, id in enumerate(wanted):
        if keys[id] not in movable:
            continue
        position = present.index(id)
        del present[position]
        first = present.index(wanted[at - 1]) + 1 if at else 0
        last = next((present.index(below) for below in wanted[at:] if keys[below] not in movable), len(present))
        if not first <= position <= max(first, last):
            position = first
            moved.append(keys[id])
        present.insert(position, id)
    return [cells[id] for id in present], moved
