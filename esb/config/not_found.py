"""Whether the configuration has its own rule for a 404, which then stays a rejection even if a step has `miss`."""

from esb.config.model import Config
from esb.config.specs.routes import RouteSpec
from esb.config.ways import requests_of


def targets_with_own_rule(config: Config, route: RouteSpec) -> frozenset[str]:
    """Returns the targets of a route's requests for which the configuration has its own handling of HTTP 404, so that a
    404 must not be taken for "no such record".
    """
    return frozenset(name for _, name in requests_of(route) if _has_own_rule(config, route, name))


def _has_own_rule(config: Config, route: RouteSpec, name: str) -> bool:
    """Whether the configuration says itself how to treat a 404 of this target or of one of its members.

    The option `ok` does, as it lists the responses that count. So does a retry policy that repeats rejections, as it
    waits for a record that comes late.
    """
    target = config.targets.get(name)
    if target is None:
        return False
    if getattr(target.options, "ok", None) is not None:
        return True
    if config.retry[route.retry or target.retry].permanent.attempts > 1:
        return True
    return any(_has_own_rule(config, route, member) for member in target.members)
