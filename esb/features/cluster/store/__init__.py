"""The records of a RabbitMQ group: forwarded deliveries, shared idempotency keys, members.

Begin with `broker_sent.py`.
"""
