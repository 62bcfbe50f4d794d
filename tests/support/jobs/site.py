"""A job, and the folder in which one box, two workers or two nodes run it."""

import asyncio
import re
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result
from support.bus_process import ESB, BusProcess
from support.jobs.samples import Page
from support.order_to_cash.partners import SECRETS
from support.ports import free_port
from support.waiting import until

from esb.cli import esb

Action = Callable[["Site"], Awaitable[None]]

LISTENER = "127.0.0.1:8080"
GREEN, RED = 0, 1
_LISTENING = {"http", "soap", "mllp", "tcp"}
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

    @property
    def marks(self) -> list[pytest.MarkDecorator]:
        return [getattr(pytest.mark, "rabbitmq" if name == "broker" else name) for name in self.servers]


@dataclass(frozen=True)
class Layout:
    """With the URL of a broker there are two nodes with homes."""

    workers: int = 1
    broker: str = ""

    @property
    def node_names(self) -> list[str]:
        return ["one", "two"] if self.broker else ["one"]


ONE_BOX = Layout()


class Node:
    """Nodes share the folder of the job. Each has its own store and ports, by the environment with its name."""

    def __init__(self, name: str, config: Path, workers: int) -> None:
        self.name = name
        self.ports: dict[str, int] = defaultdict(free_port)
        self.options = ["-f", str(config), "--env", name]
        command = [*ESB, "run", *self.options, "--workers", str(workers)]
        self.bus = BusProcess(config.parent / name, command, {**SECRETS, "ESB_NODE": name})
        self.bus.folder.mkdir(parents=True)

    def settings(self, page: Page) -> list[str]:
        listeners = [
            f'route.{route}.from.{key} = "127.0.0.1:{self.ports[address]}"'
            for route in page.config["route"]
            for key, address in page.source(route).items()
            if key in ("mllp", "tcp")
        ]
        return [f'bus.data = "{self.name}/var"', f'bus.http = "127.0.0.1:{self.ports[LISTENER]}"', *listeners]

    async def stop(self) -> None:
        assert await asyncio.to_thread(self.bus.stop) == 0

    async def wait_until_ready(self) -> None:
        async def is_ready() -> bool:
            return (await self.bus.ask("/ready"))[0] == 200

        await until(is_ready, f"node {self.name} is ready", pause=0.1)


class Site:
    """The configuration is that of the page, with a free local port for each address. `settings` are the lines of an
    environment, and `waivers` answer findings that only these local addresses cause. `partners` has the servers and
    mocks that later actions need. `receivers` lists what each mock has got, and `answers` what the senders have got."""

    def __init__(self, page: Page, folder: Path, servers: dict[str, Any], layout: Layout) -> None:
        self.page = page
        self.folder = folder
        self.partners = dict(servers)
        self.ports: dict[str, int] = defaultdict(free_port)
        self.settings = _schedules(page)
        self.waivers: list[str] = []
        self.headers: dict[str, str] = {}
        self.stack = AsyncExitStack()
        self.receivers: dict[str, Callable[[], Sequence[object]]] = {}
        self.queries: dict[str, str] = {}
        self.answers: list[object] = []
        self.nodes = [Node(name, folder / "routes.toml", layout.workers) for name in layout.node_names]
        self.bus = self.nodes[0].bus
        self.turn = 0
        self.settings.append(f'bus.name = "job{secrets.token_hex(6)}"')
        if layout.broker:
            self.settings += [f'bus.broker = "{layout.broker}"', "bus.homes = true"]

    def next_node(self) -> Node:
        """Senders and operators go to the nodes in turn."""
        self.turn += 1
        return self.nodes[(self.turn - 1) % len(self.nodes)]

    def write(self, name: str, content: bytes) -> Path:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(0o600)
        path.write_bytes(content)
        return path

    def configure(self) -> None:
        config = _ADDRESS.sub(lambda found: f"127.0.0.1:{self.ports[found[0]]}", self.page.files["routes.toml"])
        config += "".join(f"\n[[waive]]\n{waiver}\nuntil = 2999-12-31\n" for waiver in self.waivers)
        self.write("routes.toml", config.encode())
        for node in self.nodes:
            self.write(f"routes.{node.name}.toml", "\n".join([*node.settings(self.page), *self.settings]).encode())

    async def restart(self, nodes: Sequence[Node]) -> None:
        """Restarts one node after the other."""
        for node in nodes:
            await node.stop()
            node.bus.start()
            await self.wait_for_nodes()

    async def wait_for_nodes(self) -> None:
        async def know_each_other() -> bool:
            lists = [(await node.bus.ask("/nodes"))[1]["nodes"] for node in self.nodes]
            return all(sum(row["state"] in ("here", "up") for row in rows) >= len(self.nodes) for rows in lists)

        has_callers = any(self.page.source(route).keys() & _LISTENING for route in self.page.config["route"])
        for node in self.nodes:
            await node.bus.ready()
            if has_callers:  # a failed export makes a node unready too
                await node.wait_until_ready()
        await until(know_each_other, pause=0.1)

    async def try_command(self, *words: str, node: Node | None = None) -> Result:
        arguments = [*words, *(node or self.nodes[0]).options]
        return await asyncio.to_thread(CliRunner().invoke, esb, arguments, catch_exceptions=False)

    async def command(self, *words: str, node: Node | None = None) -> str:
        result = await self.try_command(*words, node=node or self.next_node())
        assert result.exit_code == 0, f"esb {' '.join(words)}\n{result.output}"
        return result.stdout

    async def perform(self, actions: Sequence[Action]) -> None:
        """Lets the bus finish its deliveries after each action."""
        for action in actions:
            await action(self)
            await until(self._is_idle, pause=0.05)

    async def verdict(self) -> int:
        """A source with its own port needs another one on each node of a machine, so that problem does not count."""
        result = await self.try_command("status", "--fail-if-any")
        problems = [line for line in result.output.splitlines() if line.startswith("!")]
        has_own_ports = any(node.ports.keys() - {LISTENER} for node in self.nodes)
        differ_only = has_own_ports and len(problems) == 1 and "run different configurations" in problems[0]
        return GREEN if differ_only else result.exit_code

    async def expect_verdict(self, expected: int, when: str) -> None:
        async def has_verdict() -> bool:
            return await self.verdict() == expected

        await until(has_verdict, f"exit code {expected} {when}", pause=0.2)

    async def expect_deliveries(self, names: Sequence[str], count: int) -> None:
        """A bus that has done nothing is green too."""

        async def has_delivered() -> bool:
            return await self.count_delivered(names) >= count

        await until(has_delivered, f"{count} deliveries", pause=0.1)
        delivered = await self.count_delivered(names)
        assert delivered == count, f"{delivered} deliveries instead of {count}"

    async def count_delivered(self, names: Sequence[str]) -> int:
        """Counts each row of a joined delivery."""
        targets = [target for target in await self._read_targets() if target["name"] in names or not names]
        return sum(target["delivered"] for target in targets)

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
async def open_site(
    name: str, job: Job, folder: Path, servers: dict[str, Any], layout: Layout = ONE_BOX
) -> AsyncIterator[Site]:
    site = Site(Page(name), folder, servers, layout)
    for file, text in site.page.files.items():
        site.write(file, text.encode())
    for route in site.page.config["route"].values():
        if "file" in route["from"]:
            (folder / route["from"]["file"]).mkdir(exist_ok=True)
    async with site.stack:
        for action in job.setup:
            await action(site)
        site.configure()
        for node in site.nodes:
            await site.stack.enter_async_context(node.bus.running())
        try:
            await site.wait_for_nodes()
            yield site
        except AssertionError as error:
            error.add_note(str(layout))
            for command in ("status", "held"):
                error.add_note((await site.try_command(command)).output)
            for node in site.nodes:
                error.add_note(node.bus.tail(5))
            raise
