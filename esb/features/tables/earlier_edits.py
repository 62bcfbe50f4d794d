"""Finds the edits of a table that only its history has, as after an upgrade from 0.7.0."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import msgspec

from esb.engine.bus import Bus
from esb.engine.store.config_changes import read_history
from esb.errors import DecodeError
from esb.features.tables import history
from esb.features.tables.changes import read_table_file
from esb.features.tables.history import MAX_RECORDED_ROWS, TableChange, unpack_contents
from esb.features.tables.open_edits import OpenEdits
from esb.features.tables.row_edits import Key, RowEdit, key_of_cells, key_of_edit, list_edits, name_cells
from esb.features.tables.table import Table, TableFile


async def read_earlier_edits(bus: Bus, table: Table) -> OpenEdits:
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
