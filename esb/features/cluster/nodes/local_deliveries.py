"""Selects the deliveries that a node sends itself: at their home, or while the broker is away."""

import logging
from collections.abc import Callable, Collection, Sequence

from esb.clock import Clock
from esb.config.model import Config
from esb.config.route_graph import DETACHED_EDGES, RouteGraph
from esb.config.route_groups import find_home_groups
from esb.config.sections.overwrites import find_overwritten
from esb.config.sections.part_keys import has_order
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.store.records import StoredDelivery
from esb.errors import StoreError, describe
from esb.message.caller_rules import CALLER_HEADER

log = logging.getLogger("esb.cluster")


class LocalDeliveries:
    """Decides which deliveries a node sends itself, without the broker.

    A target with a limit needs the one node that the broker selects. Ordered deliveries need the broker too, unless
    their route is bound to one node (its home): after its return the broker may repeat an older delivery at another
    node.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._clock = clock
        self._outage_at = self._unchecked_before = clock.now()
        self.apply_config(config)

    def apply_config(self, config: Config) -> None:
        self._free_targets = {name for name, target in config.targets.items() if not target.partitions}
        ordered = (name for name, route in config.routes.items() if has_order(route))
        # The turn of a message does not wait for the subscribers of its events.
        self._ordered_routes = set(RouteGraph(config.routes, without=DETACHED_EDGES).paths(ordered))
        self._overwriting = {name for name, target in config.targets.items() if find_overwritten(config, target)}
        self._home_resources = {resource for group in find_home_groups(config).values() for resource in group.resources}

    def stays_home(self, row: StoredDelivery) -> bool:
        """Whether a delivery always bypasses the broker, because one node's store keeps its order.

        That node is the home of its route. The broker may hand out an old frame again after a newer one, to a node that
        does not know its outcome. A limit that other nodes share still needs the broker. A request that belongs to its
        caller stays too, because nobody could take it back from there.
        """
        if CALLER_HEADER in row.headers and row.target in self._free_targets:
            return True
        is_ordered = row.order_key is not None or row.route in self._ordered_routes
        return bool(self._home_resources) and (
            f"target {row.target}" in self._home_resources or (is_ordered and row.target in self._free_targets)
        )

    def begin_outage(self) -> None:
        self._outage_at = self._clock.now()

    def on_mark_checked(self) -> None:
        """Allows deliveries from before this start to be sent without the broker, once the store is known as current.

        Until its version mark is checked, this store may be an old snapshot whose deliveries have all been sent.
        """
        self._unchecked_before = 0.0

    def includes(self, delivery: StoredDelivery, *, may_repeat: bool) -> bool:
        """Whether this node may send a delivery itself while the broker is away.

        Requests never leave their node. A delivery from before the outage may have been sent from another copy of
        this store, such as a standby. Only the mark at the broker shows that. A retry that overwrites waits too: a
        home that reaches neither the broker nor its target may have been moved.
        """
        if delivery.accepted_at < self._unchecked_before:
            return False
        is_free = delivery.target in self._free_targets and delivery.route not in self._ordered_routes
        is_at_home = self.stays_home(delivery) and not (delivery.attempts and delivery.target in self._overwriting)
        return delivery.is_request or (
            (is_free or is_at_home) and (may_repeat or delivery.accepted_at >= self._outage_at)
        )


async def take_local(
    window: PrefetchWindow, is_local: Callable[[StoredDelivery], bool], unconfirmed: Collection[int]
) -> Sequence[StoredDelivery]:
    """Takes the deliveries for which `is_local` is true out of the prefetch window.

    It skips the others, so that they block no lookup. `unconfirmed` rows keep their places, because the store does not
    know that they may have been sent. A batch that was sent before goes as a whole or not at all, so that it keeps its
    id.
    """
    rows = list(filter(window.contains, window.take_ready(window.in_memory)))
    waiting = {row.batch or row.row for row in rows if row.row in unconfirmed or not is_local(row)}
    firsts = {key: row for row in rows if (key := row.batch or row.row) not in waiting}
    window.skip([row for row in rows if (row.batch or row.row) in waiting and row.row not in unconfirmed])
    for row in filter(window.contains, reversed(rows)):
        if firsts.get(row.batch or row.row) is not row:
            window.requeue(row)
    taken: list[StoredDelivery] = []
    for first in firsts.values():
        try:
            taken += [first, *(await window.rest_of_batch(first))[0]] if first.batch else [first]
        except StoreError as error:
            log.warning("target %s: a batch cannot be read now: %s", window.target, describe(error))
            window.requeue(first)
    return taken
