"""Several processes as one bus: workers of one machine (`workers/`), and nodes that share a RabbitMQ (`nodes/`, with
the client in `rabbitmq/`).

Begin with `cluster.py`, which shows the parts. A bus that has neither uses the null objects in `standalone.py`. Lower
packages do not depend on the existence of other processes.
"""
