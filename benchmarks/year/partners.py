"""The systems around the bus. The bus reaches each through a proxy, which an outage cuts."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import aio_pika
import asyncpg
from aiohttp import web
from support.fault_proxy import Proxy
from support.ports import free_port
from support.servers.databases import PASSWORD, postgresql_server
from support.servers.rabbit import rabbit
from support.servers.sshd import Sshd, running_sshd

LOOKUPS = 6
LOOKUP_ROWS = 50
QUEUES = 3
OUTBOXES = 2
SFTP_FOLDERS = 2

SCHEMA = f"""
CREATE TABLE product AS SELECT 'A-' || n AS sku, 'Article ' || n AS name, 1000 AS price
FROM generate_series(1, {LOOKUP_ROWS}) n;
CREATE TABLE booking (id text PRIMARY KEY, sku text);
""" + "".join(f"CREATE TABLE outbox_{n} (id serial PRIMARY KEY, body text);" for n in range(OUTBOXES))


class Api:
    """The HTTP partners. They refuse the messages in `refused`, and remember the token of the last request."""

    def __init__(self, received: Counter[str]) -> None:
        self.port = free_port()
        self.refused: set[str] = set()
        self.last_token = ""
        self.reports = 0
        self._received = received

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        body = json.loads(await request.read())
        self.last_token = request.headers.get("X-Token", "")
        if request.path == "/reports":
            self.reports += 1
        elif body["id"] in self.refused:
            return web.Response(status=422, text="unknown customer")
        else:
            self._received[body["id"]] += 1
        return web.Response(text="taken")

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[None]:
        runner = web.ServerRunner(web.Server(self._handle, access_log=None), shutdown_timeout=0.2)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", self.port).start()
        try:
            yield
        finally:
            await runner.cleanup()


class Partners:
    """`received` counts the arrivals of each message at all partners."""

    def __init__(
        self, database: asyncpg.Pool, channel: aio_pika.abc.AbstractChannel, broker_port: int, sshd: Sshd
    ) -> None:
        self.database = database
        self.channel = channel
        self.broker_port = broker_port
        self.sshd = sshd
        self.received: Counter[str] = Counter()
        self.api = Api(self.received)
        self.proxies: dict[str, Proxy] = {}
        self.uploads = sshd.folder("uploads")
        self.downloads = [sshd.folder(f"lists_{n}") for n in range(SFTP_FOLDERS)]

    async def declare_queues(self) -> None:
        for n in range(QUEUES):
            await self.channel.declare_queue(f"bookings_{n}", durable=True)
        events = await self.channel.declare_queue("events", durable=True)
        await events.consume(self._take_event, no_ack=True)

    async def _take_event(self, message: aio_pika.abc.AbstractIncomingMessage) -> None:
        self.received[json.loads(message.body)["id"]] += 1

    async def collect(self) -> None:
        """Takes the rows and files that the bus has written."""
        self.received.update(row["id"] for row in await self.database.fetch("DELETE FROM booking RETURNING id"))
        await asyncio.to_thread(self._collect_files)

    def _collect_files(self) -> None:
        for file in self.uploads.glob("[!.]*.json"):
            self.received[json.loads(file.read_bytes())["id"]] += 1
            file.unlink()


@asynccontextmanager
async def open_partners(folder: Path) -> AsyncIterator[Partners]:
    async with AsyncExitStack() as stack:
        postgresql = stack.enter_context(postgresql_server())
        postgresql.run(SCHEMA)
        sshd = stack.enter_context(running_sshd())
        broker = stack.enter_context(rabbit(folder))
        pool = asyncpg.create_pool(postgresql.url, password=PASSWORD, min_size=1, max_size=2)
        database = await stack.enter_async_context(pool)
        connection = await stack.enter_async_context(await aio_pika.connect(broker.url, heartbeat=600))
        partners = Partners(database, await connection.channel(), broker.port, sshd)
        await partners.declare_queues()
        await stack.enter_async_context(partners.api.serving())
        ports = {"http": partners.api.port, "sql": postgresql.port, "amqp": broker.port, "sftp": sshd.port}
        for name, port in ports.items():
            proxy = Proxy(port)
            proxy.port = free_port()
            partners.proxies[name] = await stack.enter_async_context(proxy.serving())
        yield partners
