"""Decides which worker of one machine must get a message, so that messages which depend on each other meet in one
store."""

from __future__ import annotations

from collections.abc import Sequence

from esb.config.model import Config
from esb.config.route_groups import find_routes_apart, group_routes
from esb.engine.register.owners import FormerPlace, Owners, group_owner, once_key_owner, source_message_owner
from esb.plugin.sources import Incoming


def describe_routes_apart(config: Config) -> str:
    """The warning for workers that do not join all routes; "" if that makes no difference."""
    names = [name for name in find_routes_apart(config) if not config.is_strict(name)]
    if not names:
        return ""
    return (
        f"W318 the routes {', '.join(names)} keep the workers that they had before 0.8, so their messages can overtake"
        " each other behind a tap, a request or a topic; if that matters, write strict = true in these routes while"
        " nothing waits. Their earlier once keys may then stay behind"
    )


class Ownership:
    """The owner of each message among `count` workers.

    Some resources must be handled by one worker: ordered targets and topics, the line to a device, the state that steps
    keep between messages, and the idempotency keys of routes that other routes send to. Routes that lead to the same
    resource form a group, and each group has one owner. Other messages are distributed by their idempotency key.
    Messages without a key that their source may read again are distributed by their source message id, so that the same
    worker recognises the repeat. Messages with a position stay where they are read, and a repeat is looked up in the
    other stores (`RepeatFinder`).
    """

    def __init__(self, config: Config, count: int, owners: Owners = Owners(), *, joins_all: bool = True) -> None:
        self.owners = owners
        self._count = count
        self._joins_all = joins_all
        self.apply(config)

    def apply(self, config: Config) -> None:
        """Computes the owners for this configuration."""
        self._with_idempotency_key = {name for name, route in config.routes.items() if route.once is not None}
        groups = group_routes(config, joins_all=self._joins_all)
        self.group_owners = {route: group_owner(group, self._count) for route, group in groups.items()}

    def former_places(self, route: str) -> Sequence[FormerPlace]:
        """The places that may have earlier keys of a route. Some may have expired since the last change."""
        places = self.owners.routes.get(route)
        return () if places is None else places.former

    def is_planned_first(self, route: str) -> bool:
        """Whether the owner of a route's messages is known only after the receiving worker has planned them."""
        return route in self._with_idempotency_key and route not in self.group_owners

    def owner_before_planning(self, route: str, message: Incoming) -> int | None:
        """The owner of a message. None when it is not known before planning, or when any worker will do."""
        if route in self.group_owners:
            return self.group_owners[route]
        return None if self.is_planned_first(route) else self._by_key(route, message, message.once)

    def owner_after_planning(self, route: str, message: Incoming, key: str | None) -> int | None:
        """The owner of a planned message, given its idempotency key."""
        return self._by_key(route, message, key) if self.is_planned_first(route) else None

    def owner_of_key(self, route: str, caller: str, key: str) -> int:
        """The owner of an idempotency key in a route that belongs to no group."""
        return once_key_owner(route, caller, key, self._count)

    def _by_key(self, route: str, message: Incoming, key: str | None) -> int | None:
        if key is not None:
            return self.owner_of_key(route, message.caller, key)
        if message.source_id is None or message.position is not None:
            return None
        return source_message_owner(message.source_id, self._count)
