"""A bus in this process that reads files from the folder `drop`."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from esb_plugins.adapters.file.source import FileSource
from support.waiting import until_called

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.plugin.registry import load_plugins


@asynccontextmanager
async def file_bus(folder: Path, text: str) -> AsyncIterator[Bus]:
    (folder / "drop").mkdir(exist_ok=True)
    (folder / "routes.toml").write_text(text)
    registry = load_plugins()
    async with open_bus(load(folder / "routes.toml", registry), registry, durable=False) as bus:
        yield bus


async def ten_polls() -> None:
    """Waits for ten polls of the folder: with `every = "20ms"` far longer than a file needs to settle for 50 ms."""
    await until_called(FileSource, "_poll", 10)
