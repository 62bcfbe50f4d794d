"""Whether a request may change another system. A release does not repeat such a request after it has succeeded."""

from typing import Final

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import OUTSIDE_TO, receivers_of, requests_of
from esb.plugin.remote_steps import requested_route

ONWARD_EDGES: Final = ("handover", "response", "call")
"""The edges to the routes that a route names itself. Subscribers and routes for dead letters do other work."""


def may_change(config: Config, step: StepSpec, callee: str) -> bool:
    """Whether the request of this step to a target, or to `route:NAME`, may change something. It may, unless the
    step or the target says that it only reads; a route only reads if all its own requests and deliveries do."""
    route = requested_route(callee)
    if route is None:
        return step.promises.get(callee) != "only_reads" and target_may_change(config, callee)
    reached = RouteGraph(config.routes, ONWARD_EDGES).reached([route])
    return any(_route_may_change(config, spec) for spec in reached)


def target_may_change(config: Config, name: str) -> bool:
    """Whether a request to this target may change something, whichever step sends it."""
    target = config.targets.get(name)
    if target is None:
        return True
    if target.only_reads or "reads" in target.traits:
        return False
    return not target.members or any(target_may_change(config, member) for member in target.members)


def _route_may_change(config: Config, route: RouteSpec) -> bool:
    return bool(_changed_by_route(config, route)) or any(step.component.stateful for step in route.do)


def _changed_by_route(config: Config, route: RouteSpec) -> list[str]:
    """Lists the targets and topics that a route may change, without the routes that it enters.

    A copy only records a request, so it must not prevent a repeat. A group answers for its members.
    """
    asked = [(step, name) for step, name in requests_of(route) if requested_route(name) is None]
    receivers = receivers_of(config, [route], without=OUTSIDE_TO)
    sent = [name for name in receivers if requested_route(name) is None and target_may_change(config, name)]
    return [name for step, name in asked if may_change(config, step, name)] + sent


def _changed_through(config: Config, route: str) -> list[str]:
    """The targets and topics that a route and the routes behind it may change, each once."""
    reached = RouteGraph(config.routes, ONWARD_EDGES).reached([route])
    return list(dict.fromkeys(name for spec in reached for name in _changed_by_route(config, spec)))


def describe_changes(config: Config, step: StepSpec) -> list[str]:
    """The systems that the requests of a step may change: `erp`, or `erp through route customer`."""
    found: list[str] = []
    for callee in (name for name in step.callees if may_change(config, step, name)):
        if (route := requested_route(callee)) is None:
            found.append(config.names.shown("target", callee))
            continue
        way = f"route {config.names.shown('route', route)}"
        found += [
            f"{config.names.shown('target', name)} through {way}" for name in _changed_through(config, route)
        ] or [way]
    return list(dict.fromkeys(found))


def describe_handovers(config: Config, route: RouteSpec) -> dict[str, list[str]]:
    """For each route to which this one hands its messages, lists the targets and topics that it may change."""
    return {to.route: _changed_through(config, to.route) for to in route.recipients if to.route is not None}


def request_may_change(config: Config, route: str, index: int, callee: str) -> bool:
    """Whether a stored request of the route's step with this index may change another system. If the route has other
    steps now, it may.
    """
    steps = config.routes[route].do[index : index + 1] if route in config.routes else ()
    return all(callee not in step.callees or may_change(config, step, callee) for step in steps)
