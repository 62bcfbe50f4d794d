"""Reads the earlier versions of a table that the store still has."""

import asyncio
from contextlib import suppress
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.request_parsing import NotFound
from esb.config.stored_tables import version_of
from esb.engine.store.config_changes import read_history
from esb.errors import StoreError
from esb.features.tables import history
from esb.features.tables.changes import TableConflict, read_table_file
from esb.features.tables.conflicts import read_version
from esb.features.tables.table import Cells, Table

MAX_SEARCHED_CONFIGURATIONS: Final = 20


async def read_contents(control: ControlBus, table: Table, change: str) -> tuple[bytes, bytes]:
    """Reads a table's file as it was before and after a change. Raises NotFound."""
    contents = await control.query(history.read_content, table.name, change)
    if contents is None:
        raise NotFound(f"{table.name} has no change {change!r:.40}, or its rows are no longer stored")
    return await asyncio.to_thread(history.unpack_contents, contents)


async def read_older_rows(control: ControlBus, table: Table, version: str) -> list[Cells] | None:
    """Reads the rows of an earlier version of a table.

    Returns None if the store no longer has that version, or has it with other columns.
    """
    content = await _find_in_history(control, table, version) or await _find_in_configurations(control, table, version)
    with suppress(TableConflict):
        return await asyncio.to_thread(read_version, table, content) if content else None
    return None


async def _find_in_history(control: ControlBus, table: Table, version: str) -> bytes:
    for change in await control.query(history.read_changes, table.name, history.MAX_CONTENTS):
        if version in (change.before, change.after):
            with suppress(NotFound):
                before, after = await read_contents(control, table, change.id)
                return before if version == change.before else after
    return b""


async def _find_in_configurations(control: ControlBus, table: Table, version: str) -> bytes:
    """Finds a version that a deployed file has replaced. The table's own history has only the applied drafts."""
    for change in await control.query(read_history, MAX_SEARCHED_CONFIGURATIONS):
        with suppress(StoreError):  # the configuration is no longer stored
            content = await read_table_file(control.require_bus(), table.name, change.plan.before)
            if version_of(content) == version:
                return content
    return b""
