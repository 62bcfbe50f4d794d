"""Refuses to remove a row of a lookup whose messages are still open, because the name's next owner could get them."""

import asyncio
import sqlite3
from collections import Counter
from collections.abc import Collection, Iterator
from typing import Final, get_args

from esb.config.model import Config
from esb.config.names.renames import list_parts
from esb.engine.bus import Bus
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.errors import ConfigError, Problem, counted
from esb.message.part_names import PartKind

StoredPart = tuple[str, str]
"""The kind of a part, and its name in the store."""

REMOVAL_HINT: Final = "fill in its column off instead. For a new name, write the former one into the column was"
_OPEN_ITEMS: Final = """SELECT 'target', target, rows FROM waiting
UNION ALL SELECT 'target', target, n FROM held_group WHERE state = 'dead' AND target <> ''
UNION ALL SELECT 'route', route, count(*) FROM message WHERE state IN ('quarantined', 'unmatched', 'dead')
    AND NOT EXISTS (SELECT 1 FROM delivery WHERE delivery.message = message.id) GROUP BY route
UNION ALL SELECT 'route', route, count(*) FROM message WHERE stage <> '' GROUP BY route"""


def read_open_items(db: sqlite3.Connection) -> Counter[StoredPart]:
    """Counts the waiting and held messages and deliveries of each route and target, also of a removed one."""
    counts = Counter[StoredPart]()
    for kind, name, count in db.execute(_OPEN_ITEMS):
        counts[kind, name] += count
    return counts


def list_lone_parts(config: Config, other: Config) -> dict[StoredPart, str]:
    """Returns the routes and targets of rows that the `other` configuration lacks, each with the name of its row."""
    return {
        (kind, config.names.stored(kind, name)): name
        for name, row in config.rows.items()
        for kind in get_args(PartKind)
        if kind in row.kinds and config.names.stored(kind, name) not in list_parts(kind, other)
    }


async def require_empty_removed_rows(bus: Bus, config: Config, moved: Collection[str]) -> None:
    """Raises ConfigError if `config` lacks a running row with open items on this machine, which applies it by itself.

    The items of `moved` targets have a new place.
    """
    if not list_lone_parts(bus.config, config):
        return
    counts = Counter[StoredPart]()
    for store in find_stores(bus.cluster.workers.folder).values():
        counts += await asyncio.to_thread(query_store, store, read_open_items)
    for target in moved:
        del counts["target", target]
    if problems := list(check_removed_rows(bus.config, config, counts)):
        raise ConfigError(problems)


def check_removed_rows(running: Config, config: Config, counts: Counter[StoredPart]) -> Iterator[Problem]:
    """Yields an error for each part of a removed row that has open items."""
    for (kind, stored), row in list_lone_parts(running, config).items():
        if count := counts[kind, stored]:
            items = counted(count, "waiting or held item", "waiting or held items")
            yield Problem("E278", f'row "{row}" cannot be removed: its {kind} has {items}', REMOVAL_HINT)
