"""Checks a group of nodes: the messages of routes that keep order or state must meet at one home node, and the right
nodes must read each source.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from msgspec.structs import replace

from esb.config.double_reading import find_double_readings
from esb.config.file_paths import overlay_path
from esb.config.model import Config
from esb.config.route_groups import (
    RouteGroup,
    chosen_node,
    find_groups_of_several_nodes,
    find_home_groups,
    find_related,
)
from esb.config.specs.components import Place, SourceSpec
from esb.config.toml.answers import offer_answers
from esb.config.toml.diagnostics import Diagnostics
from esb.errors import format_answers
from esb.network.addresses import is_loopback
from esb.plugin.declarations.remote import Remote


class GroupRisk(NamedTuple):
    """A finding that only concerns a group of nodes."""

    place: Place
    code: str
    message: str
    hint: str


_HOMES_ANSWERS: Final = (
    ("homes = true", "if the result must be that of one machine; such a route waits while its node is down"),
    ("homes = false", "if no route may wait for a node, and you accept that"),
)
_MISSING_HOMES: Final = GroupRisk(
    place=("bus", "broker"),
    code="W318",
    message="each node remembers only its own messages, so an old value can overwrite a newer one, and a duplicate"
    " can be delivered again",
    hint=offer_answers(_HOMES_ANSWERS, "[bus]"),
)


def with_broker(broker: str, config: Config) -> Config:
    """Returns the configuration with the broker of the command line, which can bring a blocking finding."""
    changed = replace(config, bus=replace(config.bus, broker=broker))
    if config.bus.broker != "embedded":
        return changed
    diagnostics = Diagnostics(config.source_map)
    for risk in _find_blocking_risks(changed):
        diagnostics.block(*risk)
    return replace(changed, warnings=(*config.warnings, *diagnostics.problems))


def _find_blocking_risks(config: Config) -> Iterator[GroupRisk]:
    if config.bus.broker == "embedded":
        return
    if config.bus.homes is None:
        yield _MISSING_HOMES
    yield from _find_unread_queues(config)


def check_homes(config: Config, diagnostics: Diagnostics) -> None:
    """Checks a configuration for running on several nodes. Asks for `homes`, warns of duplicates, and
    reports related routes whose sources name different nodes as their home, the one node that keeps their order and
    state.
    """
    for risk in _find_blocking_risks(config):
        diagnostics.block(*risk, key=True)
    for risk in find_second_readers(config):
        diagnostics.warn(*risk, key=True)
    if not config.bus.homes:
        return
    for name, group in find_related(config).items():
        for source in config.routes[name].sources:
            if chosen_node(source) not in (None, group.node):
                shared = ", ".join(group.resources)
                message = f'route "{name}": another source makes "{group.node}" the home of {shared}'
                hint = (
                    "name the same node in all these sources, "
                    'or add placement = "every node" to pass these messages to the home'
                )
                diagnostics.add((*source.place, "node"), "E319", message, hint)
    for group in _find_divided_groups(config):
        message = (
            f"the routes {', '.join(group.routes)} share {', '.join(group.resources)}, but name different nodes,"
            " so their messages can overtake each other"
        )
        hint = 'name the same node in their sources, or write order_by = "none" in the target that they share'
        diagnostics.block(("bus", "homes"), "W318", message, hint, key=True)


def _find_divided_groups(config: Config) -> list[RouteGroup]:
    """Returns the groups of routes that share order or state, but cannot be assigned to one node because their sources
    name different nodes.
    """
    return [it for it in find_groups_of_several_nodes(config) if it not in find_related(config).values()]


def find_second_readers(config: Config) -> Iterator[GroupRisk]:
    """Yields the warning W332 for each source that two nodes may read at once during a network partition, because its
    route is not assigned to one node (its home).
    """
    if config.bus.broker == "embedded":
        return
    with_home = find_home_groups(config)
    for reading in find_double_readings(config):
        if reading.route in with_home:
            continue
        message = (
            f'route "{reading.route}": if a node is cut off from the broker, two nodes read this source,'
            f" and {', '.join(reading.targets)} can get each message twice"
        )
        hint = 'write homes = true under [bus], or node = "NAME" in the source'
        yield GroupRisk(reading.source.place, "W332", message, hint)


def _find_unread_queues(config: Config) -> Iterator[GroupRisk]:
    """Yields W333 for each source that only one node would read, although each node seems to have its own queue."""
    with_home = find_home_groups(config)
    for name, route in config.routes.items():
        for source in route.sources:
            is_placed = source.placement is not None or source.node is not None
            has_one_reader = source.runs_on_one_node or name in with_home
            if is_placed or not has_one_reader or source.component.lag is None:
                continue
            if _is_local_queue(config, source):
                sign = "the address is local"
                if_shared = "the name of the server"
            elif _differs_within_group(config, source):
                sign = "the environment changes the queue but not the group"
                if_shared = "the broker in the file of the environment too"
            else:
                continue
            message = (
                f'route "{name}": {sign}, so each node seems to have its own queue,'
                " but only one node would read its queue"
            )
            answers = [
                ('placement = "every node"', "if each node has its own queue"),
                ('node = "NAME"', "if only this node has the queue"),
            ]
            hint = format_answers(f"if the nodes share the queue, write {if_shared}. Otherwise add to from", answers)
            yield GroupRisk(source.place, "W333", message, hint)


def _differs_within_group(config: Config, source: SourceSpec) -> bool:
    """Whether nodes with and without this environment form one group, and read different queues."""
    if not config.environment:
        return False
    overlay = str(overlay_path(config.file, config.environment))

    def is_replaced(section: Place, keys: Iterable[str]) -> bool:
        locations = (config.source_map.require_location((*section, key)) for key in keys)
        return any(found.file.name == overlay and found.path in found.file.positions for found in locations)

    is_other_queue = is_replaced(source.place, (source.component.name, "queue", "stream", "topic"))
    return is_other_queue and not is_replaced(("bus",), ("broker", "name"))


def _is_local_queue(config: Config, source: SourceSpec) -> bool:
    """Whether a source reads a queue on its own machine. The broker of the group is shared, even at a local address."""
    url = str(source.main_value)
    server = Remote.of_url(url if "://" in url else f"//{url}")
    scheme, _, rest = config.bus.broker.partition("://")
    brokers = [Remote.of_url(f"{scheme}://{address}") for address in rest.split(",")]
    return is_loopback(server.host) and not any(is_loopback(it.host) and it.port == server.port for it in brokers)
