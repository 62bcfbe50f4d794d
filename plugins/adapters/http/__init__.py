"""The sources `http` (a server) and `poll` (calls an API regularly), and the target `http`.

Begin with source.py, poll.py or target.py. listener.py and server.py are the HTTP server, client.py and connection.py
the client. Each hook imports its own side, because many configurations use only one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from esb import Component, hook


@hook
def esb_sources() -> Iterable[Component[Any]]:
    from esb_plugins.adapters.http.polling.poll import POLL
    from esb_plugins.adapters.http.source import SOURCE

    return [SOURCE, POLL]


@hook
def esb_targets() -> Iterable[Component[Any]]:
    from esb_plugins.adapters.http.target import TARGET

    return [TARGET]
