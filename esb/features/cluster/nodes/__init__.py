"""The nodes of a group, which share the work over RabbitMQ.

Each delivery stays in the outbox of its accepting node, which took the message from its source. `publisher.py` sends a
copy to the queue of the target, `consumer.py` passes it to a lane at any node, `receipts.py` returns the outcome, and
`sent_deliveries.py` writes it at the accepting node. Begin with `group_node.py`, which connects these parts.
"""
