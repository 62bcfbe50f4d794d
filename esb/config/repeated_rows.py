"""Finds the targets that get the rows of a file twice when its sender sends it again."""

import math
import re
from typing import Final

from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.sections.overwrites import takes_repeats
from esb.config.sections.part_keys import part_once
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.ways import BY_TARGETS, targets_of

_WEEK_S: Final = 7 * 86400
_PLACEHOLDER: Final = re.compile(r"\{([^{}]+)\}")
_OWN_ID: Final = re.compile(r"(?<![\w.])(?:message\.id\b|uuid\()")
_OWN_TIME: Final = re.compile(r"(?:string\()?(?:now|message\.accepted)\)?")


def expects_repeats(route: RouteSpec) -> bool:
    """Whether a route expects later files to repeat rows. It does if its deduplication window, `once_for`, is shorter
    than a week.
    """
    return route.once_for < _WEEK_S


def reads_files(source: SourceSpec) -> bool:
    """Whether each message is a file with a name, also an attachment or an upload."""
    fields = source.source_fields or frozenset()
    return "files" in source.traits or fields >= {"name", "size"} or fields >= {"name", "left_out"}


def list_file_routes(config: Config) -> list[str]:
    return [name for name, route in config.routes.items() if any(map(reads_files, route.sources))]


def graph_without_once(config: Config, age_s: float = 0.0) -> RouteGraph:
    """Returns the graph of the routes that do not deduplicate a row which is repeated after `age_s`. It has no edges
    for dead letters and responses, which are no rows of the file.
    """
    routes = {name: route for name, route in config.routes.items() if not _stops_repeat(route, age_s)}
    return RouteGraph(routes, edges=("handover", "call", "topic"))


def _stops_repeat(route: RouteSpec, age_s: float) -> bool:
    """Whether the route's `once` drops a duplicate that comes after `age_s` seconds."""
    keys = filter(None, (route.once, part_once(route)))
    return age_s <= route.once_for and not all(map(differs_for_each_message, keys))


def differs_for_each_message(key: str) -> bool:
    """Whether a key always has the ID or the exact time of its message. After a `?` the ID may be a mere fallback."""
    values = (value.strip() for value in _PLACEHOLDER.findall(key) if "?" not in value)
    return any(_OWN_ID.search(value) or _OWN_TIME.fullmatch(value) for value in values)


def find_doubling_targets(config: Config, route: RouteSpec, age_s: float = 0.0) -> list[TargetSpec]:
    """Returns the targets downstream of a route that would process a row twice if a file repeats it after `age_s`
    seconds.
    """
    if part_once(route) and _stops_repeat(route, age_s):
        return []
    graph = graph_without_once(config, age_s)
    reached = RouteGraph({**graph.routes, route.name: route}, graph.edges).reached([route.name])
    # `takes_repeats` looks at the members of a group, and a question changes nothing.
    targets = targets_of(config, reached, without=BY_TARGETS)
    return [target for target in targets if not (_only_reads(target) or takes_repeats(config, target))]


def find_doubling_age(config: Config, route: RouteSpec) -> float:
    """Returns the seconds after which a row that a later file repeats is no longer deduplicated, and takes effect twice
    at a target. Infinite if that never happens.
    """
    limits = sorted({-math.inf, *(float(other.once_for) for other in config.routes.values())})
    doubling = (limit for limit in limits if find_doubling_targets(config, route, math.nextafter(limit, math.inf)))
    return next(doubling, math.inf)


def _only_reads(target: TargetSpec) -> bool:
    return bool(target.only_reads) or "reads" in target.traits
