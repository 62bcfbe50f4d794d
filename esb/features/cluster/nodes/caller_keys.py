"""Finds the routes that need a home node only for the idempotency keys of callers who wait for a result.

A repeat must get the first result, which only the store of the first message has. Requests without a key stay at the
node that has received them. So do the messages of callers who wait only for the commit: see `idempotency_keys.py`.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from esb.config.model import Config
from esb.config.reading_routes import find_reading
from esb.config.route_groups import RouteGroup, find_home_groups, is_read_at_home
from esb.config.specs.routes import RouteSpec
from esb.plugin.sources import Incoming

RESOURCE: Final = "keys of callers"
"""All these routes have one home, so that they need only one queue at the broker."""


class CallerKeys:
    """The routes of a configuration whose requests go to a home if they have a key. `groups` has the group of each."""

    def __init__(self, config: Config) -> None:
        with_home = find_home_groups(config)
        routes = config.routes.values() if config.bus.has_homes else ()
        waiting = [route for route in routes if route.name not in with_home and _waits_at_several_nodes(route)]
        readings = {route.name: find_reading(config, route) for route in waiting}
        self._readings = {name: reading for name, reading in readings.items() if not reading.is_declared}
        group = RouteGroup(tuple(sorted(self._readings)), (RESOURCE,), node=None)
        self.groups: Mapping[str, RouteGroup] = dict.fromkeys(group.routes, group)

    def has_key(self, route: str, messages: Sequence[Incoming]) -> bool:
        """Whether one of the messages has an idempotency key that sends it to the route's home.

        The key of a request that only reads does not count.
        """
        reading = self._readings[route]
        return any(message.once is not None and not reading.applies_to(message.about) for message in messages)


def _waits_at_several_nodes(route: RouteSpec) -> bool:
    """Whether the callers of a route wait for more than the commit, and can call more than one node."""
    listeners = [source for source in route.sources if source.component.answers and not is_read_at_home(source)]
    nodes = {source.node for source in listeners if source.reply.kind != "stored"}
    return None in nodes or len(nodes) > 1
