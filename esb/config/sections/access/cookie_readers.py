"""Finds the routes that may need the header `Cookie` of a caller. It is a login, so the others do not store it."""

import re
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any, Final

from esb.config.contracts.field_list_parser import read_field_list
from esb.config.model import Config
from esb.config.sections.option_values import leaves
from esb.config.specs.routes import RouteSpec
from esb.errors import ConfigError
from esb.plugin.registry import Registry

_SHARED_SECTIONS: Final = ("defaults", "policy", "steps", "target", "map", "decision", "topic")
_PROSE_KEYS: Final = ("about", "note", "why")
_READS_COOKIE: Final = re.compile(
    r"""(?i:\bcookie\b)|(?<![\w.-])header\b(?!\.\??\w+\b(?!\s*\()|\[\??(?:"[^"]*"|'[^']*')\])"""
)
"""The name of the header, or a use of `header` that names no single one."""


def routes_without_cookie(config: Config, registry: Registry) -> frozenset[str]:
    """Returns the routes in which nothing can read the header `Cookie`. A reader that several routes may share counts
    for all.
    """
    if not any("callers" in source.traits for source in config.sources):
        return frozenset()
    of_others = {name for plugin in registry.plugins for name in plugin.components} - registry.shipped_components()
    code = {"python", *(name.partition(" ")[2] for name in of_others)}
    routes = config.raw_values.get("route", {})
    readers = [
        spec
        for name, spec in config.routes.items()
        if _may_read([routes.get(name), list(spec.conditions.values())], code)
    ]
    shared = [*map(config.raw_values.get, _SHARED_SECTIONS), *_contract_rules(config)]
    if any(map(_follows_routes, readers)) or _may_read(shared, code):
        return frozenset()
    return frozenset(config.routes) - {spec.name for spec in readers}


def _contract_rules(config: Config) -> Iterator[str]:
    """The conditions of all field lists. An invalid file is reported where it is used."""
    for file in config.contracts_folder.glob("*@*.toml"):
        with suppress(ConfigError, OSError):
            yield from (rule.holds for rule in read_field_list(file, None).rule_specs)


def _follows_routes(spec: RouteSpec) -> bool:
    return spec.from_route or any("subscription" in source.traits for source in spec.sources)


def _may_read(sections: list[Any], code: set[str]) -> bool:
    """Whether anything in these raw sections may read the header `Cookie`. `code` names the components whose reads are
    unknown. So are those of a template in a file.
    """
    for path, value in leaves(sections):
        text = value if isinstance(value, str) and path[-1] not in _PROSE_KEYS else ""
        is_unknown = not code.isdisjoint(path) or (path[-1] == "file" and "maps/" in text)
        is_passed = "pass_headers" in path and fnmatchcase("cookie", text.lower())
        if is_unknown or is_passed or _READS_COOKIE.search(text):
            return True
    return False
