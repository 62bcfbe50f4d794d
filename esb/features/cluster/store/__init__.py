"""The stored records of a RabbitMQ group.

Begin with `broker_sent.py`, which has the forwarded deliveries and their receipts. The other modules have the shared
idempotency keys, the deposits in inboxes, the mark of the store, the losses of forgotten nodes, and refused events.
"""
