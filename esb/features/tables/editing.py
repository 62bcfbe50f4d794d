"""Endpoints that make and change drafts. Every change ends the draft's submission and approval."""

from __future__ import annotations

import asyncio
import secrets
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import BadRequest, NotFound
from esb.admin.request_types import ActingUser
from esb.config.stored_tables import version_of
from esb.features.drafts.draft import actor_of
from esb.features.tables import history
from esb.features.tables.cell_checks import check_cells
from esb.features.tables.changes import TableConflict
from esb.features.tables.conflicts import must_merge, read_version
from esb.features.tables.differences import align_rows, compare_rows, count_changes, find_moved, merge_order, merge_rows
from esb.features.tables.draft import DraftRows, TableDraft, draft_json, open_draft, read_drafts, read_rows, save_draft
from esb.features.tables.number_marks import with_marks_of_table
from esb.features.tables.open_edits import read_disk
from esb.features.tables.readings import cells_of_edits, find_warnings, read_cells
from esb.features.tables.requests import EditRequest, MergeRequest, UndoRequest
from esb.features.tables.responses import Edited, RowChange
from esb.features.tables.rights import open_table, require_editor
from esb.features.tables.table import Cells, Row, Table
from esb.features.tables.uploads import MAX_ROWS, open_upload, rows_of_upload, version_of_upload
from esb.message.csv.column_names import spell_columns

MAX_CELL_CHARACTERS: Final = 32_767
"""The limit of a cell in a spreadsheet."""
_END: Final = 0

MAX_DRAFTS: Final = 20


class _Edit(Struct, frozen=True, forbid_unknown_fields=True, tag_field="op", tag=str.lower):
    """One edit of a draft's rows in a request. The field `op` has the name of its class in lower case."""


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


class Move(_Edit, frozen=True):
    """An edit that moves a row before the row `before`, or to the end."""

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
        """Parses the edits of a request, and applies them to the rows in their order. Raises BadRequest."""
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

    def _require(self, id: int) -> int:
        if id not in self._cells:
            raise BadRequest(f"there is no row {id}")
        return id

    def _unlink(self, id: int) -> None:
        above = self._previous[self._require(id)]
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


async def edit_table(control: ControlBus, request: EditRequest) -> Edited:
    """Applies edits or an upload to a draft of a table. Creates the draft if the request names none."""
    async with control.require_bus().parts[ChangeState].files_lock:
        table = await open_table(control, request, request["table"])
        require_editor(request, table)
        if request.get("draft"):
            _, draft = await open_draft(control, request, request["draft"], request.get("revision") or 0)
            if draft.table != table.name:
                raise BadRequest(f"draft {draft.id} belongs to {draft.table}")
            content = await read_rows(control, table, draft)
            draft = replace(draft, decision="")
        elif request.get("version") not in (None, "", table.version):
            raise TableConflict(f"{table.name} was changed meanwhile. Load it again, and repeat your edit")
        else:
            draft = await new_draft(control, table)
            content = DraftRows(table.columns, table.rows, table.rows, len(table.rows) + 1)
        if "upload" in request:
            draft, content = await _take_upload(control, table, draft, b64decode(request["upload"]))
        content, inserted = await asyncio.to_thread(_edit_rows, table, content, request)
        edited = await save_rows(control, request, table, draft, content)
    written = cells_of_edits(table, request.get("edits", ()))
    readings = await asyncio.to_thread(read_cells, table, content.rows, written)
    return {**edited, "inserted": inserted, "readings": readings}


async def _take_upload(
    control: ControlBus, table: Table, draft: TableDraft, data: bytes
) -> tuple[TableDraft, DraftRows]:
    """Reads an uploaded file into a draft, and merges in the table's changes since that file was downloaded.

    Returns the draft and its rows. Raises DecodeError.
    """
    rows, version = await asyncio.to_thread(_read_upload, table, data)
    draft = replace(draft, base=table.version, disk="", undoes="")
    older = None if version in ("", table.version) else await _read_older_rows(control, table, version)
    if older is None:
        draft = replace(draft, upload="current" if version == table.version else "outdated" if version else "unknown")
        return draft, await asyncio.to_thread(based_on, table, [cells for _, cells in table.rows], rows)
    content = await asyncio.to_thread(based_on, table, older, rows)
    try:
        return replace(draft, upload="merged"), await asyncio.to_thread(_merge, table, content, table.content, None)
    except TableConflict:
        return replace(draft, upload="merged", base=version), content


def _read_upload(table: Table, data: bytes) -> tuple[list[Cells], str]:
    upload = open_upload(data, table.file)
    return with_marks_of_table(table, upload, rows_of_upload(upload, table.file)), version_of_upload(upload, table.file)


async def _read_older_rows(control: ControlBus, table: Table, version: str) -> list[Cells] | None:
    """Reads the rows of an earlier version of a table from its history.

    Returns None if the history no longer has that version, or has it with other columns.
    """
    for change in await control.query(history.read_changes, table.name, history.MAX_CONTENTS):
        if version in (change.before, change.after):
            with suppress(NotFound, TableConflict):
                before, after = await read_contents(control, table, change.id)
                return await asyncio.to_thread(read_version, table, before if version == change.before else after)
    return None


def _edit_rows(table: Table, content: DraftRows, request: EditRequest) -> tuple[DraftRows, list[int]]:
    editor = RowEditor(table, content.rows, content.next_id)
    editor.apply(request.get("edits", ()))
    return DraftRows(table.columns, content.base, list(editor.rows()), editor.next_id), editor.inserted


async def new_draft(control: ControlBus, table: Table) -> TableDraft:
    if sum(item.table == table.name for item in await read_drafts(control)) >= MAX_DRAFTS:
        raise BadRequest(f"{table.name} has {MAX_DRAFTS} drafts, which is the limit. Apply or discard one first")
    return TableDraft(id=secrets.token_hex(6), table=table.name, base=table.version, counts=count_changes([]))


async def save_rows(
    control: ControlBus, caller: ActingUser, table: Table, draft: TableDraft, content: DraftRows
) -> Edited:
    """Checks and saves the rows of a draft. This ends the draft's submission and approval."""
    if len(content.rows) > MAX_ROWS:
        raise BadRequest(f"a draft has at most {MAX_ROWS:,} rows. Change a larger table in its file")
    errors = await asyncio.to_thread(check_cells, table, content.rows)
    changes = await asyncio.to_thread(compare_rows, table, content.base, content.rows)
    note = "" if draft.state == "open" else f"{actor_of(caller)} changed it after it was {draft.state}"
    draft = draft.reopened(note).with_author(actor_of(caller))
    draft = replace(draft, edited=control.current_time, counts=count_changes(changes), error_count=len(errors))
    draft = await save_draft(control, draft, replace(content, errors=errors, changed=[item["row"] for item in changes]))
    warnings = await asyncio.to_thread(find_warnings, table, content.rows)
    return {
        "draft": draft_json(caller, table, draft),
        "inserted": [],
        "errors": errors,
        "warnings": warnings,
        "readings": [],
    }


def based_on(table: Table, base: Sequence[Cells], rows: Sequence[Cells]) -> DraftRows:
    """Builds the content of a draft that changes `base` into `rows`. Matching rows get the same ID."""
    old = list(enumerate(base, 1))
    return DraftRows(table.columns, old, align_rows(table, old, rows, len(old) + 1), len(old) + len(rows) + 1)


def _merge(table: Table, content: DraftRows, other: bytes, prefer: str | None) -> DraftRows:
    """Merges the changes of another version of a table into a draft, and returns the draft rebased on the running
    table.

    Raises TableConflict.
    """
    theirs = read_version(table, other)
    rows, clashes = merge_rows(table, content.base, content.rows, theirs, prefer_draft=prefer == "draft")
    if clashes and prefer is None:
        raise TableConflict(
            f'the draft and another change have both changed the row "{clashes[0]["key"]:.60}". Say which side wins'
        )
    return based_on(table, [cells for _, cells in table.rows], rows)


async def merge_draft(control: ControlBus, request: MergeRequest) -> Edited:
    """Adds to a draft the changes that were applied since it began, and those of the file on disk."""
    async with control.require_bus().parts[ChangeState].files_lock:
        table, draft = await open_draft(control, request, request["draft"], request["revision"] or 0)
        require_editor(request, table)
        content = await read_rows(control, table, draft)
        disk = await asyncio.to_thread(read_disk, table.config, table.name)
        for other in [table.content, *([disk] if must_merge(table, draft, disk) else [])]:
            content = await asyncio.to_thread(_merge, table, content, other, request.get("prefer"))
        return await save_rows(
            control, request, table, replace(draft, base=table.version, disk=version_of(disk)), content
        )


async def read_contents(control: ControlBus, table: Table, change: str) -> tuple[bytes, bytes]:
    """The file before and after a change. Raises NotFound."""
    contents = await control.query(history.read_content, table.name, change)
    if contents is None:
        raise NotFound(f"{table.name} has no change {change!r:.40}, or its rows are no longer stored")
    return await asyncio.to_thread(history.unpack_contents, contents)


async def undo_change(control: ControlBus, request: UndoRequest) -> Edited:
    """Makes the draft that takes one change back, or a row or a cell of it.

    Later changes stay; those of the same cells are a conflict."""
    async with control.require_bus().parts[ChangeState].files_lock:
        table = await open_table(control, request, request["table"])
        require_editor(request, table)
        before, after = await read_contents(control, table, request["change"])
        draft = replace(await new_draft(control, table), undoes=request["change"])
        if table.content == before and await asyncio.to_thread(read_disk, table.config, table.name) == after:
            draft = replace(draft, disk=version_of(after))  # after a rollback only the file has the change
        content = await asyncio.to_thread(
            lambda: based_on(table, read_version(table, after), read_version(table, before))
        )
        if table.has_conditions:
            recorded = await _read_recorded(control, table, request["change"])
            content = await asyncio.to_thread(_pair_changed, content, recorded)
        if request.get("key") or request.get("column"):
            content = await asyncio.to_thread(_only_part, table, content, request.get("key"), request.get("column"))
        try:
            content = await asyncio.to_thread(_merge, table, content, table.content, None)
        except TableConflict:
            draft = replace(draft, base=version_of(after))
        return await save_rows(control, request, table, draft, content)


async def _read_recorded(control: ControlBus, table: Table, change: str) -> list[RowChange]:
    past = await control.query(history.read_changes, table.name, history.MAX_CONTENTS)
    summaries = [msgspec.json.decode(item.summary) for item in past if item.id == change]
    return [row for _, columns, rows in summaries if columns == table.columns for row in rows]


def _pair_changed(content: DraftRows, recorded: Sequence[RowChange]) -> DraftRows:
    """Makes a draft show a row whose condition was edited as one changed row, and not as a removed and an added one.

    The row gets the same id in the draft and in its base. By their keys they would be two rows.
    """
    present = dict(content.rows)
    removed = {tuple(cells): id for id, cells in content.base if id not in present}
    ids = {}
    for item in recorded:
        cells = tuple(item["cells"])
        if item["kind"] == "changed" and cells in removed:
            former = tuple(map(item["before"].get, content.columns, cells))
            ids[former] = removed.pop(cells)
    rows = [(ids.pop(tuple(cells), id) if id > len(content.base) else id, cells) for id, cells in content.rows]
    return replace(content, rows=rows)


def _only_part(table: Table, content: DraftRows, key: str | None, column: str | None) -> DraftRows:
    """Reduces a draft to its changes in the row `key` and in `column`. Either may be None for all.

    Raises BadRequest if no change is left.
    """
    base = dict(content.base)
    labels = {id: {table.label(cells)} for id, cells in content.rows}
    for id, cells in content.base:
        labels.setdefault(id, set()).add(table.label(cells))
    chosen = {id for id, names in labels.items() if not key or key in names}
    former = dict(content.rows)
    moved = set() if column else chosen & find_moved(content.base, content.rows)
    rows: list[Row] = []
    for id in merge_order(former, base, moved):
        if id in base and id in former:
            pairs = zip(table.columns, former[id], base[id], strict=True)
            rows.append((id, [old if id in chosen and column in (None, "", name) else now for name, old, now in pairs]))
        else:
            side = former if id in chosen and not column else base
            rows += [(id, side[id])] if id in side else []
    if all(item["kind"] == "moved" for item in compare_rows(table, content.base, rows)):
        raise BadRequest("that change has no such row or cell")
    return replace(content, rows=rows)
