"""Leader election for sources: selects the node that runs a source which only one node may run.

The lease is an exclusive lock at the broker. Without the broker a node cannot know whether another node is alive. The
source then runs at every node (a split brain), unless it is declared to wait. A plugin's source need not declare that:
it is opened, and closed again if it asks for its checkpoint.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field

from esb.engine.cluster import Placement
from esb.engine.ingress.source_runner import LeaseLost, SourceState
from esb.engine.routing.component_services import BusServices
from esb.errors import StoreError
from esb.features.cluster.rabbitmq.interfaces import Broker
from esb.features.cluster.rabbitmq.topology import Topology
from esb.plugin.sources import Share

log = logging.getLogger("esb.cluster")

CHECK_INTERVAL_S = 1.0
"""Seconds between two checks of a lease."""
BROKER_TIMEOUT_S = 10.0
"""Seconds without a broker after which a source runs without a lease."""
LOST_TIMEOUT_S = 30.0
"""Seconds of being connected without the lease after which another node counts as its holder. The broker may treat a
lost connection of this node as open for this long."""


class LeasedShare(Share):
    """The `Share` of a source that runs on one node under a lease: this node reads all of the source's objects.

    `end` closes the source. `is_borrowed` is set if it runs here only on condition that it has no checkpoint.
    """

    is_contested = True

    def __init__(self, broker: Broker, lease: str) -> None:
        self._broker = broker
        self._lease = lease
        self.end = asyncio.timeout(None)
        self.is_borrowed = False

    async def before_checkpoint(self) -> None:
        await super().before_checkpoint()
        if self.is_borrowed:  # the plugin might catch an error, and begin without its checkpoint
            if not self.end.expired():
                self.end.reschedule(asyncio.get_running_loop().time())
            await asyncio.Event().wait()

    def is_ending(self) -> bool:
        return self._broker.connected and not self._broker.exclusive_locks.holds(self._lease)


@dataclass(eq=False, repr=False)
class Leases:
    """Acquires and holds this node's leases: locks at the broker that let a source run on one node at a time."""

    _broker: Broker
    _topology: Topology
    _services: BusServices
    _with_checkpoint: set[str] = field(default_factory=set)
    _borrowed: set[str] = field(default_factory=set)

    def lease_source(self, state: SourceState) -> AbstractAsyncContextManager[Share]:
        """Returns the lease for a source that runs on one node. The source's traits decide whether it waits while the
        broker is away.
        """
        source = state.name
        spec = state.spec
        if spec.node is not None:
            return self.lease(source)
        if spec.is_sole_reader:
            return self.lease(source, can_wait=True, is_strict=True)
        has_siblings = sum(other.may_reread for other in state.route.sources) > 1
        if spec.rereads is None and not self._services.registry.is_shipped(spec.component):
            may_borrow = source not in self._with_checkpoint
            return self.lease(source, can_wait=True, may_borrow=may_borrow, has_siblings=has_siblings)
        return self.lease(source, can_wait=bool(spec.rereads), has_siblings=has_siblings)

    @asynccontextmanager
    async def lease(
        self,
        source: str,
        *,
        can_wait: bool = False,
        is_strict: bool = False,
        may_borrow: bool = False,
        has_siblings: bool = False,
    ) -> AsyncIterator[Share]:
        """Runs the block at one node at a time, as long as the broker is connected. Raises EsbError when another node
        has taken over. With `can_wait`, a lease that another node held is not taken while the broker is unreachable.
        With `is_strict` the block never runs without the lease. With `may_borrow` only a checkpoint makes it wait."""
        name = self._topology.lease_name(source)
        self._broker.exclusive_locks.request(name)
        share = LeasedShare(self._broker, name)
        end = share.end
        try:
            while not await self._acquire(
                name, source, can_wait=can_wait, is_strict=is_strict, has_siblings=has_siblings
            ):
                share.is_borrowed = not await self._leave_to_holder(name, source, may_borrow=may_borrow)
                if share.is_borrowed:
                    self._borrowed.add(source)
                    break
            async with end:
                watching = asyncio.ensure_future(self._watch_lock(name, end) if is_strict else self._watch(share, end))
                try:
                    yield share
                finally:
                    watching.cancel()
        except TimeoutError as error:
            if not end.expired():
                raise
            raise LeaseLost("another node runs it now") from error
        finally:
            if share.has_checkpoint:
                self._with_checkpoint.add(source)
            await self._broker.exclusive_locks.release(name)

    async def _acquire(self, name: str, source: str, *, can_wait: bool, is_strict: bool, has_siblings: bool) -> bool:
        """Waits for the lease, and returns whether the source may run. It may not if the broker is away and another
        node had the lease.
        """
        locks = self._broker.exclusive_locks
        away = 0.0
        refused = 0.0
        while not locks.holds(name):
            if self._broker.connected:
                away, refused = 0.0, refused + CHECK_INTERVAL_S
                if refused > CHECK_INTERVAL_S:
                    await self._save_holder(source, is_elsewhere=True)
            elif can_wait and (
                refused > CHECK_INTERVAL_S
                or source in self._borrowed
                or (away + CHECK_INTERVAL_S > BROKER_TIMEOUT_S and await self._needs_group(source, has_siblings))
            ):
                return False
            elif not is_strict:
                away += CHECK_INTERVAL_S
                if away > BROKER_TIMEOUT_S:
                    log.warning(
                        "%s runs without a lease: the broker is not available. Other nodes may run it too",
                        source,
                        extra={"component": source},
                    )
                    return True
            await asyncio.sleep(CHECK_INTERVAL_S)
        self._borrowed.discard(source)
        await self._save_holder(source, is_elsewhere=False)
        return True

    async def _leave_to_holder(self, name: str, source: str, *, may_borrow: bool) -> bool:
        """Leaves a source to the node that had its lease, and waits until the broker is back. The request for the lease
        is withdrawn meanwhile. Returns whether the broker is back, because `may_borrow` limits the wait.
        """
        extra = {"component": source}
        log.info("%s stays with another node while the broker is not available", source, extra=extra)
        await self._broker.exclusive_locks.release(name)
        with suppress(TimeoutError):
            async with asyncio.timeout(BROKER_TIMEOUT_S if may_borrow else None) as limit:
                await self._broker.wait_until_ready()
        if limit.expired():
            log.warning("%s runs without a lease, unless it has a checkpoint", source, extra=extra)
        else:
            await asyncio.sleep(BROKER_TIMEOUT_S)  # the holder connects again meanwhile, and keeps the lease
        self._broker.exclusive_locks.request(name)
        return not limit.expired()

    async def _needs_group(self, source: str, has_siblings: bool) -> bool:
        """Whether a source must not start at this node while the broker is away.

        That is so if another node had its lease. It is also so if the source has siblings and no position yet: in the
        group, its name may belong to one of these siblings.
        """
        if has_siblings and not await self._services.has_position(source):
            return True
        return await self._was_elsewhere(source)

    async def _was_elsewhere(self, source: str) -> bool:
        """Whether another node held the lease when this machine last asked, also before a restart."""
        return await self._services.checkpoint(f"elsewhere.{source}", "") == b"1"

    async def _save_holder(self, source: str, *, is_elsewhere: bool) -> None:
        with suppress(StoreError, OSError):  # a full disk must not keep a source from its lease
            if await self._was_elsewhere(source) != is_elsewhere:
                await self._services.save_checkpoint(f"elsewhere.{source}", b"%d" % is_elsewhere)

    async def _watch_lock(self, name: str, end: asyncio.Timeout) -> None:
        """Expires `end` as soon as this node no longer holds the lock."""
        while self._broker.exclusive_locks.holds(name):  # noqa: ASYNC110 (locks have no event)
            await asyncio.sleep(CHECK_INTERVAL_S)
        end.reschedule(asyncio.get_running_loop().time())

    async def _watch(self, share: Share, end: asyncio.Timeout) -> None:
        """Expires `end` when this node has been connected without the lease for LOST_TIMEOUT_S."""
        lost = 0.0
        while lost <= LOST_TIMEOUT_S:
            await asyncio.sleep(CHECK_INTERVAL_S)
            lost = lost + CHECK_INTERVAL_S if share.is_ending() else 0.0
        end.reschedule(asyncio.get_running_loop().time())


class NodePlacement:
    """Decides on which nodes a source runs: a polling source on one, a listening source on all.

    `on_machine` selects a worker first.
    """

    def __init__(self, on_machine: Placement, leases: Leases) -> None:
        self._on_machine = on_machine
        self._leases = leases

    @asynccontextmanager
    async def __call__(self, state: SourceState) -> AsyncIterator[Share]:
        async with self._on_machine(state), self._lease(state) as share:
            yield share

    @asynccontextmanager
    async def exclusive(self, name: str, on_release: Callable[[], None]) -> AsyncIterator[None]:
        async with self._on_machine.exclusive(name, on_release), self._leases.lease(name):
            yield

    def _lease(self, state: SourceState) -> AbstractAsyncContextManager[Share]:
        if not state.spec.runs_on_one_node:
            return nullcontext(Share())
        return self._leases.lease_source(state)
