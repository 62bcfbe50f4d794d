"""Routes that other routes send requests to: whether they reply, and do not call each other in a circle."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.stateful import is_stateful, joins_messages
from esb.config.sections.unavailable import required_places
from esb.config.specs.components import Place, StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import BY_STEPS, steps_of, with_inner_steps
from esb.plugin.remote_steps import ROUTE_PREFIX

_SOURCE_STATUS = re.compile(r"\bsource\W{1,4}status\b")


def has_reply_step(steps: Iterable[StepSpec]) -> bool:
    """Whether one of these steps replies to the sender of the message."""
    return any(step.effect.replies_to == "sender" for step in steps)


def has_answers_step(steps: Iterable[StepSpec]) -> bool:
    """Whether one of these steps hands the message to a sender that waits for it as a reply."""
    return any(step.effect.replies_to == "other" for step in steps)


def can_end_route(steps: Iterable[StepSpec]) -> bool:
    """Whether a route with these steps needs no recipient, since its message is used as a reply. Of a step with
    several lists of steps, each list must do so."""
    return any(step.effect.replies_to or (step.inner and all(map(can_end_route, step.inner))) for step in steps)


def reads_status(config: Config, name: str) -> bool:
    """Whether a route that gets responses, or one that it sends them to, reads `source.status`."""
    return _SOURCE_STATUS.search(_settings_from(config, [name])) is not None


def reads_field(config: Config, name: str, field: str) -> bool:
    """Whether an expression reads a field of this name: in a route, in one that calls it, or where these send to."""
    callers = RouteGraph(config.routes, ("call",)).feeding([name])
    in_path = rf"""(?:\.\??@?|\[\??\\?["']@?){re.escape(field)}\b"""
    return re.search(in_path, _settings_from(config, callers)) is not None


def _settings_from(config: Config, names: Iterable[str]) -> str:
    """Returns as one text the settings of these routes, of those that they send to, and of their targets and maps."""
    routes = RouteGraph(config.routes, ("handover",)).reached(names)
    places = {place for route in routes for place in required_places(route, config.targets, config.maps, config.names)}
    sections = [config.raw_values.get(str(kind), {}).get(section) for kind, section, *_ in places]
    return repr([sections, [list(route.conditions.values()) for route in routes]])


def request_recipients(config: Config) -> Mapping[str, Any]:
    """The targets and routes that a step may send a request to, by name."""
    return {
        **config.targets,
        **config.absent_targets,
        **{f"{ROUTE_PREFIX}{name}": route for name, route in config.routes.items()},
    }


def check_calls(config: Config, diagnostics: Diagnostics) -> None:
    """Reports each request to a route that could not reply. Only a handover passes the waiting caller on."""
    handovers = RouteGraph(config.routes, ("handover",))
    for route in config.routes.values():
        for name, place in _route_calls(route):
            called = config.routes[name]
            if not called.from_route:
                code = "E183"
                message = f'route "{name}" does not accept messages from other routes'
                hint = f"write from = {{ route = true }} in [route.{name}]"
            elif called.once is not None:
                code = "E622"
                message = f'route "{name}" has once, which cannot be used for requests'
                hint = f"call a route without once, which sends the message to {name}"
            elif stateful := _first_stateful_route(config, name):
                code = "E740"
                message = (
                    f'with a broker, route "{stateful}" may continue on another node, where the caller does not wait'
                )
                hint = "call a route without gather and resequence, also in the routes that it sends to"
            elif called.call_reply.kind != "from" and not any(
                has_reply_step(steps_of(entered, config.targets, without=BY_STEPS))  # a copy or request cannot reply
                for entered in handovers.reached([name])
            ):
                code = "E620"
                message = f'route "{name}" has no reply'
                hint = f'write {{ reply = "{{body}}" }} in [route.{name}] do'
            elif cycle := _call_cycle(config, route.name, name):
                code = "E621"
                message = f"it calls itself: {' -> '.join(cycle)}"
                hint = "call a route that does not lead back to this one"
            else:
                _warn_of_group(config, route, called, place, diagnostics)
                continue
            diagnostics.add(place, code, f'route "{route.name}": {message}', hint)


def _warn_of_group(
    config: Config, caller: RouteSpec, called: RouteSpec, place: Place, diagnostics: Diagnostics
) -> None:
    """Reports W625 if a called route replies only behind a gather step. A call ends without a reply as soon as its
    message waits in a group.
    """
    if called.call_reply.kind != "from" and not _can_reply(config, called):
        message = (
            f'route "{caller.name}": route "{called.name}" replies only after a step that gathers, '
            "and a call does not wait for that"
        )
        diagnostics.warn(place, "W625", message, "put the reply before the step that gathers")


def _can_reply(config: Config, route: RouteSpec, passed: tuple[RouteSpec, ...] = ()) -> bool:
    """Whether a message that has `passed` these routes can reach a reply without waiting in a group."""
    is_split = any(step.effect.body == "parts" for entered in (*passed, route) for step in entered.do)
    for index, step in enumerate(route.do):
        if _waits_in_group(step, is_split=is_split):
            return has_reply_step(with_inner_steps(route.do[:index]))
    if has_reply_step(steps_of(route, config.targets, without=BY_STEPS)):
        return True
    following = (config.routes[to.route] for to in route.recipients if to.route and to.route in config.routes)
    return any(_can_reply(config, other, (*passed, route)) for other in following if other not in passed)


def _waits_in_group(step: StepSpec, *, is_split: bool) -> bool:
    """Whether a single called message would certainly wait at this gather step, because it cannot complete a group
    alone.
    """
    until = step.option("until", None)
    if not joins_messages(step) or step.condition or until is None or getattr(until, "when", None):
        return False
    count = getattr(until, "count", "")
    return count is None or (not is_split and str(count).isdecimal() and int(count) > 1)


def _first_stateful_route(config: Config, name: str) -> str:
    """The name of the first route on the way of a called message that keeps state; "" when there is none, or the bus
    runs on one node."""
    routes = RouteGraph(config.routes, ("handover",)).reached([name]) if config.bus.spreads_routes else ()
    return next((route.name for route in routes if is_stateful(route)), "")


def _route_calls(route: RouteSpec) -> Iterator[tuple[str, Place]]:
    """The routes that this one sends requests to, each with the place that names it."""
    for step in route.do:
        single = isinstance(step.main_value, str)
        for index, name in enumerate(step.callees):
            if name.startswith(ROUTE_PREFIX):
                place = (*step.place, step.component.name)
                yield name.removeprefix(ROUTE_PREFIX), place if single else (*place, index)


def _call_cycle(config: Config, caller: str, name: str) -> list[str]:
    """The path from a route back to itself by the route that it calls; [] when there is none.

    The caller does not wait for responses, dead letters and events."""
    paths = RouteGraph(config.routes, ("handover", "call")).paths([name])
    return [caller, *paths[caller]] if caller in paths else []
