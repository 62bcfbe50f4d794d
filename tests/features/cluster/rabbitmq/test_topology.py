"""The names and arguments of the queues of the bus (R22)."""

import pytest

from esb.features.cluster.rabbitmq.topology import Topology

BOTH = {
    "x-queue-type",
    "x-delivery-limit",
    "x-overflow",
    "x-dead-letter-strategy",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-single-active-consumer",
}
"""Arguments that a quorum queue takes on RabbitMQ 3.10 and on 4; another one must be tried on both first."""
EVERY = {"x-queue-type": "quorum", "x-delivery-limit": 1_000_000, "x-overflow": "reject-publish"}
LETTERS = {
    "x-dead-letter-strategy": "at-least-once",
    "x-dead-letter-exchange": "",
    "x-dead-letter-routing-key": "plant.dead-frames",
}
ALONE = {"x-single-active-consumer": True}
QUEUES = {
    "plant.target.erp": {**EVERY, **LETTERS},
    "plant.target.erp.7": {**EVERY, **LETTERS, **ALONE},
    "plant.keys.0": {**EVERY, **LETTERS, **ALONE},
    "plant.node.01a2": {**EVERY, **LETTERS},
    "plant.dead-frames": EVERY,
}


@pytest.mark.parametrize("queue", QUEUES)
def test_a_queue_is_declared_only_with_arguments_that_rabbitmq_3_and_4_know_r22(queue: str) -> None:
    arguments = Topology("plant").queue_arguments(queue)
    assert arguments == QUEUES[queue]
    assert arguments.keys() <= BOTH


def test_each_group_and_each_use_has_queues_of_its_own() -> None:
    names = [
        name
        for group in (Topology("plant"), Topology("plant-2"))
        for name in (
            *group.target_queues("erp").names, *group.target_queues("erp", 4).names, *group.key_queues.names, group.receipt_queue("erp"),
            group.lease_name("erp"), group.node_lock_name("erp"), group.dead_frame_queue,
        )
    ]  # fmt: skip
    assert len(names) == len(set(names))
