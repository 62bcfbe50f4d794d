"""The census of `support/leftovers.py` finds each kind of leak, and takes nothing else for one."""

import asyncio
import os
import threading
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.leftovers import MAX_SERIES, Census, find_leftovers
from support.waiting import hang

from esb.config.loader import load
from esb.plugin.registry import load_plugins

CONFIG = """esb = 2
[target.out]
memory = "out"
[route.orders]
owner = "ops"
from = { memory = "in" }
to = ["out"]
"""


class Leaks:
    """Each method leaves one thing, until the stack is closed."""

    def __init__(self, file: Path, stack: ExitStack) -> None:
        self._config = load(file, load_plugins())
        self._stack = stack
        self._configs = []

    async def keep_config(self) -> None:
        self._configs.append(replace(self._config))

    async def keep_task(self) -> None:
        self._stack.callback(asyncio.create_task(hang()).cancel)

    async def keep_thread(self) -> None:
        ended = threading.Event()
        threading.Thread(target=ended.wait, name="reader").start()
        self._stack.callback(ended.set)

    async def keep_descriptor(self) -> None:
        self._stack.callback(os.close, os.open(self._config.file, os.O_RDONLY))


@pytest.fixture
async def leaks(tmp_path: Path) -> AsyncIterator[Leaks]:
    (tmp_path / "routes.toml").write_text(CONFIG)
    with ExitStack() as stack:
        yield Leaks(tmp_path / "routes.toml", stack)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("work", "name"),
    [
        (Leaks.keep_config, "configuration"),
        (Leaks.keep_task, "task hang"),
        (Leaks.keep_thread, "thread reader"),
        (Leaks.keep_descriptor, "descriptor of a file *.toml"),
    ],
)
async def test_one_thing_in_each_round_is_a_leak(leaks: Leaks, work, name: str) -> None:
    assert await find_leftovers(Census(), lambda: work(leaks), seconds=0) == {name: MAX_SERIES}


async def test_a_file_that_is_opened_late_but_only_once_is_no_leak(leaks: Leaks) -> None:
    is_due = iter([False, True])

    async def work() -> None:
        if next(is_due, False):
            await leaks.keep_descriptor()

    assert await find_leftovers(Census(), work, seconds=0) == {}
