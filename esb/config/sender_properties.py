"""Finds the properties of a broker's messages that a route does not pass on: the reply address and the correlation
id."""

import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

from msgspec import Struct

from esb.config.model import Config
from esb.config.route_graph import Edge, RouteGraph
from esb.config.sections.option_values import leaves
from esb.config.specs.components import SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.tools.affected_routes import places_of_route
from esb.config.ways import OUTSIDE_TO, targets_of

_EDGES_WITH_SOURCE: tuple[Edge, ...] = ("handover", "call")
"""Only these keep the `source` of a message."""
_READERS = ("route", "steps", "map")
PASS_HINT = 'write pass_headers = ["*"] in the target, or pass_headers = [] to send only the body'


class LeftOut(Struct, frozen=True):
    """A property of a broker's message, the `field` of `source`, that `target` does not send on.

    `recipient` is that target, or its group. With `ends_replies` the field is the reply address, and no other target of
    the message sends it.
    """

    recipient: str
    target: str
    field: str
    ends_replies: bool
    is_same_adapter: bool


class SenderProperties(Struct, frozen=True):
    """What a route does with the broker properties of its messages. `expirations` are the fields of `source` in which
    its senders can state an expiration. `left_out` are the properties that its targets drop.
    """

    expirations: Sequence[str]
    left_out: Sequence[LeftOut]


def find_sender_properties(config: Config, route: RouteSpec) -> SenderProperties | None:
    """Returns the broker properties that a route receives and does not pass on. Returns None if its sources have no
    such properties.
    """
    return _find_properties(config, route, RouteGraph(config.routes, _EDGES_WITH_SOURCE))


def _find_properties(config: Config, route: RouteSpec, graph: RouteGraph) -> SenderProperties | None:
    feeding = graph.feeding([route.name]) if route.from_route else ()
    sources = [it for name in sorted({route.name, *feeding}) for it in config.routes[name].sources if it.properties]
    if not sources:
        return None
    expirations = {source.properties["expiration"] for source in sources if "expiration" in source.properties}
    left_out = [item for source in sources for item in _find_left_out(config, route, source)]
    return SenderProperties(sorted(expirations), left_out)


def _find_left_out(config: Config, route: RouteSpec, source: SourceSpec) -> Iterator[LeftOut]:
    """Yields each property of the source's messages that a broker target of the route drops.

    A source that replies by itself, and a route or map that reads the field, have made use of it. Only `to` relays a
    message: the receiver of a copy or a request must not reply to its sender.
    """
    if source.reply.kind != "stored":
        return
    named = targets_of(config, [route], without=OUTSIDE_TO)
    targets = [(it.name, config.targets.get(name, it)) for it in named for name in it.members or [it.name]]
    places = places_of_route(config, config.names.stored("route", str(source.place[1])))
    sections = [config.raw_values.get(str(kind), {}).get(name) for kind, name, *_ in places if kind in _READERS]
    reached = [target for target in config.targets.values() if target.place in places]
    for role, field in source.properties.items():
        if role == "expiration" or _reads(sections, field):
            continue
        without = [(name, target) for name, target in targets if not _sends(config, target, role, field)]
        ends_replies = role == "reply_to" and not any(_sends(config, target, role, field) for target in reached)
        for name, target in without:
            if "broker" in target.traits and config.raw_section("target", target.name).get("pass_headers") != []:
                yield LeftOut(name, target.name, field, ends_replies, target.component.name == source.component.name)


def _sends(config: Config, target: TargetSpec, role: str, field: str) -> bool:
    """Whether a target passes the property on, reads it, or has its own value for it."""
    section = config.raw_section("target", target.name)
    is_passed = any(fnmatchcase(field.replace("_", "-"), name.lower()) for name in target.option("pass_headers", ()))
    return is_passed or role in section or _reads(section, field)


def _names_headers(config: Config, target: str) -> bool:
    return not {"headers", "pass_headers"}.isdisjoint(config.raw_section("target", target))


def _reads(section: object, field: str) -> bool:
    """Whether a text in the raw section mentions this field of `source`."""
    texts = (str(value) for path, value in leaves(section) if path[-1] not in ("about", "note"))
    return any(re.search(rf"\bsource\W+{field}\b", text) for text in texts)


def check_sender_properties(config: Config, diagnostics: Diagnostics) -> None:
    """Warns of a target that relays within one kind of broker, and says nothing of any property or header. Where a
    target has no option `reply_to`, requests are rare, and only a message causes a doubt."""
    graph = RouteGraph(config.routes, _EDGES_WITH_SOURCE)
    found = filter(None, (_find_properties(config, route, graph) for route in config.routes.values()))
    left_out = [item for properties in found for item in properties.left_out if item.is_same_adapter]
    for name, target in config.targets.items():
        fields = sorted({item.field for item in left_out if item.target == name})
        if len(fields) > 1 and hasattr(target.options, "reply_to") and not _names_headers(config, name):
            message = f'target "{name}" relays messages without their headers, {" and ".join(fields)}'
            diagnostics.warn(target.place, "W551", message, PASS_HINT, key=True)
