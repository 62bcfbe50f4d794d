"""A bus over a folder `drop`, whose files its table takes, and waiting for what comes of them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from support import nodes

from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.runtime.bus import Bus, open_bus


@asynccontextmanager
async def file_bus(folder: Path, text: str) -> AsyncIterator[Bus]:
    (folder / "drop").mkdir(exist_ok=True)
    (folder / "routes.toml").write_text(text)
    registry = load_plugins()
    async with open_bus(load(folder / "routes.toml", registry), registry, durable=False) as bus:
        yield bus


async def until(holds: Callable[[], bool], what: str = "") -> None:
    await nodes.until(holds, what=what, pause=0.01)
