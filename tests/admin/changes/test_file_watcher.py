"""The watcher of the configuration polls when inotify is not available."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from esb.admin.changes import file_watcher as watching
from esb.config.loader import load
from esb.plugin.registry import load_plugins

CONFIG = """esb = 2
[defaults]
owner = "t@example.org"
[target.out]
memory = "out"
[route.r]
from = { memory = "r" }
to = ["out"]
"""


async def test_without_inotify_watches_the_configuration_is_polled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "routes.toml"
    file.write_text(CONFIG)
    config, taken = load(file, load_plugins()), asyncio.Queue[str]()

    async def none_left(*_: object, **__: object) -> AsyncIterator[object]:
        raise OSError(28, "OS file watch limit reached")
        yield

    async def take() -> None:
        taken.put_nowait(file.read_text())

    monkeypatch.setattr("watchfiles.awatch", none_left)
    monkeypatch.setattr(watching, "STABLE_S", 0.0)
    monkeypatch.setattr(watching, "CHECK_INTERVAL_MS", 0)
    watcher = asyncio.create_task(watching.watch_files(lambda: config, take))
    assert await taken.get() == CONFIG
    file.write_text(CONFIG + "# another\n")
    async with asyncio.timeout(60):
        assert await taken.get() == CONFIG + "# another\n"
    watcher.cancel()
