"""Finds the other changes of a draft's table: applied ones, those of its file, and other drafts."""

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.stored_tables import version_of
from esb.errors import DecodeError
from esb.features.tables.catalog import read_catalog
from esb.features.tables.changes import TableConflict
from esb.features.tables.differences import compare_rows
from esb.features.tables.draft import DraftRows, TableDraft, is_overtaken, read_drafts, read_rows
from esb.features.tables.merging import merge_rows
from esb.features.tables.open_edits import read_disk
from esb.features.tables.responses import ConflictJson
from esb.features.tables.row_identity import identify_rows
from esb.features.tables.table import Cells, Row, Table

MAX_SHOWN: Final = 200


def read_version(table: Table, content: bytes) -> list[Cells]:
    """The rows of another version of the table's file. Raises TableConflict."""
    try:
        file = table.file if content == table.content else table.read(content)
    except DecodeError as error:
        raise TableConflict(f"an admin must correct the file {table.name}: {error}") from None
    if list(file.columns) != table.columns:
        raise TableConflict(f"that version of {table.name} has other columns. Only an admin can apply it")
    return [record.cells for record in file.rows]


def version_of_others(table: Table) -> str:
    """Identifies the running rows and the file, which a merge adds to a draft. Blocks."""
    return version_of(table.content + read_disk(table.config, table.name))


def _describe(table: Table, own: DraftRows, old: Sequence[Row], new: Sequence[Cells], text: str) -> ConflictJson:
    rows = identify_rows(table, old, new, len(old) + 1)
    changes = compare_rows(table, old, rows)[:MAX_SHOWN]
    clashes = merge_rows(table, own.base, own.rows, rows).clashes[:MAX_SHOWN]
    return {"source": "applied", "text": text, "draft": "", "blocks": True, "changes": changes, "clashes": clashes}


def find_blocking(table: Table, draft: TableDraft, own: DraftRows) -> Iterator[ConflictJson]:
    """The conflicts that must be merged before the draft can be applied. Blocks."""
    if is_overtaken(table, draft):
        text = f"{table.name} was changed after this draft began"
        yield _describe(table, own, own.base, read_version(table, table.content), text)
    disk = read_disk(table.config, table.name)
    text = f"the file {table.name} has changes on disk that are not applied"
    try:
        if must_merge(table, draft, disk):
            yield {**_describe(table, own, table.rows, read_version(table, disk), text), "source": "disk"}
    except TableConflict as error:
        text = f"{text}; {error}"
        yield {"source": "disk", "text": text, "draft": "", "blocks": True, "changes": [], "clashes": []}


def is_superseded(table: Table, disk: bytes) -> bool:
    """Whether the table's file has rows that a rollback has ended. Applying a draft replaces such a file."""
    return disk != table.content and table.superseded.has(f"{LOOKUPS_FOLDER}/{table.name}", disk)


def must_merge(table: Table, draft: TableDraft, disk: bytes) -> bool:
    """Whether the table's file has somebody's changes that the draft lacks.

    Raises TableConflict if merging them could bring back a rolled-back change.
    """
    if version_of(disk) in (table.version, draft.disk) or is_superseded(table, disk):
        return False
    if table.superseded.differ_from(f"{LOOKUPS_FOLDER}/{table.name}", table.content):
        raise TableConflict(f"{table.superseded.describe_later_edit(table.name)}. An admin must apply or undo the edit")
    return True


async def find_conflicts(control: ControlBus, table: Table, draft: TableDraft, own: DraftRows) -> list[ConflictJson]:
    """Returns the conflicts of a draft with applied changes, the file on disk, and the table's other drafts."""
    conflicts: list[ConflictJson] = await asyncio.to_thread(list, find_blocking(table, draft, own))
    for other in await read_drafts(control):
        if other.table == table.name and other.id != draft.id and any(other.counts.values()):
            rows = await read_rows(control, table, other)
            text = f"another draft of this table, by {', '.join(other.authors)}, is {other.state}"
            found = await asyncio.to_thread(_describe, table, own, rows.base, [cells for _, cells in rows.rows], text)
            conflicts.append({**found, "source": "draft", "draft": other.id, "blocks": False})
    return conflicts


async def describe_overtaken(control: ControlBus, name: str = "") -> list[str]:
    """Returns a warning for each scheduled draft that will fail because its table has changed.

    With `name`, only the drafts of that table are checked.
    """
    drafts = [item for item in await read_drafts(control) if item.state == "scheduled" and name in ("", item.table)]
    tables = await read_catalog(control) if drafts else {}
    return [
        f"draft {item.id} of {item.table} will fail at its time, because the table has changed. "
        "Merge it with the newer rows, and schedule it again"
        for item in drafts
        if item.table in tables and is_overtaken(tables[item.table], item)
    ]
