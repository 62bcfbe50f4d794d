"""Finds the requests that only read data, or that are only forwarded to a target as by a proxy.

Such a request is worth nothing once its caller has gone.
"""

from collections.abc import Mapping, Sequence
from itertools import dropwhile
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.model import Config
from esb.config.passed_logins import passed_headers
from esb.config.route_graph import RouteGraph
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.ways import BY_STEPS, requests_of, steps_of, targets_of
from esb.config.writes import ONWARD_EDGES, may_change, target_may_change
from esb.plugin.remote_steps import requested_route

READING_METHODS: Final = ("GET", "HEAD", "OPTIONS")


class ReadingRoute(Struct, frozen=True):
    """Describes which requests of a route only read or are only forwarded, and so are useless once the caller has gone.

    `methods` are those of the requests that only read; "" stands for a message without a method. Their callers wait for
    `timeout_s`. `routes` are the route and the routes behind it. The default has no such requests.
    """

    methods: tuple[str, ...] = ()
    timeout_s: float = 0.0
    routes: tuple[str, ...] = ()
    passed_to: str = ""
    """The target to which the route passes each request on, and whose response the caller gets."""
    delivers_late: bool = False
    """Whether a request that is passed on outlives the wait of its caller."""
    passed_headers: tuple[str, ...] = ()
    """Patterns for the caller's headers that `passed_to` and the lookups before it send beside the standard ones."""

    @property
    def has_callers(self) -> bool:
        """Whether the route serves synchronous requests that only read data, by any method, or that it forwards to a
        target like a proxy.
        """
        return bool(self.methods or self.passed_to)

    @property
    def belongs_to_callers(self) -> bool:
        """Whether every request only reads or is only passed on, so that all its work ends with its caller's wait."""
        return self.is_declared or bool(self.methods and self.passed_to)

    @property
    def is_declared(self) -> bool:
        """Whether all sources of the route declare that they take only reading requests."""
        return "" in self.methods

    def applies_to(self, source: Mapping[str, Any]) -> bool:
        """Whether the request with these fields of `source` only reads."""
        return source.get("method", "") in self.methods


def find_reading(config: Config, route: RouteSpec) -> ReadingRoute:
    """Finds which requests of a route only read or are only forwarded. A request only reads if its method says so, its
    caller waits for a result, and all its work serves that result.
    """
    replies = [source.reply for source in route.sources if source.component.answers]
    if not replies or any(reply.kind != "from" for reply in replies):
        return ReadingRoute()
    found = ReadingRoute(timeout_s=replies[0].timeout)
    target = replies[0].target or ""
    if passes_on(config, target):
        asked = [name for _, name in requests_of(route)]
        found = replace(found, passed_to=target, passed_headers=passed_headers(config, target, *asked))
    if any(reply.late == "deliver" for reply in replies):
        return replace(found, delivers_late=True)
    reached = RouteGraph(config.routes, ONWARD_EDGES).reached([route.name])
    awaited = {replies[0].target, *(other.call_reply.target for other in reached)}
    # The effects of steps before the first request are stored with its record, and outlive it.
    # The steps of an asked or tapped target belong to that request or copy, which is judged itself.
    later = [*dropwhile(lambda step: not step.callees, steps_of(route, config.targets, without=BY_STEPS))]
    later += [step for other in reached[1:] for step in steps_of(other, config.targets, without=BY_STEPS)]
    if any(_has_effect(config, step) for step in later) or not all(_only_reads(config, at, awaited) for at in reached):
        return found
    if _needs_store(config, reached, awaited):
        return found
    is_declared = all("reads" in source.traits for source in route.sources)
    methods = (*READING_METHODS, "") if is_declared else READING_METHODS
    return replace(found, methods=methods, routes=tuple(other.name for other in reached))


def _needs_store(config: Config, routes: Sequence[RouteSpec], awaited: set[str | None]) -> bool:
    """Whether these routes work on stored messages, so that a request cannot run through them in memory.

    Parts, references to a body and batches are made of stored messages. A reply that comes as a message of its own, or
    an acknowledgement, must find the stored message that it is for.
    """
    names = {route.name for route in routes}
    replying = {requested_route(name or "") for name in awaited} - {None}
    steps = [step for route in routes for step in steps_of(route, config.targets)]
    if any(step.effect.body in ("parts", "reference") or step.effect.replies_to == "other" for step in steps):
        return True
    targets = targets_of(config, routes, without=("copy", "question"))
    return not replying <= names or any(target.batch or target.acknowledged_within for target in targets)


def _has_effect(config: Config, step: StepSpec) -> bool:
    """Whether the step sends a copy to a target that writes."""
    return any(target_may_change(config, name) for name in step.target_names)


def _only_reads(config: Config, route: RouteSpec, awaited: set[str | None]) -> bool:
    """Whether a route keeps no state, changes no target, and uses the response to everything that it sends. A request
    whose response nobody uses is sent for its effect, also if it is a GET.
    """
    if route.once is not None or any(step.component.stateful for step in route.do):
        return False
    asked = [(step, name) for step, name in requests_of(route) if requested_route(name) is None]
    if any(may_change(config, step, name) or not step.effect.responses for step, name in asked):
        return False
    sent = [to for to in route.recipients if to.route is None]
    return all((to.name in awaited or to.response) and _target_reads(config, to.name) for to in sent)


def _target_reads(config: Config, name: str) -> bool:
    """Whether a target changes nothing for a reading request. A target that passes a request on does what the caller's
    method says.
    """
    return passes_on(config, name) or not target_may_change(config, name)


def passes_on(config: Config, name: str) -> bool:
    """Whether a target forwards the caller's HTTP request. A group does if all its members do."""
    names = (config.targets[name].members if name in config.targets else ()) or (name,)
    return all(one in config.targets and "passes requests" in config.targets[one].traits for one in names)
