"""The nodes of a group, which share the work over RabbitMQ.

Each delivery stays in the outbox of the node that accepted its message, its origin node. `publisher.py` sends a copy to
the queue of the target, `consumer.py` passes it to a lane at any node, `receipts.py` returns the outcome, and
`sent_deliveries.py` writes it at the origin node. Begin with `group_node.py`, which connects these parts.
"""
