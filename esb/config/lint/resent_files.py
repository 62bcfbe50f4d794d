"""Asks for `once` where a file that comes again would repeat its rows."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from esb.config.model import Config
from esb.config.repeated_rows import expects_repeats, find_doubling_targets, graph_without_once, list_file_routes
from esb.config.sections.part_keys import find_split, steps_before_split
from esb.config.sections.stateful import joins_parts
from esb.config.toml.diagnostics import Diagnostics
from esb.errors import format_answers

_KEY_OF_ROW: Final = ('once = "{body.id}"', "to the split, with the field that identifies a row")
_DAILY_LIST: Final = ('once_for = "12h"', "to the route, if each day's list may repeat rows on purpose")
_KEY_OF_FILE: Final = ('once = "{source.?sha256.orValue(message.id)}"', "to the route, to stop an identical file")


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
            answers = [_KEY_OF_ROW, _DAILY_LIST, _KEY_OF_FILE]
            diagnostics.block(split.place, "W954", message, format_answers("add one of these", answers))
