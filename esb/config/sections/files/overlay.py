"""Overlays values: an environment on the configuration, a route on its template."""

from collections.abc import Callable, Mapping
from typing import Any, Final

from esb.config.specs.components import Place
from esb.config.toml.diagnostics import SourceMap, ValueLocation
from esb.config.toml.keys import CONNECTION, struct_keys
from esb.plugin.component import RESERVED_KEYS, YIELDING_KEYS, Component, Kind

ComponentNames = Mapping[tuple[Kind, str], Component[Any]]
"""All adapters by kind and name."""
_ROW_KEYS: Final = frozenset({"key", "value", "types"})
"""The keys of a lookup that do not depend on where its rows come from."""


def overlay_values(
    below: Mapping[str, Any],
    above: Mapping[str, Any],
    place: Place,
    location_of: Callable[[Place], ValueLocation],
    source_map: SourceMap,
    components: ComponentNames,
) -> dict[str, Any]:
    """Returns `below` with the values of `above`. Dicts are merged key by key; any other value is replaced."""
    result = dict(below)
    for key, value in above.items():
        here = (*place, key)
        under = result.get(key)
        if isinstance(value, Mapping) and isinstance(under, Mapping):
            base = without_replaced_adapter(under, value, _component_kind(here, under, components), components)
            if place == ("lookup",):
                base = _without_replaced_rows(base, value)
            result[key] = overlay_values(base, value, here, location_of, source_map, components)
        else:
            source_map.override(here, location_of(here))
            result[key] = value
    return result


def without_replaced_adapter(
    below: Mapping[str, Any], above: Mapping[str, Any], kind: Kind | None, components: ComponentNames
) -> Mapping[str, Any]:
    """Returns the base values `below` without the options of their adapter, if the overriding values `above` name
    another adapter.

    The keys of the bus stay. A key that is an option of the adapter below names no other one. A new `connection`
    replaces the address.
    """
    if kind is None:
        return below
    adapters = [components[kind, key] for key in below if (kind, key) in components]
    options = {key for item in adapters for key in struct_keys(item.options) - {item.name}}
    if not (named := {key for key in above if (kind, key) in components and key not in below} - options):
        is_replaced = above.get(CONNECTION) and CONNECTION not in {*below, *options}
        addresses = {item.address_option or item.name for item in adapters if is_replaced and item.name not in options}
        return {key: value for key, value in below.items() if key not in addresses}
    has_connection = CONNECTION in below.keys() - options and above.get(CONNECTION) is not False
    if has_connection or ("like" in below and not adapters):
        return below  # its adapter is not known yet
    of_bus = RESERVED_KEYS[kind] | YIELDING_KEYS.get(kind, frozenset())
    if CONNECTION in below.keys() - options:  # the adapter may be that of the connection
        of_bus = of_bus.union(*(struct_keys(components[kind, key].options) for key in named))
    return {key: value for key, value in below.items() if key in of_bus}


def _without_replaced_rows(below: Mapping[str, Any], above: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the keys of a lookup without those of its database if `above` names a file, and the other way round."""
    is_replaced = (above.get("csv") and below.get("sql")) or (above.get("sql") and below.get("csv"))
    return {key: value for key, value in below.items() if key in _ROW_KEYS} if is_replaced else below


def _component_kind(place: Place, values: Mapping[str, Any], components: ComponentNames) -> Kind | None:
    """The kind of component that the keys at this place define, if any."""
    match place:
        case ("target", _):
            return "target"
        case ("route", _, "from"):
            return "source"
        case ("connection", _):
            return "target" if any(("target", key) in components for key in values) else "source"
        case _:
            return None
