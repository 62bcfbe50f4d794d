"""Finds the routes and targets that use the components and functions of a plugin. Pure."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypedDict

from msgspec import Struct

from esb.config.model import Config
from esb.config.specs.components import ComponentSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import steps_of, targets_of, with_inner_steps
from esb.plugin.registry import PluginFile, Registry


class PluginUsage(Struct, frozen=True):
    """The names of the routes and targets that use a plugin, sorted."""

    routes: Sequence[str] = ()
    targets: Sequence[str] = ()


def find_plugin_usage(config: Config, registry: Registry) -> Mapping[str, PluginUsage]:
    """The usage of each plugin by its name. A route also uses the plugins of its targets. A plugin that was refused is
    used by the routes and targets that are disabled because it is missing."""
    names = (name for plugin in registry.plugins for name in plugin.components)
    functions = [name.removeprefix("function ") for name in names if name.startswith("function ")]
    targets = {name: _components_of_target(target, functions) for name, target in config.targets.items()}
    routes = {
        name: _components_of_route(route, functions).union(
            *(targets[target.name] for target in targets_of(config, [route]))
        )
        for name, route in config.routes.items()
    }
    return {plugin.name: _find_usage(config, plugin, routes, targets) for plugin in registry.plugins}


class PluginDetails(TypedDict):
    """The description of a plugin, with the fields that `esb plugin list` and the admin API have in common."""

    file: str
    distribution: str
    hash: str
    version: str
    state: str
    refused: str
    components: list[str]
    routes: list[str]
    targets: list[str]
    replaces: list[str]


class DescribedPlugin(PluginDetails):
    """The details of a plugin, with its name and the version of the plugin API that it is written for."""

    name: str
    api: int | None


def describe_plugin(item: PluginFile, used: PluginUsage) -> DescribedPlugin:
    """A plugin and its usage as plain values."""
    return {
        "name": item.name,
        "file": item.file,
        "distribution": item.distribution,
        "hash": item.hash[:12],
        "version": item.version,
        "api": item.api,
        "state": "refused" if item.refused else "active",
        "refused": item.refused,
        "components": list(item.components),
        "routes": list(used.routes),
        "targets": list(used.targets),
        "replaces": list(item.replaces),
    }


def _find_usage(
    config: Config, plugin: PluginFile, routes: Mapping[str, set[str]], targets: Mapping[str, set[str]]
) -> PluginUsage:
    """Returns the routes and targets that use one plugin, or that are stopped because it was refused. `routes` and
    `targets` have the components that each one uses.
    """
    if plugin.refused:
        mark = f"the plugin {plugin.name} was not loaded"
        return PluginUsage(
            _names_with_reason(mark, config.stopped_routes), _names_with_reason(mark, config.absent_targets)
        )
    brought = set(plugin.components)
    return PluginUsage(*(sorted(name for name, used in parts.items() if brought & used) for parts in (routes, targets)))


def _names_with_reason(reason_text: str, reasons: Mapping[str, str]) -> Sequence[str]:
    return sorted(name for name, why in reasons.items() if reason_text in why)


def _components_of_route(route: RouteSpec, functions: Sequence[str]) -> set[str]:
    steps = steps_of(route, {})  # `_components_of_target` has the others
    texts = [route.once, route.order_by, *route.keys.values(), *route.conditions.values()]
    return {*_component_names([*route.sources, *steps]), *_function_names([*route.sources, *steps, *texts], functions)}


def _components_of_target(target: TargetSpec, functions: Sequence[str]) -> set[str]:
    return {
        *_component_names([target, *with_inner_steps(target.do)]),
        *_function_names([target.options, target.order_by, *target.do], functions),
    }


def _component_names(specs: Iterable[ComponentSpec]) -> Iterator[str]:
    """The names of the components, with their kind: `step read`, `codec json`."""
    for spec in specs:
        yield f"{spec.component.kind} {spec.component.name}"
        if spec.option("codec_options") is not None:
            yield f"codec {spec.main_value}"


def _function_names(values: Iterable[object], functions: Sequence[str]) -> Iterator[str]:
    """The functions that expressions in these values call, as `function xpath`. The repr of a value contains
    all its texts, so that it is searched instead of the fields."""
    text = " ".join(map(repr, values)) if functions else ""
    for name in functions:
        if f"{name}(" in text and re.search(rf"\b{name}\(", text):
            yield f"function {name}"
