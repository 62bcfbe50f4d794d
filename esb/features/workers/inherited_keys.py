"""Gives the worker of a group the idempotency keys that other workers have accepted for its routes.

An earlier release grouped routes only by their main resources (`esb/config/route_groups.py`). Without these keys, a
route that has joined a group would deliver a duplicate again.
"""

from __future__ import annotations

import asyncio
import logging
import sqlite3
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final

from esb.admin.store.source_positions import query_each
from esb.config.model import Config, RouteSpec
from esb.config.route_groups import group_by_main_resources, group_routes
from esb.config.sections.part_keys import part_once
from esb.engine.store.encryption.key_names import open_tail, stored_names
from esb.engine.store.encryption.sealing import cipher_of, read_stored
from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.selects import Columns, select_value
from esb.engine.store.sqlite.uid_index import row_of
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.features.workers.ownership import group_owner
from esb.features.workers.worker_group import WorkerGroup

log = logging.getLogger("esb.cluster")

PAGE_ROWS: Final = 5000

_ENTRY: Final = Columns("l.key, l.sha256, l.message, coalesce(m.state, l.state) AS state, l.answer_body, l.expires")
_PAGE: Final = f"""SELECT {_ENTRY} FROM ledger l LEFT JOIN message m ON m.id = {row_of("l.message")}
WHERE l.scope = ? AND l.key >= ? ORDER BY l.key LIMIT ?"""
_NEXT_PAGE: Final = "SELECT key FROM ledger WHERE scope = ? AND key >= ? ORDER BY key LIMIT 1 OFFSET ?"
_NEXT_SCOPE: Final = "SELECT min(scope) FROM ledger WHERE scope > ?"
_SAVE: Final = """INSERT OR IGNORE INTO ledger (scope, key, sha256, message, state, answer_body, expires)
VALUES (?, ?, ?, ?, ?, ?, ?)"""


@asynccontextmanager
async def inherit_keys(config: Config, store: Store, group: WorkerGroup) -> AsyncIterator[None]:
    """Copies the keys. Enter it before the worker accepts a message."""
    routes = _find_joined_routes(config, group)
    for number, folder in find_stores(group.folder).items():
        if routes and number != group.number:
            try:
                await _copy_keys(folder, store, routes)
            except StoreError as error:
                log.error("the once keys of worker %d cannot be copied, so duplicates may pass: %s", number, error)
    yield


def _find_joined_routes(config: Config, group: WorkerGroup) -> dict[str, RouteSpec]:
    """The routes that belong to this worker because of a side resource.

    The keys of parts stay behind: only their own store knows whether a row was refused, and may come again."""
    former = group_by_main_resources(config)
    joined = (
        config.routes[route]
        for route, name in group_routes(config).items()
        if name != former.get(route) and group_owner(name, group.count) == group.number
    )
    return {route.name: route for route in joined if part_once(route) is None}


async def _copy_keys(folder: Path, store: Store, routes: Mapping[str, RouteSpec]) -> None:
    for scopes in await asyncio.to_thread(query_each, [folder], _read_scopes):
        for stored_scope, scope in scopes.items():
            kind, _, route_and_caller = scope.partition(":")
            route = routes.get(route_and_caller.partition(":")[0])
            if kind not in ("once", "sent") or route is None:
                continue
            start: str | None = ""
            while start is not None:
                read = partial(_read_page, scope=stored_scope, start=start)
                [(entries, start)] = await asyncio.to_thread(query_each, [folder], read)
                lasting = [entry for entry in entries if _keeps_key(route, entry.state)]
                await store.write(partial(_save, scope=scope, entries=lasting))


def _keeps_key(route: RouteSpec, state: str) -> bool:
    """Whether a message keeps its key for good. A held one can lose it, and so can an open request."""
    has_callers = route.from_route or any(source.reply.kind != "stored" for source in route.sources)
    return state == "done" or (state == "open" and not has_callers)


def _read_scopes(db: sqlite3.Connection) -> dict[str, str]:
    """The plain form of each stored scope. It skips from scope to scope, because there may be millions of keys."""
    scopes: dict[str, str] = {}
    scope = select_value(db, _NEXT_SCOPE, ("",))
    while scope is not None:
        scopes[scope] = open_tail(cipher_of(db), scope)
        scope = select_value(db, _NEXT_SCOPE, (scope,))
    return scopes


def _read_page(db: sqlite3.Connection, scope: str, start: str) -> tuple[list[Any], str | None]:
    """The entries from the stored key `start` on, and the start of the next page."""
    values = (scope, start, PAGE_ROWS)
    next_start = next((key for (key,) in read_stored(db, _NEXT_PAGE, values)), None)
    return [_ENTRY.read(row) for row in db.execute(_PAGE, values)], next_start


def _save(transaction: Transaction, scope: str, entries: Sequence[Any]) -> None:
    names = stored_names(transaction.db, [(scope, entry.key) for entry in entries])
    rows = [
        (*name, entry.sha256, entry.message, entry.state, entry.answer_body, entry.expires)
        for name, entry in zip(names, entries, strict=True)
    ]
    transaction.db.executemany(_SAVE, rows)
