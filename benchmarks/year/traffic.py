"""The senders, and the account of their messages. Each message has an id, and must reach exactly one partner."""

import asyncio
import json
import random
from itertools import count, cycle

import aio_pika

from benchmarks.year.partners import LOOKUP_ROWS, OUTBOXES, QUEUES
from benchmarks.year.project import CUSTOMERS, DEPOTS, ORDER_ROUTES
from benchmarks.year.site import Failure, Site, wait_until

OTHER_PATHS = ("events", "uploads", "stock", "shipments", "forwarded", "sales")
LIST_ROWS = 3
CALLERS = 7


class Traffic:
    def __init__(self, site: Site) -> None:
        self.sent = 0
        self.arrived = 0
        self.repeated = 0
        self._site = site
        self._awaited: set[str] = set()
        self._nodes = cycle(site.nodes)
        self._list_numbers = count()
        self._random = random.Random(0)

    def new_order(self) -> dict[str, str]:
        """The values are random. In a fixed cycle a route could get only some of them, and later report a drift."""
        self.sent += 1
        order = {
            "id": f"M{self.sent:08}",
            "sku": f"A-{self._random.randrange(LOOKUP_ROWS) + 1}",
            "customer": f"C{self._random.randrange(CUSTOMERS)}",
            "depot": f"D{self._random.randrange(DEPOTS)}",
            "note": "Please deliver to the gate at the back. " * 10,
        }
        self._awaited.add(order["id"])
        return order

    async def post(self, path: str, body: str, media_type: str = "application/json") -> None:
        """Repeats the request while the bus answers 503, as a sender must."""
        node = next(self._nodes)
        url = f"http://127.0.0.1:{node.project.http_port}/{path}"

        async def is_accepted() -> bool:
            async with node.session.post(url, data=body, headers={"Content-Type": media_type}) as response:
                text = await response.text()
            if response.status not in (202, 503):
                raise Failure(f"POST /{path} got {response.status}: {text}")
            return response.status == 202

        await wait_until(is_accepted, f"the acceptance of POST /{path}")

    async def send_orders(self, number: int) -> None:
        """Sends orders over HTTP, from several callers at once."""
        routes = iter(range(number))

        async def call() -> None:
            for route in routes:
                await self.post(f"orders_{route % ORDER_ROUTES}", json.dumps(self.new_order()))

        await asyncio.gather(*(call() for _ in range(CALLERS)))

    async def send_round(self) -> None:
        """Sends one message to each source."""
        partners = self._site.partners
        await self.send_orders(ORDER_ROUTES)
        for path in OTHER_PATHS:
            await self.post(path, json.dumps(self.new_order()))
        await self.post("invoices", f"<Invoice><Id>{self.new_order()['id']}</Id></Invoice>", "application/xml")
        for n in range(QUEUES):
            message = aio_pika.Message(json.dumps(self.new_order()).encode(), message_id=f"M{self.sent}")
            await partners.channel.default_exchange.publish(message, f"bookings_{n}")
        for n in range(OUTBOXES):
            await partners.database.execute(f"INSERT INTO outbox_{n} (body) VALUES ($1)", json.dumps(self.new_order()))
        for folder in partners.downloads:
            rows = "".join("{id},{sku}\n".format_map(self.new_order()) for _ in range(LIST_ROWS))
            name = f"list-{next(self._list_numbers)}.csv"
            partners.sshd.put(folder / name, f"id,sku\n{rows}".encode())
            partners.sshd.put(folder / f"{name}.ok", b"")

    @property
    def missing(self) -> list[str]:
        return sorted(self._awaited)

    async def wait_for_arrivals(self) -> None:
        await wait_until(self._have_all_arrived, "the arrival of all messages")

    async def _have_all_arrived(self) -> bool:
        partners = self._site.partners
        await partners.collect()
        first_arrivals = self._awaited & partners.received.keys()
        self.arrived += len(first_arrivals)
        self.repeated += partners.received.total() - len(first_arrivals)
        self._awaited -= first_arrivals
        partners.received.clear()
        return not self._awaited
