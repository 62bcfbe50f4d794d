"""The running bus: its nodes, their admin API, and the clock that all their processes share."""

import asyncio
import json
import mmap
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
from support.bus_process import BusProcess, typed
from support.ports import free_port
from support.users import bearer

from benchmarks.year.partners import Partners, open_partners
from benchmarks.year.project import USER, Project

DAY_S = 86400.0
PATIENCE_S = 180.0
FIRST_PAUSE_S = 0.05
LONGEST_PAUSE_S = 0.2
FIRST_TOKEN = "token-0"
FIRST_PRICE = 999
"""It is set after `esb lookups`, so it shows that the running bus has read a lookup."""


class Failure(Exception):
    """The bus has not done what an event or a sender asked for."""


async def wait_until(condition: Callable[[], Awaitable[object]], what: str) -> None:
    """Raises Failure when the condition stays false."""
    deadline = time.monotonic() + PATIENCE_S
    pause_s = FIRST_PAUSE_S
    while not await condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited in vain for {what}")
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, LONGEST_PAUSE_S)


class SharedClock:
    """Keeps the skipped seconds in a file, which `startup/sitecustomize.py` maps into each process of the bus."""

    def __init__(self, folder: Path) -> None:
        (folder / "skipped").write_bytes(bytes(8))
        with (folder / "skipped").open("r+b") as file:
            self._skipped_s = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")

    def now(self) -> float:
        return time.time() + self._skipped_s[0]

    def skip(self, seconds: float) -> None:
        self._skipped_s[0] += seconds

    def skip_night(self) -> None:
        """Goes to the next morning, one minute after the nightly timer."""
        self.skip(DAY_S - (self.now() - 2 * 3600 - 60) % DAY_S)


@dataclass(frozen=True)
class Node:
    project: Project
    process: BusProcess
    session: aiohttp.ClientSession

    @property
    def pid(self) -> int:
        assert self.process.process is not None
        return self.process.process.pid

    @property
    def admin_url(self) -> str:
        return f"http://127.0.0.1:{self.project.admin_port}"

    async def get(self, path: str, **query: str | int) -> Any:
        return await self._call("GET", path, params=query)

    async def post(self, path: str, **fields: object) -> Any:
        return await self._call("POST", path, json=fields)

    async def _call(self, method: str, path: str, **arguments: Any) -> Any:
        """Asks this node alone. Raises Failure for a refusal."""
        headers = bearer(USER) | ({"Esb-Ask": "here"} if self.project.is_clustered else {})
        async with self.session.request(method, self.admin_url + path, headers=headers, **arguments) as response:
            text = await response.text()
        if not response.ok:
            raise Failure(f"{method} {path} got {response.status}: {text[:600]}")
        return json.loads(text)


@dataclass(frozen=True)
class Site:
    folder: Path
    partners: Partners
    clock: SharedClock
    nodes: list[Node]


@asynccontextmanager
async def open_site(folder: Path, *, nodes: int, workers: int) -> AsyncIterator[Site]:
    async with AsyncExitStack() as stack:
        partners = await stack.enter_async_context(open_partners(folder))
        session = await stack.enter_async_context(aiohttp.ClientSession())
        site = Site(folder, partners, SharedClock(folder), nodes=[])
        site.clock.skip_night()
        projects = []
        for number in range(1, nodes + 1):
            project = Project(
                folder=folder / f"node{number}",
                partners=partners,
                http_port=free_port(),
                admin_port=free_port(),
                is_clustered=nodes > 1,
            )
            project.create(FIRST_TOKEN)
            code, output = await typed(project.folder, "lookups")
            assert code == 0, output
            projects.append(project)
        await partners.database.execute("UPDATE product SET price = $1", FIRST_PRICE)
        for project in projects:
            process = await stack.enter_async_context(_running(project, workers))
            site.nodes.append(Node(project, process, session))
        yield site


@asynccontextmanager
async def _running(project: Project, workers: int) -> AsyncIterator[BusProcess]:
    (project.folder / "tmp").mkdir()
    environment = {
        "PYTHONPATH": str(Path(__file__).with_name("startup")),
        "YEAR_FOLDER": str(project.folder.parent),
        "TMPDIR": str(project.folder / "tmp"),
        "ESB_NODE": project.folder.name,
    }
    command = [sys.executable, "-P", "-m", "esb.cli", "run", "--workers", str(workers)]
    async with BusProcess(project.folder, command, environment).running() as process:
        try:
            yield process
        finally:
            await asyncio.to_thread(process.stop)
