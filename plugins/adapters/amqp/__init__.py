"""The source and the target `amqp`: consume from and publish to an AMQP 0-9-1 broker of another system.

Begin with source.py and target.py. client.py is the protocol, connection.py opens and reopens connections, stream.py
keeps the place in a stream. The RabbitMQ that connects the nodes of esb has its own client in
esb/features/cluster/rabbitmq.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from esb_plugins.adapters.amqp.source import SOURCE
from esb_plugins.adapters.amqp.target import TARGET

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
