"""Computes which routes shared a worker process or a cluster node before 2.0, where that depended on the key `strict`.
The stores of those versions rely on these results: never change one.
"""

from collections.abc import Mapping

from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_related, find_worker_groups


def earlier_worker_groups(config: Config, has_mark: bool) -> Mapping[str, RouteGroup]:
    """Returns which routes had to share a worker process, for workers that have not recorded which routes they own.

    `has_mark` says that the marker `workers/joined` exists. Without it, copies, requests and events joined only strict
    routes.
    """
    only_main = () if has_mark else _list_lenient_routes(config)
    with_home = _find_earlier_homes(config) if config.bus.has_homes else {}
    return with_home or find_worker_groups(config, only_main)


def find_grouped_by_main_resources(config: Config) -> set[str]:
    """Returns the routes that are bound to one worker process even when their copies, requests and events are ignored.

    The default order of targets does not count.
    """
    return set(find_worker_groups(config, only_main=config.routes, by_overwrites=False))


def _find_earlier_homes(config: Config) -> Mapping[str, RouteGroup]:
    """Groups the routes that depend on earlier messages, and so must be bound to one cluster node (their home). Returns
    each route's group.

    These are the groups of `find_related`, except that copies, requests and events move a home only for a strict route.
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
    """The routes for which a stored configuration does not have `strict = true`."""
    default = config.raw_values.get("defaults", {}).get("strict", False)
    return [name for name in config.routes if not config.raw_section("route", name).get("strict", default)]
