"""`mqtt` against paho-mqtt, with mosquitto and MQTT 5. The source has a real bus; the library's side commits each group
of messages to SQLite before it acknowledges them. A run has five times `count` messages."""

import asyncio
import queue
import sqlite3
import tempfile
import threading
import time
from contextlib import closing
from itertools import batched
from pathlib import Path
from typing import Any

from esb_plugins.adapters import mqtt
from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from esb import Delivery

BODY, WINDOW, PREFETCH, TIMEOUT_S = b'{"machine":"press-7","celsius":21.5,"note":"%b"}' % (b"x" * 200), 128, 500, 120
CONFIG = """[route.in]
from = {{ mqtt = "{url}", topic = "in/#", client_id = "esb" }}
to = ["sink"]
[target.sink]
memory = "sink"
paused = "only the way in is measured"
"""


def bare_receiver(port: int, folder: Path, count: int) -> float:
    arrived: queue.SimpleQueue[Any] = queue.SimpleQueue()
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, "bare", protocol=paho.MQTTv5, manual_ack=True)
    client.on_message = lambda _, __, message: arrived.put(message)
    session = Properties(PacketTypes.CONNECT)
    session.ReceiveMaximum = PREFETCH
    with closing(sqlite3.connect(folder / "bare.db")) as database:
        database.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE message (topic, body)"
        )
        begun, stored = time.perf_counter(), 0
        client.connect("127.0.0.1", port, clean_start=False, properties=session)
        client.loop_start()
        while stored < count:
            batch = [arrived.get(timeout=TIMEOUT_S), *(arrived.get() for _ in range(arrived.qsize()))]
            with database:
                database.executemany("INSERT INTO message VALUES (?, ?)", [(one.topic, one.payload) for one in batch])
            for message in batch:
                client.ack(message.mid, 1)
            stored += len(batch)
        seconds = time.perf_counter() - begun
    client.disconnect()
    client.loop_stop()
    return count / seconds


def bare_sender(server: Any, count: int) -> float:
    room = threading.Semaphore(WINDOW)
    with server.client() as client:
        client.on_publish = lambda *_: room.release()
        begun = time.perf_counter()
        for number in range(count):
            properties = Properties(PacketTypes.PUBLISH)
            properties.UserProperty = [("message-id", f"d{number}"), ("esb-hops", "1")]
            assert room.acquire(timeout=TIMEOUT_S)
            client.publish("out", BODY, 1, properties=properties)
        assert all(room.acquire(timeout=TIMEOUT_S) for _ in range(WINDOW))
        return count / (time.perf_counter() - begun)


async def send(url: str, count: int) -> float:
    from support.plugin_context import FakeServices, make_context, options_of

    async def worker(numbers: range) -> None:
        for group in batched(numbers, WINDOW // 4, strict=False):
            results: dict[int, object] = {}
            deliveries = {n: Delivery(id=f"d{n}", message_id="m", route="r", target="t", content=BODY) for n in group}
            await target.deliver_pipelined(deliveries, results)
            assert not any(isinstance(result, Exception) for result in results.values())

    options = options_of(mqtt.TARGET, url=url, topic="out")
    async with mqtt.TARGET.open(options, make_context(FakeServices())) as target:
        await worker(range(1))
        begun = time.perf_counter()
        await asyncio.gather(*(worker(range(first, count, 4)) for first in range(4)))
        return count / (time.perf_counter() - begun)


async def receive(url: str, folder: Path, count: int) -> float:
    """Counts from the moment at which the source has connected."""
    from support.amqp_bus import running
    from support.waiting import until

    def stored() -> int:
        return int(database.execute("SELECT count(*) FROM message").fetchone()[0])

    async with running(folder, CONFIG.format(url=url)) as (bus, _):
        await until(lambda: "route.in" in bus.services.healths, pause=0.001)
        begun = time.perf_counter()
        with closing(sqlite3.connect(next((folder / "var").glob("*.db")))) as database:
            await until(lambda: stored() >= count, pause=0.01)
        return count / (time.perf_counter() - begun)


async def measure(count: int) -> dict[str, tuple[float, float]]:
    from support.servers.mosquitto import running_mosquitto

    count *= 5
    with tempfile.TemporaryDirectory() as name, running_mosquitto(Path(name, "broker")) as server:
        for client_id in ("esb", "bare"):
            with server.client(client_id, filters=["in/#"]):
                pass
        server.publish("in/press", *[BODY] * count)
        ours = await receive(server.url, Path(name), count)
        bare = await asyncio.to_thread(bare_receiver, server.port, Path(name), count)
        sent = await send(server.url, count), await asyncio.to_thread(bare_sender, server, count)
    return {"send, pipelined": sent, "in, stored, acknowledged": (ours, bare)}
