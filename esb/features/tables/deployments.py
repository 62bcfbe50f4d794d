"""Notices a deployed file that lacks edits of its table, for the table's history and the status."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.admin.changes.approvals import ChangeState
from esb.admin.control_bus import ControlBus
from esb.admin.serializers import ProblemJson
from esb.config.model import Config
from esb.config.sections.tables.csv_file import LOOKUPS_FOLDER
from esb.config.stored_tables import version_of
from esb.engine.bus import Bus
from esb.engine.store.config_changes import read_history
from esb.errors import ConfigError, DecodeError
from esb.features.drafts import queries
from esb.features.tables import history
from esb.features.tables.catalog import read_catalog
from esb.features.tables.changes import forget_stored, read_table_file
from esb.features.tables.differences import align_rows, compare_rows, count_changes
from esb.features.tables.history import MAX_RECORDED_ROWS, TableChange, pack_contents, unpack_contents
from esb.features.tables.open_edits import (
    KEEP_CONTAINED_S,
    OpenEdits,
    read_all_edits,
    read_disk,
    read_stamp,
    save_edits,
)
from esb.features.tables.row_edits import Key, Restored, RowEdit, key_of_cells, key_of_edit, list_edits, name_cells
from esb.features.tables.table import Table, TableFile
from esb.remedies import RemedyKind

log = logging.getLogger("esb.config")

_HISTORY_PAGE: Final = "/ui/tables/{name}/history"
_DECISIONS: Final = (
    RemedyKind("Show the edits", "tables history {name}", _HISTORY_PAGE),
    RemedyKind("Restore the edits", "tables restore {name}", _HISTORY_PAGE, "POST /tables/restore"),
    RemedyKind("Accept the file", "tables accept {name}", _HISTORY_PAGE, "POST /tables/accept"),
)


async def notice_deployments(control: ControlBus) -> None:
    """Checks whether table files that were rewritten since their last edit have lost edits.

    The first worker does this for all workers.
    """
    bus = control.require_bus()
    if bus.cluster.workers.own_folder is not None and bus.cluster.workers.number != 1:
        return
    async with bus.parts[ChangeState].files_lock:
        edited = await asyncio.to_thread(read_all_edits, bus.config)
        for name in (await control.query(history.read_names)) - edited.keys():
            table = (await read_catalog(control)).get(name)
            if table is not None:
                edited[name] = await _read_earlier_edits(bus, table)
                await asyncio.to_thread(save_edits, bus.config, name, edited[name])
        await _copy_to_store(control, edited)
        for name, known in edited.items():
            table = (await read_catalog(control)).get(name)
            if table is not None:
                await _examine(control, table, known)


async def _copy_to_store(control: ControlBus, edited: dict[str, OpenEdits]) -> None:
    """Copies the open edits of all tables into the store, because a backup contains only the store.

    `restore_stored` writes their files again.
    """
    store = control.require_bus().store
    copies = {row.id: row for row in await control.query(queries.read_drafts, "edits")}
    for name in copies.keys() - edited.keys():
        await store.write(partial(queries.delete_draft, id=name, revision=1))
    for name, known in edited.items():
        about = replace(known, edits=[], contained=[], order=[])
        row = queries.DraftRow(name, "edits", 1, msgspec.msgpack.encode(about))
        if copies.get(name) != row:
            content = await asyncio.to_thread(msgspec.msgpack.encode, known)
            await store.write(partial(queries.put_record, row=row, content=content))


def _read_deployed(table: Table) -> TableFile | None:
    """Returns the table's file on disk if the running rows come from it, and otherwise None.

    They do not before the file is applied, after a rollback, or while a stored table replaces it.
    """
    try:
        content = (table.config.folder / LOOKUPS_FOLDER / table.name).read_bytes()
        is_replaced = read_disk(table.config, table.name, keeps_edits=False) != content
        if is_replaced or table.content not in (content, read_disk(table.config, table.name)):
            return None
        return TableFile(table.use, content)
    except FileNotFoundError, ConfigError, DecodeError:  # the status names a file that is not applied
        return None


async def _examine(control: ControlBus, table: Table, known: OpenEdits) -> None:
    """Checks whether a deployment has overwritten a table's `known` edits, and records such a loss in the history."""
    stamp = await asyncio.to_thread(read_stamp, table.config, table.name)
    if stamp == known.stamp and table.version == known.running:
        await _forget_old_edits(control, table, known)
        return
    file = await asyncio.to_thread(_read_deployed, table)
    pending = await control.query(history.read_pending)
    if file is None or pending:
        return
    seen = replace(known, file=file.version, running=table.version, stamp=stamp)
    is_same = (seen.file, seen.running) == (known.file, known.running)
    if not is_same or stamp.data_inode == known.stamp.data_inode:
        restored = await asyncio.to_thread(known.restore, file)
        seen = await asyncio.to_thread(seen.after_deployment, file, restored, control.current_time)
        if seen.undecided and not is_same:
            await _add_to_history(control, file, seen, restored)
        for change in await control.query(history.read_changes, table.name, 1):
            await forget_stored(control.require_bus(), change)
    await asyncio.to_thread(save_edits, table.config, table.name, seen)


async def _forget_old_edits(control: ControlBus, table: Table, known: OpenEdits) -> None:
    limit = control.current_time - KEEP_CONTAINED_S
    if known.contained and known.contained[0].contained_at < limit:
        recent = [edit for edit in known.contained if edit.contained_at >= limit]
        await asyncio.to_thread(save_edits, table.config, table.name, replace(known, contained=recent))


async def _add_to_history(control: ControlBus, file: TableFile, seen: OpenEdits, restored: Restored) -> None:
    """Adds an entry to a table's history for a deployment that lacks edits.

    The entry leads from the file with the edits to the file without them, so that its undo restores only these edits.
    """
    edited = list(enumerate(restored.rows, 1))
    deployed = await asyncio.to_thread(align_rows, file, edited, [cells for _, cells in file.rows], len(edited) + 1)
    rows = await asyncio.to_thread(compare_rows, file, edited, deployed)
    try:
        before = await asyncio.to_thread(file.write, edited)
    except DecodeError:  # the entry still shows the rows
        before = b""
    last = max((item.at for item in await control.query(history.read_entries, file.name, 1)), default=0.0)
    entry = TableChange(
        id=version_of(f"{seen.last_change} {seen.running} {seen.stamp}".encode())[:12],  # the same after a kill
        name=file.name,
        at=max(control.current_time, last + 0.0001),
        before=version_of(before),
        after=file.version,
        disk="",
        authors=["a deployment"],
        reason=describe_deployment(seen),
        summary=msgspec.json.encode((count_changes(rows), file.columns, rows[:MAX_RECORDED_ROWS])),
        is_deployment=True,
        took_effect=seen.file == seen.running,
    )
    contents = await asyncio.to_thread(pack_contents, before, file.content) if before else None
    await control.require_bus().store.write(partial(history.save_change, change=entry, content=contents))
    log.warning("%s: %s", file.name, entry.reason)


def describe_deployment(known: OpenEdits) -> str:
    if known.file == known.running:
        return f"the deployed file took back {known.undecided}"
    return f"the deployed file lacks {known.undecided}. The edited rows stay in force"


def identify_deployment(known: OpenEdits) -> str:
    """The ID of a decision about a deployed file: of that file, the running rows and the edits that it lacks."""
    return version_of(f"{known.file} {known.running} {known.undecided}".encode())[:12]


async def read_undecided(control: ControlBus) -> dict[str, OpenEdits]:
    """Returns the edits of each table whose deployed file lacks edits and waits for a decision.

    A table that was rolled back is left out, because other rows run.
    """
    found = await asyncio.to_thread(_read_undecided, control.config)
    tables = await read_catalog(control) if found and control.bus is not None else {}
    rolled_back = {name for name in found.keys() & tables.keys() if tables[name].version != found[name].running}
    return {name: known for name, known in found.items() if name not in rolled_back}


def _read_undecided(config: Config) -> dict[str, OpenEdits]:
    try:
        return {name: known for name, known in read_all_edits(config).items() if known.undecided}
    except ConfigError:  # `keep_tables` reports it
        return {}


async def list_problems(control: ControlBus) -> list[ProblemJson]:
    """Returns a problem for the status for each table whose deployed file lacks edits."""
    advice = "Restore the edits, or accept the file"
    return [
        {
            "component": f"deployment.{name}",
            "state": "degraded",
            "title": f"A deployment lacks edits of {name}",
            "reason": f"{describe_deployment(known)}. {advice}",
            "remedies": [action.of(name=name) for action in _DECISIONS],
        }
        for name, known in (await read_undecided(control)).items()
    ]


async def _read_earlier_edits(bus: Bus, table: Table) -> OpenEdits:
    """Rebuilds the record of a table's edits from its history, as far as they are still in force.

    They count as contained in the file, because version control may have them.
    """
    changes = await bus.store.query(history.read_changes, table.name)
    edits = []
    for change in reversed(changes):
        if change.decision != "accept":
            contents = await bus.store.query(history.read_content, table.name, change.id)
            edits += await asyncio.to_thread(_list_edits_of, table, change, contents)
    file = await _read_before_start(bus, table)
    edits = await asyncio.to_thread(_without_replaced, file, edits)
    order = [name_cells(file, cells) for _, cells in file.rows if file.has_conditions]
    last_change = changes[0].id if changes else ""
    known = OpenEdits(order=order, last_change=last_change, file=file.version, running=file.version)
    return await asyncio.to_thread(known.with_contained, file, edits, bus.clock.now())


async def _read_before_start(bus: Bus, table: Table) -> TableFile:
    """Returns a table's content from before the present start of the bus, which may have brought an upgrade and a newly
    deployed file.
    """
    for last in await bus.store.query(read_history, 1):
        if last.what == "start" and last.at >= bus.started and last.plan.before:
            content = await read_table_file(bus, table.name, last.plan.before)
            with suppress(DecodeError):  # the table had other columns, or was not used
                return await asyncio.to_thread(TableFile, table.use, content)
    return table


def _list_edits_of(table: Table, change: TableChange, contents: bytes | None) -> list[RowEdit]:
    """Returns the row edits of one change in the history.

    A lookup may be large, so its stored files are read only if the change's summary is incomplete.
    """
    summarized = list(_read_summary(table, change))
    if contents and (table.kind != "lookup" or len(summarized) >= MAX_RECORDED_ROWS):
        with suppress(DecodeError):  # the table had other columns
            old, new = (TableFile(table.use, content) for content in unpack_contents(contents))
            return list_edits(old, new, change.id, change.authors)
    return summarized


def _read_summary(table: Table, change: TableChange) -> Iterator[RowEdit]:
    _, columns, rows = msgspec.json.decode(change.summary)
    for row in rows:
        cells = {name.casefold(): text for name, text in zip(columns, row["cells"], strict=True)}
        before = {name.casefold(): text for name, text in row["before"].items()}
        steps = [(row["kind"], cells, before)]
        if key_of_cells(table, cells | before) != key_of_cells(table, cells):
            steps = [("removed", cells | before, {}), ("added", cells, {})]
        for kind, named, former in steps:
            yield RowEdit(change=change.id, authors=change.authors, kind=kind, cells=named, before=former, twins=[])


def _without_replaced(table: TableFile, edits: list[RowEdit]) -> list[RowEdit]:
    """Removes the obsolete entries from a table's history of row edits.

    An edit is obsolete if a deployed file had replaced its cells before their row was edited again.
    """
    by_key: dict[Key, list[RowEdit]] = {}
    for edit in edits:
        own = by_key.setdefault(key_of_edit(table, edit), [])
        if own and edit.kind == "changed" and not edit.twins:
            replaced = {name for name, _ in own[-1].cells.items() - (edit.cells | edit.before).items()}
            own[:] = [earlier for earlier in own if replaced.isdisjoint(earlier.before)]
        own.append(edit)
    return [edit for own in by_key.values() for edit in own]
