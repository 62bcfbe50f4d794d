"""A bus whose configuration names a wrong plant, with orders that wait for its paused target."""

import json
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from support.page_bus import PageBus, open_page_bus
from support.users import USERS, bearer

CONFIG = """
esb = 2
[bus]
time_zone = "Europe/Berlin"
hide = ["iban"]
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[target.wms]
memory = "wms"
[target.archive]
memory = "archive"
[map.order]
id = "body.id"
plant = "body.id < 5000 ? 'WRONG' : 'B2'"
[route.orders]
from = { memory = "orders" }
keys = { order = "{body.id}" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["erp"]
"""
MENDED = CONFIG.replace("WRONG", "A1")


class Plant:
    def __init__(self, bus: PageBus) -> None:
        self.bus, self.harness = bus, bus.harness

    async def order(self, *numbers: int) -> list[str]:
        ids = [(await self.harness.send("orders", json.dumps({"id": number}))).id for number in numbers]
        await self.harness.settled()
        return ids

    async def apply(self, config: str = MENDED) -> None:
        await self.harness.apply_config(config + USERS)

    async def get(self, path: str, user: str = "otto") -> Any:
        response = await self.bus.client.get(path, headers=bearer(user), raise_for_status=True)
        return await (response.text() if path.startswith("/ui") else response.json())

    async def post(self, path: str, user: str = "otto", **fields: Any) -> Any:
        """The JSON of an endpoint, or the page that a form leads to."""
        if path.startswith("/ui"):
            return await (await self.bus.client.post(path, data=fields, headers=bearer(user))).text()
        return await (await self.bus.client.post(path, json=fields, headers=bearer(user))).json()

    async def pause(self, target: str = "erp", **fields: str) -> None:
        assert "paused" in await self.post("/pause", scope="target", name=target, reason="wrong plant", **fields)

    async def resume(self, target: str = "erp") -> Any:
        return await self.post("/resume", scope="target", name=target)

    async def update(self, target: str = "erp") -> Any:
        return (await self.post("/waiting/update", target=target))["counts"]

    async def replay(self, path: str = "/replays", **fields: Any) -> Any:
        """Starts a replay, and returns its record when it has ended; None if nothing was selected."""
        started = await self.post(path, name=secrets.token_hex(4), **fields)
        if not started["selected"]:
            return None
        while (run := await self.get(f"/replays/{started['name']}"))["phase"] == "running":
            await self.harness.advance(0.5)
        return run

    async def taken(self, target: str = "erp", field: str = "plant") -> list[Any]:
        await self.harness.advance(1)
        return [json.loads(body)[field] for body in self.harness.targets[target].bodies]


@asynccontextmanager
async def open_plant(folder: Path, config: str = CONFIG, *waiting: int, **options: Any) -> AsyncIterator[Plant]:
    """Fails at its end unless the account is balanced."""
    async with open_page_bus(folder, config + USERS, **{"maintenance_s": 3600, **options}) as bus:
        plant = Plant(bus)
        if waiting:
            await plant.pause()
            await plant.order(*waiting)
        yield plant
        assert (await plant.get("/account"))["balanced"]
