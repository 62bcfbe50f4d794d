"""One node of a group on RabbitMQ. Each target has a queue between the outbox and the lanes, shared by all nodes."""

import asyncio
import hashlib
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from esb.config.durable_write import create_whole, fsync_folder
from esb.config.earlier_groups import find_grouped_by_main_resources
from esb.config.model import Config
from esb.config.route_groups import find_home_groups
from esb.config.sealed_files import DEAD_FRAMES_FOLDER, seal_for
from esb.config.sections.topics import is_shared
from esb.config.specs.targets import TargetSpec
from esb.engine.cluster import Cluster, ClusterContext
from esb.engine.delivery.batch_collector import BatchCollector
from esb.engine.delivery.lane import Lane
from esb.engine.delivery.lane_context import LaneSource
from esb.engine.delivery.prefetch_window import PrefetchWindow
from esb.engine.routing.reply_correlation import PendingReplies
from esb.engine.slots import Setup
from esb.engine.standalone import reclaim_all
from esb.engine.store.outbox.handed_over import MAX_FRAME_BYTES, list_queues
from esb.engine.store.staged.key_owners import is_owner_target
from esb.errors import DecodeError, StoreError, describe
from esb.features.cluster.nodes.consumer import MAX_HOLD_S, DeliveryConsumer
from esb.features.cluster.nodes.home_placement import HomePlacement
from esb.features.cluster.nodes.homes import Homes
from esb.features.cluster.nodes.idempotency_keys import IdempotencyKeys
from esb.features.cluster.nodes.key_partitions import KeyPartitions
from esb.features.cluster.nodes.key_routing import PartitionedConsumer, delivery_to_key_owner
from esb.features.cluster.nodes.leases import Leases, NodePlacement
from esb.features.cluster.nodes.local_deliveries import LocalDeliveries
from esb.features.cluster.nodes.lost_keys import LostKeys
from esb.features.cluster.nodes.member_list import local_member
from esb.features.cluster.nodes.membership import Membership
from esb.features.cluster.nodes.publisher import LaneLink, Publisher
from esb.features.cluster.nodes.receipts import Receipts
from esb.features.cluster.nodes.sent_deliveries import SentDeliveries
from esb.features.cluster.nodes.shared_positions import PositionPlacement, SharedPosition
from esb.features.cluster.nodes.shared_register import SharedRegister
from esb.features.cluster.nodes.store_mark import StoreMark
from esb.features.cluster.nodes.topic_bridge import TopicBridge
from esb.features.cluster.nodes.write_retry import write_until_done
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import parse_server
from esb.features.cluster.rabbitmq.control_channel import RabbitMQControlChannel
from esb.features.cluster.rabbitmq.encrypted_frames import FrameCipher
from esb.features.cluster.rabbitmq.interfaces import Broker, ReceivedFrame
from esb.features.cluster.rabbitmq.topology import PartitionedQueue, Topology
from esb.features.cluster.rabbitmq.wire_format import MAX_ANSWER_BYTES, MAX_FRAME_DELIVERIES, DeliveryReceipt
from esb.plugin.option_types import Size

log = logging.getLogger("esb.cluster")

PREFETCH_FRAMES = 16
"""Frames of receipts that are received before the first is acknowledged."""
STOP_TIMEOUT_S = 2.0
"""Seconds to wait for the last confirms of the broker when the bus stops."""

CHECK_INTERVAL_S = 10.0
MIN_WAIT_S = 2 * MAX_HOLD_S
"""Seconds within which a node has started or returned every delivery of a received frame, plus a margin."""
WAIT_TIMEOUTS = 4
"""Further wait, in timeouts of the target: the members of a target group are tried one after the other."""


@dataclass(eq=False, repr=False)
class QueueDrain:
    """Drains the queues that no lane uses: their deliveries return to the outbox, and are sent again or parked. The
    queues stay at the broker, because another node may still run the earlier configuration.

    `queues` are the queues of this node with their targets. `make_consumer` returns a consumer for queues of a target.
    `forget_queue` is called with a queue that has no delivery of this node any more.
    """

    _queues: dict[str, str]
    _sent_deliveries: SentDeliveries
    _make_consumer: Callable[[str, Sequence[str]], DeliveryConsumer]
    _forget_queue: Callable[[str], None]
    _locks: defaultdict[str, asyncio.Lock] = field(init=False, default_factory=lambda: defaultdict(asyncio.Lock))
    _consumers: list[DeliveryConsumer] = field(init=False, default_factory=list)

    def attach(self, consumer: DeliveryConsumer) -> None:
        """Marks the queues of a target's consumer as in use, so that they are not drained until `detach`."""
        self._consumers.append(consumer)

    async def detach(self, consumer: DeliveryConsumer) -> None:
        """Unregisters a target's ended consumer, and drains those of its queues that no other consumer uses.

        Returns when they have no delivery of this node.
        """
        self._consumers.remove(consumer)
        await asyncio.gather(*(self.drain(consumer.target, queue) for queue in consumer.queues))

    async def drain(self, target: str, queue: str) -> None:
        """Returns when a queue has no delivery of this node, or when a lane uses it."""

        async def is_needed() -> bool:
            return not self.is_used(queue) and await self._sent_deliveries.has_in_queue(target, queue)

        async with self._locks[queue]:
            if await is_needed():
                await self._make_consumer(target, [queue]).drain(is_needed)
            if queue in self._queues and not self.is_used(queue):
                del self._queues[queue]
                self._forget_queue(queue)

    async def wait_until_free(self, queue: str) -> None:
        """Returns when a queue is not being drained any more."""
        async with self._locks[queue]:
            pass

    def is_used(self, queue: str) -> bool:
        """Whether a lane uses the queue."""
        return any(queue in consumer.queues for consumer in self._consumers)


def join_group(setup: Setup, cluster: Cluster, context: ClusterContext) -> Cluster:
    """Creates this node, and returns `cluster` with the parts that work over the broker."""

    def is_shared_now(topic: str) -> bool:
        return is_shared(setup.running.config, topic)

    node = setup.parts.add(GroupNode(setup, context))
    placement = NodePlacement(cluster.placement, Leases(node.broker, node.topology, setup.running.services))
    with_positions = PositionPlacement(
        placement=placement,
        broker=node.broker,
        position_of=node.position_of,
        worker=setup.workers.number,
        running=node.positions,
        node_id=node.membership.local_id,
        has_home=node.homes.stores_all,
        current=setup.running,
    )
    setup.slots.wrap_source.append(with_positions.wrap_source)
    return replace(
        cluster,
        node=node,
        membership=setup.parts.add(node.membership),
        placement=HomePlacement(with_positions, node.homes),
        remote_topics=TopicBridge(
            node.server, node.topology, setup.running.services.health, setup.store, is_shared_now
        ),
        group_register=node.register,
        has_shared_keys=node.has_shared_keys,
        has_refused_nodes=lambda: bool(node.membership.refused_members),
        has_other_stores=lambda route: node.has_other_nodes and route not in node.homes.groups,
        wake_key_requests=node.idempotency_keys.wake,
        owns_state=lambda route, group: group is None or node.partitions.may_own(group),
        delivery_to_key_owner=lambda arrival: None if node.homes.groups else delivery_to_key_owner(arrival),
    )


class GroupNode:
    """One node of a cluster: connects its broker, its member list, and the publishers and consumers of its targets.

    It is created while the bus is built; `start` runs it, targets first.
    """

    is_clustered = True

    def __init__(self, setup: Setup, context: ClusterContext) -> None:
        config = setup.running.config
        services = setup.running.services
        store = setup.store
        clock = setup.clock
        self.topology = Topology(config.bus.name)
        self.queues = {queue: spec.name for spec in config.targets.values() for queue in self._queue_names(spec)}
        self.node = store.node
        queues = [*self.queues, *self.topology.key_queues.names, self.topology.receipt_queue(self.node)]
        self.server = server = parse_server(config.bus, services.secrets, config.folder)
        self.broker = RabbitMQBroker(server, self.topology, self.node, queues, services.health)
        self.frames = FrameCipher(store.cipher, services.health)
        self.control_channel = RabbitMQControlChannel(server, config.bus.name, self.node, services.health, self.frames)
        self.windows = {name: PrefetchWindow(name, store, clock) for name in config.targets}
        self.sent_deliveries = SentDeliveries(
            store, clock, self.windows, config.targets, context.pending_replies, context.replies, context.enqueue
        )
        self.receipts = Receipts(store, self.broker, self.topology, self.frames)
        member = local_member(self.node, config, setup.workers.own_folder)
        self.membership = peers = Membership(member, self.control_channel, store, clock, context.on_notice)
        self.partitions = KeyPartitions(store, self.broker, self.topology, peers, services.health, context.staged.set)
        self.homes = Homes(setup, self.broker, self.topology, peers)
        self.partitions.apply_homes(config.bus.has_homes)
        broadcast = partial(peers.broadcast, "keys")
        self.lost_keys = LostKeys(store, peers, config)
        self.idempotency_keys = IdempotencyKeys(
            store,
            self.broker,
            self.topology.key_queues,
            broadcast,
            peers.name_of,
            context.staged,
            self.frames,
            self.lost_keys,
        )
        self.mark = StoreMark(store, self.broker, self.lost_keys.announce_restore)
        self.broker.check_mark = self._check_connection
        self.broker.write_mark = self.mark.write
        self.positions: dict[str, SharedPosition] = {}
        self.register = SharedRegister(self.broker, services.health)
        self.position_of = partial(SharedPosition, store, services, self.broker, self.register)
        peers.message_handlers["keys"] = self.idempotency_keys.on_decision
        self.on_config: list[Callable[[], None]] = []
        self.consumers: dict[str, DeliveryConsumer] = {}
        self.removed_targets: set[str] = set()
        """Removed targets that still have deliveries at the broker."""
        self._local_deliveries = LocalDeliveries(config, clock)
        self.broker.on_outage = self._local_deliveries.begin_outage
        self._publishers: dict[str, Publisher] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._queue_drain = QueueDrain(self.queues, self.sent_deliveries, self._make_consumer, self.broker.forget_queue)
        self._store = store
        self._clock = clock
        self._services = services
        self._start_task = setup.tasks.start
        self._is_started = False
        self._routes_with_own_keys = _find_routes_with_own_keys(config)
        self.broker.on_queues_lost = self._on_queues_lost

    @property
    def has_other_nodes(self) -> bool:
        """Whether the group has other nodes."""
        return bool(self.membership.member_list.members)

    def has_shared_keys(self, route: str) -> bool:
        """Whether other nodes, also forgotten ones, may own idempotency keys of a route. Messages with an `order_by`
        are exempt: one that waited for the decision would lose its place."""
        return (self.has_other_nodes or self.lost_keys.may_exist(route)) and route not in self._routes_with_own_keys

    def lane_source(self, spec: TargetSpec) -> LaneSource:
        """Returns the input of a target's dispatcher (its lane): a consumer of the target's queues at the broker.

        The accepting node notifies the sender when the receipt arrives, so that the lane has no pending replies.
        """
        consumer = self.consumer(spec)
        return LaneSource(
            queue=consumer,
            outcomes=consumer,
            pending_replies=PendingReplies(self._clock),
            owns_key=consumer.owns if isinstance(consumer, PartitionedConsumer) else lambda key: True,
            is_local=False,
        )

    def window_of(self, lane: Lane) -> PrefetchWindow:
        """Returns the prefetch buffer of due outbox rows from which the deliveries of the lane's target are
        published.
        """
        return self.windows[lane.name]

    def apply_config(self, config: Config) -> None:
        """Applies changed routes and targets to the messages and outcomes that arrive from now on."""
        self._routes_with_own_keys = _find_routes_with_own_keys(config)
        self.sent_deliveries.targets = config.targets
        self._local_deliveries.apply_config(config)
        self.membership.apply_config(config)
        self.lost_keys.apply_config(config)
        self.homes.apply_config(config)
        for notify in self.on_config:
            notify()
        self.partitions.apply_homes(config.bus.has_homes)

    def consumer(self, spec: TargetSpec) -> DeliveryConsumer:
        """Creates and registers the consumer that receives a target's deliveries from the broker."""
        self.windows.setdefault(spec.name, PrefetchWindow(spec.name, self._store, self._clock))
        self.consumers[spec.name] = self._make_consumer(spec.name, self._queue_names(spec))
        return self.consumers[spec.name]

    def _make_consumer(self, target: str, queues: Sequence[str]) -> DeliveryConsumer:
        arguments = (
            target,
            queues,
            self.windows[target],
            self.sent_deliveries,
            self.receipts,
            self._store,
            self.broker,
            self._clock,
            self._queue_drain.wait_until_free,
        )
        if not is_owner_target(target):
            return DeliveryConsumer(*arguments)
        self.partitions.needed.set()
        return PartitionedConsumer(*arguments, partitions=self.partitions)

    def _queue_names(self, spec: TargetSpec) -> Sequence[str]:
        return self.topology.target_queues(spec.name, spec.partitions).names

    def _attach_lane(self, lane: Lane) -> None:
        """Connects a target's new dispatcher (its lane) to the target's consumer and publisher.

        Frames on their way to the broker continue; later ones go to the queues of this lane.
        """
        consumer = self.consumers[lane.name]
        publisher = self._publishers.get(lane.name)
        consumer.attach_lane(
            lane.flow,
            skips_stuck=lane.spec.when_stuck == "skip",
            recorded_begins=lane.outcomes.failures.policy.recorded_begins,
            concurrency=lane.spec.concurrency,
        )
        self._queue_drain.attach(consumer)
        link = LaneLink(
            PartitionedQueue(consumer.queues),
            lane.flow,
            consumer.add_local,
            self._batch_collector(lane),
            lane.outcomes.failures.policy.needs_begin_record,
            keeps_order=lane.spec.keeps_order,
            count_workers=partial(self._count_workers, lane.spec.concurrency),
        )
        if lane.spec.off is not None:
            self._stop_publisher(lane.name)
        elif publisher is not None:
            publisher.attach_lane(link)
        else:
            self._publishers[lane.name] = Publisher(
                link,
                self.windows[lane.name],
                self.sent_deliveries,
                self._store,
                self.broker,
                self.homes,
                self.frames,
                self._local_deliveries,
                MAX_ANSWER_BYTES if is_owner_target(lane.name) else MAX_FRAME_BYTES,
            )

    def _count_workers(self, concurrency: int) -> int:
        return concurrency * (len(self.membership.member_list.members) + 1)

    def _batch_collector(self, lane: Lane) -> BatchCollector | None:
        """The collector for a target that takes batches, limited to what one frame holds."""
        form = lane.spec.batch
        if form is None:
            return None
        form = replace(form, count=min(form.count, MAX_FRAME_DELIVERIES), size=min(form.size, Size(MAX_FRAME_BYTES)))
        return BatchCollector(
            self.windows[lane.name],
            form,
            self._clock,
            lambda: lane.flow.is_paused,
            overwrites=lane.spec.overwrites is not None,
        )

    def _stop_publisher(self, target: str) -> None:
        if target in self._publishers:
            self._publishers[target].stop()

    async def stop_publishing(self) -> None:
        """Stops publishing deliveries to the broker.

        Returns when the broker has confirmed or refused the last frames, and the last version record (mark) of this
        store.
        """
        for publisher in self._publishers.values():
            publisher.stop()
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await asyncio.gather(*(publisher.wait_until_idle() for publisher in self._publishers.values()))
                if self.broker.connected:
                    await self.mark.write()

    def add_lane(self, lane: Lane) -> None:
        """Connects the new dispatcher (lane) of a target to this node.

        While the bus runs, it also declares its queues and starts to publish.
        """
        self._attach_lane(lane)
        if not self._is_started:
            return
        self.removed_targets.discard(lane.name)
        names = self._queue_names(lane.spec)
        self.broker.add_queues([queue for queue in names if queue not in self.queues])
        self.queues |= dict.fromkeys(names, lane.name)
        self._start_publishing(lane.name)

    def _start_publishing(self, target: str) -> None:
        """Starts to read the due deliveries of a target and to publish them."""
        loops = {f"window {target}": self.windows[target].run}
        if target in self._publishers:
            loops[f"forwarder {target}"] = self._publishers[target].run
        for name, work in loops.items():
            if name not in self._tasks:
                self._tasks[name] = self._start_task(work(), name)

    def remove_target(self, target: str) -> None:
        """Stops publishing for a target that was removed from the configuration. Its deliveries stay until
        `finish_lane`."""
        self.removed_targets.add(target)
        self._stop_publisher(target)

    async def finish_lane(self, lane: Lane) -> None:
        """Drains the queues of an ended lane that no other lane uses. Returns when they have no delivery of this node,
        so that the deliveries of a removed target can be moved."""
        target = lane.name
        consumer = lane.queue
        assert isinstance(consumer, DeliveryConsumer)
        if target in self._publishers:
            await self._publishers[target].wait_until_idle()
        consumer.release_rows()
        await self._queue_drain.detach(consumer)
        self._forget_if_empty(target)

    def _forget_if_empty(self, target: str) -> None:
        """Forgets a removed target when the broker has no delivery of it."""
        if target not in self.removed_targets or target in self.queues.values():
            return
        for name in (f"window {target}", f"forwarder {target}"):
            if name in self._tasks:
                self._tasks.pop(name).cancel()
        self._publishers.pop(target, None)
        self.windows[target].clear()
        self.removed_targets.discard(target)

    async def recover_sent(self, absent_targets: Collection[str]) -> None:
        """Requeues the deliveries that an earlier run has published to the queues of another cluster.

        Deliveries of removed targets keep waiting.
        """
        for target, queue in await self._store.query(list_queues):
            if not (target in absent_targets or self.recover_queue(target, queue)):
                await reclaim_all(self._store, target, queue)

    def recover_queue(self, target: str, queue: str) -> bool:
        """Registers, before the start, a queue that has deliveries of this node. They return to the outbox if the
        configuration no longer has the queue. Returns False for a queue of another group, which cannot be drained."""
        if queue in self.queues:
            return True
        if not self.topology.has_deliveries(queue):
            return False
        self.windows.setdefault(target, PrefetchWindow(target, self._store, self._clock))
        self.queues[queue] = target
        self.broker.add_queues([queue], fresh=False)
        if target not in self.consumers:
            self.removed_targets.add(target)
        return True

    async def _drain_queue(self, target: str, queue: str) -> None:
        await self._queue_drain.drain(target, queue)
        self._forget_if_empty(target)

    async def _check_connection(self) -> None:
        """Checks that this store is no outdated copy, and updates which node owns each route with state.

        It runs before a new connection to the broker is used.
        """
        await self.mark.check()
        self.register.has_reached_broker = True
        self._local_deliveries.on_mark_checked()
        await self.homes.update()

    async def wait_until_unique(self) -> None:
        """Returns when no other process runs this node's store, or when the broker does not reply."""
        await self.broker.wait_until_unique()

    async def wait_for_pauses(self) -> None:
        """Returns when this node has the pauses of the nodes that were running before it. Raises StoreError if one
        of them is too old."""
        if not self.broker.has_found_others:
            return
        await self.membership.wait_for_notices()
        if refused := self.membership.refused_members:
            name = min(refused)
            raise StoreError(f"node {name} is too old: {refused[name]}", code="S723")

    async def start(self) -> None:
        """Loads the saved receipts and homes, and starts the node's background tasks, consumers and publishers."""
        self._is_started = True
        start_task = self._start_task
        await self.receipts.load()
        await self.homes.load()
        node = self.topology.receipt_queue(self.node)
        self.broker.consume(node, self._on_receipts, prefetch=PREFETCH_FRAMES)
        self.broker.consume(self.topology.dead_frame_queue, self._on_dead_frame, prefetch=1)
        start_task(self.broker.run(), "broker")
        start_task(self.mark.run(), "mark")
        start_task(self.register.run(), "register")
        start_task(self.idempotency_keys.run(), "idempotency keys")
        start_task(self.partitions.run(), "partitions")
        start_task(self.homes.run(), "homes")
        start_task(self.receipts.write_pending(), "receipts")
        start_task(self.receipts.send_stored(), "receipts out")
        start_task(LostFrames(self.queues, self.sent_deliveries, self.broker).run(), "lost frames")
        for target in self.windows:
            self._start_publishing(target)
        for queue, target in self.queues.items():
            if not self._queue_drain.is_used(queue):
                start_task(self._drain_queue(target, queue), f"queue {queue}")

    async def _on_receipts(self, frame: ReceivedFrame) -> None:
        """Commits the outcomes of this node's deliveries, all of them before the frame is acknowledged."""
        try:
            content = self.frames.decode_receipts(frame.body)
        except DecodeError as error:
            log.error("a frame of receipts cannot be read and is set aside: %s", error)
            await self.broker.discard(frame)
            return
        futures = [self.sent_deliveries.settle(receipt, content.node) for receipt in content.receipts]
        # A lost connection cancels this handler. The commits and their follow-up work must still finish.
        results = await asyncio.shield(asyncio.gather(*futures, return_exceptions=True))
        for receipt, result in zip(content.receipts, results, strict=True):
            if isinstance(result, BaseException):
                await write_until_done(partial(self.sent_deliveries.settle, receipt, content.node), "an outcome")
        await self.broker.acknowledge(frame)

    async def _on_dead_frame(self, frame: ReceivedFrame) -> None:
        """Marks the deliveries of a frame that the broker dead-lettered as dead at their accepting node. An unreadable
        frame is saved to a file."""
        try:
            content, _ = self.frames.decode_deliveries(frame.body)
        except DecodeError:
            path = await asyncio.to_thread(_save_dead_frame, self._store.folder, frame.body)
            self._services.health(
                "broker.dead-frames", "degraded", f"the broker had an unreadable frame. It is saved in {path}"
            )
            await self.broker.acknowledge(frame)
            return
        for delivery in content.deliveries:
            receipt = DeliveryReceipt(
                row=delivery.row,
                uid=delivery.uid,
                attempts=delivery.attempts,
                state="dead",
                reason="broker: the queue has dropped the frame",
                counts=False,
                maybe_sent=True,
                since=delivery.since,
            )
            if content.node == self.node:
                await write_until_done(partial(self.sent_deliveries.settle, receipt), "an outcome")
            else:
                await write_until_done(partial(self.receipts.add, content.node, receipt, lambda: None), "a receipt")
        await self.broker.acknowledge(frame)

    async def _on_queues_lost(self, queues: Collection[str]) -> None:
        """Requeues the deliveries that were in missing queues. If this node's receipt queue was missing, no receipt has
        arrived, so all its deliveries are requeued."""
        if self.topology.receipt_queue(self.node) in queues:
            await self.sent_deliveries.reclaim()
        else:
            await self.sent_deliveries.reclaim({self.queues[queue] for queue in queues if queue in self.queues})


def _save_dead_frame(folder: Path, body: bytes) -> Path:
    """Writes the bytes of a dead frame to a file named by their hash."""
    path = folder / DEAD_FRAMES_FOLDER / hashlib.sha256(body).hexdigest()
    path.parent.mkdir(exist_ok=True)
    create_whole(path, seal_for(path, body))
    fsync_folder(folder)
    return path


class Suspects(Struct, frozen=True):
    """The deliveries that had no receipt when their queue was seen empty. They count as lost at `until`."""

    sendings: frozenset[tuple[int, int]]
    until: float


@dataclass(eq=False, repr=False)
class LostFrames:
    """Requeues deliveries whose frame is in no queue and at no node: the queue was purged, or the broker lost it.
    `queues` has the target of each queue. A target with a rate limit is not watched, because a node may hold its
    deliveries for any time."""

    _queues: Mapping[str, str]
    _sent_deliveries: SentDeliveries
    _broker: Broker
    _suspects: dict[str, Suspects] = field(init=False, default_factory=dict)

    async def run(self) -> None:
        """Checks each queue for lost deliveries at regular intervals, until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            if not self._broker.connected:
                self._suspects.clear()
            for queue, target in list(self._queues.items()):
                try:
                    await self._check(queue, target)
                except StoreError as error:
                    log.warning("queue %s cannot be checked for lost deliveries now: %s", queue, describe(error))

    async def _check(self, queue: str, target: str) -> None:
        spec = self._sent_deliveries.targets.get(target)
        suspects = self._suspects.get(queue)
        now = asyncio.get_running_loop().time()
        if spec is None or spec.limit is not None or (suspects is not None and now < suspects.until):
            return
        self._suspects.pop(queue, None)
        if not self._broker.is_empty(queue):
            return
        rows = await self._sent_deliveries.list_in_queue(target, queue)
        if lost := [row for sending, row in rows.items() if suspects is not None and sending in suspects.sendings]:
            log.error("%d deliveries are sent again: they are not in queue %s, and no node has them", len(lost), queue)
            await self._sent_deliveries.take_back(lost)
        elif rows:
            until = now + MIN_WAIT_S + WAIT_TIMEOUTS * float(spec.timeout)
            self._suspects[queue] = Suspects(frozenset(rows), until)


def _find_routes_with_own_keys(config: Config) -> set[str]:
    """Returns the routes that detect duplicates at one node, without registering their keys with the cluster.

    Where no route is bound to one node (its home), an order behind a copy, a request or an event is not worth a
    duplicate at another node.
    """
    return set(find_home_groups(config)) or find_grouped_by_main_resources(config)
