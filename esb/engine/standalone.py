"""The cluster of a bus that runs alone. `cluster.py` and `peers.py` describe the methods."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path

from esb.clock import Clock
from esb.config.specs.targets import TargetSpec
from esb.engine.cluster import Cluster, ClusterContext
from esb.engine.delivery.lane import Lane
from esb.engine.delivery.lane_context import LaneSource, LocalOutcomes
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.delivery.target_limits import LocalLimits
from esb.engine.ingress.forwarding import NoForwarding
from esb.engine.ingress.source_runner import SourceState
from esb.engine.peers import GroupNotice, NodeReplies, RequestHandler, read_node_name, refuse_request
from esb.engine.routing.reply_correlation import PendingReplies
from esb.engine.slots import Setup
from esb.engine.store.outbox import handed_over
from esb.engine.store.outbox.handed_over import reclaim
from esb.engine.store.store import Store
from esb.plugin.sources import Share


def make_cluster(setup: Setup, context: ClusterContext) -> Cluster:
    """Builds the `Cluster` of a single process, and lets the features replace its parts."""
    cluster = Cluster(
        workers=setup.workers,
        node=StandaloneNode(setup.store, setup.clock, context.pending_replies),
        membership=NoPeers(setup.store),
        placement=LocalPlacement(),
        limits=LocalLimits(setup.clock),
        forwarding=NoForwarding(),
        wake_key_requests=context.staged.set,
    )
    for join in setup.slots.join_cluster:
        cluster = join(cluster, context)
    return cluster


class SingleWorker:
    """The `Workers` of a bus that runs in one process. `folder` has its store."""

    number = count = 1
    own_folder: Path | None = None
    others: Sequence[int] = ()

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def store_folder(self, number: int) -> Path:
        return self.folder

    def find_retired(self) -> list[int]:
        return []


class LocalPlacement:
    """The `Placement` of a bus that runs alone: all work runs in this process, without waiting for a lease."""

    def __call__(self, state: SourceState) -> AbstractAsyncContextManager[Share]:
        return nullcontext(Share())

    def exclusive(self, name: str, on_release: Callable[[], None]) -> AbstractAsyncContextManager[object]:
        return nullcontext()


class StandaloneNode:
    """The `ClusterNode` of a bus without a broker: deliveries go from the outbox straight to their lanes."""

    is_clustered = False

    def __init__(self, store: Store, clock: Clock, pending_replies: PendingReplies) -> None:
        self.queues: dict[str, str] = {}
        self.removed_targets: set[str] = set()
        self._store = store
        self._clock = clock
        self._pending_replies = pending_replies

    def lane_source(self, spec: TargetSpec) -> LaneSource:
        return LaneSource(
            queue=PrefetchWindow(spec.name, self._store, self._clock),
            outcomes=LocalOutcomes(self._store),
            pending_replies=self._pending_replies,
            owns_key=lambda key: True,
            is_local=True,
        )

    def window_of(self, lane: Lane) -> PrefetchWindow:
        assert isinstance(lane.queue, PrefetchWindow)
        return lane.queue

    def add_lane(self, lane: Lane) -> None:
        """Does nothing: the lane has its window."""

    def remove_target(self, target: str) -> None:
        """Does nothing: its deliveries are in the outbox."""

    async def finish_lane(self, lane: Lane) -> None:
        """Returns at once: its deliveries are in the outbox."""

    async def recover_sent(self, absent_targets: Collection[str]) -> None:
        """Makes deliveries due again that an earlier run sent to a broker, and releases messages that wait for a
        decision on their idempotency key."""
        await self._store.write(handed_over.release_all)
        for target, queue in await self._store.query(handed_over.list_queues):
            await reclaim_all(self._store, target, queue)

    async def start(self) -> None:
        """Starts nothing."""

    async def wait_until_unique(self) -> None:
        """Returns at once: the lock on the store keeps a second process out."""

    async def wait_for_pauses(self) -> None:
        """Returns at once: the store has them."""

    async def stop_publishing(self) -> None:
        """Returns at once: nothing is on its way to a broker."""


class NoPeers:
    """The `Peers` of a bus that runs alone: nothing is sent, and pauses are only written to the store."""

    is_clustered = False
    other_ids: Collection[str] = ()

    def __init__(self, store: Store) -> None:
        self.local_id = store.node
        self.local_name = read_node_name()
        self.handle_request: RequestHandler = refuse_request
        self.message_handlers: dict[str, Callable[[bytes], Awaitable[None]]] = {}
        self.notice_handlers: dict[str, Callable[[GroupNotice], None]] = {}
        self.set_pause = store.pauses.set_pause
        self.clear_pause = store.pauses.clear_pause
        self._store = store

    def name_of(self, node: str) -> str:
        return self.local_name if node == self.local_id else node

    def is_resumed(self, scope: str, name: str) -> bool:
        return False

    def active_notice(self, scope: str, name: str) -> GroupNotice | None:
        return None

    async def load(self, *, only_workers: bool = False) -> None:
        """Deletes the members that the store has from an earlier run in a group."""
        await self._store.write(handed_over.delete_members)

    async def run(self) -> None:
        """Returns at once."""

    async def broadcast(self, kind: str, body: bytes) -> None:
        """Sends nothing."""

    def announce(self, scope: str, name: str, reason: str, by: str, *, on: bool = True) -> None:
        """Sends nothing."""

    async def request(self, method: str, path: str, content: bytes, *, include_workers: bool = True) -> NodeReplies:
        return NodeReplies({})


async def reclaim_all(store: Store, target: str, holder: str | None = None, *, agreed: bool = False) -> int:
    """Makes the deliveries that the broker has for a target due again, with the same ids. Returns their number.

    `holder` limits this to one queue of the broker. `agreed` says that a person has confirmed it.
    """
    return await store.write_in_chunks(
        lambda transaction, limit: reclaim(transaction, target, holder, limit, agreed=agreed)
    )
