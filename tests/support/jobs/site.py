"""A job, and the folder in which one bus runs it."""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result
from support.bus_process import BusProcess
from support.jobs.samples import Page
from support.order_to_cash.partners import SECRETS
from support.ports import free_port
from support.waiting import until

from esb.cli import esb

Action = Callable[["Site"], Awaitable[None]]

LISTENER = "127.0.0.1:8080"
ENVIRONMENT = "trial"
_ADDRESS = re.compile(r"\b(?:\w+\.)+\w+:\d{2,5}\b")


@dataclass(frozen=True, kw_only=True)
class Job:
    setup: Sequence[Action] = ()
    """Comes before the start of the bus."""
    good: Sequence[Action]
    bad: Sequence[Action]
    repair: Sequence[Action]
    delivered: tuple[int, int] = (1, 2)
    """The number of all deliveries after the good data, and after the repair."""
    counted: Sequence[str] = ()
    """The targets that count for `delivered`, if not all do."""
    refuses_sender: bool = False
    """The sender of the bad data gets the error, so nothing is left for an operator."""
    servers: Sequence[str] = ()
    """The names of the fixtures that the job needs."""


class Site:
    """The configuration is that of the page, with a free local port for each address. `settings` are the lines of an
    environment. `partners` has the servers and mocks that later actions need."""

    def __init__(self, page: Page, folder: Path, servers: dict[str, Any]) -> None:
        self.page = page
        self.folder = folder
        self.partners = dict(servers)
        self.ports: dict[str, int] = defaultdict(free_port)
        self.settings = _schedules(page)
        self.headers: dict[str, str] = {}
        self.stack = AsyncExitStack()
        self.bus = BusProcess(folder, env={**SECRETS, "ESB_ENV": ENVIRONMENT})

    def write(self, name: str, content: bytes) -> Path:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(0o600)
        path.write_bytes(content)
        return path

    def configure(self) -> None:
        config = _ADDRESS.sub(lambda found: f"127.0.0.1:{self.ports[found[0]]}", self.page.files["routes.toml"])
        self.write("routes.toml", config.encode())
        settings = [f'bus.http = "127.0.0.1:{self.ports[LISTENER]}"', *self.settings]
        self.write(f"routes.{ENVIRONMENT}.toml", "\n".join(settings).encode())

    async def try_command(self, *words: str) -> Result:
        arguments = [*words, "-f", str(self.bus.table), "--env", ENVIRONMENT]
        return await asyncio.to_thread(CliRunner().invoke, esb, arguments, catch_exceptions=False)

    async def command(self, *words: str) -> str:
        result = await self.try_command(*words)
        assert result.exit_code == 0, f"esb {' '.join(words)}\n{result.output}"
        return result.stdout

    async def perform(self, actions: Sequence[Action]) -> None:
        """Lets the bus finish its deliveries after each action."""
        for action in actions:
            await action(self)
            await until(self._is_idle, pause=0.05)

    async def count_delivered(self, names: Sequence[str]) -> int:
        """Counts each row of a joined delivery."""
        targets = [target for target in await self._read_targets() if target["name"] in names or not names]
        return sum(target["delivered"] + target.get("joined", {}).get("delivered", 0) for target in targets)

    async def _is_idle(self) -> bool:
        return not any(target["waiting"] for target in await self._read_targets())

    async def _read_targets(self) -> list[dict[str, Any]]:
        return (await self.bus.ask("/status"))[1]["targets"]


def _schedules(page: Page) -> list[str]:
    """Sources look often, batches and incidents end soon, and no nightly run falls into a test."""
    settings = {
        "file": '{ settled = "20ms", every = "50ms" }',
        "poll": '{ every = "300ms" }',
        "cron": '{ cron = "0 2 29 2 *" }',
        "export": '{ export.cron = "0 2 29 2 *" }',
    }
    routes = page.config["route"]
    return [
        *(f"route.{name}.from = {settings[key]}" for name in routes for key in page.source(name) if key in settings),
        *(f'target.{name}.batch.wait = "100ms"' for name, target in page.config["target"].items() if "batch" in target),
        *(f'alert.{name}.resolve_after = "1s"' for name in page.config.get("alert", ())),
    ]


@asynccontextmanager
async def open_site(name: str, job: Job, folder: Path, servers: dict[str, Any]) -> AsyncIterator[Site]:
    site = Site(Page(name), folder, servers)
    for file, text in site.page.files.items():
        site.write(file, text.encode())
    for route in site.page.config["route"].values():
        if "file" in route["from"]:
            (folder / route["from"]["file"]).mkdir(exist_ok=True)
    async with site.stack:
        for action in job.setup:
            await action(site)
        site.configure()
        async with site.bus.running():
            try:
                yield site
            except AssertionError as error:
                for command in ("status", "held"):
                    error.add_note((await site.try_command(command)).output)
                error.add_note(site.bus.tail(5))
                raise
