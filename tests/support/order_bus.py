"""A bus with one route for orders and one target, and what tests do with it."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

from click.testing import CliRunner
from support.encryption import encrypting
from support.old_stores import create_old_schema

from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.cli import esb
from esb.config.loader import load
from esb.config.sections.topics import retention_by_name
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
retain = {{ {retain} }}
[map.short]
number = "body.id"
who = "body.customer"
[target.erp]
{target}
[route.orders]
from = {{ memory = "orders" }}
do = [{{ read = "json" }}, {steps}]
keys = {{ order = "{{body.id}}" }}
bad = "quarantine"
{route}
"""
MAPPED = '{ map = "short" }, { write = "json" }'
ORDER = '{"id": "4711", "customer": "Huber"}'
SENT = '{"number":"4711","who":"Huber"}'
HOUR_S = 3600


@asynccontextmanager
async def open_bus(folder: Path, target: str = "", **parts: str) -> AsyncIterator[Harness]:
    """A bus with this real target, or with a double. `keys` encrypt its store."""
    usual = {"retain": "", "steps": MAPPED, "route": 'to = ["erp"]', "target": target or 'memory = "erp"'}
    text = CONFIG.format_map(usual | parts)
    (folder / "routes.toml").write_text(encrypting(text, folder, parts["keys"]) if parts.get("keys") else text)
    registry = load_plugins()
    config = load(folder / "routes.toml", registry)
    async with open_config_harness(config, registry, folder, real=["erp"] if target else []) as bus:
        yield bus


async def send(bus: Harness, body: str = ORDER) -> str:
    accepted = await bus.send("orders", body)
    await bus.settled()
    return accepted.id


async def delivery_of(bus: Harness, uid: str, **request: str) -> Any:
    return (await show_message(create_control_bus(bus.bus), {"id": uid, **request}))["deliveries"][0]


async def command(folder: Path, *words: str) -> str:
    result = await asyncio.to_thread(CliRunner().invoke, esb, [*words, "-f", str(folder / "routes.toml")])
    assert result.exit_code == 0, (result.output, result.exception)
    return result.output


async def prune_after(bus: Harness, hours: int, space: int | None = None) -> None:
    bus.clock.advance(hours * HOUR_S)
    await bus.bus.store.maintenance.run(retention_by_name(bus.bus.config), space)


async def count_rows(bus: Harness, table: str) -> int:
    return await bus.bus.store.query(lambda db: db.execute(f"SELECT count(*) FROM {table}").fetchone()[0])


def rewrite_in_version_11(file: Path) -> None:
    """Replaces a store by one with the same rows in the schema that had neither records nor kept counts."""
    rewrite_in_version(file, 11)


def rewrite_in_version(file: Path, version: int) -> None:
    """Replaces a store by one with the same rows in an older schema."""
    old = file.with_name("old.db")
    with closing(sqlite3.connect(old, isolation_level=None)) as db:
        db.execute("PRAGMA auto_vacuum = INCREMENTAL")
        create_old_schema(db, version)
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("ATTACH ? AS new", (str(file),))
        for (table,) in db.execute("SELECT name FROM main.sqlite_schema WHERE type = 'table'").fetchall():
            columns = ", ".join(row[1] for row in db.execute(f"PRAGMA main.table_info({table})"))
            db.executescript(f"DELETE FROM main.{table}; INSERT INTO main.{table} SELECT {columns} FROM new.{table}")
    file.write_bytes(old.read_bytes())
