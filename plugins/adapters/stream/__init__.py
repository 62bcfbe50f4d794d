"""The sources and targets `tcp` and `serial`: messages in a stream of bytes.

Begin with framing.py, which defines where a message ends. receiving.py and sending.py handle one message. tcp.py and
serial.py declare the components, and `astm/` has the protocol of laboratory analysers.
"""

from collections.abc import Iterable
from typing import Any

from esb_plugins.adapters.stream.serial import SERIAL_SOURCE, SERIAL_TARGET
from esb_plugins.adapters.stream.tcp import TCP_SOURCE, TCP_TARGET

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    return [SERIAL_SOURCE, TCP_SOURCE]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    return [SERIAL_TARGET, TCP_TARGET]
