"""Gives the routes and targets of a configuration their stored names, so that the engine sees no rename. Pure.

Options, places, raw values, users, tests and hashes stay as they are written.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.policies.alerts import Alert
from esb.config.sections.tests import KEYS_BY_TARGET
from esb.config.specs.checks import ProbeSpec
from esb.config.specs.components import ComponentSpec, ReplySpec, SourceSpec, StepSpec
from esb.config.specs.routes import CaseSpec, RecipientSpec, RouteSpec, TargetOrder
from esb.config.specs.targets import TargetSpec
from esb.message.part_names import Names, PartKind


def bind(config: Config, names: Names) -> Config:
    """Replaces the name of each renamed route and target in a configuration by the name under which the store keeps its
    data, and returns the result. The given configuration may have such names already. `Config.written` has the names of
    the files.
    """
    if config.names == names:
        return config
    return _Binder(names).bind(config.written) if names else config.written


class _Binder:
    """Replaces the written names of routes and targets by their stored names, in all specs of a configuration."""

    def __init__(self, names: Names) -> None:
        self._names = names

    def bind(self, config: Config) -> Config:
        routes = [self._bind_route(route) for route in config.routes.values()]
        targets = [self._bind_target(target) for target in config.targets.values()]
        return replace(
            config,
            names=self._names,
            unbound=config,
            routes={route.name: route for route in routes},
            targets={target.name: target for target in targets},
            defaults=replace(config.defaults, digests=self._route(config.defaults.digests)),
            alerts={name: self._bind_alert(alert) for name, alert in config.alerts.items()},
            probes=tuple(map(self._bind_probe, config.probes)),
            lending_targets=frozenset(map(self._target, config.lending_targets)),
            routes_without_cookie=frozenset(map(self._route, config.routes_without_cookie)),
            routes_without_body=frozenset(map(self._route, config.routes_without_body)),
            target_orders={self._route(name): self._bind_order(order) for name, order in config.target_orders.items()},
            stopped_routes=self._bind_keys("route", config.stopped_routes),
            absent_targets=self._bind_keys("target", config.absent_targets),
            protected_paths=self._bind_keys("route", config.protected_paths),
            class_limits=self._bind_keys("route", config.class_limits),
            source_numbers=self._bind_keys("route", config.source_numbers),
            named_columns={self._names.stored_place(place): found for place, found in config.named_columns.items()},
        )

    def _route(self, written: str) -> str:
        return self._names.stored("route", written)

    def _target(self, written: str) -> str:
        return self._names.stored("target", written)

    def _bind_keys[V](self, kind: PartKind, values: Mapping[str, V]) -> dict[str, V]:
        return {self._names.stored(kind, name): value for name, value in values.items()}

    def _bind_route(self, route: RouteSpec) -> RouteSpec:
        name = self._route(route.name)
        return replace(
            route,
            name=name,
            sources=tuple(self._bind_source(source, name) for source in route.sources),
            call_reply=self._bind_reply(route.call_reply),
            do=self._bind_steps(route.do),
            cases=tuple(map(self._bind_case, route.cases)),
            to=tuple(map(self._bind_recipient, route.to)),
            dead_copy_routes=tuple(map(self._route, route.dead_copy_routes)),
        )

    def _bind_order(self, order: TargetOrder) -> TargetOrder:
        return replace(
            order,
            targets=tuple(map(self._target, order.targets)),
            blocking=tuple(map(self._target, order.blocking)),
            group=tuple(map(self._target, order.group)),
        )

    def _bind_source(self, source: SourceSpec, route: str) -> SourceSpec:
        source = replace(source, reply=self._bind_reply(source.reply))
        if not source.is_named_after_route:
            return source
        if source.name is not None:
            return replace(source, name=route)
        assert source.component.main is not None
        timer = route + source.main_value.removeprefix(source.place[1])  # the IDs of its ticks have this name
        return replace(source, options=replace(source.options, **{source.component.main: timer}))

    def _bind_reply(self, reply: ReplySpec) -> ReplySpec:
        return replace(reply, target=reply.target and self._target(reply.target))

    def _bind_case(self, case: CaseSpec) -> CaseSpec:
        return replace(case, do=self._bind_steps(case.do), to=tuple(map(self._bind_recipient, case.to)))

    def _bind_recipient(self, to: RecipientSpec) -> RecipientSpec:
        return replace(
            to,
            target=to.target and self._target(to.target),
            route=to.route and self._route(to.route),
            response=to.response and self._route(to.response),
            dead_letters=to.dead_letters and self._route(to.dead_letters),
            do=self._bind_steps(to.do),
        )

    def _bind_steps(self, steps: Iterable[StepSpec]) -> tuple[StepSpec, ...]:
        return tuple(map(self._bind_step, steps))

    def _bind_step(self, step: StepSpec) -> StepSpec:
        return replace(
            step,
            names=self._find_names_in(step, step.callees),
            callees=tuple(map(self._target, step.callees)),
            promises=self._bind_keys("target", step.promises),
            inner=tuple(map(self._bind_steps, step.inner)),
        )

    def _bind_target(self, target: TargetSpec) -> TargetSpec:
        question = target.ask_first
        return replace(
            target,
            name=self._target(target.name),
            names=self._find_names_in(target),
            do=self._bind_steps(target.do),
            dead_letters=target.dead_letters and self._route(target.dead_letters),
            ask_first=None if question is None else replace(question, target=self._target(question.target)),
        )

    def _find_names_in(self, spec: ComponentSpec, callees: Iterable[str] = ()) -> Names:
        """Returns the renames of the routes and targets that a component names. Other renames are left out, so that
        they do not make the component differ at a reload.
        """
        named = {*spec.target_names, *callees}
        routes = {stored: name for stored, name in self._names.routes.items() if f"route:{name}" in named}
        targets = {stored: name for stored, name in self._names.targets.items() if name in named}
        return Names(routes, targets)

    def _bind_alert(self, alert: Alert) -> Alert:
        routes = tuple(map(self._route, alert.spec.routes))
        targets = tuple(map(self._target, alert.spec.targets))
        return replace(alert, spec=replace(alert.spec, routes=routes, targets=targets))

    def _bind_probe(self, probe: ProbeSpec) -> ProbeSpec:
        to = {self._target(name): self._target(stand_in) for name, stand_in in probe.to.items()}
        by_target = {key: self._bind_keys("target", probe.expect[key]) for key in KEYS_BY_TARGET if key in probe.expect}
        return replace(probe, route=self._route(probe.route), to=to, expect={**probe.expect, **by_target})
