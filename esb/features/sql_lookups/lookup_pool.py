"""Counts the connection of a lookup against the pool of its database."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from urllib.parse import unquote, urlsplit

from esb.config.sections.tables.lookups import POSTGRES_PREFIXES, LookupQuery
from esb.engine.bus import Bus
from esb.network.client_pool import ClientPool
from esb.network.server_pool import PoolServer
from esb.plugin.context import Context


@asynccontextmanager
async def room_in_pool(bus: Bus, query: LookupQuery) -> AsyncIterator[None]:
    """Waits until the pool has room for one more connection, and holds that room. The lookup opens the connection
    itself, in a thread and with other settings. Lookups are read one at a time, so alone they need no pool."""
    folder = bus.config.folder.absolute()
    key = _pool_key(query, folder)
    shared = bus.services.pools.pools.get(key)
    if shared is None:
        yield
        return
    figures = shared.figures()
    server = PoolServer(key=key, title=figures.title, limit=figures.limit)
    context = Context(name=f"lookup.{query.name}", folder=folder, services=bus.services, clock=bus.clock)
    pool: ClientPool[None] = ClientPool(context, nullcontext, server=server, sharing="private")
    async with pool, pool.borrow() as loan:
        loan.discard()
        yield


def _pool_key(query: LookupQuery, folder: Path) -> tuple[object, ...]:
    """The key that the adapter `sql` has for this database. It is empty for an address that only lookups take."""
    options = query.options
    if not options.url.startswith(POSTGRES_PREFIXES):
        return ()
    try:
        parts = urlsplit(options.url)
        port = parts.port or 5432
    except ValueError:
        return ()
    name = unquote(parts.path.removeprefix("/"))
    address = ("postgresql", name, unquote(parts.hostname or ""), port, unquote(parts.username or ""))
    tls = None if options.tls is None else (options.tls, folder)
    return address, options.password, tls, options.time_zone
