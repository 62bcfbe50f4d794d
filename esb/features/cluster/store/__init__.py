"""The records of a RabbitMQ group: forwarded deliveries, shared idempotency keys, refused events.

Begin with `broker_sent.py`.
"""
