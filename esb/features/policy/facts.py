"""The values that rules see: `bus`, and each `route` and `target`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from esb.config.model import ComponentSpec, Config, Place, RouteSpec, TargetSpec
from esb.config.sections.class_retention import find_classes
from esb.config.sections.unavailable import steps_before_delivery, with_inner_steps
from esb.config.tools.graph import RouteLinks, build_graph, list_targets
from esb.features.policy.policy_file import Subject


class Checked(NamedTuple):
    """One thing that rules are checked for, with their variables."""

    subject: Subject
    place: Place
    scope: Mapping[str, Any]

    @property
    def at(self) -> str:
        """Its name in a waiver: `route.orders`, `target.erp` or `bus`."""
        return ".".join(map(str, self.place))


def list_checked(config: Config) -> Iterator[Checked]:
    """The values that rules see: the bus, its routes and its targets."""
    links = build_graph(config).routes
    classes = find_classes(config, (config.snapshot_folder or config.folder) / "contracts")
    reached = {item.name: list_targets(item.to, config) for item in links}
    arriving: dict[str, set[str]] = {name: set() for name in config.targets}
    for route, names in reached.items():
        for name in names:
            arriving[name] |= classes[route]
    targets = {name: _describe_target(spec, arriving[name], config) for name, spec in config.targets.items()}
    bus = _describe_bus(config, set[str]().union(*classes.values()))
    yield Checked("bus", ("bus",), {"bus": bus})
    for item in links:
        found = _describe_route(config.routes[item.name], item, config)
        found |= {"classes": sorted(classes[item.name]), "targets": [targets[name] for name in reached[item.name]]}
        yield Checked("route", ("route", item.name), {"bus": bus, "route": found})
    for name, target in targets.items():
        if name in config.raw_values.get("target", ()):  # a cluster adds targets of its own
            yield Checked("target", ("target", name), {"bus": bus, "target": target})


def _describe_bus(config: Config, classes: set[str]) -> dict[str, Any]:
    return {
        "name": config.bus.name, "environment": config.environment, "encrypt": config.bus.encrypt is not None,
        "approve": config.bus.approve, "classes": sorted(classes), "options": config.raw_values.get("bus", {}),
    }  # fmt: skip


def _describe_route(route: RouteSpec, links: RouteLinks, config: Config) -> dict[str, Any]:
    return {
        **{key: getattr(route, key) for key in ("name", "about", "owner", "contact", "runbook", "why", "review_by")},
        "contracts": list(links.contracts),
        "steps": [step.component.name for step in steps_before_delivery(route, config.targets)],
        "sources": [_describe_end(source, source.auth) for source in route.sources],
        "options": config.raw_values["route"].get(route.name, {}),
    }


def _describe_target(target: TargetSpec, classes: set[str], config: Config) -> dict[str, Any]:
    return {
        "name": target.name, "about": target.about, "owner": target.owner, **_describe_end(target, target.auth),
        "steps": [step.component.name for step in with_inner_steps(target.do)], "classes": sorted(classes),
        "options": config.raw_values.get("target", {}).get(target.name, {}),
    }  # fmt: skip


def _describe_end(spec: ComponentSpec, auth: str | None) -> dict[str, Any]:
    return {"kind": spec.component.name, "address": str(spec.main_value), "auth": auth or ""}
