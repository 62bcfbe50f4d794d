"""A bus with one table of each kind, and its admin API as each user sees it."""

import errno
import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from aiohttp.test_utils import TestClient, TestServer
from support.users import USERS, bearer, user_section

from esb.admin.api.http_api import AdminApi
from esb.admin.changes.applying import begin
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.metrics import Metrics
from esb.cli.start_selection import restore_and_select
from esb.config.locations import save_last_good
from esb.features.tables import changes
from esb.features.tables.upkeep import check_tables
from esb.testing.harness import Harness, open_config_harness, write_config

CONFIG = """esb = 2
[bus]
admin = "127.0.0.1:1"
[defaults]
owner = "ops"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
encoding = "windows-1252"
types = { size = "int" }
editors = ["edda"]
[decision.terms]
csv = "terms.csv"
when = { total = "body.total" }
editors = ["edda", "abe"]
approvers = ["abe"]
[map.order]
no = "body.no"
plant = 'lookup("plants", body.code)'
[target.erp]
file = "erp"
do = [{ write = "json" }]
name = "{message.id}.json"
[target.wms]
file = "wms"
do = [{ write = "json" }]
name = "{message.id}.json"
window = "Mon-Sun 00:00-24:00"
except = { table = "holidays.txt", editors = ["edda"] }
[route.orders]
from = { file = "in" }
keys = { order = "{body.no}" }
do = [{ read = "json" }, { decide = "terms", into = "body.terms" }]
cases = { table = "partners.csv", on = "body.partner", editors = ["edda"] }
[route.notes]
from = { file = "notes" }
do = [{ read = "json" }]
cases = [{ name = "all", otherwise = true, to = ["erp"] }]
""" + "".join([USERS, *(user_section(name, "editor") for name in ("edda", "abe", "nils"))])
PLANTS = "code;plant;size\r\nK;Köln;1\r\nB;Bonn;2\r\n".encode("cp1252")
FILES = {
    "lookups/plants.csv": PLANTS,
    "lookups/terms.csv": b"total,days\n>= 100,30\n>= 0,10\n",
    "lookups/partners.csv": b"key,to,map,drop\na,erp,order,\nb,wms,,\n",
    "lookups/holidays.txt": b"# closed\n\n2001-12-25  Christmas\n",
}


class TableBus:
    def __init__(self, harness: Harness, client: TestClient) -> None:
        self.harness, self.bus, self.client = harness, harness.bus, client

    async def get(self, path: str, by: str = "edda", status: int = 200, **fields: Any) -> Any:
        response = await self.client.get(f"/tables{path}", params=fields, headers=bearer(by))
        assert response.status == status, await response.text()
        return await response.json(content_type=None)

    async def post(self, path: str, by: str = "edda", status: int = 200, **fields: Any) -> Any:
        response = await self.client.post(f"/tables{path}", json=fields, headers=bearer(by))
        assert response.status == status, await response.text()
        return await response.json(content_type=None)

    async def draft(self, table: str = "plants.csv", by: str = "edda", **cells: str) -> Any:
        return (await self.post("/edit", by, table=table, edits=[{"op": "put", "cells": cells}]))["draft"]

    async def act(self, path: str, draft: Any, by: str = "edda", status: int = 200, **more: Any) -> Any:
        fields = {"table": draft["table"]} if path == "/edit" else {"reason": "moved"}
        return await self.post(path, by, status, draft=draft["id"], revision=draft["revision"], **fields | more)

    async def change(self, table: str = "plants.csv", **cells: str) -> Any:
        return await self.act("/apply", await self.draft(table, **cells))

    async def order(self, no: int, **fields: Any) -> None:
        await self.harness.send("orders", json.dumps({"no": no, "partner": "a", "code": "B", "total": 5, **fields}))
        await self.harness.settled()

    async def check(self) -> None:
        await check_tables(create_control_bus(self.bus))

    def plant(self, code: str = "B") -> str:
        return self.bus.config.lookups["plants"].find(code)

    def sent(self) -> list[str]:
        return [json.loads(body).get("plant") for body in self.harness.targets["erp"].bodies]


@asynccontextmanager
async def open_table_bus(folder: Path, text: str = CONFIG, files: Mapping[str, bytes] = {}) -> AsyncIterator[TableBus]:
    """Starts as `esb run` does. The files are written only before the first start."""
    if not (folder / "routes.toml").exists():
        write_config(folder, text, {**FILES, **files})
    config, registry, _ = restore_and_select(folder / "routes.toml", False)
    async with open_config_harness(config, registry, folder) as harness:
        await begin(harness.bus)
        save_last_good(harness.bus.config)
        api = AdminApi(harness.bus, Metrics(), hosts=frozenset({"127.0.0.1"}))
        async with TestClient(TestServer(api.build_application())) as client:
            tables = TableBus(harness, client)
            await tables.check()
            yield tables


def make_read_only(monkeypatch):
    """Modes of files do not hold for root."""
    write = changes.write_whole

    def refuse(path, content):
        if path.parent.name == "lookups":
            raise OSError(errno.EROFS, "Read-only file system")
        write(path, content)

    monkeypatch.setattr(changes, "write_whole", refuse)
