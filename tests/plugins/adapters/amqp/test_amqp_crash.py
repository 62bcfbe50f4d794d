"""From a quorum queue with a delivery limit of 2 to another queue, through kills, alarms and restarts (R2, R9, R13)."""

import asyncio
import random
from collections import defaultdict
from contextlib import nullcontext
from pathlib import Path
from uuid import uuid4

import pytest
from esb_plugins.adapters.amqp.properties import Properties
from support.amqp_bus import channel, publish_with_properties, waiting
from support.bus_process import BusProcess, release_until, typed
from support.servers.rabbit import Rabbit
from support.waiting import delay_fault, until

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[target.out]
amqp = "amqp://127.0.0.1:{port}/"
routing_key = "{queue}.out"
concurrency = 50
timeout = "2s"
backlog = {{ rows = 500 }}
[route.orders]
from = {{ amqp = "amqp://127.0.0.1:{port}/", queue = "{queue}" }}
to = ["out"]
[retry.patient]
transient = {{ first = "50ms", cap = "100ms" }}
"""
FITS, OVERFLOWS = 400, 900
"""Numbers of messages, for the backlog of the target."""


class Run:
    """A bus between two queues. `found` has the delivery ids of what has come out, by body."""

    def __init__(self, broker: Rabbit, folder: Path) -> None:
        self.broker, self.queue, self.bus = broker, f"crash{uuid4().hex[:10]}", BusProcess(folder)
        self.bus.table.write_text(CONFIG.format(port=broker.port, queue=self.queue))
        self.dice = random.Random(5)
        self.sent = 0
        self.found: dict[bytes, set[str]] = defaultdict(set)

    async def fill(self, count: int) -> None:
        """Every second message has no id."""
        async with channel(self.broker) as made:
            limited = {"x-queue-type": "quorum", "x-delivery-limit": 2}
            await made.declare_queue(self.queue, durable=True, arguments=limited)
            await made.declare_queue(f"{self.queue}.out", durable=True)
        numbers = range(self.sent, self.sent + count)
        messages = [(b"%d" % n, Properties(message_id=f"order-{n}" if n % 2 else "")) for n in numbers]
        if messages:
            await publish_with_properties(self.broker, self.queue, messages)
        self.sent += count

    async def command(self, *words: str) -> None:
        code, output = await typed(self.bus.folder, *words)
        assert code == 0, output

    async def start(self) -> None:
        self.bus.start()
        await self.bus.ready()

    async def kill_in_flight(self) -> None:
        await delay_fault(self.dice.uniform(0.02, 0.3))
        self.bus.kill()
        await self.start()

    async def lacks_room(self) -> bool:
        return "room: the backlog of target out is full" in str(await self.bus.ask("/status"))

    async def overflows(self) -> bool:
        """Batches that were admitted together may pass the limit and empty the queue. Then nothing waits for room."""
        is_full = await self.lacks_room()
        if not (is_full or await waiting(self.broker, self.queue)):
            await self.fill(FITS)
        return is_full

    async def restart_while_full(self) -> None:
        """Four ends of the connection, of which three would delete a window."""
        for end in self.dice.sample(["stop", "stop", "kill", "pause"], 4):
            await until(self.lacks_room, seconds=60, pause=0.2)
            if end == "pause":
                await self.command("pause", "route", "orders", "--reason", "test")
                await self.command("resume", "route", "orders")
                continue
            if end == "stop":
                assert await asyncio.to_thread(self.bus.stop) == 0
            else:
                self.bus.kill()
            await self.start()

    async def has_all(self) -> bool:
        async with channel(self.broker) as made:
            queue, ready = await made.get_queue(f"{self.queue}.out"), await waiting(self.broker, f"{self.queue}.out")
            async with queue.iterator(no_ack=False) as messages:
                for _ in range(ready):
                    message = await anext(messages)
                    self.found[message.body].add(message.message_id)
                    await message.ack()
        return len(self.found) == self.sent and not await waiting(self.broker, self.queue)


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    "alarms", [["memory"], pytest.param(["memory", "disk", ""] * 8, marks=pytest.mark.soak)], ids=["short", "long"]
)
async def test_kills_alarms_and_restarts_of_a_full_bus_lose_nothing_and_keep_the_ids(
    broker: Rabbit, tmp_path: Path, alarms: list[str]
) -> None:
    """No message meets more than two kills under way: a third one would reach the limit, whatever esb does."""
    run = Run(broker, tmp_path)
    await run.fill(0)
    async with run.bus.running():
        for alarm in alarms:
            await run.command("pause", "target", "out", "--reason", "test")
            await run.fill(OVERFLOWS)
            await until(run.overflows, seconds=60, pause=0.2)
            with broker.alarm(alarm) if alarm else nullcontext():
                if alarm:
                    await run.command("resume", "target", "out")
                await run.restart_while_full()
            if not alarm:
                await run.command("resume", "target", "out")
            await run.kill_in_flight()
            await release_until(run.bus, run.has_all, pause=0.2)
            assert run.bus.stop() == 0
            await run.fill(FITS)
            await run.start()
            await run.kill_in_flight()
            await run.kill_in_flight()
            await release_until(run.bus, run.has_all, pause=0.2)
        assert await run.bus.balanced()
        assert run.bus.stop() == 0
    assert set(run.found) == {b"%d" % number for number in range(run.sent)}
    assert {body for body, ids in run.found.items() if len(ids) > 1} == set(), "a repeat has the id of the first"
