"""The SQLite database of a shop, and the refresh of the lookups that read it."""

import asyncio
import sqlite3
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from pathlib import Path
from typing import Any

from support.plugin_context import FakeServices, make_context

from esb.config.model import Config
from esb.config.saved_results import list_database_lookups
from esb.config.sections.tables.lookups import LookupOptions, LookupQuery
from esb.features.sql_lookups import queries


def sell(folder: Path, *rows: Sequence[Any]) -> None:
    """Sets the products in `shop.db`. Each has a sku, a name and a price."""
    with closing(sqlite3.connect(folder / "shop.db")) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS product (sku, name, price)")
        db.execute("DELETE FROM product")
        db.executemany("INSERT INTO product VALUES (?, ?, ?)", rows)


def refresh(config: Config, secret: Callable[[str], str] = str) -> list[bool]:
    """Reads all SQL lookups, which a bus in a test does not do by itself. Returns whether each has changed."""
    changed = []
    for query, lookup in list_database_lookups(config):
        context = make_context(FakeServices(folder=config.folder), time_zone=query.bus_zone)
        changed.append(_run_beside(queries.fetch(query, lookup, context, secret)))
    return changed


def read_rows(
    url: str, sql: str, password: str | None, folder: Path, zone: str | None = None, bus_zone: str = "UTC"
) -> bytes:
    """Returns the rows that a lookup with these options would save."""
    reference = None if password is None else "secret:password"
    query = LookupQuery("rows", LookupOptions(url=url, sql=sql, password=reference, time_zone=zone, key="k"), bus_zone)
    context = make_context(FakeServices(folder=folder), time_zone=bus_zone)
    return _run_beside(queries.read_rows(query, context, lambda _: str(password)))


def _run_beside[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine in an event loop of its own, because the test may have one."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(copy_context().run, asyncio.run, work).result()


def set_price(config: Config, price: object) -> None:
    """Makes the product `a` the only one, with this price, and refreshes the lookups."""
    sell(config.folder, ("a", "Bolt", price))
    refresh(config)
