"""Finds the logins and other headers of callers that reach a target.

The question of `ask_first` is left out everywhere: it is a request of the bus, and not of the caller.
"""

import re
from collections.abc import Sequence
from typing import Final

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.option_values import leaves
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import targets_of, with_linked_targets
from esb.config.writes import ONWARD_EDGES
from esb.message.caller_rules import LoginOwner
from esb.plugin.remote_steps import requested_route

_HEADER: Final = re.compile(r"""\bheader[.\[]\??["']?([\w-]+)""")
_LOGINS: Final = frozenset({"authorization", "x-api-key"})


def used_targets(config: Config, route: RouteSpec) -> list[TargetSpec]:
    """The targets that a route sends to or asks, and their members. No caller waits for a copy."""
    return targets_of(config, [route], without=("copy", "question"))


def named_logins(config: Config, route: RouteSpec) -> frozenset[str]:
    """Returns the credential headers, such as `authorization`, that the targets of a route list in `pass_headers`."""
    return _LOGINS & {name for target in used_targets(config, route) for name in listed_headers(target)}


def listed_headers(target: TargetSpec) -> set[str]:
    """The names in a target's `pass_headers`, in lower case."""
    return set(map(str.lower, target.option("pass_headers") or ()))


def _free_logins(config: Config, target: TargetSpec) -> frozenset[str]:
    """The login headers that a target has in `pass_headers`, except for the one that its own `auth` sets."""
    auth = config.auth.get(target.auth or "")
    own = "" if auth is None else auth.value.lower() if auth.kind == "header" else "authorization"
    return (_LOGINS & listed_headers(target)) - {own}


def passed_logins(config: Config, route: RouteSpec) -> frozenset[str]:
    """The callers' login headers that a route passes on to its targets, and that esb neither stores nor uses itself. An
    API key may come in either header.
    """
    sources = [source for source in route.sources if "unstored" in source.traits]
    kinds = {config.auth[source.auth].kind for source in sources if source.auth and source.auth in config.auth}
    if not sources or "api-key" in kinds:
        return frozenset()
    free = frozenset(name for target in used_targets(config, route) for name in _free_logins(config, target))
    return free - ({"authorization"} if kinds - {"certificates"} else set())


def find_login_owner(config: Config, route: str, name: str) -> LoginOwner:
    """Returns whose credentials a target has rejected when authentication fails: "caller", "bus", or "" if it gets
    none.

    A target that gets both logins is taken to refuse the caller's, so that no caller can pause it.
    """
    targets = config.find_targets(with_linked_targets([name], config.targets, without=("question",)))
    passed = passed_logins(config, config.routes[route]) if route in config.routes else frozenset[str]()
    if any(passed & _free_logins(config, target) for target in targets):
        return "caller"
    return "bus" if any(target.auth for target in targets) else ""


def called_routes(config: Config, names: Sequence[str]) -> Sequence[RouteSpec]:
    """Returns the routes among these recipients of requests, and all routes to which they pass their messages on."""
    return RouteGraph(config.routes, ONWARD_EDGES).reached(filter(None, map(requested_route, names)))


def called_targets(config: Config, names: Sequence[str]) -> list[TargetSpec]:
    """The targets that a request to these targets or routes can reach."""
    behind = [target for route in called_routes(config, names) for target in used_targets(config, route)]
    return config.find_targets(with_linked_targets(names, config.targets, without=("question",))) + behind


def passed_headers(config: Config, *names: str) -> tuple[str, ...]:
    """Patterns for the caller's headers that these targets or routes send beside the standard ones."""
    targets = called_targets(config, names)
    read = [one for target in targets for _, text in leaves(target.options) for one in _HEADER.findall(str(text))]
    return tuple(sorted(set(map(str.lower, read)).union(*map(listed_headers, targets))))
