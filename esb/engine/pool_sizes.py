"""Gives the pools of a bus the sizes that its configuration states."""

from esb.config.model import Config
from esb.config.sections.targets import DEFAULT_CONCURRENCY
from esb.engine.ingress.source_runner import sources_of
from esb.network.server_pool import ServerPools


def apply_pool_sizes(config: Config, pools: ServerPools) -> None:
    """Gives the connection pools their configured sizes, and names the targets whose `concurrency` was raised.

    A `concurrency` up to the default only restrains a target, and so asks for no connections.
    """
    raised = {
        f"target.{name}"
        for name, target in config.targets.items()
        if not target.has_default_concurrency and target.concurrency > DEFAULT_CONCURRENCY
    }
    pools.set_sizes(_pool_sizes(config), with_raised_concurrency=raised)


def _pool_sizes(config: Config) -> dict[str, int]:
    """Returns the configured pool size for each source, target and lookup that has one, by its `Context.name`."""
    sources = {spec.place: name for name, _, spec in sources_of(config)}
    return {
        sources.get(place, config.names.stored_part(f"{place[0]}.{place[1]}")): connection.pool_size
        for connection in config.connections.values()
        if connection.pool_size is not None
        for place in connection.uses
    }
