"""Decides before the workers start which stores run, and which routes each of them has."""

import logging
import sqlite3
from itertools import chain
from pathlib import Path
from typing import Final

from esb.admin.changes.store_moves import find_left_stores, log_left_stores
from esb.admin.store.data_folder import read_worker_count, save_worker_count
from esb.admin.store.saved_owners import LoadLast, read_owners
from esb.config.model import Config
from esb.config.route_groups import RouteGroup
from esb.engine.register.left_behind import find_left_behind
from esb.engine.register.naming import bind_offline
from esb.engine.register.owners import Owners
from esb.engine.register.placing import allow_join, is_apart, keep_stores, list_groups, place_routes, release_group
from esb.engine.store.memory_kinds import SHARED_MEMORY, count_memory
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.staged.topic_events import read_subscriptions
from esb.errors import StoreError
from esb.features.workers.retired_stores import describe_orphan_stores, read_checkpoints, retire_empty_stores
from esb.features.workers.worker_group import WorkerGroup

log = logging.getLogger("esb")

_UNFINISHED_ROUTES: Final = """SELECT route FROM message WHERE stage <> '' UNION SELECT route FROM state
UNION SELECT route FROM held_group WHERE n > 0
UNION SELECT m.route FROM delivery d JOIN message m ON m.id = d.message WHERE d.state IN ('due', 'forwarded')"""


def assign_stores(config: Config, count: int, now: float, load_last: LoadLast = lambda: None) -> list[int]:
    """Assigns the routes to the stores of `count` workers, and returns the numbers of all stores that need a process.

    No bus may run. After a kill at any moment, the next call has the same result. Raises StoreError.
    """
    data = config.data_folder
    config = bind_offline(config)
    before = read_owners(config, load_last)
    copy_source_positions(data, count)
    numbers = [*range(1, count + 1), *retire_empty_stores(data, count, now)]
    before = keep_stores(before, numbers)
    if count != read_worker_count(data) or 1 not in find_stores(data):
        before = _release_idle_groups(before, config, now)
    owners = _join_finished_groups(place_routes(before, config, count, now), config, count, now)
    log_left_stores(before, owners, config, now)
    WorkerGroup(0, count, data).save_owners(owners)
    save_worker_count(data, count)  # last, because stores without a record are understood by the old count
    for folder, text in describe_orphan_stores(config, owners, now).items():
        log.info("%s: %s", folder, text)
    return numbers


def copy_source_positions(data: Path, count: int) -> None:
    """Gives the workers the source positions from a run without workers, so that a timer can catch up on the runs it
    missed."""
    group = WorkerGroup(0, count, data)
    try:
        places_of_source = read_checkpoints(data)
    except StoreError as error:
        log.error("the positions of the sources cannot be read: %s", error)
        return
    for source, place in places_of_source.items():
        if group.read_checkpoint(source) is None:
            group.save_checkpoint(source, place)


def _join_finished_groups(owners: Owners, config: Config, count: int, now: float) -> Owners:
    """Brings each group that an earlier release has divided into one store, if that loses no order and no keys."""
    for group in list_groups(config):
        if is_apart(owners, group):
            joined = place_routes(allow_join(owners, group), config, count, now)
            if not (_leaves_work(owners, joined, config, group) or _leaves_memory(owners, joined, config, now)):
                owners = joined
    return owners


def _leaves_work(before: Owners, after: Owners, config: Config, group: RouteGroup) -> bool:
    """Whether a route of the group leaves a store in which the group has unfinished messages or unread events."""
    folders = find_stores(config.data_folder)
    left = {*before.find_stores(group.routes).values()} - {*after.find_stores(group.routes).values()}
    try:
        return any(query_store(folders[store], _has_work, group) for store in left & folders.keys())
    except StoreError:
        return True


def _has_work(db: sqlite3.Connection, group: RouteGroup) -> bool:
    has_unread_events = _has_events(group) and any(state.lag for state in read_subscriptions(db))
    return has_unread_events or _has_unfinished(db, group)


def _leaves_memory(before: Owners, after: Owners, config: Config, now: float) -> bool:
    """Whether a move leaves state behind that no worker looks up in another store, as it does the newest values."""
    left = find_left_behind(config, config, [], now, left_stores=find_left_stores(before, after, config))
    return any(item.counts is None or item.counts.keys() - {"newest values"} for item in left)


def _has_events(group: RouteGroup) -> bool:
    return any(name.startswith(("topic ", "events for ")) for name in group.resources)


def _release_idle_groups(owners: Owners, config: Config, now: float) -> Owners:
    """Unties each group of routes from its store if that has no keys, state or unfinished messages of it.

    Such groups can then spread over another number of workers.
    """
    folders = find_stores(config.data_folder)
    for group in list_groups(config):
        stores = {*owners.find_stores(group.routes).values(), *map(owners.resources.get, group.resources)}
        used = [folder for number, folder in folders.items() if number in stores]
        if not is_apart(owners, group) and all(_is_idle(group, folder, now) for folder in used):
            owners = release_group(owners, group, now)
    return owners


def _is_idle(group: RouteGroup, folder: Path, now: float) -> bool:
    """Whether the store in `folder` remembers nothing for a group of routes, so that the group may move. The order of
    events is not counted, so their publishers always stay.
    """
    if _has_events(group):
        return False
    try:
        return not query_store(folder, _has_memory, group, now)
    except StoreError:
        return False


def _has_memory(db: sqlite3.Connection, group: RouteGroup, now: float) -> bool:
    """Whether a store has keys, state or unfinished messages of a group of routes or of its targets."""
    targets = [name.removeprefix("target ") for name in group.resources if name.startswith("target ")]
    counts = chain(
        (count_memory(db, "route", name, now) for name in group.routes),
        (count_memory(db, "target", name, now) for name in targets),
    )
    if any(found.keys() - SHARED_MEMORY for found in counts):
        return True
    return _has_unfinished(db, group)


def _has_unfinished(db: sqlite3.Connection, group: RouteGroup) -> bool:
    return any(route in group.routes for (route,) in db.execute(_UNFINISHED_ROUTES))
