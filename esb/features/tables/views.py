"""Endpoints that show tables: the list, rows with their use, downloads and the history."""

import asyncio
from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal, TypedDict

import msgspec
from msgspec.structs import replace

from esb.admin.api.members import Members
from esb.admin.api.merge_rules import Latest
from esb.admin.control_bus import ControlBus
from esb.admin.endpoints import endpoint_of
from esb.admin.endpoints.declarations import NO_PREVIEW, get, post
from esb.admin.request_parsing import BadRequest, parse_limit
from esb.admin.request_types import ActingUser
from esb.admin.serializers import format_time
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER, CsvFile
from esb.features.tables import history, rights
from esb.features.tables.catalog import read_catalog
from esb.features.tables.cell_checks import describe_columns
from esb.features.tables.deployments import describe_deployment, identify_deployment, read_undecided
from esb.features.tables.differences import changed_cells
from esb.features.tables.draft import (
    DraftRows,
    TableDraft,
    draft_json,
    open_draft,
    read_drafts,
    read_rows,
    recall_load_errors,
)
from esb.features.tables.files import WORKBOOK_SUFFIX, refusing_as_decode_error, sheet_name
from esb.features.tables.matching import match_values
from esb.features.tables.readings import cells_of_rows, find_warnings, read_cells
from esb.features.tables.requests import DownloadRequest, HistoryRequest, MatchRequest, RowsRequest, UseRequest
from esb.features.tables.responses import (
    Download,
    MatchingRows,
    RowJson,
    Rows,
    TableChangeJson,
    TableHistory,
    TableJson,
    TableList,
)
from esb.features.tables.row_uses import UseRecorder
from esb.features.tables.table import Table
from esb.message.csv.csv_formulas import write_list
from esb.plugin.on_demand import table_writer

Format = Literal["csv", "xlsx"]
MEDIA_TYPES: Final = frozendict(
    csv="text/csv",
    xlsx="application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
)


def write_download(
    own: CsvFile, format: Format, rows: Sequence[Sequence[str]] | None = None, version: str = ""
) -> bytes:
    """Writes a table, or other `rows` under its header, as CSV or as a workbook for a spreadsheet.

    No cell is run as a formula, and an upload of the result has the same rows. A workbook notes the `version` that the
    rows come from. Raises DecodeError.
    """
    rows = [record.cells for record in own.rows] if rows is None else rows
    if format == "xlsx":
        with refusing_as_decode_error():
            return bytes(table_writer(WORKBOOK_SUFFIX).write_table(sheet_name(own), own.columns, rows, version))
    return write_list(own.columns, rows, own.delimiter)


class RowUse(TypedDict):
    """How often a row was used, and when it was last used."""

    used: int
    last: Latest[str]


class RowUses(TypedDict):
    """The response of `/tables/uses`: the use of each row, by key."""

    uses: dict[str, RowUse]


async def describe_tables(control: ControlBus, caller: ActingUser, tables: Sequence[Table]) -> list[TableJson]:
    drafts = await read_drafts(control)
    newest = await control.query(history.read_newest)
    undecided = await read_undecided(control)
    stored = {(name, change.after): change.replaces for name, change in newest.items() if change.replaces}
    return [
        {
            "name": table.name,
            "kind": table.kind,
            "file": table.uses[0].file and f"{LOOKUPS_FOLDER}/{table.name}",
            "version": table.version,
            "row_count": len(table.rows),
            "conditions": list(table.use.options.get("when") or ()),
            "routes": list(table.routes),
            "editors": table.editors,
            "approvers": table.approvers,
            "read_only": table.read_only,
            "in_store": (table.name, table.version) in stored,
            "undecided": describe_deployment(undecided[table.name]) if table.name in undecided else "",
            "deployment": identify_deployment(undecided[table.name]) if table.name in undecided else "",
            "may_read": rights.may_read(caller, table),
            "may_edit": rights.may_edit(caller, table),
            "may_approve": rights.may_approve(caller, table),
            "replaces": stored.get((table.name, table.version), []),
            "drafts": [draft_json(caller, table, item) for item in drafts if item.table == table.name],
        }
        for table in tables
    ]


@get("/tables", role="editor", ask="first")
async def list_tables(control: ControlBus, request: ActingUser) -> TableList:
    """The tables that the caller may know of."""
    tables = [table for table in (await read_catalog(control)).values() if rights.may_list(request, table)]
    return {"tables": await describe_tables(control, request, tables)}


async def _open_rows(
    control: ControlBus, request: RowsRequest | MatchRequest | DownloadRequest
) -> tuple[Table, TableDraft | None, DraftRows]:
    if name := request.get("draft"):
        table, draft = await open_draft(control, request, name)
        content = await read_rows(control, table, draft)
        errors = recall_load_errors(draft)
        return table, draft, content if errors is None else replace(content, errors=errors)
    table = await rights.open_table(control, request, request["table"])
    return table, None, DraftRows(table.columns, table.rows, table.rows, 0)


@get("/tables/rows", role="editor", ask="first")
async def show_rows(control: ControlBus, request: RowsRequest) -> Rows:
    """Rows of a table or of a draft, with their use."""
    table, draft, content = await _open_rows(control, request)
    offset = max(request.get("offset", 0), 0)
    limit = parse_limit(request, 100)
    found = await asyncio.to_thread(_select_rows, content, table if draft is None else content, request)
    errors: dict[int, dict[str, str]] = {}
    for error in content.errors:
        errors.setdefault(error["row"], {})[error["column"]] = error["text"]
    rows: list[RowJson] = []
    for at in found[offset : offset + limit]:
        id, cells = content.rows[at]
        is_new = id > len(content.base)
        rows.append(
            {
                "id": id,
                "number": at + 1,
                "cells": cells,
                "is_new": is_new,
                "errors": errors.get(id, {}),
                "before": {} if is_new else changed_cells(table.columns, content.base[id - 1][1], cells),
                "used": None if table.kind == "holidays" else 0,
                "last": None,
            }
        )
    await _add_uses(control, table, rows)
    shown = cells_of_rows(table, [row["cells"] for row in rows])
    return {
        "table": (await describe_tables(control, request, [table]))[0],
        "draft": None if draft is None else draft_json(request, table, draft),
        "columns": await asyncio.to_thread(describe_columns, table),
        "rows": rows,
        "total": len(content.rows),
        "found": len(found),
        "offset": offset,
        "errors": content.errors,
        "warnings": await asyncio.to_thread(find_warnings, table, content.rows),
        "readings": await asyncio.to_thread(read_cells, table, content.rows, shown),
    }


@post("/tables/match", seen=NO_PREVIEW, role="editor", ask="first")
async def match_rows(control: ControlBus, request: MatchRequest) -> MatchingRows:
    """Returns the rows of a table or draft that match the given values. This does not count as a use."""
    table, _, content = await _open_rows(control, request)
    return await asyncio.to_thread(match_values, control.require_bus(), table, content.rows, request["values"])


def _select_rows(content: DraftRows, searched: Table | DraftRows, request: RowsRequest) -> Sequence[int]:
    found: Sequence[int] = range(len(content.rows))
    if "only" in request:
        ids = set(content.changed) if request["only"] == "changed" else {error["row"] for error in content.errors}
        found = [at for at in found if content.rows[at][0] in ids]
    if name := request.get("name"):
        places = [at for at, column in enumerate(content.columns) if column.casefold() == "name"]
        found = [at for at in found if any(content.rows[at][1][place].strip() == name for place in places)]
    for word in set(request.get("q", "").casefold().split()):
        texts = searched.search_texts
        found = [at for at in found if word in texts[at]]
    return found


async def _add_uses(control: ControlBus, table: Table, rows: Sequence[RowJson]) -> None:
    if table.kind == "holidays":
        return
    for use in table.uses:
        keys = [table.use_key(use, row["id"], row["cells"]) for row in rows]
        section = table.config.names.stored_part(f"{use.place[0]}.{use.place[1]}")
        request: UseRequest = {"table": section, "keys": keys}
        others = await Members(control).ask(endpoint_of(count_uses), request)
        for response in (await count_uses(control, request), *others.answers.values()):
            for key, row in zip(keys, rows, strict=True):
                if found := response["uses"].get(key):
                    row["used"], row["last"] = (row["used"] or 0) + found["used"], max(row["last"] or "", found["last"])


@post("/tables/uses", seen=NO_PREVIEW, role="admin", is_slow=True)
async def count_uses(control: ControlBus, request: UseRequest) -> RowUses:
    """For workers and nodes: the use of rows.

    Returns how often the requested rows were used, as counted in this store.
    """
    await control.require_bus().parts[UseRecorder].save()
    uses = await control.query(history.read_uses, request["table"], request["keys"])
    return {"uses": {key: {"used": count, "last": format_time(last)} for key, (count, last) in uses.items()}}


@get("/tables/download", role="editor", ask="first")
async def download_table(control: ControlBus, request: DownloadRequest) -> Download:
    """Returns a table or a draft as CSV, as a workbook, or as the table's own file."""
    table, draft, content = await _open_rows(control, request)
    format = request.get("format", "csv")
    is_file = bool(table.uses[0].file)
    if format != "file":
        name = f"{Path(table.name).stem if is_file else table.name}.{format}"
        media = MEDIA_TYPES[format]
        rows = [cells for _, cells in content.rows]
        version = table.version if draft is None else draft.base
        data = await asyncio.to_thread(write_download, table.file, format, rows, version)
    elif is_file:
        name = table.name
        media = "application/octet-stream"
        data = table.content if draft is None else await asyncio.to_thread(table.write, content.rows)
    else:
        raise BadRequest(f"{table.name} has no file: {table.read_only}")
    return {"name": name, "media": media, "content": b64encode(data).decode()}


@get("/tables/history", role="editor", ask="first")
async def show_history(control: ControlBus, request: HistoryRequest) -> TableHistory:
    """The changes of a table, the newest first."""
    table = await rights.open_table(control, request, request["table"])
    entries = await read_history(control, table, parse_limit(request, 50))
    return {"table": (await describe_tables(control, request, [table]))[0], "history": entries}


async def read_history(control: ControlBus, table: Table, limit: int) -> list[TableChangeJson]:
    entries: list[TableChangeJson] = []
    stored = await control.query(history.read_entries, table.name, limit)
    rolled_back = history.find_rolled_back(stored, table.version)
    for at, item in enumerate(stored):
        counts, columns, changes = msgspec.json.decode(item.summary)
        entries.append(
            {
                "id": item.id,
                "at": format_time(item.at),
                "authors": item.authors,
                "approver": item.approver,
                "reason": item.reason,
                "undoes": item.undoes,
                "counts": counts,
                "columns": columns,
                "changes": changes,
                "can_undo": at < history.MAX_CONTENTS and columns == table.columns and item.took_effect,
                "is_rolled_back": item.id in rolled_back,
            }
        )
    return entries
