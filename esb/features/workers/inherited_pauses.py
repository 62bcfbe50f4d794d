"""Gives a new worker the pauses that operators or a restore have set before it existed."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from esb.engine.bus import Bus
from esb.engine.peers import GroupNotice
from esb.engine.store.outbox import handed_over
from esb.engine.store.reader import open_database, query_each
from esb.engine.store.records import StoredPause
from esb.engine.store.restored_copy import read_restore_pauses
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import StoreError
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.nodes.pause_notices import read_operator_pauses
from esb.features.workers.worker_group import WorkerGroup

log = logging.getLogger("esb.cluster")


@asynccontextmanager
async def inherit_pauses(bus: Bus) -> AsyncIterator[None]:
    """Copies the pauses of an earlier store into the store of a new worker. Enter it before the bus starts, because the
    other workers may announce their pauses only later.
    """
    store = bus.store
    is_new = await store.query(handed_over.read_members) is None
    if is_new:
        earlier = await asyncio.to_thread(_read_earlier_pauses, bus.parts[WorkerGroup])
        for pause, notice in earlier.items():
            await store.pauses.set_pause(pause.scope, pause.name, reason=pause.reason, until=pause.until, by=pause.by)
            if notice is not None:
                bus.parts[Membership].member_list.apply_notice(notice)  # so that it keeps its time
    yield


def _read_earlier_pauses(group: WorkerGroup) -> dict[StoredPause, GroupNotice | None]:
    """Reads the pauses of operators and of a restore from an earlier store, each with its notice. The pauses of a
    restore have no notice. A store stays in place while it has a pause.
    """
    try:
        folder = _find_earlier_store(group)
        if folder is None:
            return {}
        with open_database(folder) as db:
            migrations.add_stand_ins(db)
            return {**dict.fromkeys(read_restore_pauses(db)), **read_operator_pauses(db)}
    except StoreError as error:
        log.error("the pauses of the last run cannot be read: %s", error)
        return {}


def _find_earlier_store(group: WorkerGroup) -> Path | None:
    """Returns the folder of the store from which a new worker inherits its pauses, or None.

    That is the store with the lowest number that has run, if it comes before this one.
    """
    for number, folder in sorted(find_stores(group.folder).items()):
        if number < group.number and (number == 0 or any(query_each([folder], handed_over.read_members))):
            return folder
    return None
