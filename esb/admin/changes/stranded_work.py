"""Counts the open work that needs a stored configuration which this release cannot run. The bus parks that work."""

import sqlite3
from collections import Counter
from typing import Final, TypedDict

from esb.admin.changes.plan_basis import open_stored_config
from esb.config.model import Config
from esb.engine.store.outbox.facts import PLAN_AGAIN
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.staged.inherited import CONFIG_HASH
from esb.plugin.registry import Registry

_MESSAGES: Final = f"""SELECT {CONFIG_HASH}, m.route, count(*) FROM message m LEFT JOIN message p ON p.id = m.parent
WHERE m.id IN (SELECT id FROM message WHERE stage <> '' AND stage NOT GLOB '*{PLAN_AGAIN}'
UNION SELECT message FROM item WHERE value IS NULL) GROUP BY 1, 2"""
"""The messages that wait in front of a step, or within one such as `resequence`. A released one needs no stored
configuration."""
_GROUPS: Final = """SELECT table_hash, route, count(*) FROM state s
WHERE EXISTS (SELECT 1 FROM item i WHERE i.round = s.round AND i.step = s.step AND i.value IS NOT NULL) GROUP BY 1, 2"""


class StrandedWork(TypedDict):
    """The open groups and the waiting messages of one route that would be parked."""

    route: str
    groups: int
    messages: int


def count_stranded_work(config: Config, registry: Registry) -> list[StrandedWork]:
    """Counts the open groups and waiting messages whose stored configuration this release cannot run.

    It counts in all stores, by route. Raises StoreError.
    """
    groups = Counter[tuple[str, str]]()
    messages = Counter[tuple[str, str]]()
    for store in find_stores(config.data_folder).values():
        groups += query_store(store, _count_by_config, _GROUPS)
        messages += query_store(store, _count_by_config, _MESSAGES)
    earlier = {name for name, _ in (*groups, *messages)} - {"", config.hash}
    lost = {name for name in earlier if not _can_run(name, config, registry)}
    return [
        {
            "route": config.names.shown("route", route),
            "groups": sum(groups[name, route] for name in lost),
            "messages": sum(messages[name, route] for name in lost),
        }
        for route in sorted({route for name, route in (*groups, *messages) if name in lost})
    ]


def _count_by_config(db: sqlite3.Connection, query: str) -> Counter[tuple[str, str]]:
    return Counter({(name, route): count for name, route, count in db.execute(query)})


def _can_run(name: str, config: Config, registry: Registry) -> bool:
    with open_stored_config(name, config, registry) as loaded:
        return loaded is not None and not loaded[0].errors
