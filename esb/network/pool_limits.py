"""Decides how many connections the shared pool of a server may have."""

import math
from collections.abc import Collection, Hashable, Mapping
from typing import Final

from msgspec import Struct

from esb.network.pool_shares import PoolClient

MIN_DEFAULT_LIMIT: Final = 4
"""Workers do not divide a default below this: a smaller pool has no room beside a locked table."""


class PoolServer(Struct, frozen=True):
    """Identifies the server of a shared connection pool, and gives the pool's default size.

    Uses with an equal `key` share clients, so it holds the server, the login and all settings of a connection.
    `title` is shown to operators, and has no secret. `limit` applies unless a connection has `pool_size`. Pools
    with an equal `address`, such as host and port, take turns to log in.
    """

    key: Hashable
    title: str
    limit: int
    address: Hashable = None


UNSHARED: Final = PoolServer(key=None, title="", limit=0)
"""The server of a use that names none. Its logins do not take turns."""


class PoolLimits(Struct, frozen=True):
    """What the configuration says about the pools of a bus with so many `workers`.

    `sizes` has the `pool_size` of each source, target and lookup, by its name.
    """

    workers: int
    sizes: Mapping[str, int] = {}
    with_raised_concurrency: Collection[str] = ()

    def limit_of(self, server: PoolServer, uses: list[PoolClient]) -> int:
        """Returns how many connections a pool may have in this worker.

        It is the worker's share of the smallest `pool_size` among the pool's sources, targets and lookups, or of the
        default.
        """
        stated = [self.sizes[use.context.name] for use in uses if use.context.name in self.sizes]
        if stated:
            return max(min(stated) // self.workers, 1)
        return max(server.limit // self.workers, min(server.limit, MIN_DEFAULT_LIMIT), 1)

    def is_outside_limit(self, use: PoolClient, uses: list[PoolClient]) -> bool:
        """Whether the connections of one source, target or lookup (`use`) do not count against the size limit of its
        pool.

        That is so if it always reserves its own connections. It is also so if it takes a connection for each delivery
        and its `concurrency` was raised, unless one of the pool's `uses` states a `pool_size`.
        """
        if use.is_always_reserved:
            return True
        is_raised = use.size == math.inf and use.context.name in self.with_raised_concurrency
        return is_raised and not any(other.context.name in self.sizes for other in uses)
