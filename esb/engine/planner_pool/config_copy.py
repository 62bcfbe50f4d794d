"""Copies the running configuration to a process of the pool: from memory, and without third-party components."""

import io
import pickle
from collections.abc import Collection
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.config.maps.composed_texts import respells_numbers
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.specs.components import ComponentSpec
from esb.config.ways import steps_of, targets_of, with_inner_steps
from esb.plugin.component import Component
from esb.plugin.registry import PluginFile, Registry


class ConfigCopy(Struct, frozen=True, kw_only=True):
    """The configuration as it is sent to a process of the pool, with the `routes` that the process plans for."""

    config: Config
    routes: Collection[str]
    plugins: tuple[PluginFile, ...]
    """The plugins of the bus, which are part of the configuration's hash."""
    functions: Collection[str]
    """The names of their functions."""


def without_code_of_others(config: Config, registry: Registry) -> Config:
    """Returns the configuration without the routes and targets that use third-party components, and without all routes
    that are connected with them.

    No route is left if that would change how the others are planned.
    """
    shipped = registry.shipped_components()

    def are_shipped(*specs: ComponentSpec) -> bool:
        return all(f"{spec.component.kind} {spec.component.name}" in shipped for spec in specs)

    targets = {name: spec for name, spec in config.targets.items() if are_shipped(spec, *with_inner_steps(spec.do))}
    foreign = {
        name
        for name, route in config.routes.items()
        if not are_shipped(*route.sources, *steps_of(route, config.targets), *targets_of(config, [route]))
    }
    left_out = _with_connected(foreign, RouteGraph(config.routes))
    routes = {name: route for name, route in config.routes.items() if name not in left_out}
    reduced = replace(config, routes=routes, targets=targets)
    replaces_shipped = any(plugin.replaces for plugin in registry.plugins)
    if replaces_shipped or _shared_facts(reduced) != _shared_facts(config):
        return replace(reduced, routes={})
    return reduced


def _with_connected(routes: set[str], graph: RouteGraph) -> set[str]:
    connected = {*graph.feeding(routes), *(route.name for route in graph.reached(routes))}
    return routes if connected <= routes else _with_connected(routes | connected, graph)


def _shared_facts(config: Config) -> tuple[object, ...]:
    """Returns the properties of a configuration that any one route or target can change for the planning of all others,
    such as the hidden fields.
    """
    return config.passes_headers, config.hidden_fields, respells_numbers(config)


def encode_copy(config: Config, registry: Registry, routes: Collection[str]) -> bytes:
    """Pickles a configuration from `without_code_of_others` for a process of the pool. Its secrets keep only their
    names.
    """
    for_planning = replace(
        config,
        secrets=dict.fromkeys(config.secrets, ""),
        users={},
        channels={},
        tests=(),
        warnings=(),
        compiled_schemas={},
        known_fields={},
        unbound=None,  # it has the components of others
    )
    copy = ConfigCopy(config=for_planning, routes=routes, plugins=registry.plugins, functions=list(registry.functions))
    encoded = io.BytesIO()
    _Pickler(encoded).dump(copy)
    return encoded.getvalue()


def decode_copy(encoded: bytes, registry: Registry) -> ConfigCopy:
    """Decodes the result of `encode_copy`, with the components of this registry."""
    copy: ConfigCopy = _Unpickler(encoded, registry).load()
    return copy


class _Pickler(pickle.Pickler):
    """Pickles a configuration, with only the kind and the name of each component."""

    def persistent_id(self, value: Any) -> tuple[str, str] | None:
        if type(value) is object:
            raise pickle.PicklingError("the copy of a sentinel would be another value")
        return (value.kind, value.name) if isinstance(value, Component) else None


class _Unpickler(pickle.Unpickler):
    """Unpickles a configuration, and takes its components from a registry."""

    def __init__(self, encoded: bytes, registry: Registry) -> None:
        super().__init__(io.BytesIO(encoded))
        self._registry = registry

    def persistent_load(self, key: Any) -> Component[Any]:
        return self._registry.components[key]
