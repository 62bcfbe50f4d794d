"""Checks targets that are named outside of a `to`: members of a group target, recipients of a step's copies, stops
of a routing slip."""

from collections.abc import Iterable, Iterator

from esb.config.model import Config
from esb.config.specs.components import ComponentSpec, Place
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics, message_prefix, suggest_name
from esb.config.ways import steps_of_config


def check_target_names(config: Config, diagnostics: Diagnostics) -> None:
    """Reports names that are no targets, and members that cannot accept a delivery of their group."""
    for spec in specs_naming_targets(config):
        for name, place in _places_of_names(spec):
            if name not in config.targets and name not in config.absent_targets:
                message = f'{message_prefix(spec.place)}no target named "{name}"'
                diagnostics.add(place, "E206", message, suggest_name(name, config.targets))
    for target in config.targets.values():
        for name, place in _places_of_names(target):
            if name not in config.targets:
                continue
            own = _member_conflict(config.targets[name])
            if own:
                message = f'target "{target.name}": {name} has {own}, which a member cannot have'
                diagnostics.add(place, "E364", message, f"write it in [target.{target.name}]")


def check_slip_stops(config: Config, diagnostics: Diagnostics) -> None:
    """Reports stops of a routing slip that have no outcome to wait for, or an order of their own."""
    for route in config.routes.values():
        for to in route.recipients:
            target = config.targets.get(to.target or "")
            reason = "is another route, so its outcome is not known here" if to.route is not None else ""
            if target is not None and target.order_by is not None:
                reason = f"has an order_by of its own{describe_order_place(target)}"
            if to.choice is not None and to.choice.slip and reason:
                message = f'route "{route.name}": {to.name} {reason}, and it cannot be used with slip'
                diagnostics.add(to.place, "E365", message, "remove it from allow, or write from instead of slip")


def slip_stops(routes: Iterable[RouteSpec]) -> set[str]:
    """The names that the routing slips of these routes allow."""
    return {to.name for route in routes for to in route.recipients if to.choice is not None and to.choice.slip}


def specs_naming_targets(config: Config) -> Iterator[ComponentSpec]:
    """Every target and step whose options name targets, once."""
    steps = steps_of_config(config)
    yield from {spec.place: spec for spec in (*config.targets.values(), *steps) if spec.target_names}.values()


def _places_of_names(spec: ComponentSpec) -> Iterator[tuple[str, Place]]:
    single = isinstance(spec.main_value, str)
    for index, name in enumerate(spec.target_names):
        yield name, (*spec.place, spec.component.name) if single else (*spec.place, spec.component.name, index)


def _member_conflict(member: TargetSpec) -> str:
    """A setting of the target that a member of a group must not have; "" when there is none."""
    if member.members:
        return "members itself"
    order = "" if member.order_by is None else f"an order of its own{describe_order_place(member)}"
    return "steps of its own" if member.do else order


def describe_order_place(target: TargetSpec) -> str:
    """Returns the remark for an error message that a target's order is a default and how to end it; "" if the
    configuration names the order.
    """
    return ' (by default, unless it has order_by = "none")' if target.has_default_order else ""
