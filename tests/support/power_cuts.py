"""A bus on a loop disk that holds every kind of message, with its senders and targets on other disks."""

import asyncio
import base64
import itertools
import json
import os
import random
import signal
import sqlite3
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web
from support.bus_process import BusProcess, Peer, typed
from support.encryption import encrypting
from support.loop_disk import LoopDisk
from support.ports import free_port
from support.waiting import pace, until

from esb.config.durable_write import write_whole
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES

ROWS = 1010
"""Rows of a file: its split stops after two chunks, because the backlog of its target is full."""
LARGE = base64.b64encode(random.Random(0).randbytes(MAX_INLINE_BYTES)).decode()
READ = '{ read = "json" }'
STEPS = {
    "quick": f'{READ}, {{ set = {{ "body.plant" = \'lookup("plants", "HH")\' }} }}',
    "numbered": f'{READ}, {{ enrich = "number", with = "x", into = "body.number" }}',
    "delayed": f'{READ}, {{ delay = "2s" }}',
    "waiting": READ,
    "dead": READ,
    "parked": READ,
    "grouped": f'{READ}, {{ gather = "{{body.group}}", until = {{ count = "2", max_age = "1d" }}, late = "park" }}',
}
CONFIG = """
esb = 2
[bus]
name = "{name}"
http = "127.0.0.1:{port}"
{bus}
[defaults]
owner = "tests@example.org"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
[retry.careful]
unknown = {{ as = "park" }}
transient = {{ first = "50ms", cap = "100ms" }}  # its target never responds, so each delivery is a probe
[target.number]
counter = "invoices"
[route.quarantined]
from = {{ http = "POST /quarantined" }}
do = [{{ read = "json", bad = "quarantine" }}]
to = ["quick"]
[route.polled]
from = {{ sql = "sqlite:///{shop}", table = "orders", growing = "id", every = "200ms" }}
to = ["polled"]
[route.posted]
from = {{ http = "POST /posted" }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["posted"]
[route.dropped]
once_for = "12h"
from = {{ file = "drop", settled = "0s", every = "200ms" }}
do = [{{ read = "csv" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["dropped"]
"""
ROUTE = """
[route.{name}]
from = {{ http = "POST /{name}" }}
do = [{steps}, {{ write = "json" }}]
once = "{{body.id}}"
keys = {{ customer = "{{body.id}}" }}
to = ["{name}"]
"""
TARGET = '[target.{name}]\nhttp = "POST {address}/{name}"\nid_header = "Idempotency-Key"\n'
HELD_BACK = ("waiting", "posted", "dropped")
OPTIONS = {
    "parked": 'retry = "careful"\n',
    "posted": "backlog = { rows = 100 }\n",
    "dropped": "backlog = { rows = 100 }\n",
}


class Targets(Peer):
    """All targets. Until they are `mended`, one refuses each delivery, and one closes the connection."""

    def __init__(self) -> None:
        super().__init__()
        self.mended = False
        self.got: defaultdict[str, list[tuple[str, Any]]] = defaultdict(list)
        """The delivery ID and the message of each arrival, by the id in the message."""

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        body = json.loads(await request.read())
        if request.path == "/dead" and not self.mended:
            return web.Response(status=422)
        if request.path == "/parked" and not self.mended and request.transport is not None:
            request.transport.close()
            return web.Response()
        for message in body if isinstance(body, list) else [body]:
            self.got[str(message["id"])].append((request.headers["Idempotency-Key"], message))
        return web.Response()


class MirroredNode:
    """`acknowledged` has the route and the body of each message that got a 202, by its id."""

    def __init__(self, disk: LoopDisk, command: list[str], name: str = "cuts", bus: str = "") -> None:
        self.disk, self.targets, self.port = disk, Targets(), free_port()
        self.bus = BusProcess(disk.root, command)
        self.bus.log = disk.root.with_name("run.log")
        self.acknowledged: dict[str, tuple[str, dict[str, Any]]] = {}
        self.quarantined: set[str] = set()
        self.statuses: Counter[int] = Counter()
        self._numbers = itertools.count(1)
        self._shop = disk.root.with_name("shop.db")
        self._query("CREATE TABLE orders (id INTEGER PRIMARY KEY)")
        self._write_config(name, bus)

    def _write_config(self, name: str, bus: str) -> None:
        root = self.disk.root
        text = CONFIG.format(name=name, port=self.port, bus=bus, shop=self._shop)
        text += "".join(ROUTE.format(name=route, steps=steps) for route, steps in STEPS.items())
        for target in (*STEPS, "polled", "posted", "dropped"):
            text += TARGET.format(name=target, address=self.targets.address) + OPTIONS.get(target, "")
        self.bus.table.write_text(encrypting(text, root))
        (root / "drop").mkdir()
        (root / "lookups").mkdir()
        (root / "lookups" / "plants.csv").write_text("code,plant\nHH,first\n")
        self.disk.sync()

    def _query(self, sql: str) -> list[Any]:
        with closing(sqlite3.connect(self._shop, timeout=30)) as db, db:
            db.execute("PRAGMA synchronous = OFF")
            return db.execute(sql).fetchall()

    # The machine

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with self.targets.serving():
            try:
                await self.start()
                yield
            finally:
                await self._kill()

    async def start(self) -> None:
        self.bus.start()
        await self.bus.ready(self.port)

    async def _kill(self) -> None:
        self.signal_all(signal.SIGKILL)
        await asyncio.to_thread(self.bus.process.wait)

    def signal_all(self, number: int) -> None:
        assert self.bus.process is not None
        for pid in self._processes():
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def _processes(self) -> list[int]:
        """The bus and its workers. A forked worker is no child of its supervisor, but works in the folder of the disk."""
        assert self.bus.process is not None
        found = [self.bus.process.pid] if self.bus.process.poll() is None else []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "cwd").readlink() == self.disk.root:
                    found.append(int(process.name))
        return found

    async def freeze(self) -> None:
        """Stops all threads, and takes the mirror as it is then."""
        self.signal_all(signal.SIGSTOP)
        await until(lambda: all(state in "TZ" for state in self._states()), "all threads stand still")
        self.disk.mirror()

    def _states(self) -> Iterator[str]:
        for pid in self._processes():
            for thread in Path(f"/proc/{pid}/task").glob("*/stat"):
                with suppress(OSError):
                    yield thread.read_text().rpartition(") ")[2][0]

    async def switch_off(self) -> None:
        """Kills the frozen machine. The mirror takes the place of its disk."""
        await self._kill()
        await asyncio.to_thread(self.disk.switch_to_mirror)

    # The operator

    async def command(self, *words: str) -> str:
        code, output = await typed(self.disk.root, *words)
        assert code == 0, output
        return output

    async def call(self, method: str, path: str, body: Any) -> Any:
        connector = aiohttp.UnixConnector(path=str(self.disk.root / "var" / "admin.sock"))
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.request(method, f"http://esb{path}", json=body) as response,
        ):
            assert response.status == 200, await response.text()
            return await response.json()

    # The senders

    async def post(self, route: str, body: bytes) -> str | None:
        """The ID of an accepted message."""
        with suppress(aiohttp.ClientError, OSError):
            async with (
                aiohttp.ClientSession() as session,
                session.post(f"http://127.0.0.1:{self.port}/{route}", data=body) as response,
            ):
                self.statuses[response.status] += 1
                return (await response.json())["id"] if response.status == 202 else None
        return None

    async def send(self, route: str, **fields: Any) -> str:
        """Sends a new message once. Returns its id."""
        name = f"{route}-{next(self._numbers):06}"
        body = {"id": name, "group": name, **fields}
        if await self.post(route, json.dumps(body).encode()):
            self.acknowledged[name] = (route, body)
        return name

    async def until_acknowledged(self, more: int) -> None:
        """Waits for that many further messages."""
        wanted = self.statuses[202] + more
        await until(lambda: self.statuses[202] >= wanted, "messages are accepted", pause=0.002)

    async def send_files(self) -> None:
        def rows(route: str) -> str:
            return "id\n" + "".join(f"{route}-{number}\n" for number in range(ROWS))

        write_whole(self.disk.root / "drop" / "rows.csv", rows("dropped"))
        assert await self.post("posted", rows("posted").encode())
        for route in ("dropped", "posted"):
            self.acknowledged |= {name: (route, {"id": name}) for name in rows(route).split()[1:]}

    async def send_one_of_each(self, chance: random.Random) -> None:
        async def send_unreadable() -> None:
            if uid := await self.post("quarantined", b"{ %d" % next(self._numbers)):
                self.quarantined.add(uid)

        [(row,)] = self._query("INSERT INTO orders DEFAULT VALUES RETURNING id")
        self.acknowledged[str(row)] = ("polled", {"id": row})
        large = {"text": LARGE} if chance.random() < 0.3 else {}
        await asyncio.gather(*map(self.send, STEPS), self.send("waiting", **large), send_unreadable())

    @asynccontextmanager
    async def under_load(self, chance: random.Random) -> AsyncIterator[None]:
        """Sends until the end of the block, and reads the responses that are under way then."""
        is_over = False

        async def send_all() -> None:
            while not is_over:
                await self.send_one_of_each(chance)
                await pace(0.01)

        sending = asyncio.create_task(send_all())
        try:
            yield
        except BaseException:
            sending.cancel()
            raise
        is_over = True
        await sending

    # The audit

    def missing(self) -> list[str]:
        return [name for name in self.acknowledged if not self.targets.got.get(name)]

    async def deliver_all(self) -> None:
        """Mends the targets, completes the groups, releases what is held, and waits until the bus is empty."""
        self.targets.mended = True
        for target in HELD_BACK:
            await self.command("resume", "target", target)
        for name, (route, _) in list(self.acknowledged.items()):
            if route == "grouped":
                await self.send("grouped", group=name)
        for _ in range(2):  # an attempt may have failed just before the targets were mended
            await until(self._is_empty, "nothing waits", seconds=200, pause=0.3)
            await typed(self.disk.root, "held", "release", "--kind", "parked", "--all")
            await typed(self.disk.root, "held", "release", "--kind", "dead", "--all")
        await until(self._is_empty, "nothing waits", seconds=200, pause=0.3)

    async def _is_empty(self) -> bool:
        _, status = await self.bus.ask("/status")
        return not any(target["waiting"] for target in status["targets"])
