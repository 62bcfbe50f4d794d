"""The names and arguments of all queues, exchanges and locks of a group."""

import hashlib
import re
from collections.abc import Sequence
from typing import Any, Final

from msgspec import Struct

QUEUE_ARGUMENTS: Final[dict[str, Any]] = {
    "x-queue-type": "quorum",
    # Always a positive limit: with -1 RabbitMQ 3.10 drops a frame at its first redelivery, and without a limit 4.x
    # drops it at the twentieth.
    "x-delivery-limit": 1_000_000,
    "x-overflow": "reject-publish",
    "x-dead-letter-strategy": "at-least-once",
    "x-dead-letter-exchange": "",
}
MARK_ARGUMENTS: Final[dict[str, Any]] = {
    "x-queue-type": "quorum",
    "x-delivery-limit": 1_000_000,
    "x-max-length": 1,
    "x-overflow": "drop-head",
}
_PARTITION: Final = re.compile(r"\.(target\.[^.]+|keys)\.[0-9]+$")
KEY_PARTITIONS: Final = 4
"""Partitions of the idempotency keys of a group."""


def partition_of(key: str, count: int) -> int:
    """The partition of a key, out of `count`: the same at every node."""
    return int.from_bytes(hashlib.sha256(key.encode()).digest()[:8], "big") % count


class PartitionedQueue(Struct, frozen=True):
    """The queue of a target's deliveries: one, or with an order key as many as the target has partitions."""

    names: Sequence[str]

    def queue_for(self, order_key: str | None) -> str:
        """The queue of an order key. It is the same at every node, as long as the configuration has the same number of
        partitions."""
        if order_key is None or len(self.names) == 1:
            return self.names[0]
        return self.names[partition_of(order_key, len(self.names))]


class Topology(Struct, frozen=True):
    """The names of one group: nodes that run the same configuration under the same `[bus] name`."""

    group: str

    def target_queues(self, name: str, partitions: int = 0) -> PartitionedQueue:
        """The queues for deliveries to a target; several where it keeps an order."""
        queue = f"{self.group}.target.{name}"
        return PartitionedQueue([f"{queue}.{number}" for number in range(partitions)] if partitions else [queue])

    def has_deliveries(self, queue: str) -> bool:
        """Whether this is a queue for deliveries to a target."""
        return queue.startswith(f"{self.group}.target.")

    @property
    def identity_exchange(self) -> str:
        """The exchange by which a node detects that a queue was deleted and declared again (see `QueueIdentity`)."""
        return f"{self.group}.witness"

    @property
    def key_queues(self) -> PartitionedQueue:
        """The queues for requests of idempotency keys."""
        return PartitionedQueue([f"{self.group}.keys.{number}" for number in range(KEY_PARTITIONS)])

    def receipt_queue(self, node: str) -> str:
        """The queue for receipts to a node."""
        return f"{self.group}.node.{node}"

    def mark_queue(self, node: str) -> str:
        """The name of the queue that keeps the last version (mark) of a node's store, or the position of a source.

        The rights that a user has for marks thus cover both.
        """
        return f"{self.group}.mark.{node}"

    def inbox_queue(self, name: str) -> str:
        """The name of the queue through which other nodes forward messages to the node that owns a group of routes."""
        return f"{self.group}.inbox.{name}"

    def lease_name(self, source: str) -> str:
        """The lock of the node that runs a source which only one node may run."""
        return f"{self.group}.lease.{source}"

    def node_lock_name(self, node: str) -> str:
        """The lock of the one process that runs a node's store."""
        return f"{self.group}.running.{node}"

    def partition_lock_name(self, number: str) -> str:
        """The permanent lock that names the owner of a key partition."""
        return f"{self.group}.owner.{number}"

    def home_lock_name(self, resource: str, step: int) -> str:
        """The name of the permanent lock whose holder is the home node of a resource, such as `target erp`. `step` is
        the number of times that the home has moved.
        """
        return f"{self.group}.home.{hashlib.sha256(resource.encode()).hexdigest()[:16]}.{step}"

    @property
    def topic_exchange(self) -> str:
        """The exchange to which the group publishes its events, each with its topic as routing key."""
        return f"{self.group}.topics"

    def subscription_queue(self, name: str) -> str:
        """The queue for the events of another bus that a subscription receives."""
        return f"{self.group}.subscription.{name}"

    @property
    def dead_frame_queue(self) -> str:
        """The queue for frames that the broker dead-letters."""
        return f"{self.group}.dead-frames"

    def queue_arguments(self, queue: str) -> dict[str, Any]:
        """The exact arguments of a queue, allowed on RabbitMQ 3.10 and 4."""
        if queue == self.dead_frame_queue:
            # If a policy limits the length of the dead letter queue, further frames stay in their own queue.
            return {"x-queue-type": "quorum", "x-delivery-limit": 1_000_000, "x-overflow": "reject-publish"}
        arguments = {**QUEUE_ARGUMENTS, "x-dead-letter-routing-key": self.dead_frame_queue}
        # One node at a time consumes a partition, a subscription or an inbox; another takes over when it disconnects.
        alone = _PARTITION.search(queue) or queue.startswith((self.subscription_queue(""), self.inbox_queue("")))
        return {**arguments, "x-single-active-consumer": True} if alone else arguments
