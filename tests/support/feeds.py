"""Sources of a plugin, for which a test acts."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from pathlib import Path
from typing import Any

from msgspec import Struct
from support.waiting import hang, until

from esb import Accept, Accepted, Component, Context, Incoming, hook
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

CONFIG = 'esb = 2\n[target.erp]\nmemory = "erp"\n[route.sales]\nowner = "a"\nto = ["erp"]\nfrom = [{}]\n'


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    feed: str


class Feed(Struct):
    running: dict[str, tuple[Accept, Context]]
    name: str
    context: Context

    async def run(self, accept: Accept) -> None:
        self.running[self.name] = accept, self.context
        try:
            await hang()
        finally:
            del self.running[self.name]


class Feeds:
    """A plugin, for whose sources the test acts."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.running: dict[str, tuple[Accept, Context]] = {}

    @hook
    def esb_sources(self) -> list[Component[Any]]:
        def open_feed(options: Options, context: Context) -> nullcontext[Feed]:
            return nullcontext(Feed(self.running, options.feed, context))

        return [
            Component(
                kind="source",
                name="feed",
                about="A feed",
                options=Options,
                main="feed",
                open=open_feed,
                example='from = { feed = "a" }',
            )
        ]

    @asynccontextmanager
    async def bus(self, names: str) -> AsyncIterator[Harness]:
        registry = load_plugins(extra=[self])
        config = load(write_config(self.folder, with_feeds(names), {}), registry)
        async with open_config_harness(config, registry, self.folder, sources=True, keeps_all=False) as bus:
            yield bus

    async def bring(self, name: str, body: bytes, **fields: Any) -> Accepted:
        accept, _ = await until(lambda: self.running.get(name))
        return await accept(Incoming(body=body, source_id="1", **fields))

    async def checkpoint(self, name: str) -> bytes | None:
        _, context = await until(lambda: self.running.get(name))
        return await context.checkpoint()


def with_feeds(names: str) -> str:
    return CONFIG.format(", ".join(f'{{ feed = "{name}" }}' for name in names))
