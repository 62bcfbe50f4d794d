"""Finds the logins of callers that reach a target."""

from __future__ import annotations

from typing import Final

from esb.config.model import Config, RouteSpec, TargetSpec

_LOGINS: Final = frozenset({"authorization", "x-api-key"})


def used_targets(config: Config, route: RouteSpec) -> list[TargetSpec]:
    """The targets that a route sends to or asks, and their members."""
    names = [*(to.name for to in route.recipients), *(name for step in route.do for name in step.callees)]
    named = config.find_targets(names)
    return named + config.find_targets(member for target in named for member in target.members)


def named_logins(config: Config, route: RouteSpec) -> frozenset[str]:
    """The headers with a login that the targets of a route have in `pass_headers`."""
    lists = (getattr(target.options, "pass_headers", None) or () for target in used_targets(config, route))
    return _LOGINS & {name.lower() for names in lists for name in names}


def passed_logins(config: Config, route: RouteSpec) -> frozenset[str]:
    """The named logins that are neither stored nor meant for esb. An API key may come in either header."""
    sources = [source for source in route.sources if "unstored" in source.traits]
    kinds = {config.auth[source.auth].kind for source in sources if source.auth and source.auth in config.auth}
    if not sources or "api-key" in kinds:
        return frozenset()
    return named_logins(config, route) - ({"authorization"} if kinds - {"certificates"} else set())
