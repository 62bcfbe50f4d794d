"""Nodes of one group in this process, on a real broker: their targets are doubles that all of them share."""

import asyncio
import gc
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import aiohttp
import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace
from support.waiting import until

from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.cli import esb
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.reload import switch_config
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Accepted, Incoming
from esb.testing.harness import Double, with_doubles, write_config

BEGIN = 'esb = 2\n[bus]\nname = "{group}"\n[defaults]\nowner = "tests@example.org"\n'
PLAIN = (
    BEGIN + '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = {{ memory = "nodes" }}\n'
    'do = [{{ read = "json" }}]\nto = ["erp"]\n'
)


class Node:
    """One running bus."""

    def __init__(self, bus: Bus, doubles: dict[str, Double]) -> None:
        self.bus = bus
        self.targets = doubles

    async def send(self, body: str, route: str = "orders") -> Accepted:
        return await self.bus.inbound.inject(route, Incoming(body=body.encode()))

    async def take(self, text: str, moved: Mapping[str, str] = {}) -> None:
        """Another configuration while it runs."""
        before = self.bus.config
        before.file.write_text(text)
        config = load(before.file, self.bus.registry)
        for name in config.targets:
            self.targets.setdefault(name, Double(name))
        doubled = with_doubles(config, self.targets)
        settings = replace(doubled.bus, broker=before.bus.broker, data=before.bus.data)
        await switch_config(self.bus, replace(doubled, bus=settings), self.bus.registry, moved)

    async def is_up(self) -> None:
        """Returns when it is connected, has declared its queues and has begun to consume them."""
        await until(lambda: self.bus.services.healths["broker"].state == "up")

    async def state(self, uid: str) -> str:
        found = await self.bus.store.read(message_state, uid)
        return "" if found is None else found.state

    async def forwarded(self) -> int:
        return await self._count("delivery WHERE state = 'forwarded'")

    async def unsettled(self) -> int:
        """Deliveries that were not delivered yet, held ones among them, in one look at the store."""
        return await self._count("delivery WHERE state IN ('due', 'forwarded', 'parked', 'dead')")

    async def accepted(self) -> int:
        return await self._count("message")

    async def _count(self, rows: str) -> int:
        def count(db) -> int:  # type: ignore[no-untyped-def]
            return int(db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0])

        return await self.bus.store.query(count)

    async def balanced(self) -> bool:
        return (await self.bus.store.query(check_accounting_now)).balanced

    async def ask(self, path: str, **body: Any) -> Any:
        """The response of its admin API to a GET, or to a POST where there is a body. Raises for a refusal."""
        connector = aiohttp.UnixConnector(path=str(self.bus.config.data_folder / "admin.sock"))
        async with aiohttp.ClientSession(connector=connector, raise_for_status=True) as session:
            asked = session.post(f"http://esb{path}", json=body) if body else session.get(f"http://esb{path}")
            async with asked as answer:
                return await answer.json()

    async def type(self, *words: str) -> Result:
        """A command typed at this node. Nothing is collected in its thread meanwhile: a connection of aio-pika that is
        wants a loop there, and breaks whatever runs."""
        place = str(self.bus.config.file)
        gc.collect()
        gc.disable()
        try:
            return await asyncio.to_thread(CliRunner().invoke, esb, [*words, "-f", place], prog_name="esb")
        finally:
            gc.enable()


@asynccontextmanager
async def controlled(
    folder: Path, url: str, text: str, group: str, name: str = "a", doubles: dict[str, Double] | None = None
) -> AsyncIterator[Node]:
    """The same with its control bus, called by its name."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ESB_NODE", name)
        made = node(folder, url, text, group, name, doubles)
        found = await made.__aenter__()
    try:
        async with serve_api(found.bus, Metrics()):
            yield found
    finally:
        await made.__aexit__(None, None, None)


@asynccontextmanager
async def node(
    folder: Path, url: str, text: str, group: str, name: str = "a", doubles: dict[str, Double] | None = None
) -> AsyncIterator[Node]:
    """A node whose store is kept from one time to the next."""
    registry = load_plugins()
    (folder / name).mkdir(parents=True, exist_ok=True)
    config = load(write_config(folder / name, text.format(group=group), {}), registry)
    doubles = {target: Double(target) for target in config.targets} if doubles is None else doubles
    doubled = with_doubles(config, doubles)
    settings = replace(doubled.bus, broker=url, data=str(folder / name / "var"))
    async with open_bus(replace(doubled, bus=settings), registry) as bus:
        yield Node(bus, doubles)


async def group(stack: AsyncExitStack, folder: Path, url: str, *names: str, text: str = PLAIN) -> list[Node]:
    """Nodes that know each other."""
    name = f"g{uuid4().hex[:8]}"
    nodes = [await stack.enter_async_context(controlled(folder, url, text, name, item)) for item in names]
    await until(
        lambda: all(
            len(node.bus.cluster.membership.member_list.members) == len(nodes) - 1
            for node in nodes
            if node.bus.cluster.membership
        )
    )
    return nodes
