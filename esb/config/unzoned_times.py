"""Finds the routes that may get times from a database whose zone is not named."""

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.routes import RouteSpec


def find_routes_with_unzoned_times(config: Config) -> set[str]:
    """Returns the routes that read such a database as their source or by a request, and all routes behind them."""
    reading = [name for name, route in config.routes.items() if _reads_unzoned_times(config, route)]
    return set(RouteGraph(config.routes).paths(reading))


def _reads_unzoned_times(config: Config, route: RouteSpec) -> bool:
    asked = config.find_targets(name for step in route.do for name in step.callees)
    return any("unzoned times" in part.traits for part in (*route.sources, *asked))
