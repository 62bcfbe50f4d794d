"""Gives a new worker the pauses that operators have set before it existed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from esb.engine.store.outbox import handed_over
from esb.engine.store.pause_table import read_pauses
from esb.engine.store.reader import open_database
from esb.engine.store.records import StoredPause
from esb.engine.store.restored_copy import RESTORE_ACTOR
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.features.workers.worker_group import WorkerGroup

log = logging.getLogger("esb.cluster")


@asynccontextmanager
async def inherit_pauses(store: Store, group: WorkerGroup) -> AsyncIterator[None]:
    """Enter it before the bus starts. No member announces the pauses of a run without workers."""
    is_new = await store.query(handed_over.read_members) is None
    if is_new and group.number != 0:
        for pause in await asyncio.to_thread(_read_earlier_pauses, group):
            await store.pauses.set_pause(pause.scope, pause.name, reason=pause.reason, until=pause.until, by=pause.by)
    yield


def _read_earlier_pauses(group: WorkerGroup) -> list[StoredPause]:
    """The store of a run without workers stays in place while it has a pause."""
    folder = find_stores(group.folder).get(0)
    if folder is None:
        return []
    try:
        with open_database(folder) as db:
            migrations.add_stand_ins(db)
            return [pause for pause in read_pauses(db) if pause.by not in ("bus", RESTORE_ACTOR)]
    except StoreError as error:
        log.error("the pauses of the run without workers cannot be read: %s", error)
        return []
