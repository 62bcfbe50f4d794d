"""A node that starts again from the mirror of its disk has lost nothing (docs/tasks/standby.md).

The bus runs on ext4 on a loop device. At a random moment all its threads are stopped, the device is copied without the
page cache, and the bus is killed. Then it starts from the copy.
"""

import asyncio
import json
import random
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

import aiohttp
import pytest
from support.bus_process import ESB
from support.fault_proxy import LingeringProxy
from support.loop_disk import LoopDisk, loop_disk
from support.power_cuts import HELD_BACK, LARGE, ROWS, MirroredNode
from support.servers.rabbit import Rabbit
from support.waiting import delay_fault, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

RUN = [*ESB, "run"]
WORKERS = [*RUN, "--workers", "2"]
WITHOUT_FSYNC_OF_BODIES = """
import sys
from esb.cli import main
from esb.engine.store.sqlite.body_files import BodyWriter

honest = BodyWriter.__init__
BodyWriter.__init__ = lambda self, body, cipher, durable: honest(self, body, cipher, False)
sys.argv = ["esb", "run"]
main()
"""


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[LoopDisk]:
    with loop_disk(tmp_path) as mounted:
        yield mounted


class Run:
    """Cuts the power again and again, then holds all that was acknowledged against what has arrived."""

    def __init__(self, node: MirroredNode, seed: int) -> None:
        self.node = node
        self.chance, self.bodies = random.Random(seed), random.Random(seed)
        self.erased: list[str] = []
        self.interrupted_erasures = 0
        self.plant = "first"

    async def prepare(self, *, has_files: bool = True) -> None:
        node = self.node
        for target in HELD_BACK:
            await node.command("pause", "target", target, "--reason", "held back")
        if has_files:
            await node.send_files()
            await until(self._are_files_half_split, "both splits wait for room", pause=0.2)
        await node.send("waiting", text=LARGE)
        await node.send_one_of_each(self.bodies)
        await until(lambda: node.targets.got.get("1"), "the first row of the database arrives")

    async def _are_files_half_split(self) -> bool:
        waiting = {item["name"]: item["waiting"] for item in (await self.node.bus.ask("/status"))[1]["targets"]}
        return all(0 < waiting[name] < ROWS for name in ("posted", "dropped"))

    async def change_table(self) -> None:
        self.plant = uuid4().hex
        edited = await self.node.command("tables", "edit", "plants.csv", "code=HH", f"plant={self.plant}", "--json")
        pending_write = json.loads(edited.splitlines()[0])
        await self.node.command(
            "tables", "apply", pending_write["draft"]["id"], "--why", f"moved to {self.plant}", "--yes"
        )

    async def cut(self, *, erases: bool = False) -> None:
        node = self.node
        person = await node.send("waiting", text=LARGE) if erases else ""
        async with node.under_load(self.bodies):
            await node.until_acknowledged(self.chance.randint(1, 25))
            erasing = asyncio.create_task(self._erase(person)) if erases else None
            await delay_fault(self.chance.uniform(0.0, 0.1))
            await node.freeze()
            node.signal_all(signal.SIGKILL)
        await node.switch_off()
        is_erased = erasing is None or await erasing
        await node.start()
        if not is_erased:
            self.interrupted_erasures += 1
            assert await self._erase(person)
        await self._check_that_it_goes_on()

    async def _erase(self, person: str) -> bool:
        """Whether the bus has responded."""
        self.node.acknowledged.pop(person, None)
        self.erased.append(person)
        with suppress(aiohttp.ClientError, OSError):
            request = {"subject": f"customer={person}", "links": [], "receipt": uuid4().hex[:12], "reason": "asked"}
            await self.node.call("POST", "/subject/erase", request)
            return True
        return False

    async def _check_that_it_goes_on(self) -> None:
        """There is no pause: a new message gets a number and the newest row of the table, without a command."""
        node = self.node
        quick, numbered = await asyncio.gather(node.send("quick"), node.send("numbered"))
        assert {quick, numbered} <= node.acknowledged.keys(), node.statuses
        await until(lambda: node.targets.got.get(quick) and node.targets.got.get(numbered), "new messages arrive")
        assert node.targets.got[quick][0][1]["plant"] == self.plant

    async def audit(self) -> None:
        node, got = self.node, self.node.targets.got
        for route, body in list(node.acknowledged.values()):
            if route == "quick":
                await node.post(route, json.dumps(body).encode())
        await node.deliver_all()
        assert not node.missing(), "acknowledged messages are lost"
        for name, (_, body) in node.acknowledged.items():
            assert all(body.items() <= message.items() for _, message in got[name]), f"{name} has changed"
        assert not [name for name, arrivals in got.items() if len({key for key, _ in arrivals}) > 1], "two IDs"
        numbers = {(message["number"], name) for name in got for _, message in got[name] if "number" in message}
        assert len(numbers) == len(dict(numbers)) == len({name for _, name in numbers}), "a number is given twice"
        assert len(got["1"]) <= 2, "the position of the SQL source is lost"
        assert not [person for person in self.erased if got.get(person)], "an erased message is delivered"
        listed = await node.command("held", "list", "--kind", "quarantine", "--all", "--limit", "10000", "--json")
        assert not [uid for uid in node.quarantined if uid not in listed], "quarantined messages are lost"
        assert "intact" in await node.command("audit", "verify")
        assert "held back" in await node.command("audit", "export")
        assert await node.bus.balanced()
        print(Counter(route for route, _ in node.acknowledged.values()), self.interrupted_erasures, node.statuses)


async def cut_many_times(run: Run, cuts: int) -> None:
    async with run.node.running():
        await run.prepare()
        for number in range(cuts):
            if number % 20 == 0:
                await run.change_table()
            await run.cut(erases=number % 4 == 1)
        await run.audit()


@pytest.mark.parametrize(
    ("command", "cuts"),
    [
        pytest.param(WORKERS, 3, id="workers"),
        pytest.param(WORKERS, 15, id="workers, 15 cuts", marks=pytest.mark.soak),
        pytest.param(RUN, 15, id="one process, 15 cuts", marks=pytest.mark.soak),
    ],
)
async def test_power_cuts_lose_nothing_and_give_no_number_twice(disk: LoopDisk, command: list[str], cuts: int) -> None:
    await cut_many_times(Run(MirroredNode(disk, command), seed=cuts), cuts)
    if command == WORKERS:
        assert (disk.root / "var/workers/count").read_text() == "2"


@pytest.mark.parametrize("cuts", [1, pytest.param(5, marks=pytest.mark.soak)])
async def test_a_standby_takes_over_while_the_broker_still_has_the_old_connections(
    disk: LoopDisk, broker: Rabbit, cuts: int
) -> None:
    async with LingeringProxy(broker.port).serving() as proxy:
        bus = f'homes = false\nbroker = "amqp://127.0.0.1:{proxy.port}/"'
        run = Run(MirroredNode(disk, WORKERS, f"g{uuid4().hex[:8]}", bus), seed=cuts)
        async with run.node.running():
            await run.prepare(has_files=cuts > 1)
            for _ in range(cuts):
                await run.cut(erases=True)
            assert proxy.lingered >= 2 * cuts
            await run.audit()
    assert (disk.root / "var/workers/id").read_text()


async def test_without_the_fsync_of_bodies_the_audit_finds_a_loss(disk: LoopDisk) -> None:
    run = Run(MirroredNode(disk, [sys.executable, "-c", WITHOUT_FSYNC_OF_BODIES]), seed=1)
    async with run.node.running():
        await run.prepare(has_files=False)
        await run.cut()
        with pytest.raises(AssertionError, match="acknowledged messages are lost"):
            await run.audit()
    assert all("text" in run.node.acknowledged[name][1] for name in run.node.missing())


async def test_a_device_that_fails_gives_no_202_for_a_message_that_the_mirror_lacks(disk: LoopDisk) -> None:
    run = Run(node := MirroredNode(disk, RUN), seed=2)
    async with node.running():
        await run.prepare(has_files=False)
        async with node.under_load(run.bodies):
            await node.until_acknowledged(20)
            await node.freeze()
            disk.fail()
            node.signal_all(signal.SIGCONT)
            await until(lambda: node.statuses[503] >= 30 or node.bus.process.poll() is not None, "senders are refused")
            node.signal_all(signal.SIGKILL)
        await node.switch_off()
        await node.start()
        await run.audit()
