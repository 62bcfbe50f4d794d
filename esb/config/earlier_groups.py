"""Groups related routes exactly as the versions 0.7 and 0.8 do. Their stores and nodes rely on these results: never
change one.
"""

from __future__ import annotations

from collections.abc import Mapping

from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_related, find_worker_groups


def earlier_worker_groups(config: Config, has_mark: bool) -> Mapping[str, RouteGroup]:
    """Returns which routes had to share a worker process, for workers that have not recorded which routes they own.

    Without the mark `workers/joined`, only strict routes had side resources: those behind copies, requests and events.
    """
    only_main = () if has_mark else _list_lenient_routes(config)
    return find_home_groups(config) or find_worker_groups(config, only_main)


def find_grouped_by_main_resources(config: Config) -> set[str]:
    """Returns the routes that are bound to one worker by the main resources alone: those reached through `to`. The
    default order of targets does not count.
    """
    return set(find_worker_groups(config, only_main=config.routes, by_overwrites=False))


def find_home_groups(config: Config) -> Mapping[str, RouteGroup]:
    """The group of each route that has a home node."""
    return find_remembering(config) if config.bus.has_homes else {}


def find_remembering(config: Config) -> Mapping[str, RouteGroup]:
    """Returns the group of each route that needs a home node. These are the groups of `find_related`, except that side
    resources (those behind copies, requests and events) move a home only for a strict route.

    Nodes of different versions must agree on each home and on the name of its inbox, so this result must not change.
    """
    joined = find_related(config)
    kept = find_related(config, only_main=_list_lenient_routes(config))
    groups = dict(kept)
    for group in dict.fromkeys(joined.values()):
        if not _moves_home(group, kept):
            groups |= dict.fromkeys(group.routes, group)
    return groups


def _moves_home(group: RouteGroup, kept: Mapping[str, RouteGroup]) -> bool:
    """Whether using this group of routes in place of those in `kept` could move a route to another node or worker, or
    part it from its group.
    """
    earlier = {kept[name] for name in group.routes if name in kept}
    for old in earlier:
        if old.resources[0] != group.resources[0] or old.node != group.node:
            return True
        if not set(old.routes).issubset(group.routes):
            return True
    return False


def _list_lenient_routes(config: Config) -> list[str]:
    """The routes without `strict`."""
    return [name for name in config.routes if not config.is_strict(name)]
