"""Finds the fields that steps tokenize, encrypt, hash or decrypt. A key that reads such a field is a hidden value."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from esb.config.map_fields import Computed
from esb.config.model import Config
from esb.config.route_graph import RouteGraph, shortest_paths
from esb.config.ways import steps_of
from esb.groups import group_pairs

_PATH: Final = re.compile(r"(?<![\w.])(?:body|header|source|local)(?:\.\??[\w@]++(?!\()|\[[^]]*\])+")
"""A path in an expression, without the name of a method behind it."""


def find_protected_paths(config: Config) -> dict[str, frozenset[str]]:
    """Returns, for each route, the paths whose readable values its messages may have.

    A route has the paths that it or a later route protects, the paths that steps copy into these, the headers and
    variables that get a copy, and the paths that it or an earlier route decrypts.
    """
    graph = RouteGraph(config.routes)
    found: list[tuple[str, str]] = []
    for name, route in config.routes.items():
        effects = [step.effect for step in steps_of(route, config.targets)]
        if protected := {path for effect in effects for path in effect.protects}:
            earlier = graph.feeding([name])
            paths = _with_copies(protected, list(_list_copies(config, earlier)))
            found += [(other, path) for other in earlier for path in paths]
        if revealed := {path for effect in effects for path in effect.reveals}:
            found += [(other, path) for other in graph.paths([name]) for path in revealed]
    return {name: frozenset(paths) for name, paths in group_pairs(found).items()}


def _with_copies(paths: Iterable[str], copies: Sequence[tuple[str, str]]) -> Iterable[str]:
    copied_from = group_pairs(copies)
    readable = shortest_paths(paths, lambda path: copied_from.get(path, ()))
    # A copy within the body either has the token, or goes to the target as it is.
    outside = group_pairs((copied, path) for path, copied in copies if not path.startswith("body"))
    return shortest_paths(readable, lambda path: outside.get(path, ()))


def _list_copies(config: Config, routes: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yields each path that gets the value of one other path, with that path. A function may convert the value."""
    for path, expression in _list_filled(config, routes):
        read = set(_PATH.findall(expression))
        if len(read) == 1 and "lookup(" not in expression:  # the key of a row is another value
            yield path, read.pop().replace(".?", ".")


def _list_filled(config: Config, routes: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yields each path that a map or a `set` of these routes fills, with its expression."""
    for step in (step for route in routes for step in steps_of(config.routes[route], config.targets)):
        if (spec := config.maps.get(step.effect.map or "")) is not None:
            fields = (entry for entry in spec.entries if entry.role == "field")
            yield from ((f"body.{one.label}", one.value.text) for one in fields if isinstance(one.value, Computed))
        elif step.effect.sets and step.component.main and isinstance(step.main_value, Mapping):
            yield from ((path, str(text)) for path, text in step.main_value.items())
