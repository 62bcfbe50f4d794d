"""The example of the README, with TLS, under kills of esb and of its broker: each order has one key at the API and one row in the
file, with and without a `message_id` (R2)."""

import asyncio
import csv
import json
import re
from collections import Counter
from pathlib import Path
from uuid import uuid4

import pytest
from esb_plugins.adapters.amqp.properties import Properties
from support.amqp_bus import channel, publish_with_properties, waiting
from support.bus_process import ESB, BusProcess, Peer, release_until, typed
from support.jobs.samples import replace_present

README = Path(__file__).parents[2] / "README.md"
ORDER = "<Order><Id>{}</Id><Country>{}</Country><Total>12.50</Total></Order>"


class Shop:
    """Publishes numbered orders for the example, and reads what has arrived."""

    def __init__(self, guarded, folder, *, has_ids, workers):
        self.guarded = guarded
        self.broker = guarded.node
        self.has_ids = has_ids
        self.queue = f"orders{uuid4().hex[:10]}"
        self.api = Peer()
        self.bus = BusProcess(folder, [*ESB, "run", "--workers", str(workers)], env={"MQ_PASSWORD": "guest"})
        self.published = []

    async def set_up(self, queue_type):
        text = re.search(r"```toml\n(.*?)```", README.read_text(), re.DOTALL)[1]
        text = self.guarded.in_place_of("amqps://mq.example.org", text, self.bus.folder)
        text = replace_present(text, "https://erp.example.org", self.api.address)
        text = replace_present(text, 'queue = "orders"', f'queue = "{self.queue}"')
        self.bus.table.write_text(text)
        async with channel(self.broker) as made:
            await made.declare_queue(self.queue, durable=True, arguments={"x-queue-type": queue_type})

    async def publish(self, count):
        messages = []
        for number in range(len(self.published), len(self.published) + count):
            name = f"A{number}"
            body = ORDER.format(name, "DE" if number % 2 else "AT").encode()
            messages.append((body, Properties(delivery_mode=2, message_id=name if self.has_ids else "")))
            self.published.append(name)
        await publish_with_properties(self.broker, self.queue, messages)

    def keys_by_order(self):
        return Counter(json.loads(bodies[0])["id"] for bodies in self.api.bodies.values())

    def rows_by_order(self):
        file = self.bus.folder / "out" / "export.csv"
        return Counter(row["id"] for row in csv.DictReader(file.read_text().splitlines() if file.exists() else []))

    async def has_all(self):
        if len(self.keys_by_order() + self.rows_by_order()) < len(self.published):
            return False
        books = (await self.bus.ask("/account"))[1]["books"]
        return not any(book["left"] for book in books) and not await waiting(self.broker, self.queue)

    async def command(self, *words):
        await typed(self.bus.folder, *words)

    async def kill_at_work(self, victim, count):
        """The kill comes when the API has the first of many new orders."""
        known = len(self.api.bodies)

        async def has_begun():
            return len(self.api.bodies) > known

        await self.command("pause", "route", "orders", "--reason", "test")
        await self.publish(count)
        resuming = asyncio.ensure_future(self.command("resume", "route", "orders"))
        await release_until(self.bus, has_begun, pause=0.002)
        (self.broker if victim == "broker" else self.bus).kill()
        await resuming
        if victim == "broker":
            await asyncio.to_thread(self.broker.start)
        else:
            self.bus.start()
            await self.bus.ready()
        await release_until(self.bus, self.has_all, pause=0.2)
        print(f"{victim} killed:", *re.findall(r"esb_duplicates_total{.*", (await self.bus.ask("/metrics"))[1]))

    async def count_held(self):
        return sum(group["count"] for group in (await self.bus.ask("/held/quarantine"))[1]["groups"])


FEW = (["esb"], 400)
MANY = (["esb", "esb", "broker", "esb", "esb"], 960)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("has_ids", [False, True], ids=["without_ids", "with_ids"])
@pytest.mark.parametrize(
    ("queue_type", "workers", "victims", "orders"),
    [
        pytest.param("classic", 1, *FEW, id="short"),
        pytest.param("quorum", 2, *FEW, id="short_with_workers"),
        pytest.param("classic", 1, *MANY, id="classic", marks=pytest.mark.soak),
        pytest.param("quorum", 1, *MANY, id="quorum", marks=pytest.mark.soak),
        pytest.param("quorum", 2, *MANY, id="workers", marks=pytest.mark.soak),
    ],
)
async def test_each_order_has_one_key_at_the_api_and_one_row_in_the_file(
    broker, guarded, tmp_path, has_ids, queue_type, workers, victims, orders
):
    shop = Shop(guarded, tmp_path, has_ids=has_ids, workers=workers)
    await shop.set_up(queue_type)
    async with shop.api.serving(), shop.bus.running():
        for victim in victims:
            await shop.kill_at_work(victim, orders)
        held = await shop.count_held()
        assert await shop.bus.balanced()
        assert await asyncio.to_thread(shop.bus.stop) == 0
    print(f"{len(shop.published)} orders, {len(shop.api.arrivals)} requests, {held} held")
    assert shop.keys_by_order() == Counter(shop.published[1::2])
    assert shop.rows_by_order() == Counter(shop.published[::2])
    assert not (has_ids and held)
