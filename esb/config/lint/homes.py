"""Checks that the messages of routes that remember meet at one node."""

from __future__ import annotations

from typing import Final

from esb.config.model import Config
from esb.config.route_groups import RouteGroup, chosen_node, find_divided_groups, find_remembering
from esb.config.toml.diagnostics import Diagnostics

HOMES_HINT: Final = "write homes = true under [bus], or homes = false to accept that"


def check_homes(config: Config, diagnostics: Diagnostics) -> None:
    if risk := describe_missing_homes(config):
        diagnostics.warn(("bus", "broker"), "W318", risk, HOMES_HINT, key=True)
    for name, group in find_remembering(config).items() if config.bus.homes else ():
        for source in config.routes[name].sources:
            if chosen_node(source) not in (None, group.node):
                shared = ", ".join(group.resources)
                message = f'route "{name}": another source makes "{group.node}" the home of {shared}'
                hint = 'name one node, or add placement = "every node" to pass these messages to the home'
                diagnostics.add((*source.place, "node"), "E319", message, hint)
    for group in find_divided_groups(config) if config.bus.homes else ():
        message = f"the routes {', '.join(group.routes)} share {', '.join(group.resources)}, but name different nodes"
        hint = "name one node, or their messages can overtake each other"
        diagnostics.warn(("bus", "homes"), "W318", message, hint, key=True)


def describe_missing_homes(config: Config) -> str:
    """The risk of a group that has not decided on homes; "" if it has none."""
    if config.bus.homes is not None or config.bus.broker == "embedded":
        return ""
    names = ", ".join(sorted(name for name, it in find_remembering(config).items() if not _is_pinned(config, it)))
    risk = "an old value can overwrite a newer one, and a duplicate can be delivered again"
    return names and f"each node remembers only its own messages of the routes {names}: {risk}"


def _is_pinned(config: Config, group: RouteGroup) -> bool:
    """Whether one node runs all its sources. A subscription to this bus reads where the event was published."""
    sources = (source for name in group.routes for source in config.routes[name].sources)
    nodes = {it.node for it in sources if "subscription" not in it.traits or it.options.bus is not None}
    return len(nodes) <= 1 and None not in nodes
