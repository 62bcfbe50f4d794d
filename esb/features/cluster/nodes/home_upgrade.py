"""Refuses the first start after an upgrade if it would move the home of a route, which only its user may do.

Before 2.0, routes that reached one order only behind a copy, a request or an event could have different homes. They
have one home since then. A route that moved would leave its waiting messages, its keys and its newest values behind.
"""

import sqlite3
from collections.abc import Iterator, Mapping
from typing import Final

from esb.config.model import Config
from esb.config.route_groups import RouteGroup, find_home_groups, find_related
from esb.engine.store.outbox.home_records import HomeClaim
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.store import Store
from esb.errors import ConfigError, Problem

_CHECKED: Final = ("group", "homes of all groups")


async def require_unmoved_homes(store: Store, config: Config, claims: Mapping[str, HomeClaim]) -> None:
    """Raises ConfigError if the homes that an earlier release has saved do not fit the groups of this one."""
    if await store.query(_is_checked):
        return
    problems = list(find_moves(config, claims))
    if problems:
        raise ConfigError(problems)
    await store.write(lambda transaction: cursor_table.save(transaction.db, *_CHECKED, b"1"))


def _is_checked(db: sqlite3.Connection) -> bool:
    return cursor_table.read(db, *_CHECKED) is not None


def find_moves(config: Config, claims: Mapping[str, HomeClaim]) -> Iterator[Problem]:
    """Yields a problem for the routes that would leave their home, although none of their sources names a node."""
    joined = find_home_groups(config)
    if not joined:
        return
    for own in dict.fromkeys(find_related(config, only_main=config.routes).values()):
        group = joined[own.routes[0]]
        future = group.node or next(_list_homes(group, claims), None)
        left = next((home for home in _list_homes(own, claims) if home != future), None)
        if own.node is None and left is not None:
            routes = config.names.join_routes(own.routes)
            message = (
                f"this upgrade would move the home of {routes} from node {left} to node {future}, where new messages"
                " could overtake the waiting ones, and duplicates would count as new"
            )
            hint = (
                f'write node = "{left}" in a source of that route to keep its home, or node = "{future}" to move it'
                f" if nothing is waiting, held or being gathered at {left}"
            )
            yield config.locate(config.routes[own.routes[0]].place, Problem("W318", message, hint))


def _list_homes(group: RouteGroup, claims: Mapping[str, HomeClaim]) -> Iterator[str]:
    """The names of the nodes that own the resources of a group, beginning with the one that decides its home."""
    return filter(None, (claims[resource].name for resource in group.resources if resource in claims))
