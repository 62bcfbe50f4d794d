"""The amqp adapter from queue to queue against a bare aio-pika loop, as a ratio within one run.

python benchmarks/amqp.py [--count 20000] [--runs 5] [--flight 100]

Both take from a full queue and publish each message by itself to another one, persistent, mandatory and confirmed, with
the same prefetch and as many publishes in flight; both acknowledge what they have taken. Between the two the bus puts
every message and its outcome on disk, the bare loop nothing. A third program runs the bare loop on the adapter's
client, which compares the two clients alone. Each run is a process of its own, with the event loop and settings of `esb
run`. It starts its own RabbitMQ (Debian's package)."""

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aio_pika
import uvloop
from aio_pika.abc import AbstractIncomingMessage
from esb_plugins.adapters.amqp.client import Client, Login, ReceivedMessage, publish_frame
from esb_plugins.adapters.amqp.properties import encode_content_header, encode_short_string
from pamqp import commands

from esb.admin.monitoring.metrics import Metrics
from esb.cli.run import SWITCH_INTERVAL_S
from esb.config.loader import load
from esb.engine import process_memory
from esb.engine.bus import open_bus
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.plugin.registry import load_plugins

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "tests"))
from support.servers.rabbit import rabbit  # noqa: E402

BODY = b'{"order": 4711, "country": "AT", "lines": [' + b", ".join([b'{"sku": "A-1", "qty": 2}'] * 28) + b"]}"
QUEUES = {"x-queue-type": "quorum"}
SETTLE_S = 1.0
"""Wait before a connection is closed: a busy quorum queue loses acknowledgements that come directly before the
close."""
CONFIG = """
esb = 2
[bus]
name = "bench"
[defaults]
owner = "bench"
retain = {{ body = "2s", journey = "4s" }}
[target.out]
amqp = "{url}"
routing_key = "out"
safe_to_repeat = true
concurrency = {flight}
[route.orders]
from = {{ amqp = "{url}", queue = "in", prefetch = {flight} }}
to = ["out"]
"""


async def fill(url: str, count: int) -> None:
    """`in` has so many messages, `out` none."""
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        for name in ("in", "out"):
            await channel.queue_delete(name)
            await channel.declare_queue(name, durable=True, arguments=QUEUES)

        async def some(numbers: range) -> None:
            for number in numbers:
                message = aio_pika.Message(
                    BODY, message_id=f"id-{number}", content_type="application/json", headers={"x-shop": "plant"},
                    delivery_mode=aio_pika.DeliveryMode.PERSISTENT,
                )  # fmt: skip
                await channel.default_exchange.publish(message, routing_key="in")

        await asyncio.gather(*(some(range(first, count, 200)) for first in range(200)))


async def arrived(url: str) -> tuple[int, int]:
    """What is left in `in`, and what `out` has."""
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        found = [await channel.declare_queue(name, passive=True) for name in ("in", "out")]
        left, there = (int(queue.declaration_result.message_count or 0) for queue in found)
        return left, there


async def bare(url: str, count: int, flight: int) -> float:
    """Seconds for all of them: taken, published, confirmed, acknowledged."""
    done = asyncio.Event()
    taken = 0
    async with await aio_pika.connect(url) as connection:
        incoming = await connection.channel(publisher_confirms=False)
        await incoming.set_qos(prefetch_count=flight)
        outgoing = await connection.channel(on_return_raises=True)

        async def on(message: AbstractIncomingMessage) -> None:
            nonlocal taken
            copy = aio_pika.Message(
                message.body, headers=dict(message.headers), message_id=message.message_id,
                content_type=message.content_type, delivery_mode=aio_pika.DeliveryMode.PERSISTENT,
            )  # fmt: skip
            await outgoing.default_exchange.publish(copy, routing_key="out", mandatory=True)
            await message.ack()
            taken += 1
            if taken == count:
                done.set()

        queue = await incoming.get_queue("in")
        began = time.perf_counter()
        await queue.consume(on)
        await done.wait()
        took = time.perf_counter() - began
        await asyncio.sleep(SETTLE_S)
        return took


async def bare_client(url: str, count: int, flight: int) -> float:
    """The bare loop on the client of the amqp adapter, with one acknowledgement per message as well."""
    parts = urlsplit(url)
    user, password = parts.username or "", parts.password or ""
    login = Login(parts.hostname or "", parts.port or 5672, "/", user, password, heartbeat=60, name="bench")
    incoming, outgoing = Client(), Client()
    await incoming.open(login)
    await outgoing.open(login)
    await outgoing.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
    await incoming.call(commands.Basic.Qos(0, flight, False), commands.Basic.QosOk)
    method = publish_frame(encode_short_string("exchange", ""), encode_short_string("key", "out"))
    done = asyncio.Event()
    confirmed = 0

    def on_message(message: ReceivedMessage) -> None:
        def on_confirm(_: asyncio.Future[None]) -> None:
            nonlocal confirmed
            if (failure := confirms.outcomes[0]) is not None:
                raise failure
            incoming.acknowledge(message.tag)
            confirmed += 1
            if confirmed == count:
                done.set()

        header = encode_content_header(len(message.body), message.properties)
        confirms = outgoing.publish([(method, header, message.body, message.properties.message_id)])
        confirms.complete.add_done_callback(on_confirm)

    incoming.on_message = on_message
    began = time.perf_counter()
    await incoming.call(commands.Basic.Consume(queue="in"), commands.Basic.ConsumeOk)
    await done.wait()
    took = time.perf_counter() - began
    await asyncio.sleep(SETTLE_S)
    await incoming.close()
    await outgoing.close()
    return took


class Counting(Metrics):
    """What `esb run` counts, and an event for the last delivery."""

    def __init__(self, count: int) -> None:
        super().__init__()
        self.left = count
        self.last = asyncio.Event()

    def delivered(self, route: str, target: str, seconds: float, waited: float, /) -> None:
        super().delivered(route, target, seconds, waited)
        self._count(1)

    def delivered_all(self, route: str, target: str, seconds: float, waited: Sequence[float], /) -> None:
        super().delivered_all(route, target, seconds, waited)
        self._count(len(waited))

    def _count(self, count: int) -> None:
        self.left -= count
        if not self.left:
            self.last.set()


async def bus(url: str, count: int, flight: int) -> float:
    """The same through the bus, from the opening of its store until the last outcome is on disk."""
    with tempfile.TemporaryDirectory(dir=HERE) as folder:
        file = Path(folder) / "routes.toml"
        file.write_text(CONFIG.format(url=url.replace("guest:guest@", ""), flight=flight))
        registry, counting = load_plugins(), Counting(count)
        table = load(file, registry)
        began = time.perf_counter()
        async with open_bus(table, registry, counters=counting) as running:
            await counting.last.wait()
            while running.store.backlog.count_waiting() or not all(
                lane.is_idle for lane in running.outbound.lanes.values()
            ):
                await asyncio.sleep(0.001)
            took = time.perf_counter() - began
            if not (await running.store.query(check_accounting_now)).balanced:
                raise SystemExit("the accounting does not balance")
            return took


def one(kind: str, url: str, count: int, flight: int) -> dict[str, Any]:
    """One run in a process of its own, over a full queue."""
    asyncio.run(fill(url, count))
    words = [sys.executable, str(HERE / "amqp.py"), "--kind", kind, "--url", url]
    done = subprocess.run(
        [*words, "--count", str(count), "--flight", str(flight)], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise SystemExit(done.stdout + done.stderr)
    found: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    for _ in range(30):  # a quorum queue counts late
        left, there = asyncio.run(arrived(url))
        if (left, there) == (0, count):
            return found
        time.sleep(0.5)
    raise SystemExit(f"{kind}: {count} were sent, {left} are left, {there} have arrived")


def main(runs: int, count: int, flight: int) -> None:
    with tempfile.TemporaryDirectory() as name, rabbit(Path(name)) as broker:
        found: dict[str, list[dict[str, Any]]] = {"bare": [], "client": [], "bus": []}
        for _ in range(runs):
            for kind, made in found.items():
                made.append(one(kind, broker.url, count, flight))
        ratios = [ours["rate"] / theirs["rate"] for ours, theirs in zip(found["bus"], found["bare"], strict=True)]
        rates = {kind: statistics.median(item["rate"] for item in made) for kind, made in found.items()}
        cpu = {kind: statistics.median(item["cpu"] for item in made) for kind, made in found.items()}
        print(f"bare aio-pika {rates['bare']:,.0f}/s, bus {rates['bus']:,.0f}/s: {statistics.median(ratios):.2f} of it "
              f"({min(ratios):.2f} to {max(ratios):.2f}; bar 0.6)")  # fmt: skip
        print(f"    CPU a message: bare {cpu['bare']:.0f} us, bus {cpu['bus']:.0f} us (start of the process included)")
        ratios = [ours["rate"] / theirs["rate"] for ours, theirs in zip(found["client"], found["bare"], strict=True)]
        print(f"    the bare loop on the adapter's client: {statistics.median(ratios):.1f} times the rate of aio-pika, "
              f"CPU a message {cpu['client']:.0f} us")  # fmt: skip


def part(kind: str, url: str, count: int, flight: int) -> None:
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    process_memory.tune_gc()
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        took = runner.run({"bare": bare, "client": bare_client, "bus": bus}[kind](url, count, flight))
    usage = os.times()
    print(json.dumps({"rate": count / took, "cpu": (usage.user + usage.system) / count * 1e6}))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=20_000)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--flight", type=int, default=100, help="the prefetch, and the publishes in flight")
    parser.add_argument("--kind", choices=["bare", "client", "bus"], help=argparse.SUPPRESS)
    parser.add_argument("--url", help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.kind:
        part(given.kind, given.url, given.count, given.flight)
    else:
        main(given.runs, given.count, given.flight)
