"""Routes with `order_by`, and two targets that note the order of their requests."""

import json
from typing import Any

from esb import Delivery, Rejected, Reply, Unavailable
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import list_endpoints
from esb.engine.store.outbox import turns
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.testing.harness import Harness

HEAD = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[target.shop]
memory = "shop"
"""
READ, WRITE, KEY = '{ read = "json" }', '{ write = "json" }', 'order_by = "{body.key}"'
LOOK_UP = '{ enrich = "erp", with = "{body}", into = "local.found" }'
SPLIT = '{ split = "body" }'


def route(*steps: str, name: str = "r", keys: str = KEY, to: str = "shop") -> str:
    source = '{ memory = "r" }' if name == "r" else "{ route = true }"
    recipient = f'to = ["{to}"]' if to else ""
    return f"[route.{name}]\nfrom = {source}\n{keys}\ndo = [{', '.join((READ, *steps))}]\n{recipient}\n"


class Systems:
    """Both targets. `calls` has the accepted requests in their order; a name in `down` or `refused` is not accepted."""

    def __init__(self, bus: Harness, *, down: tuple[str, ...] = (), refused: tuple[str, ...] = ()) -> None:
        self.calls: list[str] = []
        self.down, self.refused = set(down), set(refused)
        for target in ("erp", "shop"):
            bus.targets[target].answer(*[self._answer] * 500)

    async def _answer(self, delivery: Delivery) -> Reply:
        item = json.loads(await delivery.body())
        name = f"{item['key']}{item['n']}"
        if name in self.down:
            raise Unavailable("down")
        if name in self.refused:
            raise Rejected("refused")
        self.calls.append(name)
        return Reply(status=200, body=b"{}", media_type="application/json")

    def of_key(self, key: str) -> list[str]:
        return [name for name in self.calls if name.startswith(key)]


def item(name: str) -> dict[str, Any]:
    return {"key": name[:-1], "n": int(name[-1])}


async def send(bus: Harness, *names: str) -> list[str]:
    return [(await bus.send("r", json.dumps(item(name)))).id for name in names]


async def admin(bus: Harness, path: str, **fields: Any) -> Any:
    (endpoint,) = [found for found in list_endpoints() if found.path == path]
    response = await endpoint.handler(create_control_bus(bus.bus), {"actor": "ada", "reason": "a test", **fields})
    await bus.advance(5)
    return response


async def check_ended(bus: Harness) -> None:
    assert not await bus.bus.store.query(turns.has_any)
    assert (await bus.bus.store.query(check_accounting_now)).balanced
