"""The steps of a start: takes over the drafts of an earlier store, and closes those that were applied."""

import asyncio
import sqlite3
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from esb.admin.control_bus import ControlBus
from esb.admin.store.data_folder import RETIRED_FOLDER
from esb.engine.bus import Bus
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import StoreError
from esb.features.drafts.draft import finish_draft, read_unclosed

Records = Mapping[str, Sequence[Sequence[object]]]
_COPIED: Final = ("draft", "table_change", "row_use")
_MARK: Final = "imported"
"""The id and kind of the draft that marks the import. A second import would bring discarded drafts back."""


def is_imported(db: sqlite3.Connection) -> bool:
    return db.execute("SELECT 1 FROM draft WHERE id = ?", (_MARK,)).fetchone() is not None


def read_records(db: sqlite3.Connection) -> Records:
    return {name: db.execute(f"SELECT * FROM {name}").fetchall() for name in _COPIED}


def import_records(transaction: Transaction, records: Records) -> None:
    transaction.db.execute("INSERT INTO draft VALUES (?, ?, 0, x'', x'')", (_MARK, _MARK))
    for name, rows in records.items():
        if rows:
            transaction.db.executemany(f"INSERT OR IGNORE INTO {name} VALUES ({', '.join('?' * len(rows[0]))})", rows)


async def import_drafts(bus: Bus) -> None:
    """Copies the drafts and the history of tables from the store that the bus had before it had workers.

    Only the first worker does this, and only once.
    """
    workers = bus.cluster.workers
    if workers.own_folder is None or workers.number != 1 or await bus.store.query(is_imported):
        return

    retired = max((workers.folder / RETIRED_FOLDER).glob("0-*"), default=None)
    if (folder := find_stores(workers.folder).get(0, retired)) is not None:
        try:
            await bus.store.write(
                partial(import_records, records=await asyncio.to_thread(query_store, folder, read_records))
            )
        except StoreError as error:
            bus.services.health("drafts", "degraded", f"the drafts in {folder} are not taken over: {error}")


async def close_interrupted(control: ControlBus) -> None:
    """Finishes the drafts whose apply was interrupted by the end of the bus, and whose text runs now."""
    for draft in await read_unclosed(control):
        await finish_draft(control, draft)
