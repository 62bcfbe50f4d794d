"""The source and the target `mqtt`: subscribe and publish at an MQTT broker, with version 5 or 3.1.1.

Begin with source.py and target.py. client.py runs paho-mqtt on the event loop, and is imported only when a connection
is opened. kept_session.py decides which messages are repeats.
"""

from collections.abc import Iterable
from typing import Any

from esb_plugins.adapters.mqtt.source import SOURCE
from esb_plugins.adapters.mqtt.target import TARGET

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [TARGET]
