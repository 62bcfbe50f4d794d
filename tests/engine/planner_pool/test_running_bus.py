"""The pool of a real `esb run`: through kills, reloads and a stop."""

import asyncio
import json
import os
import random
import signal
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import aiohttp
import pytest
from support.bus_process import BusProcess, Peer, release_until, typed
from support.pool_program import is_alive
from support.ports import free_port
from support.waiting import delay_fault, pace, until

from esb.engine.planner_pool.processes import FORCE_VARIABLE

pytestmark = pytest.mark.slow

SOAK_KILLS = int(os.environ.get("ESB_SOAK_KILLS", "60"))
LINES = 10
FILES_IN_BATCH = 20
CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
planners = {planners}
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST {erp}/in"
id_header = "Idempotency-Key"
[map.order]
number = 'body.number'
version = '{version}'
total = 'body.lines.map(line, decimal(line) * {version}).sum()'
[route.orders]
from = [{{ http = "POST /orders" }}, {{ file = "in", match = "*.json", settled = "0s", every = "100ms" }}]
do = [{{ read = "json" }}, {{ map = "order" }}, {{ write = "json" }}]
to = ["erp"]
"""


class Shop:
    """Sends numbered orders, singly and as batches of files, and notes which versions of the map may convert each."""

    def __init__(self, bus):
        self.bus = bus
        self.erp = Peer()
        self.port = free_port()
        self.sent = 0
        self.acknowledged = {}
        self.written_version = 0
        self.applied_version = 1
        self.write_next_version()
        self.inbox = bus.table.parent / "in"
        self.inbox.mkdir()

    def write_next_version(self, planners=2):
        self.written_version += 1
        text = CONFIG.format(port=self.port, erp=self.erp.address, version=self.written_version, planners=planners)
        self.bus.table.write_text(text)

    async def reload(self, planners=2):
        """Not by `esb apply`, whose plan of the last 5,000 messages takes long beside the load."""
        self.write_next_version(planners)
        status, plan = await self.bus.ask("/plan?last=1")
        assert status == 200, plan
        status, response = await self.bus.ask("/apply", {"plan": plan["hash"]})
        assert status == 200, response
        self.applied_version = self.written_version

    @asynccontextmanager
    async def sending(self):
        async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:
            senders = [group.create_task(self._send_bursts(session)) for _ in range(2)]
            senders.append(group.create_task(self._send_batches()))
            yield
            for sender in senders:
                sender.cancel()

    async def _send_bursts(self, session):
        while True:
            await asyncio.gather(*(self._send(session) for _ in range(4)))
            await pace(0.05)

    async def _send_batches(self):
        """The source gives the files of one look to the bus together, as a broker's source gives its batch."""
        while True:
            for _ in range(FILES_IN_BATCH):
                self.sent += 1
                file = self.inbox / f"{self.sent}.part"
                file.write_text(json.dumps({"number": self.sent, "lines": ["1"] * LINES}))
                file.rename(file.with_suffix(".json"))
                self.acknowledged[self.sent] = range(self.applied_version, sys.maxsize)
            await until(lambda: not any(self.inbox.glob("*.json")))
            await pace(0.2)

    async def _send(self, session):
        self.sent += 1
        order = {"number": self.sent, "lines": ["1"] * LINES}
        oldest = self.applied_version
        with suppress(aiohttp.ClientError):
            async with session.post(f"http://127.0.0.1:{self.port}/orders", json=order) as response:
                assert response.status in (202, 503)
                if response.status == 202:
                    self.acknowledged[order["number"]] = range(oldest, self.written_version + 1)

    async def uses_planners(self):
        _, status = await self.bus.ask("/status")
        return any("in 2 further processes" in entry["reason"] for entry in status["information"])

    def find_planners(self):
        pid = self.bus.process.pid
        children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return [int(child) for child in children if is_planner(child)]

    async def goes_on(self):
        before = len(self.acknowledged)
        await until(lambda: len(self.acknowledged) > before + FILES_IN_BATCH + 16)

    async def has_delivered_all(self):
        return self.acknowledged.keys() <= {json.loads(body)["number"] for body in self.erp.arrivals}

    async def check_deliveries(self):
        await release_until(self.bus, self.has_delivered_all)
        assert all(len(set(repeats)) == 1 for repeats in self.erp.bodies.values())
        orders = [json.loads(repeats[0]) for repeats in self.erp.bodies.values()]
        assert len({order["number"] for order in orders}) == len(orders)
        for order in orders:
            assert order["total"] == LINES * order["version"]
            assert order["version"] in self.acknowledged.get(order["number"], [order["version"]])
        assert await self.bus.balanced()
        assert "Traceback" not in self.bus.log.read_text()


def is_planner(pid):
    with suppress(OSError):
        return b"planner_pool" in Path(f"/proc/{pid}/cmdline").read_bytes()


def send_signal(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


async def begin_reload(shop, chance):
    """Returns the task of a reload that has just switched, while the planners change their configuration."""
    logged = shop.bus.log.stat().st_size
    reload = asyncio.create_task(shop.reload())
    await until(lambda: reload.done() or b" is running\n" in shop.bus.log.read_bytes()[logged:])
    await delay_fault(chance.choice([0, 0.02, 0.2]) * chance.random())
    return reload


async def kill_planners_in_reload(shop, chance):
    victims = shop.find_planners()[: chance.randint(1, 2)]
    reload = await begin_reload(shop, chance)
    send_signal(victims, signal.SIGKILL)
    await reload
    await shop.goes_on()


async def kill_bus_in_reload(shop, chance):
    reload = await begin_reload(shop, chance)
    planners = shop.find_planners()
    assert planners
    send_signal(planners[:1], signal.SIGSTOP)
    shop.bus.kill()
    await asyncio.gather(reload, return_exceptions=True)
    await until(lambda: not any(map(is_alive, planners)))
    shop.bus.start()
    await shop.bus.ready(shop.port)


@pytest.mark.timeout(3000)
@pytest.mark.parametrize("kills", [2, pytest.param(SOAK_KILLS, marks=pytest.mark.soak)])
async def test_kills_of_the_bus_and_its_planners_during_reloads_lose_and_change_nothing(tmp_path, kills):
    shop = Shop(BusProcess(tmp_path, env={FORCE_VARIABLE: "2"}))
    chance = random.Random(kills)
    async with shop.erp.serving(), shop.bus.running(shop.port):
        async with shop.sending():
            for kill in [kill_planners_in_reload, kill_bus_in_reload] * (kills // 2):
                await until(shop.uses_planners)
                await shop.goes_on()
                await kill(shop, chance)
        await shop.check_deliveries()


async def test_planners_show_in_the_status_follow_a_reload_and_end_quietly_with_a_signal_to_all(tmp_path):
    shop = Shop(BusProcess(tmp_path, env={FORCE_VARIABLE: "2"}))
    async with shop.erp.serving():
        async with shop.bus.running(shop.port):
            assert not shop.find_planners()
            async with shop.sending():
                await until(shop.uses_planners)
                code, status = await typed(tmp_path, "status", "--all")
                assert code == 0, status
                assert "note: The bus uses planners" in status
                await shop.reload(planners=1)
                await until(lambda: len(shop.find_planners()) == 1)
                planners = shop.find_planners()
                send_signal(planners, signal.SIGTERM)
                assert await asyncio.to_thread(shop.bus.stop) == 0
        assert not any(map(is_alive, planners))
        assert "fewer planners" not in shop.bus.log.read_text()
        async with shop.bus.running(shop.port):
            await shop.check_deliveries()
