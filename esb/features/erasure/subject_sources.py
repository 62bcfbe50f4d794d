"""Tells the search for a subject which routes and targets of a configuration need special care."""

from __future__ import annotations

from collections import defaultdict

from esb.config.model import Config, RouteSpec
from esb.config.route_graph import ALL_EDGES, RouteGraph
from esb.config.sections.part_keys import find_split, part_keys
from esb.config.sections.topics import local_subscriptions, remote_subscriptions
from esb.config.sections.unavailable import steps_before_delivery
from esb.engine.store.sqlite.body_files import BodyFiles
from esb.features.erasure.store.family import Sources
from esb.message.config_format import ConfigFormat


def describe_sources(config: Config, bodies: BodyFiles) -> Sources:
    """Tells the search for a subject which routes and targets need special care."""
    routes = config.routes
    reached = {name: RouteGraph(routes, ALL_EDGES).reached([name]) for name in routes}
    keyed: defaultdict[str, set[str]] = defaultdict(set)
    splitting: defaultdict[str, set[str]] = defaultdict(set)
    for name, following in reached.items():
        for route in following:
            for key in (*route.keys, *part_keys(route)):
                keyed[key].add(name)
            for key in _keys_behind_split(route, reached[route.name]):
                splitting[key].add(name)
    return Sources(
        bodies=bodies,
        keyed_routes=dict(keyed),
        splitting_routes=dict(splitting),
        subscribers={route.name for route, _ in (*local_subscriptions(config), *remote_subscriptions(config))},
        referring={name for name, route in routes.items() if _makes_references(config, route)},
        answering_by_place={name for name, target in config.targets.items() if target.batch and target.batch.each},
        keys_by_value=ConfigFormat(config.format).applies("keys of messages"),
    )


def _keys_behind_split(route: RouteSpec, reached: list[RouteSpec]) -> set[str]:
    if find_split(route) is None:
        return set()
    return {*part_keys(route), *(key for other in reached if other is not route for key in other.keys)}


def _makes_references(config: Config, route: RouteSpec) -> bool:
    return any(step.effect.body == "reference" for step in steps_before_delivery(route, config.targets))
