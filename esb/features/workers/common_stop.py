"""Keeps a stopping worker available until the sources of the others have ended.

A source that stops still forwards the messages that it has received. If their owner had left, a broker would get them
back, and they might be held as possible duplicates at the next start.
"""

import asyncio
from contextlib import suppress
from typing import Final

from msgspec import Struct

from esb.engine.bus import Bus
from esb.errors import Busy, StoreError
from esb.features.workers.worker_group import WorkerGroup

SIGNAL_DELAY_S: Final = 2.0
"""A worker that has not begun to stop so long after another one has asked goes on running."""


class SourcesEndedRequest(Struct, frozen=True, tag="sources ended"):
    """Asks for a reply when the sources of a worker have ended, or when it is clear that this worker does not stop."""


async def outlast_other_sources(bus: Bus) -> None:
    """Waits for the sources of the other workers that stop too, for `[bus] drain` at most."""
    group = bus.parts[WorkerGroup]
    with suppress(TimeoutError):
        async with asyncio.timeout(float(bus.config.bus.drain)):
            await asyncio.gather(*(_wait_for_sources_of(group, number) for number in group.find_all_others()))


async def _wait_for_sources_of(group: WorkerGroup, number: int) -> None:
    with suppress(Busy, StoreError):  # that worker has ended
        await group.request(number, SourcesEndedRequest(), bool)


async def wait_for_own_sources(bus: Bus, request: SourcesEndedRequest) -> bool:
    """Waits for the sources of this worker to end, and returns whether they have.

    It answers the request of another worker, and waits only briefly unless this worker stops too.
    """
    tasks = [state.task for state in bus.inbound.sources if state.task is not None]
    if not tasks:
        return True
    _, running = await asyncio.wait(tasks, timeout=SIGNAL_DELAY_S)
    if running and bus.store.is_draining:
        _, running = await asyncio.wait(running)
    return not running
