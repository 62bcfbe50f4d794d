"""Finds a `was` that a renamed route lacks, or that is written after the route has run without it."""

from collections.abc import Iterator
from contextlib import suppress

from esb.clock import SystemClock
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.sections.part_keys import part_once
from esb.config.specs.routes import RouteSpec
from esb.config.toml.answers import waiver_answer
from esb.engine.register.left_behind import LeftBehind, count_losses
from esb.engine.register.losses import OrphanedState
from esb.engine.register.matching import Register, RouteSources
from esb.engine.register.naming import match_parts, read_known
from esb.engine.register.saved_positions import SavedPositions
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import Problem, StoreError, build_problem
from esb.message.source_names import source_name


def find_late_renames(config: Config) -> list[Problem]:
    """Returns W279 for each route whose `was` is late or missing, so that it would forget what it has received.

    `config` has its written names. It blocks, because it reads the stores. The start reports a store that is damaged.
    """
    if any(route.was or _has_keys(route) for route in config.routes.values()):
        with suppress(StoreError, OSError):
            folders = list(find_stores(bus_data_folder(config.data_folder)).values())
            now = SystemClock().now()
            known = read_known(config)
            displaced = count_losses(list(_list_displaced(config, known)), folders, now)
            problems = [_describe(config, item) for item in displaced]
            for route, keys in _list_unclaimed_keys(config, known):
                problems += [_describe_missing(config, route, item) for item in count_losses([keys], folders, now)]
            return problems
    return []


def _has_keys(route: RouteSpec) -> bool:
    return bool(route.once or part_once(route) or any(source.once for source in route.sources))


def _list_unclaimed_keys(config: Config, known: Register) -> Iterator[tuple[RouteSpec, OrphanedState]]:
    """Yields each new route with `once` that has the source of a removed route, with the keys of the removed one."""
    after = match_parts(known, config).routes
    written = {*config.routes, *config.stopped_routes}
    removed = [
        stored for stored in known.routes if after[stored].name not in written and not after[stored].is_set_aside
    ]
    added = {naming.name for stored, naming in after.items() if stored not in known.routes}
    for route in config.routes.values():
        if route.name not in added or route.was or not _has_keys(route):
            continue
        addresses = {source.marks.address for source in route.sources}
        for stored in removed:
            if any(entry.marks.address in addresses for entry in known.sources.get(stored, RouteSources()).present):
                yield route, OrphanedState("route", stored, after[stored].name, {"keys": None})


def _list_displaced(config: Config, known: Register) -> Iterator[OrphanedState]:
    """Yields the memory against duplicates of each route that loses its name through this configuration."""
    after = match_parts(known, config).routes
    saved = SavedPositions(config, trusts_stores=True)
    for stored, naming in known.routes.items():
        if naming.is_set_aside or not after[stored].is_displaced:
            continue
        if saved.is_paused(stored):  # it may have saved a first position, but has read nothing
            yield OrphanedState("route", stored, naming.name, dict.fromkeys(("keys", "source IDs")))
        else:
            sources = [source_name(stored, number) for number in known.sources.get(stored, RouteSources()).numbers]
            kinds = dict.fromkeys(("positions", "keys", "source IDs"))
            yield OrphanedState("route", stored, naming.name, kinds, sources=sources)


def _describe(config: Config, forgotten: LeftBehind) -> Problem:
    route = config.routes[forgotten.name]
    message = (
        f'route "{route.name}" has already run without was, so it would forget {forgotten.describe_counts()}, '
        "and could deliver those messages twice"
    )
    waiver = waiver_answer("W279", route.place, f'if they cannot come again, and you need the memory of "{route.was}"')
    problem = build_problem("W279", message, "remove was to keep them, or add this", answers=[waiver])
    return config.locate((*route.place, "was"), problem)


def _describe_missing(config: Config, route: RouteSpec, forgotten: LeftBehind) -> Problem:
    message = (
        f'route "{route.name}" takes the source of route "{forgotten.name}" without was, '
        f"so it would forget {forgotten.describe_counts()}, and could deliver those messages twice"
    )
    answers = [
        (f'was = "{forgotten.name}"', "in the route, if it was renamed"),
        waiver_answer("W279", route.place, "if it may process those messages again"),
    ]
    return config.locate(route.place, build_problem("W279", message, "add one of these", answers=answers))
