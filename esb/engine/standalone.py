"""Null objects for the optional parts of a cluster, used by a bus that has no broker or no other workers.

Each class has the methods of the part that it replaces, so that callers need no `is None`:

- `StandaloneNode` replaces `GroupNode`, `LocalLeases` its leases,
- `StandaloneMembership` replaces `Membership`,
- `SingleWorker` replaces `WorkerGroup`,
- `NoTopicBridge` replaces `TopicBridge`.

`NoForwarding` replaces `MessageForwarding`, and `esb.engine.delivery.target_limits.LocalLimits`
replaces `SharedLimits`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from msgspec import Raw

from esb.clock import Clock
from esb.config.model import TargetSpec
from esb.engine.delivery.lane import Lane
from esb.engine.delivery.lane_context import LaneSource, LocalOutcomes
from esb.engine.delivery.outbox_relay import PrefetchWindow
from esb.engine.peers import NodeReplies, Notice
from esb.engine.routing.reply_correlation import PendingReplies
from esb.engine.staged.aggregation_state import Arrival
from esb.engine.staged.store.aggregates import GroupKey
from esb.engine.staged.store.topic_events import SubscriptionSpec
from esb.engine.staged.topic_subscriptions import SubscriptionReader
from esb.engine.store.outbox import handed_over
from esb.engine.store.outbox.handed_over import list_queues, release_all
from esb.engine.store.records import NewDelivery
from esb.engine.store.store import Store
from esb.errors import Busy, EsbError
from esb.features.cluster.nodes.consumer import DeliveryConsumer
from esb.features.cluster.nodes.member_list import Member, MemberList, MemberState
from esb.features.cluster.nodes.membership import Membership
from esb.features.workers.ownership import Ownership
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.interfaces import Share

if TYPE_CHECKING:
    from esb.features.cluster.nodes.group_node import GroupNode, StartTask
    from esb.features.cluster.nodes.topic_bridge import TopicBridge

T = TypeVar("T")


class SingleWorker:
    """Replaces `WorkerGroup` where one process runs the whole bus. `folder` has its store."""

    number = 1
    count = 1
    own_folder: Path | None = None
    others: Sequence[int] = ()

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def find_retired(self) -> list[int]:
        return []

    def store_folder(self, number: int) -> Path:
        """The folder of the only store."""
        return self.folder

    def key_owner(self, key: str) -> int:
        """This worker owns every key."""
        return self.number

    async def request(self, number: int, content: Any, reply_type: type[T]) -> T:
        """Raises Busy: there is no other worker."""
        raise Busy(f"there is no worker {number}")

    def serve(self, handle: Callable[[Raw], Awaitable[Any]]) -> AbstractAsyncContextManager[None]:
        """Opens nothing: no other worker sends requests."""
        return nullcontext()

    def share(self, name: str) -> AbstractAsyncContextManager[Share]:
        """The whole source is this worker's part."""
        return nullcontext(Share())

    def lease(self, name: str, owner: int, on_release: Callable[[], None]) -> AbstractAsyncContextManager[Share]:
        """Grants the lease at once; `on_release` is never called."""
        return nullcontext(Share())

    def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Does nothing: the store has the position of each source."""

    def read_checkpoint(self, source: str) -> bytes | None:
        """Returns None: the store has the position of each source."""
        return None


class LocalLeases:
    """Replaces `Leases`: without other nodes every source may run here."""

    is_clustered = False

    def lease(self, source: str, *, can_wait: bool = False) -> AbstractAsyncContextManager[Share]:
        """Grants the lease at once."""
        return nullcontext(Share())


class LocalKeys:
    """Replaces `IdempotencyKeys`: the store decides alone, so no message has to wait for its key."""

    def __init__(self, decided: asyncio.Event) -> None:
        self._decided = decided

    def wake(self) -> None:
        """Wakes the planning of the messages that wait."""
        self._decided.set()


class StandaloneNode:
    """Replaces `GroupNode` in a bus without a broker: deliveries go from the outbox straight to their lanes."""

    is_clustered = False
    has_other_nodes = False
    lost_queue_count = 0

    def __init__(
        self,
        store: Store,
        clock: Clock,
        pending_replies: PendingReplies,
        workers: WorkerGroup | SingleWorker,
        ownership: Ownership,
    ) -> None:
        self.node = store.node
        self.queues: Mapping[str, str] = {}
        self.removed_targets: Collection[str] = frozenset()
        self.leases = LocalLeases()
        self._store = store
        self._clock = clock
        self._pending_replies = pending_replies
        self._workers = workers
        self._ownership = ownership

    # State that steps keep between messages

    def share_idempotency_keys(self, decided: asyncio.Event) -> LocalKeys:
        """Uses the local store alone to decide which message had an idempotency key first."""
        return LocalKeys(decided)

    def owns_state(self, route: str, group: GroupKey | None) -> bool:
        """Whether this worker has the state that steps of a route keep between messages. One worker has all state of a
        route."""
        return self._ownership.group_owners.get(route, self._workers.number) == self._workers.number

    def delivery_to_key_owner(self, arrival: Arrival) -> NewDelivery | None:
        """Returns None: this process owns every key."""
        return None

    # Lanes

    def lane_source(self, spec: TargetSpec) -> LaneSource:
        """A new window on the outbox; outcomes go to the store."""
        return LaneSource(
            queue=PrefetchWindow(spec.name, self._store, self._clock),
            outcomes=LocalOutcomes(self._store),
            pending_replies=self._pending_replies,
            owns_key=lambda key: True,
            is_local=True,
        )

    def window_of(self, lane: Lane) -> PrefetchWindow:
        """The window that the lane reads from."""
        assert isinstance(lane.queue, PrefetchWindow)
        return lane.queue

    def attach_lane(self, lane: Lane) -> None:
        """Does nothing: the lane has its window."""

    def add_lane(self, lane: Lane, start_task: StartTask) -> None:
        """Does nothing: the lane has its window."""

    def set_targets(self, targets: Mapping[str, TargetSpec]) -> None:
        """Does nothing: no outcome comes from another node."""

    def remove_target(self, target: str) -> None:
        """Does nothing: no queue has deliveries of the target."""

    async def finish_lane(self, consumer: DeliveryConsumer) -> None:
        """Does nothing: no lane has a consumer."""

    # Start and stop

    async def recover_sent(self, absent_targets: Collection[str]) -> None:
        """Makes deliveries due again that an earlier run sent to a broker, and releases messages that wait for a
        decision on their idempotency key."""
        await self._store.write(release_all)
        for target, queue in await self._store.query(list_queues):
            await self._store.reclaim(target, queue)

    async def start(self, start_task: StartTask) -> None:
        """Starts nothing."""

    async def wait_until_unique(self) -> None:
        """Returns at once: the lock on the store keeps a second process out."""

    async def stop_publishing(self) -> None:
        """Returns at once: nothing is on its way to a broker."""

    async def reclaim(self, target: str) -> int:
        """Returns 0: no broker has deliveries of this node."""
        return 0


class StandaloneMembership:
    """Replaces `Membership` for a bus of one process. Pauses are written to the store alone."""

    is_clustered = False
    connected = False
    silent_members: Sequence[Member] = ()

    def __init__(self, local: Member, store: Store) -> None:
        self.member_list = MemberList(local)
        self.handle_request: Callable[[str, str, bytes], Awaitable[tuple[int, bytes]]] | None = None
        self.message_handlers: dict[str, Callable[[bytes], Awaitable[None]]] = {}
        self.notice_handlers: dict[str, Callable[[Notice], None]] = {}
        self.set_pause, self.clear_pause = store.set_pause, store.clear_pause
        self._store = store

    async def load(self, *, only_workers: bool = False) -> None:
        """Deletes the members that the store has from an earlier run in a group."""
        await self._store.write(handed_over.delete_members)

    async def run(self) -> None:
        """Returns at once."""

    def state_of(self, member: Member) -> MemberState:
        """The only member is this process."""
        return "here"

    async def broadcast(self, kind: str, body: bytes) -> None:
        """Does nothing: there is no other member."""

    def announce(self, scope: str, name: str, reason: str, by: str, *, on: bool = True) -> None:
        """Does nothing: there is no other member."""

    def forget(self, member: Member, by: str) -> None:
        """Does nothing: there is no other member."""

    async def request(self, method: str, path: str, content: bytes, *, include_workers: bool = True) -> NodeReplies:
        """Returns no replies and no missing nodes."""
        return NodeReplies({})


class NoTopicBridge:
    """Replaces `TopicBridge`: events stay within this bus."""

    exchange_name = ""
    subscription_specs: Sequence[SubscriptionSpec] = ()

    def __init__(self) -> None:
        self.waiting: dict[str, int] = {}

    async def publish_events(self, open_reader: Callable[[], AbstractAsyncContextManager[SubscriptionReader]]) -> None:
        """Returns at once."""

    async def count_waiting(self, names: Callable[[], Collection[str]]) -> None:
        """Returns at once."""

    def listen(self, name: str, bus: str, pattern: str) -> AbstractAsyncContextManager[Any]:
        """Raises EsbError: the topics of other buses need a broker."""
        raise EsbError("topics of other buses need a broker, and this bus has none")


AnyNode: TypeAlias = "GroupNode | StandaloneNode"
AnyMembership = Membership | StandaloneMembership
AnyWorkers = WorkerGroup | SingleWorker
AnyTopicBridge: TypeAlias = "TopicBridge | NoTopicBridge"
