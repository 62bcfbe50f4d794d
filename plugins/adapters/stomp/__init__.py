"""The source and the target `stomp`: queues and topics of ActiveMQ Artemis and Classic, over STOMP 1.2.

Begin with source.py and target.py. frames.py and client.py are the protocol, broker.py has the options of a connection
and the differences between the brokers.
"""

from collections.abc import Iterable
from typing import Any

from esb_plugins.adapters.stomp.source import SOURCE
from esb_plugins.adapters.stomp.target import TARGET

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
