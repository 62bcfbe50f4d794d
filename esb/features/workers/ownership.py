"""Decides which worker of one machine must get a message, so that messages which depend on each other meet in one
store."""

from collections.abc import Sequence

from msgspec.structs import replace

from esb.config.model import Config
from esb.engine.register.owners import FormerPlace, Owners, RoutePlaces, once_key_owner, source_message_owner
from esb.engine.register.placing import is_apart, list_groups, merge_places
from esb.plugin.sources import Incoming


def describe_divided_groups(config: Config, owners: Owners) -> str:
    """Returns the warning for related routes that an earlier release has assigned to different workers, so that their
    messages can overtake each other.

    It is "" if there are none.
    """
    groups = [group for group in list_groups(config) if is_apart(owners, group)]
    names = sorted(config.names.shown("route", name) for group in groups for name in group.routes)
    if not names:
        return ""
    return (
        f"W318 the routes {', '.join(names)} keep the workers that they had before the upgrade, so their messages can"
        " overtake each other behind a tap, a request or a topic. Restart the bus when none of their messages is"
        " waiting, held or being gathered. esb then joins them, unless that would leave once keys behind"
    )


class Ownership:
    """Decides which of `count` worker processes must accept each message. That worker is the message's owner.

    Some resources must be handled by one worker: ordered targets and topics, the line to a device, the state that steps
    keep between messages, and the idempotency keys of routes that other routes send to. Routes that lead to the same
    resource form a group, and `owners` has its store. Other messages are distributed by their idempotency key. Messages
    without a key that their source may read again are distributed by their source message id, or else by their
    content, so that the same worker recognises the repeat. Messages with a position stay where they are read, and a
    repeat is looked up in the other stores (`RepeatFinder`).
    """

    def __init__(self, config: Config, count: int, owners: Owners) -> None:
        self._count = count
        self.apply(config, owners)

    def apply(self, config: Config, owners: Owners) -> None:
        """Switches to a configuration, and to its assignment of routes to stores, which `place_routes` has made."""
        self.owners = owners
        self._with_idempotency_key = {name for name, route in config.routes.items() if route.once is not None}
        self.group_owners = owners.find_stores(config.routes)

    def places_of(self, route: str) -> RoutePlaces | None:
        """Returns the present and former rules that assign a route's messages to stores, as this worker knows them."""
        return self.owners.routes.get(route)

    def learn(self, route: str, heard: RoutePlaces | None, now: float) -> None:
        """Merges in where another worker stores a route's messages, so that those stores are asked for its keys too.
        Workers switch to a new configuration one after the other, and use both places meanwhile.
        """
        own = self.places_of(route)
        if own is not None and heard is not None and heard != own:
            routes = self.owners.routes | {route: merge_places(own, heard, now)}
            self.owners = replace(self.owners, routes=routes)

    def former_places(self, route: str) -> Sequence[FormerPlace]:
        """Returns a route's earlier assignments to stores, which may still have its idempotency keys.

        Some may have expired since the last change.
        """
        places = self.places_of(route)
        return () if places is None else places.former

    def is_planned_first(self, route: str) -> bool:
        """Whether the receiving worker must plan a route's messages first, because their idempotency key decides the
        owner.
        """
        return route in self._with_idempotency_key and route not in self.group_owners

    def owner_before_planning(self, route: str, message: Incoming) -> int | None:
        """Returns the number of the worker that must store a message, as far as that is known on its arrival.

        Returns None when it is not known before planning, or when any worker will do.
        """
        if route in self.group_owners:
            return self.group_owners[route]
        return None if self.is_planned_first(route) else self._by_key(route, message, message.once)

    def owner_after_planning(self, route: str, message: Incoming, key: str | None) -> int | None:
        """Returns the worker that must store a message of a route that is distributed by idempotency key, once that key
        is computed.

        It is None for any other route.
        """
        return self._by_key(route, message, key) if self.is_planned_first(route) else None

    def owner_of_key(self, route: str, caller: str, key: str) -> int:
        """The owner of an idempotency key in a route that belongs to no group."""
        return once_key_owner(route, caller, key, self._count)

    def _by_key(self, route: str, message: Incoming, key: str | None) -> int | None:
        if key is not None:
            return self.owner_of_key(route, message.caller, key)
        if message.sighting is not None:
            return source_message_owner(message.sighting.digest.hex(), self._count)
        if message.source_id is None or message.position is not None:
            return None
        return source_message_owner(message.source_id, self._count)
