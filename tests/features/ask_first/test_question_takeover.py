"""The node that takes over the deliveries of a dead one asks about them (R16)."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from uuid import uuid4

import aiohttp
import pytest
from aiohttp import web
from support.bus_process import ESB, BusProcess, Peer
from support.ports import free_port
from support.waiting import until

CONFIG = """
esb = 2
[bus]
homes = false
name = "{group}"
http = "127.0.0.1:{http}"
[defaults]
owner = "tests@example.org"
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}]
to = ["shop"]
[target.shop]
http = "POST {peer}/{name}"
ask_first = {{ target = "find", arrived = "reply > 0", not_arrived = "reply == 0", after = "1s" }}
[target.find]
http = "GET {peer}/{{body.id}}"
"""
MESSAGES, IN_FLIGHT = 30, 8


class Shop(Peer):
    """Answers no order until it is `open`. It loses every second one that comes before."""

    def __init__(self) -> None:
        super().__init__()
        self.open = asyncio.Event()
        self.waiting = Counter[str]()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.method == "GET":
            return web.json_response(self.taken[request.path[1:]])
        name = (await request.json())["id"]
        self.waiting[request.path] += 1
        is_lost = not self.open.is_set() and self.waiting[request.path] % 2
        self.taken[name] += not is_lost
        await self.open.wait()
        return web.Response(status=502 if is_lost else 200)


@pytest.mark.parametrize("dies", [pytest.param("a", marks=pytest.mark.soak), "b"])
async def test_each_order_arrives_once_when_the_accepting_or_another_node_dies_r16(broker, tmp_path, dies):
    group, shop, ports = f"g{uuid4().hex[:8]}", Shop(), {name: free_port() for name in "ab"}
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(shop.serving())
        buses = {}
        for name, port in ports.items():
            file = tmp_path / name / "routes.toml"
            file.parent.mkdir()
            file.write_text(CONFIG.format(group=group, http=port, peer=shop.address, name=name))
            command = [*ESB, "run", "-f", str(file), "--broker", broker.url]
            buses[name] = BusProcess(file.parent, command, {"ESB_NODE": name})
            await stack.enter_async_context(buses[name].running(port))
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            for number in range(MESSAGES):
                await session.post(f"http://127.0.0.1:{ports['a']}/orders", json={"id": f"n{number}"})
        await until(lambda: shop.waiting == {"/a": IN_FLIGHT, "/b": IN_FLIGHT})
        buses[dies].kill()
        shop.open.set()
        if dies == "a":
            buses["a"].start()
            await buses["a"].ready()

        async def is_done() -> bool:
            return sum(item["delivered"] for item in (await buses["a"].ask("/status"))[1]["targets"]) == MESSAGES

        await until(is_done, pause=0.2)
        assert shop.taken == {f"n{number}": 1 for number in range(MESSAGES)}
        assert await buses["a"].balanced()
