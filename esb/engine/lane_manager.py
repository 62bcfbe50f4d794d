"""Starts and stops the lanes. A target's new lane starts when its old lane has finished its running deliveries."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable
from functools import partial

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.ways import receivers_of
from esb.engine.delivery.lane import Lane
from esb.engine.store.outbox.ordering import apply_when_stuck, end_lines
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.store import Store
from esb.engine.tasks import Tasks
from esb.errors import StoreError, describe
from esb.plugin.thread_shares import threads_of

log = logging.getLogger("esb.delivery")


class LaneManager:
    """Starts lanes, and stops them without interrupting a delivery."""

    def __init__(self, tasks: Tasks, store: Store) -> None:
        self._tasks = tasks
        self._store = store
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._lanes: dict[Lane, asyncio.Task[None] | None] = {}

    def start(self, lane: Lane) -> None:
        """Runs a lane until `stop`. The lane of a target that is off does not run."""
        off = lane.spec.off is not None
        self._lanes[lane] = None if off else self._tasks.start(self._run(lane), name=f"target {lane.name}")

    async def _run(self, lane: Lane) -> None:
        """Waits for the target's previous lane to end, unblocks deliveries as the new settings allow, and runs the
        lane.
        """
        async with self._turns[lane.name]:
            if lane.spec.is_unordered:
                await self._unblock(lane, partial(end_lines, target=lane.name))
            elif (lane.spec.keeps_order or lane.spec.orders_rows) and lane.spec.when_stuck != "block":
                await self._unblock(lane, partial(apply_when_stuck, target=lane.name, when_stuck=lane.spec.when_stuck))
            with threads_of(f"target.{lane.name}"):
                await lane.run()

    async def _unblock(self, lane: Lane, change: Callable[[Transaction], int]) -> None:
        try:
            await self._store.write(change)
        except StoreError as error:
            log.warning(
                "target %s: blocked deliveries stay blocked until the next start: %s", lane.name, describe(error)
            )

    @property
    def names(self) -> set[str]:
        """The targets whose lanes have not been stopped completely."""
        return {lane.name for lane in self._lanes}

    async def stop(self, lane: Lane) -> None:
        """Stops a lane, and returns when its running deliveries have ended and are committed.

        Its other deliveries stay in the store.
        """
        await lane.drain()
        task = self._lanes.pop(lane, None)
        if task is not None:
            task.cancel()
            await asyncio.wait([task])

    async def drain(self, seconds: float) -> bool:
        """Stops the deliveries of all lanes. Returns whether all have ended in time."""
        draining = [asyncio.ensure_future(lane.drain()) for lane in self._lanes]
        if not draining:
            return True
        _, late = await asyncio.wait(draining, timeout=seconds)
        for future in late:
            future.cancel()
        return not late


def limit_backlogs(store: Store, config: Config) -> None:
    """Gives the store the backlog limit of each target: how many deliveries and bytes may wait for it."""
    names = config.names
    store.backlog.partners = {names.stored("route", row): names.stored("target", row) for row in config.rows}
    reached = RouteGraph(config.routes).reached(store.backlog.partners)
    store.backlog.shared_targets = set(receivers_of(config, reached)).difference(store.backlog.partners.values())
    for target in config.targets.values():
        limit = target.backlog
        store.backlog.set_limit(
            target.name, rows=None if limit is None else limit.rows, size=None if limit is None else limit.size
        )
