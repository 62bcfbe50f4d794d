"""A connection is paused while its targets work."""

import asyncio
from pathlib import Path

from support.http_peer import answer, peer
from support.ports import free_port
from support.shared_login import running, send
from support.waiting import connect_when_open, until

UNSTORED = """
bus.http = "127.0.0.1:PORT"
connection.erp.http = "http://ADDRESS"
target.find = { connection = "erp", http = "GET /find" }
[route.orders]
from = { http = "GET /orders", reply = { from = "find" }, keep = "undelivered" }
to = ["find"]
"""
MAIL = """
connection.erp = { smtp = "smtp://ADDRESS", pool_size = 1 }
target.a = { connection = "erp", from = "esb@example.org", to = "a@example.org", subject = "a" }
target.b = { connection = "erp", from = "esb@example.org", to = "b@example.org", subject = "b" }
route.orders = { from = { memory = "orders" }, to = ["a", "b"] }
"""


def write_config(folder: Path, text: str, port: int) -> Path:
    file = folder / "routes.toml"
    file.write_text('esb = 2\ndefaults.owner = "it"\nbus.drain = "10ms"' + text.replace("ADDRESS", f"127.0.0.1:{port}"))
    return file


async def test_a_pause_during_an_unstored_request_ends_with_the_resume(tmp_path: Path) -> None:
    is_paused = asyncio.Event()
    port = free_port()
    config = UNSTORED.replace("PORT", str(port))

    async def answer_late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await is_paused.wait()
        writer.write(answer(body="{}", content_type="application/json"))

    async with peer(answer_late) as server, running(write_config(tmp_path, config, server.port)) as bus:
        await until(lambda: bus.inbound.sources[0].is_local and not bus.inbound.sources[0].is_opening)
        reader, writer = await connect_when_open(port)
        writer.write(b"GET /orders HTTP/1.0\r\n\r\n")
        await until(lambda: server.seen)
        await bus.pauses.pause("connection", "erp", "weekend")
        is_paused.set()
        assert b" 200 " in await reader.read()
        writer.close()
        await bus.pauses.resume("connection", "erp")
        await until(lambda: bus.outbound.lanes["find"].is_connected, "the open target")


async def test_a_pause_ends_the_wait_for_the_pool(tmp_path: Path) -> None:
    async with peer() as silent, running(write_config(tmp_path, MAIL, silent.port)) as bus:
        figures = bus.services.pools.figures
        await send(bus, "orders")
        await until(lambda: silent.connections and figures()[0].waiting)
        await bus.pauses.pause("connection", "erp", "weekend")
        await until(lambda: len(figures()[0].uses) == 1, "the close of the waiting target")
        assert not silent.gone.is_set()
        await bus.pauses.resume("connection", "erp")
        await until(lambda: figures()[0].waiting, "the next wait")
