"""A bus that sends batches and is killed again and again."""

import asyncio
import json
import random
from functools import partial
from pathlib import Path
from uuid import uuid4

import aiohttp
from support.bus_process import ESB, BusProcess, Peer
from support.faulty_bus import drained
from support.ports import free_port
from support.waiting import delay_fault, pace, until

CONFIG = """
esb = 2
[bus]
homes = false
name = "{name}"
http = "127.0.0.1:{http}"
[defaults]
owner = "tests@example.org"
[retry.patient]
transient = {{ first = "50ms", factor = 2, cap = "400ms" }}
[target.erp]
http = "POST {erp}/in"
id_header = "Idempotency-Key"
batch = {{ count = 20, wait = "50ms" }}
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}]
once = "{{body.id}}"
to = ["erp"]
"""


class Senders:
    """Several who send each message until it is acknowledged."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.over = False
        self.sent: set[str] = set()

    async def run(self) -> None:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=10)) as session:
            await asyncio.gather(*(self._send(session, number) for number in range(16)))

    async def _send(self, session: aiohttp.ClientSession, sender: int) -> None:
        count = 0
        while not self.over:
            count += 1
            name = f"{sender}-{count}"
            while not await self._post(session, name):
                await pace(0.2)
            self.sent.add(name)
            await pace(0.05)

    async def _post(self, session: aiohttp.ClientSession, name: str) -> bool:
        try:
            async with session.post(f"http://127.0.0.1:{self.port}/orders", json={"id": name}) as answer:
                return answer.status < 300
        except aiohttp.ClientError, OSError, TimeoutError:
            return False


async def has_delivered(running_bus: BusProcess, acknowledged: int) -> bool:
    """Three deaths that find the same batch under way would park it (R15)."""
    return (await running_bus.ask("/status"))[1]["targets"][0]["delivered"] >= acknowledged


async def kill(running_bus: BusProcess, erp: Peer, *, before_an_answer: bool) -> None:
    if before_an_answer:
        erp.withholds, erp.unanswered = True, 0
        await until(lambda: erp.unanswered)
    running_bus.kill()
    erp.withholds = False


async def killed_again_and_again(folder: Path, broker: str, kills: int = 8) -> tuple[Peer, set[str]]:
    """The target and the acknowledged messages after so many kills under load."""
    erp, port = Peer(0.1, 1), free_port()
    name = f"b{uuid4().hex[:8]}"
    (folder / "routes.toml").write_text(CONFIG.format(name=name, http=port, erp=erp.address))
    command = [*ESB, "run", "-f", str(folder / "routes.toml"), "--broker", broker]
    running_bus, senders, chance = BusProcess(folder, command), Senders(port), random.Random(5)
    async with erp.serving():
        sending = asyncio.ensure_future(senders.run())
        for number in range(kills):
            async with running_bus.running(port):
                await until(partial(has_delivered, running_bus, len(senders.sent) + 20), pause=0.1)
                await delay_fault(chance.uniform(0.1, 0.6))
                await kill(running_bus, erp, before_an_answer=number % 4 == 0)
        async with running_bus.running(port):
            senders.over, erp.failing = True, 0.0
            await sending
            await drained(running_bus)
            assert await running_bus.balanced()
    return erp, senders.sent


def seen_once(erp: Peer, sent: set[str]) -> None:
    """By a target that goes by the ids of batches."""
    assert all(len(set(bodies)) == 1 for bodies in erp.bodies.values()), "one id, one batch"
    arrived = [item["id"] for bodies in erp.bodies.values() for item in json.loads(bodies[0])]
    assert set(arrived) == sent
    assert len(arrived) == len(set(arrived)), "a message has come in two batches"
    assert max(erp.taken.values()) > 1, "no batch was repeated: the run has shown nothing"
    assert len(erp.bodies) < len(arrived) / 2, "they came one by one"
