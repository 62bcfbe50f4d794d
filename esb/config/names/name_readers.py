"""Finds the routes and targets whose expressions see another value after a rename. Pure."""

import re
from collections.abc import Collection, Iterable, Iterator

from esb.config.model import Config
from esb.config.names.renames import find_renames
from esb.config.route_graph import RouteGraph
from esb.config.sections.option_values import leaves
from esb.config.specs.components import Place
from esb.config.tools.affected_routes import targets_behind, used_places
from esb.config.ways import targets_of
from esb.message.part_names import FIELDS_WITH_NAMES, PartKind

Part = tuple[PartKind, str]


def find_name_readers(before: Config, after: Config) -> dict[Part, str]:
    """Returns each route and target whose keys may be computed from a name that a rename has changed, with the message
    field that holds this name.
    """
    found: dict[Part, str] = {}
    for field, kind in FIELDS_WITH_NAMES.items():
        renamed = {after.names.stored(kind, name) for name in find_renames(kind, before, after)}
        if renamed:
            routes = renamed if field == "message.route" else before.routes.keys() & after.routes.keys()
            parts = set(_list_readers(before, routes, field)) & set(_list_readers(after, routes, field))
            found |= dict.fromkeys(sorted(parts), field)
    return found


def _list_readers(config: Config, routes: Collection[str], field: str) -> Iterator[Part]:
    """Yields the routes and targets whose keys may depend on this field of the message. A step can put the name into
    the message, where any later key may read it.
    """
    for name in routes:
        route = config.routes[name]
        own = [place for place in used_places(config, route) if place[0] != "target"]
        if _computes_with(config, [route.place, *own], field):
            yield from (("route", later.name) for later in RouteGraph(config.routes).reached([name]))
            yield from (("target", target) for target in targets_behind(config, [name]))
        for target in targets_of(config, [route]):
            if _computes_with(config, [target.place], field):
                yield "target", target.name


def _computes_with(config: Config, places: Iterable[Place], field: str) -> bool:
    """Whether an expression in these configuration sections computes something from a message field that holds the name
    of a route or target, so that a rename changes its result. A placeholder with nothing but the field does not count,
    because a key gets the name that the store uses there.
    """
    sections = [config.raw_values.get(str(kind), {}).get(name) for kind, name, *_ in places]
    text = "\n".join(value for _, value in leaves(sections) if isinstance(value, str))
    pattern = re.escape(field)
    without_plain = re.sub(rf"\{{\s*{pattern}\s*}}", "", text)
    return re.search(rf"(?<![\w.]){pattern}\b", without_plain) is not None
