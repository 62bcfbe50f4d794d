"""Asks for `once` where a file that comes again would repeat its rows."""

from __future__ import annotations

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.repeated_rows import expects_repeats, find_doubling_targets, graph_without_once, list_file_routes
from esb.config.sections.part_keys import find_split, part_size, steps_before_split
from esb.config.sections.stateful import joins_parts
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics


def check_resent_files(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W954 if a route splits files without `once`, so that a target gets the rows of a resent file twice."""
    for route in graph_without_once(config).reached(list_file_routes(config)):
        split = find_split(route)
        # Joined parts leave as one message, which `once` would make incomplete (E343).
        if split is None or expects_repeats(route) or any(map(joins_parts, route.do)):
            continue
        of_rows = replace(route, do=route.do[len(steps_before_split(route)) :])
        targets = find_doubling_targets(config, of_rows)
        if targets:
            message = f'route "{route.name}": if a file comes again, {targets[0].name} can get its rows twice'
            diagnostics.warn(split.place, "W954", message, _advise(route))


def _advise(route: RouteSpec) -> str:
    key = 'add the key of a row to the split, such as once = "{body.id}"'
    if part_size(route) > 1:
        key = 'give the route the key of a file, such as once = "{source.?sha256.orValue(message.id)}"'
    return f'{key}. For a daily list whose rows may repeat, give the route once_for = "12h"'
