"""Endpoints that make and change drafts. Every change ends the draft's submission and approval."""

import asyncio
import secrets
from base64 import b64decode
from collections.abc import Sequence
from itertools import count
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints.declarations import post
from esb.admin.request_parsing import BadRequest, NotFound
from esb.admin.request_types import ActingUser
from esb.config.stored_tables import version_of
from esb.features.drafts.draft import actor_of
from esb.features.tables import history
from esb.features.tables.cell_checks import check_cells
from esb.features.tables.changes import TableConflict
from esb.features.tables.clash_words import describe_clash
from esb.features.tables.conflicts import must_merge, read_version, version_of_others
from esb.features.tables.differences import compare_rows, count_changes
from esb.features.tables.draft import (
    DraftRows,
    TableDraft,
    Upload,
    draft_json,
    open_draft,
    read_drafts,
    read_rows,
    recall_rows,
    save_draft,
    was_refused,
)
from esb.features.tables.load_errors import find_load_errors
from esb.features.tables.merging import merge_rows
from esb.features.tables.number_marks import with_marks_of_table
from esb.features.tables.older_versions import read_contents, read_older_rows
from esb.features.tables.open_edits import read_disk
from esb.features.tables.readings import cells_of_edits, find_warnings, read_cells
from esb.features.tables.requests import EditRequest, MergeRequest, UndoRequest
from esb.features.tables.responses import CellProblem, Edited, RowChange
from esb.features.tables.rights import open_table, require_editor
from esb.features.tables.row_editor import edit_rows
from esb.features.tables.row_identity import identify_rows
from esb.features.tables.table import Cells, Row, Table
from esb.features.tables.undoing import keep_only_part, reverse_change
from esb.features.tables.uploads import MAX_ROWS, open_upload, rows_of_upload, version_of_upload

MAX_DRAFTS: Final = 20
MAX_NAMED_CLASHES: Final = 5


@post("/tables/edit", seen="revision", role="editor", ask="first")
async def edit_table(control: ControlBus, request: EditRequest) -> Edited:
    """Applies edits or an upload to a draft of a table. Creates the draft if the request names none."""
    async with control.require_bus().parts[ChangeState].files_lock:
        table = await open_table(control, request, request["table"])
        require_editor(request, table)
        seen = await _recall_outdated(control, request, table)
        if seen is not None:
            return await _merge_edits(control, request, table, seen)
        draft, content = await _open_basis(control, request, table)
        if "upload" in request:
            draft, content = await _take_upload(control, table, draft, request)
        content, inserted = await asyncio.to_thread(edit_rows, table, content, request.get("edits") or ())
        edited = await save_rows(control, request, table, draft, content)
    written = cells_of_edits(table, request.get("edits") or ())
    readings = await asyncio.to_thread(read_cells, table, content.rows, written)
    return {**edited, "inserted": inserted, "readings": readings}


async def _open_basis(control: ControlBus, request: EditRequest, table: Table) -> tuple[TableDraft, DraftRows]:
    """Returns the draft that a request names, or a new draft of the version that it names. Raises TableConflict."""
    if request.get("draft"):
        _, draft = await open_draft(control, request, request["draft"], request.get("revision") or 0)
        if draft.table != table.name:
            raise BadRequest(f"draft {draft.id} belongs to {draft.table}")
        return replace(draft, decision=""), await read_rows(control, table, draft)
    draft = await new_draft(control, table)
    version = request.get("version") or table.version
    if version == table.version or "upload" in request:
        return draft, _unchanged(table, table.rows)
    older = await read_older_rows(control, table, version)
    if older is None:
        raise TableConflict(f"{table.name} was changed meanwhile. Load it again, and repeat your edit")
    return replace(draft, base=version), _unchanged(table, list(enumerate(older, 1)))


def _unchanged(table: Table, rows: list[Row]) -> DraftRows:
    return DraftRows(table.columns, rows, rows, len(rows) + 1)


async def _recall_outdated(control: ControlBus, request: EditRequest, table: Table) -> DraftRows | None:
    """Returns the rows that the edits of a request were made on, if their draft has changed or ended since."""
    if not request.get("draft") or not request.get("edits") or "upload" in request:
        return None
    named = request["draft"], request.get("revision") or 0
    if any((draft.id, draft.revision) == named for draft in await read_drafts(control)):
        return None
    seen = await asyncio.to_thread(recall_rows, table, *named)
    if seen is None and request.get("onto"):
        raise TableConflict("the bus no longer has the rows that you edited. Load them again, and repeat your edit")
    return seen


async def _merge_edits(control: ControlBus, request: EditRequest, table: Table, seen: DraftRows) -> Edited:
    """Merges the edits of an earlier revision into their draft, or into a new one if that has ended.

    Unless `onto` names the present rows, it raises TableConflict or NotFound with the clashes.
    """
    draft = next((item for item in await read_drafts(control) if item.id == request["draft"]), None)
    content = _unchanged(table, table.rows) if draft is None else await read_rows(control, table, draft)
    edited, _ = await asyncio.to_thread(edit_rows, table, seen, request["edits"] or ())
    merged = await asyncio.to_thread(merge_rows, table, seen.rows, edited.rows, content.rows)
    if request.get("onto") != (table.version if draft is None else str(draft.revision)):
        clashes = "".join(f"; {describe_clash(clash, 'yours'):.300}" for clash in merged.clashes[:MAX_NAMED_CLASHES])
        if more := len(merged.clashes[MAX_NAMED_CLASHES:]):
            clashes += f"; and {more} more"
        if draft is None:
            raise NotFound(f"this draft was applied or discarded{clashes}")
        raise TableConflict(f"this draft was changed meanwhile{clashes}")
    draft = await new_draft(control, table) if draft is None else replace(draft, decision="")
    return await save_rows(control, request, table, draft, _with_rows(content, merged.rows))


def _with_rows(content: DraftRows, rows: Sequence[Row]) -> DraftRows:
    """Returns the content of a draft with the rows that a merge has given. A row without an ID gets a new one."""
    unused = count(content.next_id)
    numbered = [(id or next(unused), cells) for id, cells in rows]
    return DraftRows(content.columns, content.base, numbered, next(unused))


async def _take_upload(
    control: ControlBus, table: Table, draft: TableDraft, request: EditRequest
) -> tuple[TableDraft, DraftRows]:
    """Reads an uploaded file into a draft, and merges in the table's changes since that file was downloaded.

    A file that does not name its version is taken as an edit of the request's version. Returns the draft and its rows.
    Raises DecodeError and TableConflict.
    """
    rows, noted = await asyncio.to_thread(_read_upload, table, b64decode(request["upload"]))
    version = noted or request.get("version") or table.version
    older = None if version == table.version else await read_older_rows(control, table, version)
    if older is None and request.get("version") not in (None, "", table.version) and noted != table.version:
        raise TableConflict(f"{table.name} was changed meanwhile. Look at its rows, and upload the file again")
    age: Upload = "current" if version == table.version else "outdated" if older is None else "merged"
    draft = replace(draft, base=table.version, disk="", undoes="", upload=age if noted else "unknown")
    if older is None:
        return draft, await asyncio.to_thread(based_on, table, [cells for _, cells in table.rows], rows)
    content = await asyncio.to_thread(based_on, table, older, rows)
    try:
        return draft, await asyncio.to_thread(_merge, table, content, table.content, None)
    except TableConflict:
        return replace(draft, base=version), content


def _read_upload(table: Table, data: bytes) -> tuple[list[Cells], str]:
    upload = open_upload(data, table.file)
    return with_marks_of_table(table, upload, rows_of_upload(upload, table.file)), version_of_upload(upload, table.file)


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
    errors = await _find_errors(control, table, draft, content.rows)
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


async def _find_errors(control: ControlBus, table: Table, draft: TableDraft, rows: Sequence[Row]) -> list[CellProblem]:
    """Checks the cells. The slower loader is asked too for rows that fill templates, or that it has refused before.

    As in the review, it does not judge a draft that lacks the changes which were applied meanwhile.
    """
    errors = await asyncio.to_thread(check_cells, table, rows)
    if not (table.templates or was_refused(draft)) or draft.base != table.version:
        return errors
    loaded = await find_load_errors(control.require_bus(), table, rows)
    if not errors:
        return loaded
    marked = {(item["row"], item["column"]) for item in errors}
    return errors + [item for item in loaded if item["row"] and (item["row"], item["column"]) not in marked]


def based_on(table: Table, base: Sequence[Cells], rows: Sequence[Cells]) -> DraftRows:
    """Builds the content of a draft that changes `base` into `rows`. Matching rows get the same ID."""
    old = list(enumerate(base, 1))
    return DraftRows(table.columns, old, identify_rows(table, old, rows, len(old) + 1), len(old) + len(rows) + 1)


def _merge(table: Table, content: DraftRows, other: bytes, prefer: str | None) -> DraftRows:
    """Merges the changes of another version of a table into a draft, and returns the draft rebased on the running
    table.

    Raises TableConflict.
    """
    theirs = list(enumerate(read_version(table, other), 1))
    merged = merge_rows(table, content.base, content.rows, theirs, prefer_draft=prefer != "other")
    if merged.clashes and prefer is None:
        key = merged.clashes[0]["key"]
        raise TableConflict(f'the draft and another change have both changed the row "{key:.60}". Say which side wins')
    if other == table.content:
        return _with_rows(_unchanged(table, table.rows), merged.rows)
    return based_on(table, [cells for _, cells in table.rows], [cells for _, cells in merged.rows])


@post("/tables/merge", seen="revision", role="editor", ask="first")
async def merge_draft(control: ControlBus, request: MergeRequest) -> Edited:
    """Adds to a draft the changes that were applied since it began, and those of the file on disk."""
    async with control.require_bus().parts[ChangeState].files_lock:
        table, draft = await open_draft(control, request, request["draft"], request["revision"] or 0)
        require_editor(request, table)
        if request.get("against") not in (None, "", await asyncio.to_thread(version_of_others, table)):
            raise TableConflict(f"{table.name} was changed again after this review. Look at the conflict once more")
        content = await read_rows(control, table, draft)
        disk = await asyncio.to_thread(read_disk, table.config, table.name)
        for other in [table.content, *([disk] if must_merge(table, draft, disk) else [])]:
            content = await asyncio.to_thread(_merge, table, content, other, request.get("prefer"))
        return await save_rows(
            control, request, table, replace(draft, base=table.version, disk=version_of(disk)), content
        )


@post("/tables/undo", seen="change", role="editor", ask="first")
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
        recorded = await _read_recorded(control, table, request["change"])
        content = await asyncio.to_thread(
            lambda: reverse_change(table, read_version(table, before), read_version(table, after), recorded)
        )
        if request.get("key") or request.get("column"):
            content = await asyncio.to_thread(keep_only_part, table, content, request.get("key"), request.get("column"))
        try:
            content = await asyncio.to_thread(_merge, table, content, table.content, None)
        except TableConflict:
            draft = replace(draft, base=version_of(after))
        return await save_rows(control, request, table, draft, content)


async def _read_recorded(control: ControlBus, table: Table, change: str) -> list[RowChange]:
    past = await control.query(history.read_changes, table.name, history.MAX_CONTENTS)
    summaries = [msgspec.json.decode(item.summary) for item in past if item.id == change]
    return [row for _, columns, rows in summaries if columns == table.columns for row in rows]
