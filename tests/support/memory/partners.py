"""The systems around the project: a database with its replica, and one HTTP server at two addresses."""

import sqlite3
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

from aiohttp import web
from support.ports import free_port

OLD_PRICE = 10
STUCK_ORDER = {"customer": "a", "version": 1}


class Partners:
    """`taken` has the bodies that each target has accepted, with repeats. Until `is_repaired`, the warehouse fails for
    one order, the shop refuses the old price, and no customer is found."""

    def __init__(self, folder: Path) -> None:
        self.taken: dict[str, list[Any]] = defaultdict(list)
        self.is_repaired = False
        self.polls = 0
        self.ports = {"partners": free_port(), "other_host": free_port()}
        self._folder = folder
        self._tickets: list[dict[str, Any]] = []
        self._execute("CREATE TABLE invoices (id INTEGER PRIMARY KEY, total, note)")
        self._execute("CREATE TABLE clients (id INTEGER PRIMARY KEY, changed, note)")

    def add_records(self, number: int, day: str) -> None:
        """Gives each polled source one record, unless it has that number."""
        if any(ticket["id"] == number for ticket in self._tickets):
            return
        self._execute("INSERT INTO invoices VALUES (?, 10, 'note')", number)
        self._execute("INSERT INTO clients VALUES (?, ?, 'note')", number, f"{day} 00:00:00")
        self._tickets.append({"id": number, "updated": f"{day}T00:00:00Z"})

    def list_ids(self, target: str) -> list[int]:
        return [int(body["id"]) for body in self.taken[target]]

    def list_versions(self, customer: str) -> list[int]:
        return [order["version"] for order in self.taken["wms"] if order["customer"] == customer]

    def _execute(self, statement: str, *values: object) -> None:
        for name in ("shop.db", "replica.db"):
            with closing(sqlite3.connect(self._folder / name, timeout=60)) as db, db:
                db.execute(statement, values)

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        name = request.url.parts[1]
        if name == "tickets":
            self.polls += 1
            since = request.query["since"]
            return web.json_response({"data": [ticket for ticket in self._tickets if ticket["updated"] >= since]})
        if name == "customers":
            return web.json_response({"name": "Ann"}, status=200 if self.is_repaired else 404)
        return web.json_response({}, status=self._take(name, await request.json()))

    def _take(self, target: str, body: Any) -> int:
        if not self.is_repaired and target == "wms" and body == STUCK_ORDER:
            return 500
        if not self.is_repaired and target == "shop" and body["price"] == OLD_PRICE:
            return 422
        self.taken[target].append(body)
        return 200

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        runner = web.ServerRunner(web.Server(self._handle), shutdown_timeout=0.2)
        await runner.setup()
        try:
            for port in self.ports.values():
                await web.TCPSite(runner, "127.0.0.1", port).start()
            yield
        finally:
            await runner.cleanup()
