"""The engine's view of the other processes of its bus: workers on this machine, and nodes that share a broker.

`standalone.py` has the parts of a bus that runs alone. Features replace them through `Slots.join_cluster`.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

from msgspec import Struct

from esb.config.specs.components import ReplySpec, SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.lane import Lane
from esb.engine.delivery.lane_context import LaneSource
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.delivery.sender import Sender
from esb.engine.delivery.target_limits import TargetLimits
from esb.engine.ingress.forwarding import Forwarding
from esb.engine.ingress.other_stores import NoOtherStores, OtherStores
from esb.engine.ingress.source_runner import SourceState
from esb.engine.peers import GroupNotice, Peers
from esb.engine.register.matching import Register
from esb.engine.routing.reply_correlation import PendingReplies
from esb.engine.staged.aggregation_state import Arrival
from esb.engine.staged.topic_subscriptions import RemoteTopics
from esb.engine.store.records import NewDelivery, StoredDelivery
from esb.engine.store.staged.aggregates import GroupKey
from esb.plugin.sources import Share


class Workers(Protocol):
    """The worker processes of this machine, each with its own store. This process is worker `number` of `count`."""

    number: int
    count: int
    others: Sequence[int]
    folder: Path
    """The data folder of the whole bus."""
    own_folder: Path | None
    """The folder of this worker's store; None where one process runs the whole bus."""

    def store_folder(self, number: int) -> Path:
        """The folder of a worker's store."""

    def find_retired(self) -> list[int]:
        """Returns the numbers of the stores that are left from a run without workers, or with more workers."""


class ClusterNode(Protocol):
    """The transport of deliveries from the outbox to the lanes: direct, or through a broker if `is_clustered`."""

    is_clustered: bool
    queues: dict[str, str]
    """The target of each queue at the broker."""
    removed_targets: set[str]
    """Removed targets that still have deliveries on this way. They are not parked yet."""

    def lane_source(self, spec: TargetSpec) -> LaneSource:
        """Creates the queue that feeds a new lane of this target, and the receivers of the lane's outcomes."""

    def window_of(self, lane: Lane) -> PrefetchWindow:
        """Returns the prefetch window through which the deliveries for this lane leave the outbox."""

    def add_lane(self, lane: Lane) -> None:
        """Connects a lane to the transport, before the start or while the bus runs."""

    def remove_target(self, target: str) -> None:
        """Stops passing on the deliveries of a target that was removed from the configuration."""

    async def finish_lane(self, lane: Lane) -> None:
        """Waits for the deliveries in transit to a target's sender (its lane) that has stopped. Returns when they are
        back in the outbox, or go to the lane that replaces it.
        """

    async def recover_sent(self, absent_targets: Collection[str]) -> None:
        """Takes back into the outbox the deliveries that an earlier run has sent to a queue that is no longer used."""

    async def start(self) -> None:
        """Starts the transport. Called before the lanes start."""

    async def wait_until_unique(self) -> None:
        """Returns when no other process runs a copy of this store. Then the sources start."""

    async def wait_for_pauses(self) -> None:
        """Returns when this node has the pauses of the nodes that were running before it."""

    async def stop_publishing(self) -> None:
        """Stops sending deliveries to the broker. Called after the drain."""


class Placement(Protocol):
    """Chooses the worker or node that runs a source, or another task that only one process of the bus may run."""

    def __call__(self, state: SourceState, /) -> AbstractAsyncContextManager[Share]:
        """Waits while another process runs the source, then yields this process's share of the source's work."""

    def exclusive(self, name: str, on_release: Callable[[], None], /) -> AbstractAsyncContextManager[object]:
        """Holds a cluster-wide lock during the block, so that only one worker of one node runs it. `on_release` is
        called when another worker is to take over; EsbError is raised when another node has taken over.
        """


class GroupRegister:
    """The copy that all nodes share of the register, which records the stored names of routes, targets and sources.

    This base class serves a bus without a broker, and keeps nothing.
    """

    async def read(self) -> Register:
        """Reads the register of the group. It is empty if the group has none, or cannot be asked."""
        return Register()

    def publish(self, register: Register) -> None:
        """Sends the other nodes the register that this node uses from now on: the names under which the store keeps the
        data of routes, targets and sources.
        """


class Cluster(Struct, frozen=True, kw_only=True):
    """The parts of a bus that have another implementation when it runs as several workers or nodes."""

    workers: Workers
    node: ClusterNode
    membership: Peers
    placement: Placement
    limits: TargetLimits
    forwarding: Forwarding
    other_stores: OtherStores = NoOtherStores()
    runs_source: Callable[[RouteSpec, SourceSpec], bool] = lambda route, source: True
    """Whether this process may run a source at all."""
    group_register: GroupRegister = GroupRegister()
    remote_topics: RemoteTopics | None = None
    has_shared_keys: Callable[[str], bool] = lambda route: False
    """Whether other nodes decide on the idempotency keys of a route."""
    has_refused_nodes: Callable[[], bool] = lambda: False
    """Whether a node runs that is too old. It still takes deliveries, and would give the rows of a part other IDs."""
    wake_key_requests: Callable[[], None]
    """Called when stored messages wait for such a decision."""
    has_other_stores: Callable[[str], bool] = lambda route: False
    """Whether other nodes store messages of a route too, because it has no home."""
    owns_state: Callable[[str, GroupKey | None], bool] = lambda route, group: True
    """Whether this process may continue an aggregation group of a route; None stands for any group."""
    delivery_to_key_owner: Callable[[Arrival], NewDelivery | None] = lambda arrival: None
    """Returns the delivery that takes a message to the owner of its group, if it needs one."""
    key_owner_sender: Callable[[TargetSpec, LaneSource], Sender | None] = lambda spec, source: None
    """Returns the sender of such deliveries; None for a target of the configuration."""


class ClusterContext(Struct, frozen=True, kw_only=True):
    """The callbacks and shared objects through which replies, deliveries and notices of other processes enter a bus."""

    pending_replies: PendingReplies
    replies: Mapping[str, ReplySpec]
    enqueue: Callable[[Sequence[StoredDelivery]], None]
    on_notice: Callable[[GroupNotice], None]
    staged: asyncio.Event
    """Set when messages that waited for another node may continue."""
