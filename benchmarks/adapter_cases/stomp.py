"""`stomp` against stompman, with Artemis. Sends are persistent and wait for their receipts. The source has a real
bus; the library's side commits each group of messages to SQLite before it acknowledges them. A run has four times
`count` messages."""

import asyncio
import sqlite3
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import stompman
from esb_plugins.adapters.stomp import TARGET
from support.amqp_bus import running
from support.plugin_context import FakeServices, make_context, options_of
from support.servers.artemis import PASSWORD, USER, Artemis, running_artemis
from support.waiting import until

from esb import Delivery

BODY, CONCURRENCY = b'{"order":"A-1","note":"%b"}' % (b"x" * 200), 32
CONFIG = """[secrets]
mq = "file:password"
[route.in]
from = {{ stomp = "{url}", user = "{user}", password = "secret:mq", queue = "esb" }}
to = ["sink"]
[target.sink]
memory = "sink"
paused = "only the way in is measured"
"""


async def send_rate(count: int, send: Callable[[int], Awaitable[object]]) -> float:
    async def worker() -> None:
        for number in numbers:
            await send(number)

    numbers, begun = iter(range(count)), time.perf_counter()
    await asyncio.gather(*(worker() for _ in range(CONCURRENCY)))
    return count / (time.perf_counter() - begun)


async def send(server: Artemis, queue: str, count: int) -> float:
    options = options_of(TARGET, url=server.url, user=USER, password="secret:mq", queue=queue)
    async with TARGET.open(options, make_context(FakeServices(secrets={"mq": PASSWORD}))) as target:
        return await send_rate(
            count, lambda n: target.deliver(Delivery(id=f"d{n}", message_id="m", route="r", target="t", content=BODY))
        )


async def bare_send(client: stompman.Client, count: int) -> float:
    def headers(name: str) -> dict[str, str]:
        ids = {"_AMQ_DUPL_ID": name, "esb-delivery-id": name, "esb-hops": "1"}
        return {"persistent": "true", "destination-type": "ANYCAST", **ids}

    return await send_rate(count, lambda n: client.send(BODY, "bare", headers=headers(f"d{n}"), receipt_timeout=60))


async def receive(server: Artemis, folder: Path, count: int) -> float:
    (folder / "password").write_text(PASSWORD)
    (folder / "password").chmod(0o600)
    async with running(folder, CONFIG.format(url=server.url, user=USER)):
        begun = time.perf_counter()
        with closing(sqlite3.connect(next((folder / "var").glob("*.db")))) as database:
            await until(lambda: database.execute("SELECT count(*) FROM message").fetchone()[0] >= count, pause=0.01)
        return count / (time.perf_counter() - begun)


async def bare_receive(client: stompman.Client, folder: Path, count: int) -> float:
    def commit(batch: list[Any]) -> None:
        with database:
            database.executemany("INSERT INTO message VALUES (?, ?)", [(m.headers["ack"], m.body) for m in batch])

    arrived: asyncio.Queue[Any] = asyncio.Queue()
    headers = {"subscription-type": "ANYCAST", "consumer-window-size": "1000000"}
    with closing(sqlite3.connect(folder / "bare.db", check_same_thread=False)) as database:
        database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE message (id, body)")
        begun, stored = time.perf_counter(), 0
        subscription = await client.subscribe_with_manual_ack("bare", arrived.put, headers=headers)
        while stored < count:
            batch = [await arrived.get(), *(arrived.get_nowait() for _ in range(arrived.qsize()))]
            await asyncio.to_thread(commit, batch)
            for message in batch:
                await message.ack()
            stored += len(batch)
        seconds = time.perf_counter() - begun
    await subscription.unsubscribe()
    return count / seconds


async def measure(count: int) -> dict[str, tuple[float, float]]:
    count *= 4
    with tempfile.TemporaryDirectory() as name, running_artemis(Path(name)) as server:
        await send(server, "warm", count // 2)  # the broker's first messages are slower
        login = stompman.ConnectionParameters("127.0.0.1", server.port, USER, PASSWORD)
        async with stompman.Client([login], heartbeat=stompman.Heartbeat(30_000, 30_000)) as client:
            sent = await send(server, "esb", count), await bare_send(client, count)
            received = await receive(server, Path(name), count), await bare_receive(client, Path(name), count)
    return {"send, 32 at a time": sent, "in, stored, acknowledged": received}
