"""The record of which store of one machine has the state of each route, and which stores had it before.

All names are stored names. The store of a run without workers has the number 0.
"""

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

OWNERS_NAME: Final = "owners"
"""The name of the record among the checkpoints that workers share."""


def key_owner(key: str, count: int) -> int:
    """The worker out of `count` that owns this key: the same for every caller. Few keys move when the count changes
    (rendezvous hashing)."""
    return max(range(1, count + 1), key=lambda number: hashlib.sha256(f"{number} {key}".encode()).digest())


def once_key_owner(route: str, caller: str, key: str, count: int) -> int:
    """The worker out of `count` that owns an idempotency key of a route without a group."""
    return key_owner(f"once {route} {caller} {key}", count)


def group_owner(group: str, count: int) -> int:
    """Returns the number of the worker, out of `count`, whose store gets a new group of routes, by a hash of its
    name.
    """
    return key_owner(f"group {group}", count)


def source_message_owner(source_id: str, count: int) -> int:
    """The worker out of `count` that handles the message with this source message id."""
    return int.from_bytes(hashlib.sha256(source_id.encode()).digest()[:8], "big") % count + 1


class OwningStores(Struct, frozen=True):
    """Says which stores of a machine have a route's messages: either the one `store`, or those of the workers 1 to
    `count`.
    """

    store: int | None = None
    count: int = 0

    @property
    def stores(self) -> Sequence[int]:
        """The numbers of all these stores."""
        return range(1, self.count + 1) if self.store is None else (self.store,)

    def find_store(self, route: str, caller: str, key: str | None, source_id: str | None) -> int | None:
        """Returns the number of the store that gets a message, by its idempotency key or source message id. Returns
        None if any worker may have it.
        """
        if self.store is not None:
            return self.store
        if key is not None:
            return once_key_owner(route, caller, key, self.count)
        if source_id is not None:
            return source_message_owner(source_id, self.count)
        return None


class FormerPlace(Struct, frozen=True):
    """The worker stores that a route has used before, which still matter for recognising duplicates.

    The times say when the route's last idempotency key and its last source ID there expire.
    """

    place: OwningStores
    keys_until: float
    ids_until: float


class RoutePlaces(Struct, frozen=True):
    """The stores that have a route's messages now, and those that had them before."""

    place: OwningStores
    key_lifetime_s: float
    """The greatest `once_for` that the route has had."""
    former: tuple[FormerPlace, ...] = ()


class Owners(Struct, frozen=True):
    """The record of which workers' stores have the messages of each route. Removed routes and resources stay in it, for
    a rollback.
    """

    routes: dict[str, RoutePlaces] = {}
    resources: dict[str, int] = {}
    """The store of each resource of a group, such as `target wms`."""
    apart: tuple[str, ...] = ()
    """The digests of the groups that an earlier release has divided among stores."""
    has_all_groups: bool = False
    """False in a record from before 2.0, where routes behind a copy, a request or an event could be in other stores."""

    def find_stores(self, routes: Iterable[str]) -> dict[str, int]:
        """Returns the number of the one store of each of these routes. Routes that are spread over all workers are left
        out.
        """
        stores = {name: self.routes[name].place.store for name in routes if name in self.routes}
        return {name: store for name, store in stores.items() if store is not None}
