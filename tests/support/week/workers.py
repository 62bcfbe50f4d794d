"""A week of real processes, in which the number of workers changes. It has the real time, so its nights take none.

Beside the usual route, the bus follows a growing table."""

import asyncio
import json
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from support.branches import Branches
from support.bus_process import ESB, BusProcess, typed
from support.encryption import encrypting
from support.http_peer import ask
from support.ports import free_port
from support.waiting import until
from support.week import actions, renames
from support.week.kinds import PAIRS, Settings, Source, Target
from support.week.world import World

WORKER_PAIRS = [(source, target) for source, target in PAIRS if target.name in ("insert", "upsert", "append")]
ENTRANCE = 'from = { http = "POST /rows" }\nonce = "{header.name}"'
SALES = """
[bus]
http = "127.0.0.1:{port}"
[target.erp]
file = "erp"
name = "sales.jsonl"
append = true
"""


class WorkerWorld(World):
    def __init__(self, folder: Path, source: Source, target: Target, seed: int) -> None:
        super().__init__(folder, source, target, seed)
        self.workers = self.random.choice([1, 1, 2])
        self._port = free_port()
        self._branches = Branches(folder)
        self._branches.sell("a")
        self.more_config = SALES.format(port=self._port) + self._branches.route("a")
        if self.random.random() < 0.5:
            self.more_config = encrypting(self.more_config, folder)
        self.write(self.settings._replace(entrance=ENTRANCE))

    async def start(self) -> None:
        self.log.append(f"  starts with {self.workers} workers")
        self._bus = BusProcess(self.folder, [*ESB, "run", "--workers", str(self.workers)])
        await self._running.enter_async_context(self._bus.running(self._port))
        self._running.push_async_callback(asyncio.to_thread, self._bus.stop)
        self._branches.sell("a")

    async def is_done(self) -> bool:
        status = await self.get("/status")
        if any(target["paused"] for target in status["targets"]):
            return True
        is_waiting = any(target["waiting"] for target in status["targets"])
        return not is_waiting and not any(route["open"] for route in status["routes"])

    async def settled(self) -> None:
        await until(self.is_done)

    async def wait(self, seconds: float) -> None:
        await self.settled()

    async def hand_over(self, number: int, age_s: float = 0) -> None:
        """Repeats after a 503, as a sender would."""
        body = self.source.encode(self.sent[number])

        async def is_taken() -> bool:
            status, _, answer = await ask(self._port, "POST /rows", body, name=str(number))
            assert status in (200, 202, 503), answer
            return status != 503

        await until(is_taken)

    async def call(self, method: str, path: str, request: dict[str, Any]) -> Any:
        fields = {name: value for name, value in request.items() if f"{{{name}}}" not in path}
        path = path.format_map(request)
        if method == "GET":
            status, response = await self._bus.ask(f"{path}?{urlencode(fields)}")
        else:
            status, response = await self._bus.ask(path, fields)
        assert status == 200, response
        return response

    async def apply(self, settings: Settings) -> None:
        self.write(settings)
        code, output = await typed(self.folder, "apply", "--yes")
        assert code == 0, output

    def _read_sales(self) -> list[tuple[str, int]]:
        lines = [line for file in self.folder.glob("erp/sales.jsonl") for line in file.read_text().splitlines()]
        return sorted((row["branch"], row["id"]) for row in map(json.loads, lines))

    async def check(self) -> None:
        await until(lambda: len(self._read_sales()) >= len(self._branches.sold))
        await self.settled()
        assert self._read_sales() == self._branches.sold
        assert "leaves behind" not in self._bus.log.read_text()
        writes = self.system.writes()
        self.judge.check(writes)
        self.judge.check_tables(self.system.tables(), writes)


async def change_workers(world: WorkerWorld) -> None:
    """Sometimes with a rename in the same start. Then the sender repeats all its messages."""
    await world.stop()
    world.workers = world.random.choice([count for count in (1, 2, 3) if count != world.workers])
    if world.random.random() < 0.5:
        world.write(renames.draw_names(world))
    await world.start()
    for number in range(len(world.sent)):
        await world.hand_over(number)


async def change_workers_with_backlog(world: WorkerWorld) -> None:
    await world.post("/pause", scope="target", name=world.settings.name("shop"))
    writes = world.system.writes()
    for action in (actions.send, actions.send, change_workers, actions.send, actions.send):
        await action(world)
    assert world.system.writes() == writes, "the pause is forgotten"
    await world.post("/resume", scope="target", name=world.settings.name("shop"))


WORKER_ACTIONS = {
    actions.send: 8,
    actions.send_bad_data: 8,
    actions.begin_or_end_refusal: 1,
    actions.release: 3,
    actions.edit: 4,
    actions.discard: 1,
    actions.correct_row: 3,
    renames.repeat_message: 2,
    renames.rename_by_apply: 1,
    renames.rename_and_roll_back: 1,
    change_workers: 2,
    change_workers_with_backlog: 2,
}
