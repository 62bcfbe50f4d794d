"""Gives the tree of a compared XML document the names that a map writes: `c:No` for `No` in the namespace of `c`."""

from collections.abc import Mapping
from typing import Any, Final

from esb.config.model import Config
from esb.config.ways import ways_of
from esb.message.xml.xml_content import OrderedFields

_NAMESPACE_KEY: Final = "@xmlns"


def find_prefixes(config: Config, route: str, target: str) -> dict[str, str]:
    """The prefix of each namespace that the route can write for a target; "" for its default namespace."""
    ways = [way for way in ways_of(config.routes[route], config.targets) if way.to.target == target]
    steps = (step for way in ways for step in way.steps)
    options = [step.options.codec_options for step in steps if step.effect.has_codec]
    declared = {**config.namespaces, **(options[-1].get("namespaces", {}) if options else {})}
    default = declared.pop("default", "")
    return {**{uri: prefix for prefix, uri in declared.items()}, default: ""}


def add_prefixes(element: Any, prefixes: Mapping[str, str], namespace: str = "") -> Any:
    """The content of an element in this namespace. A namespace without a prefix keeps its field `@xmlns`."""
    if not isinstance(element, Mapping):
        return element
    fields: dict[str, list[Any]] = {}
    for key, value in element.items():
        if key.startswith(("@", "#")):
            uri, _, name = key.removeprefix("@{").rpartition("}")
            if key != _NAMESPACE_KEY or value not in prefixes:
                fields[f"@{prefixes[uri]}:{name}" if uri and prefixes.get(uri) else key] = [value]
            continue
        children = value if isinstance(value, list) else [value]
        for child in children:
            own = child.get(_NAMESPACE_KEY, namespace) if isinstance(child, Mapping) else namespace
            name = f"{prefixes[own]}:{key}" if prefixes.get(own) else key
            fields.setdefault(name, []).append(add_prefixes(child, prefixes, own))
    if fields.keys() <= {"#text"}:
        return fields.get("#text", [""])[0]
    named = {name: items if len(items) > 1 else items[0] for name, items in fields.items()}
    return OrderedFields(named, element.order) if isinstance(element, OrderedFields) else named
