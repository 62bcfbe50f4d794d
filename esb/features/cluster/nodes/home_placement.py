"""Runs the sources that read folders, polls and queues only on the home node of their route, if it has one.

Their input waits while the home is down.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from msgspec.structs import replace

from esb.config.route_groups import is_read_at_home
from esb.engine.cluster import Placement
from esb.engine.ingress.source_runner import SourceState
from esb.engine.peers import read_node_name
from esb.features.cluster.nodes.homes import Homes
from esb.plugin.sources import Share


class HomePlacement:
    """Runs a source that fetches its input only on the home node of its route. There the source still needs the lease
    of `in_group`, so that two nodes do not both run it while the home moves.
    """

    def __init__(self, in_group: Placement, homes: Homes) -> None:
        self._in_group = in_group
        self._homes = homes

    @asynccontextmanager
    async def __call__(self, state: SourceState) -> AsyncIterator[Share]:
        await self._homes.wait_until(lambda: self._is_at_home(state) is not False)
        watching = asyncio.ensure_future(self._close_on_change(state, self._is_at_home(state)))
        if self._is_at_home(state):  # like a source with `node`, it needs no lease while the broker is away
            state = replace(state, spec=replace(state.spec, node=state.spec.node or read_node_name()))
        try:
            async with self._in_group(state) as share:
                yield share
        finally:
            watching.cancel()

    def exclusive(self, name: str, on_release: Callable[[], None]) -> AbstractAsyncContextManager[object]:
        return self._in_group.exclusive(name, on_release)

    def _is_at_home(self, state: SourceState) -> bool | None:
        """Whether a source that is bound to its route's home node may run here. None for a source that may run
        anywhere.
        """
        route = state.route.name
        return self._homes.is_here(route) if self._homes.stores_all(route) and is_read_at_home(state.spec) else None

    async def _close_on_change(self, state: SourceState, before: bool | None) -> None:
        await self._homes.wait_until(lambda: self._is_at_home(state) != before)
        state.changed.set()
