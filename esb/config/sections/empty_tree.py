"""Lets a message without a body begin with an empty tree, and finds the routes that get only such messages."""

from collections.abc import Mapping

from msgspec.structs import replace

from esb.config.route_graph import RouteGraph
from esb.config.sections.parse_context import ParseContext
from esb.config.sections.steps import read_steps
from esb.config.specs.routes import RouteSpec
from esb.config.ways import ways_of, with_inner_steps


def with_empty_tree(context: ParseContext, route: RouteSpec) -> RouteSpec:
    """Returns a route for messages without a body, with a JSON read in front of its steps if one of them needs a tree.
    Other routes pass on the empty body as it is.
    """
    paths = [way.before for way in ways_of(route, {})]  # the steps of a target also serve other routes
    paths += [(*route.do, *of_case) for of_case, _ in route.branches]
    for steps in paths:
        for step in with_inner_steps(steps):
            effect = step.effect
            if effect.needs_tree or (effect.map is None and any(path.startswith("body") for path in effect.edits)):
                return replace(route, do=(*read_steps(context, [{"read": "json"}], (*route.place, "body")), *route.do))
            if effect.body not in ("same", "inner"):
                break
    return route


def routes_without_body(routes: Mapping[str, RouteSpec]) -> frozenset[str]:
    """The routes that only messages without a body enter. In any other route an empty body is a broken document."""
    entered = [name for name, route in routes.items() if any("no body" not in item.traits for item in route.sources)]
    entered += [to.response or "" for route in routes.values() for to in route.recipients]
    graph = RouteGraph(routes, without=("dead copy",))  # an empty copy is no broken document
    return frozenset(routes.keys() - graph.paths(entered).keys())
