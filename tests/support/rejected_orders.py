"""A bus with users whose target rejects orders, for tests of the forms of held items."""

import base64
import json
from typing import Any

from support.page_bus import PageBus
from support.users import USERS, bearer

CONFIG = f"""esb = 2
defaults = {{ owner = "Sales IT" }}
target.erp = {{ memory = "erp" }}
route.orders = {{ from = {{ memory = "orders" }}, to = ["erp"] }}
route.checked = {{ from = {{ memory = "checked" }}, do = [{{ read = "json" }}, {{ write = "json" }}], to = ["erp"] }}
{USERS}"""


async def call(bus: PageBus, path: str, status: int = 200, **fields: object) -> Any:
    """Calls the API as an admin: with fields a POST, and else a GET."""
    response = await bus.client.request("POST" if fields else "GET", path, json=fields or None, headers=bearer("ada"))
    assert response.status == status, await response.text()
    return await response.json()


async def list_held(bus: PageBus) -> list[str]:
    found = await call(bus, "/held/held")
    return [item["id"] for item in (*found["deliveries"], *found["messages"])]


async def reject(bus: PageBus, body: bytes | str = json.dumps({"qty": 0})) -> str:
    """Lets the target reject an order, and returns the ID of the dead letter."""
    bus.harness.targets["erp"].answer("422")
    accepted = await bus.harness.send("orders", body)
    await bus.harness.advance(1)
    return next(name for name in await list_held(bus) if name.startswith(accepted.id))


async def correct(bus: PageBus, name: str, body: bytes) -> None:
    await call(bus, "/held/held/edit", id=name, body=base64.b64encode(body).decode())
