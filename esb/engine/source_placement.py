"""Selects the node of a group, and the worker on it, that runs a source which only one process may run."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager

from esb.engine.ingress.source_runner import SourceState, runs_on_one_node
from esb.engine.standalone import AnyWorkers, LocalLeases
from esb.features.cluster.nodes.leases import Leases
from esb.features.workers.ownership import Ownership
from esb.plugin.interfaces import Share


class SourcePlacement:
    """Delays the start of a source while another process runs it. `workers` are the processes of this machine, `leases`
    coordinate the nodes on a broker."""

    def __init__(self, workers: AnyWorkers, ownership: Ownership, leases: Leases | LocalLeases) -> None:
        self._workers = workers
        self._ownership = ownership
        self._leases = leases

    @asynccontextmanager
    async def __call__(self, state: SourceState) -> AsyncIterator[Share]:
        """Yields this process's share of the source while the block runs. A source that listens runs everywhere. One
        that polls runs at one node: there in all workers if it can be shared and no order depends on it, otherwise in
        one worker."""
        async with AsyncExitStack() as stack:
            share = Share()
            if runs_on_one_node(state.spec):
                share = await stack.enter_async_context(self._share(state))
                rereads = state.spec.component.rereads
                lease = self._leases.lease(state.name, can_wait=rereads is not None and rereads(state.spec.options))
                leased = await stack.enter_async_context(lease)
                share = leased if self._leases.is_clustered else share
            yield share

    @asynccontextmanager
    async def exclusive(self, name: str, on_release: Callable[[], None]) -> AsyncIterator[None]:
        """Runs the block in one worker of one node. `on_release` is called when another worker is to take over;
        EsbError is raised when another node has taken over."""
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._workers.lease(name, self._workers.key_owner(name), on_release))
            await stack.enter_async_context(self._leases.lease(name))
            yield

    def _share(self, state: SourceState) -> AbstractAsyncContextManager[Share]:
        workers, component, group = (
            self._workers,
            state.spec.component,
            self._ownership.group_owners.get(state.route.name),
        )
        # With a broker each worker is a node of the group, and one of them gets the lease.
        is_shareable = not self._leases.is_clustered and state.spec.placement is None and group is None
        if is_shareable and component.shares is not None and component.shares(state.spec.options):
            return workers.share(state.name)
        return workers.lease(state.name, workers.key_owner(state.name) if group is None else group, state.changed.set)
