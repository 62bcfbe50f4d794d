"""A store with many kept messages, as the route of `from_queue` leaves it.

    python benchmarks/peers/full_store.py ROUTES COUNT

The bus of that file runs with its own ingress, lanes and store. Only the broker is replaced: the source makes small
orders, and the targets confirm at once."""

import asyncio
import hashlib
import logging
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path

import uvloop
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.incoming import to_incoming
from esb_plugins.adapters.amqp.properties import Properties
from msgspec.structs import replace

from esb import Accept, Accepted, Delivery, Incoming, Receipt
from esb.config.loader import load
from esb.config.model import Config
from esb.engine.bus import open_bus
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.sqlite import migrations
from esb.plugin.registry import load_plugins

BATCH = 500
ORDER = (
    '<Order id="{}"><Country>{}</Country><Total>{}</Total><Customer><Name>A</Name></Customer>'
    "<Lines><Line><Sku>A</Sku><Qty>1</Qty><Price>1</Price></Line></Lines></Order>"
)


def copy_full_store(table: Path, count: int, cache: Path) -> None:
    """Puts a store with so many messages beside the table, and returns when the copy is on disk. The original is made
    once for each format of the store, and stays in `cache`."""
    schema = hashlib.sha256(Path(migrations.__file__).with_name("schema.sql").read_bytes()).hexdigest()[:8]
    original = cache / f"store-{migrations.schema_version()}-{schema}-{count}"
    if not original.exists():
        print(f"filling a store with {count:,} messages", file=sys.stderr, flush=True)
        unfinished = original.with_suffix(".part")
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir(parents=True)
        subprocess.run([sys.executable, __file__, shutil.copy(table, unfinished), str(count)], check=True)
        unfinished.rename(original)
    shutil.copytree(original / "var", table.parent / "var")
    os.sync()


def old_order(number: int) -> Incoming:
    body = ORDER.format(f"old-{number}", "DE" if number % 5 < 3 else "FR", 100 if number % 10 else 12_000).encode()
    properties = Properties(content_type="application/xml", message_id=f"old-{number}", delivery_mode=2)
    return to_incoming("orders", ReceivedMessage(number, False, "", "orders", properties, body))


class Orders:
    """A source of so many orders. It ends the process when one is not accepted."""

    def __init__(self, count: int) -> None:
        self.are_stored = asyncio.Event()
        self._count = count

    async def run(self, accept: Accept) -> None:
        for first in range(0, self._count, BATCH):
            for result in await accept.many(list(map(old_order, range(first, min(first + BATCH, self._count))))):
                if not isinstance(result, Accepted):
                    raise SystemExit(f"the store cannot be filled: {result}")
        self.are_stored.set()
        await asyncio.Event().wait()


class Confirming:
    """A target that records its request as the target `amqp` does."""

    async def deliver(self, delivery: Delivery) -> Receipt:
        where = f'exchange "" routing key "{delivery.values["routing_key"]}"'
        delivery.exchange.request(f"amqp://127.0.0.1/ {where}", {"content_type": delivery.media_type, "esb-hops": "1"})
        return Receipt(note=f"confirmed by {where}")

    async def deliver_pipelined(self, deliveries: Mapping[int, Delivery], results: dict[int, Receipt]) -> None:
        results.update({key: await self.deliver(delivery) for key, delivery in deliveries.items()})


def without_broker(config: Config, orders: Orders) -> Config:
    route = config.routes["orders"]
    [source] = route.sources
    source = replace(source, component=replace(source.component, open=lambda *_: nullcontext(orders), lag=None))
    targets = {
        name: replace(spec, component=replace(spec.component, open=lambda *_: nullcontext(Confirming()), probe=None))
        for name, spec in config.targets.items()
    }
    return replace(config, routes={"orders": replace(route, sources=(source,))}, targets=targets)


async def fill(table: Path, count: int) -> None:
    registry, orders = load_plugins(), Orders(count)
    async with open_bus(without_broker(load(table, registry), orders), registry, durable=False) as bus:
        await orders.are_stored.wait()
        while bus.store.backlog.count_waiting() or not all(lane.is_idle for lane in bus.outbound.lanes.values()):
            await asyncio.sleep(0.05)
        if not (await bus.store.query(check_accounting_now)).balanced:
            raise SystemExit("the accounting of the filled store does not balance")


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # large batches hold the event loop
    uvloop.run(fill(Path(sys.argv[1]).resolve(), int(sys.argv[2])))
