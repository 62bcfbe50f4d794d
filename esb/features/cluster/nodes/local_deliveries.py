"""Selects the deliveries that a node sends itself while the broker is away."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from esb.clock import Clock
from esb.config.model import Config
from esb.config.route_graph import DIRECT_EDGES, RouteGraph
from esb.config.sections.part_keys import has_order
from esb.engine.delivery.outbox_relay import PrefetchWindow
from esb.engine.store.records import StoredDelivery
from esb.errors import StoreError, describe

log = logging.getLogger("esb.cluster")


class LocalDeliveries:
    """The rule for all targets of a node. A limit needs the one node that the broker selects. An order needs the
    broker too: after its return it may repeat an older delivery at another node."""

    def __init__(self, config: Config, clock: Clock) -> None:
        self._clock = clock
        self._outage_at = self._unchecked_before = clock.now()
        self.apply_config(config)

    def apply_config(self, config: Config) -> None:
        self._free_targets = {name for name, target in config.targets.items() if not target.partitions}
        ordered = (name for name, route in config.routes.items() if has_order(route))
        self._ordered_routes = set(RouteGraph(config.routes, DIRECT_EDGES).paths(ordered))

    def begin_outage(self) -> None:
        self._outage_at = self._clock.now()

    def on_mark_checked(self) -> None:
        """Until then this store may be an old snapshot, whose deliveries have all been sent."""
        self._unchecked_before = 0.0

    def includes(self, row: StoredDelivery, *, may_repeat: bool) -> bool:
        """Requests never leave their node. A delivery from before the outage may have been sent from another copy of
        this store, such as a standby. Only the mark at the broker shows that."""
        if row.accepted_at < self._unchecked_before:
            return False
        is_free = row.target in self._free_targets and row.route not in self._ordered_routes
        return row.is_request or (is_free and (may_repeat or row.accepted_at >= self._outage_at))


async def take_local(window: PrefetchWindow, is_local: Callable[[StoredDelivery], bool]) -> Sequence[StoredDelivery]:
    """Takes these rows out of the window; the others keep their places. A batch that was sent before goes as a whole or
    not at all, so that it keeps its id."""
    rows = list(filter(window.contains, window.take_ready(window.in_memory)))
    waiting_batches = {row.batch for row in rows if row.batch and not is_local(row)}
    firsts = {row.batch or row.row: row for row in rows if is_local(row) and row.batch not in waiting_batches}
    for row in reversed(rows):
        if firsts.get(row.batch or row.row) is not row:
            window.requeue(row)
    taken: list[StoredDelivery] = []
    for first in firsts.values():
        try:
            batch = [first, *(await window.rest_of_batch(first))[0]] if first.batch else [first]
        except StoreError as error:
            log.warning("target %s: a batch cannot be read now: %s", window.target, describe(error))
            window.requeue(first)
        else:
            taken += batch
    return taken
