"""New workers keep an order behind a topic (R3)."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, Peer
from support.ports import free_port
from support.waiting import until

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[bus]
http = "127.0.0.1:PORT"
[defaults]
owner = "tests@example.org"
[target.books]
http = "POST PEER/in"
id_header = "Idempotency-Key"
ORDER
[route.orders]
from = { http = "POST /orders" }
once = "{body.id}"
keys = { order = "{body.id}" }
do = [{ read = "json" }]
to = ["topic:order"]
[route.booking]
from = { topic = "order", name = "booking" }
to = ["books"]
"""


@asynccontextmanager
async def two_workers(folder: Path, text: str, port: int) -> AsyncIterator[BusProcess]:
    (folder / "routes.toml").write_text(text)
    bus = BusProcess(folder, [*ESB, "run", "-f", str(folder / "routes.toml"), "--workers", "2"])

    async def is_whole() -> bool:
        status, ready = await bus.ask("/ready")
        return status == 200 and "absent" not in ready

    bus.start()
    try:
        await bus.ready(port)
        await until(is_whole)
        yield bus
    finally:
        assert await asyncio.to_thread(bus.stop, 30) == 0, bus.tail()


async def post(port: int, keys: list[str]) -> None:
    for key in keys:
        async with aiohttp.request("POST", f"http://127.0.0.1:{port}/orders", json={"id": key}) as response:
            assert response.ok


def arrived(books: Peer) -> list[str]:
    return [json.loads(body)["id"] for body in books.arrivals]


async def test_new_workers_keep_the_order_behind_a_topic(tmp_path: Path) -> None:
    books = Peer()
    port = free_port()
    text = CONFIG.replace("PORT", str(port)).replace("PEER", books.address)
    keys = [f"new-{number:04}" for number in range(16)]
    async with books.serving(), two_workers(tmp_path, text.replace("ORDER", 'order_by = "all"'), port) as bus:
        await post(port, keys)
        await until(lambda: len(books.arrivals) == len(keys))
        assert arrived(books) == keys
        assert "W318" not in bus.tail()
