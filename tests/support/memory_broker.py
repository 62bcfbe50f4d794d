"""A broker in memory that does what the real one may do at its worst: it has frames twice, answers nothing, cuts
connections and gives what was not acknowledged to another node."""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from esb.features.cluster.rabbitmq.interfaces import FrameHandler, FrameRejected, ReceivedFrame, Unconfirmed
from esb.features.cluster.rabbitmq.topology import Topology


@dataclass
class Consumer:
    node: MemoryBroker
    handler: FrameHandler
    prefetch: int
    generation: int = 1
    stopped: bool = False
    unacknowledged: dict[int, bytes] = field(default_factory=dict)


@dataclass
class Queue:
    alone: bool
    frames: deque[tuple[bytes, bool]] = field(default_factory=deque)
    consumers: list[Consumer] = field(default_factory=list)


class Cluster:
    """The state that the nodes of one test share. `seed` chooses its faults, `calm` ends them."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.calm = False
        self.queues: dict[str, Queue] = {}
        self.names: dict[str, MemoryBroker] = {}
        self.nodes: list[MemoryBroker] = []
        self.marks: dict[str, bytes] = {}
        self.tags = 0
        self.tasks: set[asyncio.Task[None]] = set()

    def node(
        self, server: Any, topology: Topology, node: str, queues: Sequence[str], health: Callable[..., None]
    ) -> MemoryBroker:
        """Stands in for `RabbitMQ`."""
        self.nodes.append(MemoryBroker(self, topology, node))
        self.nodes[-1].add_queues([topology.dead_frame_queue, *queues])
        return self.nodes[-1]

    def chance(self, share: float) -> bool:
        return not self.calm and self.random.random() < share

    def pump(self, name: str) -> None:
        """Frames go to who consumes: the first one alone, or whoever has room."""
        queue = self.queues[name]
        while queue.frames:
            able = [item for item in queue.consumers if not item.stopped]
            able = able[:1] if queue.alone else self.random.sample(able, len(able))
            free = next((item for item in able if len(item.unacknowledged) < item.prefetch), None)
            if free is None:
                return
            body, again = queue.frames.popleft()
            self.tags += 1
            free.unacknowledged[self.tags] = body
            self.begin(free.handler(ReceivedFrame(name, body, self.tags, free.generation, again)))

    def begin(self, transaction: Any) -> None:
        task = asyncio.ensure_future(transaction)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)

    def cut(self) -> None:
        """One node loses its connection: what it had not acknowledged stands first again, and others take over."""
        if not self.nodes:
            return
        victim = self.random.choice(self.nodes)
        for name, queue in self.queues.items():
            for item in [item for item in queue.consumers if item.node is victim]:
                self.requeue(queue, item)
                item.generation += 1
                queue.consumers.remove(item)
                queue.consumers.append(item)
            self.pump(name)

    def leave(self, node: MemoryBroker) -> None:
        """A node's connection is gone for good, with its consumers and names."""
        self.nodes.remove(node)
        self.names = {name: holder for name, holder in self.names.items() if holder is not node}
        for name, queue in self.queues.items():
            for item in [item for item in queue.consumers if item.node is node]:
                queue.consumers.remove(item)
                self.requeue(queue, item)
            self.pump(name)

    def requeue(self, queue: Queue, consumer: Consumer) -> None:
        queue.frames.extendleft((body, True) for body in reversed(consumer.unacknowledged.values()))
        consumer.unacknowledged.clear()


class MemoryBroker:
    """One node's connection."""

    connected = True
    lost_queue_count = 0
    has_node_lock = True
    has_found_others = False

    def __init__(self, cluster: Cluster, topology: Topology, node: str) -> None:
        self._node = node
        self._cluster = cluster
        self._topology = topology
        self.exclusive_locks = self
        self.on_queues_lost: Any = None

    def add_queues(self, queues: Sequence[str], *, fresh: bool = True) -> None:
        for queue in queues:
            alone = "x-single-active-consumer" in self._topology.queue_arguments(queue)
            self._cluster.queues.setdefault(queue, Queue(alone))

    def forget_queue(self, queue: str) -> None:
        assert not self._own(queue)

    async def wait_until_ready(self) -> None:
        pass

    async def is_away(self) -> bool:
        return not self.connected

    async def wait_until_unique(self) -> None:
        pass

    async def read_mark(self, node: str) -> bytes | None:
        return self._cluster.marks.get(node)

    async def publish_mark(self, body: bytes) -> None:
        self._cluster.marks[self._node] = body

    async def publish_position(self, source: str, body: bytes) -> None:
        self._cluster.marks[source] = body

    async def run(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            self._cluster.leave(self)

    async def publish(self, queue: str, body: bytes, media_type: str) -> None:
        for _ in range(self._cluster.random.randrange(4)):
            await asyncio.sleep(0)
        if self._cluster.chance(0.05):
            raise FrameRejected("full")
        if self._cluster.chance(0.05):
            raise Unconfirmed("lost on its way there")
        self._cluster.queues[queue].frames.append((body, False))
        self._cluster.pump(queue)
        if self._cluster.chance(0.1):
            raise Unconfirmed("its confirm was lost")

    def consume(self, queue: str, handler: FrameHandler, *, prefetch: int) -> None:
        self._cluster.queues[queue].consumers.append(Consumer(self, handler, prefetch))
        self._cluster.pump(queue)

    def is_empty(self, queue: str) -> bool:
        return bool(self._cluster.queues[queue].consumers) and not self._cluster.queues[queue].frames

    def _own(self, queue: str) -> list[Consumer]:
        return [item for item in self._cluster.queues[queue].consumers if item.node is self]

    async def stop(self, queue: str) -> None:
        if not self._cluster.calm:
            await self.cancel(queue)
        for item in self._own(queue):
            item.stopped = True
        self._cluster.pump(queue)

    async def cancel(self, queue: str) -> None:
        for item in self._own(queue):
            self._cluster.queues[queue].consumers.remove(item)
            self._cluster.requeue(self._cluster.queues[queue], item)
        self._cluster.pump(queue)

    async def acknowledge(self, frame: ReceivedFrame) -> None:
        for item in self._own(frame.queue):
            if item.generation == frame.channel:
                item.unacknowledged.pop(frame.tag, None)
        self._cluster.pump(frame.queue)

    discard = acknowledge

    def request(self, name: str) -> None:
        self._cluster.names.setdefault(name, self)

    def holds(self, name: str) -> bool:
        return self._cluster.names.get(name) is self

    async def release(self, name: str) -> None:
        if self.holds(name):
            del self._cluster.names[name]
