"""Copies of the store after each commit, as a kill at that point would leave it."""

import asyncio
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from support.waiting import until

from esb.engine.store.outbox.accounting import Entry
from esb.engine.store.restored_copy import save_file_numbers
from esb.testing.harness import Harness


def taken(bus: Harness, targets: Sequence[str]) -> dict[str, bytes]:
    """The bodies that these targets have, by delivery."""
    return {item.id: item.body for name in targets for item in bus.targets[name].taken}


async def deaths(
    bus: Harness, folder: Path, sending: asyncio.Future[None], targets: Sequence[str]
) -> list[tuple[Path, dict[str, bytes]]]:
    """The store after each commit as a kill would leave it, and the deliveries of the targets by then."""
    store, left = bus.bus.store, []
    on_counted = store.events.on_counted

    def copy_store(entries: Mapping[Entry, int]) -> None:
        """The writer calls this after a commit, before it begins the next."""
        on_counted(entries)
        place = folder / str(len(left))
        shutil.copytree(store.folder, place / "var", ignore=shutil.ignore_patterns("*-shm", "lock"))
        save_file_numbers(place / "var")
        left.append((place, taken(bus, targets)))

    store.events.on_counted = copy_store
    await until(lambda: sending.done() and bus.is_idle, pause=0)
    store.events.on_counted = on_counted
    return left


def record_marks(bus: Harness) -> list[tuple[str, bool]]:
    """The deliveries to `erp` from now on: their ids, and whether they say that they may have been sent."""
    marks, connection = [], bus.bus.outbound.lanes["erp"].connection
    deliver = connection.deliver

    def record(delivery, task):
        marks.append((delivery.id, delivery.maybe_sent))
        return deliver(delivery, task)

    connection.deliver = record
    return marks
