"""Asks for `once` where a source brings the same items again, and a target would add them again."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from esb.config.lint.order_gaps import written_keys
from esb.config.model import Config
from esb.config.repeated_rows import (
    differs_for_each_message,
    expects_repeats,
    find_doubling_targets,
    graph_without_once,
    reads_files,
)
from esb.config.route_graph import RouteGraph
from esb.config.sections.overwrites import find_overwritten
from esb.config.sections.part_keys import find_split, part_once, steps_before_split
from esb.config.sections.stateful import joins_parts
from esb.config.specs.components import Place, SourceSpec
from esb.config.specs.routes import RouteSpec
from esb.config.specs.targets import TargetSpec
from esb.config.toml.answers import Answer
from esb.config.toml.diagnostics import Diagnostics
from esb.errors import format_answers

_KEY_OF_ROW: Final = ('once = "{body.id}"', "to the split, with the field that identifies a row")
_KEY_OF_ITEM: Final = ('once = "{body.id}"', "to the route, with an item's ID; once_for says how long it is known")
_DAILY_LIST: Final = ('once_for = "12h"', "to the route, if each day's list may repeat rows on purpose")
_KEY_OF_FILE: Final = ('once = "{source.?sha256.orValue(message.id)}"', "to the route, to stop an identical file")
_ON_PURPOSE: Final = ("safe_to_repeat = true", "to the target, if it should get all items in each run")


class _Doubling(NamedTuple):
    """A place from which repeated items reach a target that adds them."""

    route: RouteSpec
    place: Place
    target: TargetSpec
    answers: Sequence[Answer]


def check_repeated_items(config: Config, diagnostics: Diagnostics) -> None:
    """Reports W954 if the items of a source can come again, and pass no `once` on their way to a target that adds."""
    graph = graph_without_once(config)
    findings: dict[Place, tuple[str, Sequence[Answer]]] = {}
    for route in graph.routes.values():
        for source in route.sources:
            for found in _find_doublings(config, graph, route, source):
                findings.setdefault(found.place, (_describe(found, source), found.answers))
    for place, (message, answers) in findings.items():
        diagnostics.block(place, "W954", message, format_answers("add one of these", answers))


def _find_doublings(config: Config, graph: RouteGraph, route: RouteSpec, source: SourceSpec) -> list[_Doubling]:
    """Returns the splits whose rows can be doubled. If there is none, it is the source whose whole messages can."""
    if not (reads_files(source) or _repeats_in_each_run(source)):
        return []
    at_splits = [found for later in graph.reached([route.name]) for found in _find_at_split(config, later, source)]
    if at_splits or not _repeats_in_each_run(source):
        return at_splits
    targets = _list_adding_targets(config, route, source)
    if "repeated lists" in source.traits:  # a whole list is a new report, unless a table takes it apart
        targets = [target for target in targets if target.traits >= {"rows", "typed columns"}]
        return [_Doubling(route, source.place, target, [_ON_PURPOSE]) for target in targets[:1]]
    return [_Doubling(route, source.place, target, [_KEY_OF_ITEM, _ON_PURPOSE]) for target in targets[:1]]


def _find_at_split(config: Config, route: RouteSpec, source: SourceSpec) -> Iterator[_Doubling]:
    split = find_split(route)
    # Joined parts leave as one message, which `once` would make incomplete (E343).
    if split is None or any(map(joins_parts, route.do)):
        return
    of_rows = replace(route, do=route.do[len(steps_before_split(route)) :])
    others = [_ON_PURPOSE] if _repeats_in_each_run(source) else [_DAILY_LIST, _KEY_OF_FILE]
    for target in _list_adding_targets(config, of_rows, source)[:1]:
        yield _Doubling(route, split.place, target, [_KEY_OF_ROW, *others])


def _list_adding_targets(config: Config, route: RouteSpec, source: SourceSpec) -> list[TargetSpec]:
    """Returns the targets behind a route that add a repeated item of this source, unless a line says that it is meant.

    An ID of the delivery is no protection, because a repeated item is a new message. A `once_for` in `[defaults]` was
    not written for a source that repeats in each run.
    """
    if not _repeats_in_each_run(source):
        return [] if expects_repeats(route) else find_doubling_targets(config, route)
    if expects_repeats(route) and "once_for" in written_keys(config, route.place):
        return []
    return [target for target in find_doubling_targets(config, route) if not _takes_each_run(config, target)]


def _takes_each_run(config: Config, target: TargetSpec) -> bool:
    """Whether the user has declared a repeat harmless, or each request replaces the last one, as a `PUT` does."""
    if target.safe_to_repeat:
        return True
    if target.members:
        return all(_takes_each_run(config, member) for member in config.find_targets(target.members))
    overwrites = find_overwritten(config, target) is not None and "accumulates" not in target.traits
    return overwrites and target.is_safe_to_repeat


def _repeats_in_each_run(source: SourceSpec) -> bool:
    return not source.traits.isdisjoint(("repeated items", "repeated lists"))


def _describe(found: _Doubling, source: SourceSpec) -> str:
    route = f'route "{found.route.name}"'
    if differs_for_each_message(part_once(found.route) or found.route.once or ""):
        return f"{route}: its once differs for each message, so {found.target.name} can get the same items again"
    if _repeats_in_each_run(source):
        return f"{route}: each run of {source.component.name} can bring {found.target.name} the same items again"
    return f"{route}: if a file comes again, {found.target.name} can get its rows twice"
