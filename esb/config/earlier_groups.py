"""The groups of workers that have no record of their owners, because they last ran with version 0.7 or 0.8."""

from __future__ import annotations

from collections.abc import Mapping

from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_worker_groups, list_lenient_routes


def earlier_worker_groups(config: Config, has_mark: bool) -> Mapping[str, RouteGroup]:
    """The group of each route. Without the mark `workers/joined`, only strict routes had side resources."""
    return find_worker_groups(config, only_main=() if has_mark else list_lenient_routes(config))
