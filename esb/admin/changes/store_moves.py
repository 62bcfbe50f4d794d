"""Finds the memory that stays behind when a change joins groups of routes that have different stores."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from esb.admin.store.data_folder import read_worker_count
from esb.admin.store.saved_owners import read_owners
from esb.config.locations import bus_data_folder
from esb.config.model import Config
from esb.config.route_graph import RouteGraph
from esb.config.route_groups import RouteGroup
from esb.config.sections.part_keys import part_once
from esb.engine.register.change_review import log_left_behind
from esb.engine.register.left_behind import LeftStore, find_left_behind
from esb.engine.register.owners import Owners
from esb.engine.register.placing import is_apart, list_groups, place_routes
from esb.engine.store.sqlite.locations import find_stores
from esb.message.part_names import PartKind

_OF_TARGETS: Final = ("order", "newest values", "waiting")
_OF_ROUTES: Final = ("groups", "order")


class _Move(NamedTuple):
    """A route or target that moves to another worker's store, with the store that it leaves and the kinds of state that
    it has there.
    """

    left: int
    kind: PartKind
    name: str
    memories: Sequence[str]


def plan_left_stores(before: Config, after: Config, now: float) -> list[LeftStore]:
    """Returns the workers' stores in which a configuration change would leave state of routes or targets behind, at the
    present number of workers. Raises StoreError.
    """
    data = bus_data_folder(after.data_folder)
    if not find_stores(data).keys() - {0}:
        return []
    count = read_worker_count(data)
    owners = place_routes(read_owners(after, lambda: before), before, count, now)
    return find_left_stores(owners, place_routes(owners, after, count, now), after)


def log_left_stores(before: Owners, after: Owners, config: Config, now: float) -> None:
    """Logs a warning for the stored state of routes and targets that a configuration change has left behind in another
    worker's store. Blocks.
    """
    if left_stores := find_left_stores(before, after, config):
        log_left_behind(find_left_behind(config, config, [], now, left_stores=left_stores))


def find_left_stores(before: Owners, after: Owners, config: Config) -> list[LeftStore]:
    """Finds the routes and targets that have moved to another worker's store, and have left their state in the old
    one.
    """
    folders = find_stores(bus_data_folder(config.data_folder))
    found = []
    for group in list_groups(config):
        if is_apart(after, group):
            continue
        joined = after.resources[group.resources[0]]
        for move in _list_moves(before, config, group):
            if move.left != joined and move.left in folders:
                hint = _describe_join(move.left, joined)
                found.append(LeftStore(folders[move.left], move.kind, move.name, move.memories, hint))
    return found


def _describe_join(left: int, joined: int) -> str:
    return (
        f"this change joins the stores of workers {left} and {joined}: new messages go to worker {joined}, where they"
        " do not meet or wait for these"
    )


def _list_moves(before: Owners, config: Config, group: RouteGroup) -> Iterator[_Move]:
    """Yields in which worker's store each route and target was before a configuration change, for a group of routes
    that must share one worker after it.
    """
    for resource in group.resources:
        kind, _, name = resource.partition(" ")
        store = before.resources.get(resource)
        if kind == "route":
            yield from _list_route_moves(before, config, name)
        elif kind == "target" and store is not None:
            yield _Move(store, "target", name, _OF_TARGETS)
    yield from _list_publishers(before, group)


def _list_publishers(before: Owners, group: RouteGroup) -> Iterator[_Move]:
    """Yields the routes that leave a worker's store which held only a topic or a shared connection of their group.
    Topics and connections have no counts, so a warning names their routes instead.
    """
    known = [name for name in group.resources if name in before.resources]
    stores = {before.resources[name] for name in known}
    stores -= {before.resources[name] for name in known if name.startswith(("route ", "target "))}
    for name, store in before.find_stores(group.routes).items():
        if store in stores:
            yield _Move(store, "route", name, _OF_ROUTES)


def _list_route_moves(before: Owners, config: Config, name: str) -> Iterator[_Move]:
    keys = ("keys",) if _checks_keys_in_transaction(config, name) else ()
    store = before.resources.get(f"route {name}")
    if store is not None:
        yield _Move(store, "route", name, (*_OF_ROUTES, *keys))
    elif keys and name in before.routes and config.routes[name].once is not None:
        yield from (_Move(spread, "route", name, keys) for spread in before.routes[name].place.stores)


def _checks_keys_in_transaction(config: Config, name: str) -> bool:
    """Whether the route has idempotency keys (`once`) that cannot be looked up in another worker's store, so that
    duplicates may pass after a move. These are the keys of split parts, and of messages from other routes.
    """
    route = config.routes[name]
    if part_once(route) is not None:
        return True
    return route.once is not None and bool(RouteGraph(config.routes).preceding()[name])
