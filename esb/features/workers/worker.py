"""Makes a bus one worker of several."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext

from msgspec.structs import replace

from esb.config.model import Config
from esb.engine.bus import Bus
from esb.engine.cluster import Cluster, ClusterContext
from esb.engine.ingress.source_runner import SourceState, runs_on_one_node
from esb.engine.slots import Setup
from esb.features.cluster.nodes.member_list import local_member
from esb.features.cluster.nodes.membership import Membership
from esb.features.workers.message_forwarding import MessageForwarding
from esb.features.workers.news_socket import NewsSocket
from esb.features.workers.ownership import Ownership
from esb.features.workers.rpc_server import AllWorkers, RequestHandler
from esb.features.workers.shared_limits import SharedLimits
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.sources import Share


def join_workers(setup: Setup, cluster: Cluster, context: ClusterContext) -> Cluster:
    """The cluster of a worker. With a broker each worker is a node too, and the node has the members and the state."""
    config, services, store, group = setup.running.config, setup.running.services, setup.store, setup.parts[WorkerGroup]
    ownership, has_broker = setup.parts.add(Ownership(config, group.count)), config.bus.broker != "embedded"
    stores = AllWorkers(store, group)
    services.checkpoint_reader, services.checkpoint_writer = stores.checkpoint, stores.save_checkpoint
    services.position_reader, services.status_reader = stores.positions, stores.sender_status
    cluster = replace(
        cluster,
        placement=WorkerPlacement(group, ownership, has_broker=has_broker),
        limits=SharedLimits(group, setup.clock),
        forwarding=MessageForwarding(group, ownership, store),
    )
    if has_broker:
        return cluster
    member, news = local_member(store.node, config.hash, group.own_folder), NewsSocket(group.store_folder(group.number))
    return replace(
        cluster,
        membership=setup.parts.add(Membership(member, news, store, setup.clock, context.on_notice)),
        owns_state=lambda route, key: ownership.group_owners.get(route, group.number) == group.number,
    )


def apply_config(bus: Bus, config: Config) -> None:
    """Computes the owners for a new configuration, and publishes its hash."""
    bus.parts[Ownership].apply(config)
    bus.parts[Membership].apply_config(config)


@asynccontextmanager
async def serve_requests(bus: Bus) -> AsyncIterator[None]:
    """Handles the requests of the other workers while the block runs."""
    group = bus.parts[WorkerGroup]
    handler = RequestHandler(bus.store, bus.inbound.acceptor_for_worker, bus.staged.wait_planned, group.handlers)
    async with group.serve(handler):
        yield


class WorkerPlacement:
    """A source that listens runs in all workers. So does one that polls, if it can be shared and no order depends on
    it. Any other runs in one worker."""

    def __init__(self, workers: WorkerGroup, ownership: Ownership, *, has_broker: bool) -> None:
        self._workers = workers
        self._ownership = ownership
        self._has_broker = has_broker

    def __call__(self, state: SourceState) -> AbstractAsyncContextManager[Share]:
        if not runs_on_one_node(state.spec):
            return nullcontext(Share())
        workers, component = self._workers, state.spec.component
        owner = self._ownership.group_owners.get(state.route.name)
        # With a broker each worker is a node of the group, and one of them gets the lease.
        is_shareable = not self._has_broker and state.spec.placement is None and owner is None
        if is_shareable and component.shares is not None and component.shares(state.spec.options):
            return workers.share(state.name)
        return workers.lease(state.name, workers.key_owner(state.name) if owner is None else owner, state.changed.set)

    def exclusive(self, name: str, on_release: Callable[[], None]) -> AbstractAsyncContextManager[object]:
        return self._workers.lease(name, self._workers.key_owner(name), on_release)
