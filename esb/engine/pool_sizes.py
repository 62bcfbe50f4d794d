"""Gives the pools of a bus the `pool_size` of its connections."""

from __future__ import annotations

from esb.config.model import Config
from esb.engine.ingress.source_runner import sources_of


def pool_sizes(config: Config) -> dict[str, int]:
    """The stated sizes, by the `Context.name` of each use."""
    sources = {spec.place: name for name, _, spec in sources_of(config)}
    return {
        sources.get(place, f"{place[0]}.{place[1]}"): connection.pool_size
        for connection in config.connections.values()
        if connection.pool_size is not None
        for place in connection.uses
    }
