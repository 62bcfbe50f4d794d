"""The source and the target `amqp`: consume from and publish to an AMQP 0-9-1 broker of another system.

Read in this order:

1. `source.py`: declares the source, and opens a session for each connection. `esb.Consumer` runs these sessions.
2. `sessions.py`: fetches messages, and acknowledges each after the bus has stored it.
3. `incoming.py`: converts a message of the broker to one of the bus.
4. `target.py`: declares the target, publishes deliveries and waits for their confirms.
5. `connection.py`: connects for both sides, and converts failures to delivery errors.

The other modules have one topic each:

- The protocol: `client.py`, with `methods.py`, `properties.py`, `property_parser.py` and `header_fields.py`.
- The number of messages that the broker sends ahead: `window.py`.
- The queue is a stream: `stream.py`.
- A sender waits for a reply: `replies.py`.
- The status shows how many messages wait: `lag.py`.
- `esb plugin check` needs a broker: `peers.py`.

The RabbitMQ that connects the nodes of esb has its own client in `esb/features/cluster/rabbitmq`.
"""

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
