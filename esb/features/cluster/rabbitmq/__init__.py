"""The RabbitMQ client: deliveries between nodes, control messages, locks, and events for other buses. Only this package
imports aio-pika; the `amqp` adapter, which connects to the brokers of other systems, has its own client.

Begin with `interfaces.py` for what the cluster needs of a broker, and `broker.py` for how RabbitMQ provides it.
`topology.py` names every queue and exchange, `wire_format.py` describes the frames.
"""
