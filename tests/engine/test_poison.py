"""A message that kills the process is set aside after three crashes, and the others go on (R15)."""

from __future__ import annotations

from pathlib import Path
from uuid import uuid4

import pytest
from support.bus_process import BusProcess
from support.faulty_bus import comes_to, ended, sums
from support.servers.rabbit import Rabbit
from support.waiting import until

pytestmark = pytest.mark.slow

PLUGIN = '''
"""A step that ends the process without a word, as a crash in a library or the kernel out of memory does."""

import os
from contextlib import nullcontext

from msgspec import Struct

from esb import Component, hook


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    main: str = ""


class Fatal:
    def apply(self, message):
        if b"fatal" in message.raw:
            os._exit(137)
        return [message]


@hook
def esb_steps():
    return [Component(kind="step", name="fatal", about="ends the process", options=Options, main="main",
                      open=lambda options, context: nullcontext(Fatal()), example="{ fatal = 'x' }")]
'''
CONFIG = """
esb = 1
[bus]
data = "var"
plugins = "plugins"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{message.id}.txt"
[route.dropped]
from = { file = "drop", settled = "0s", every = "100ms" }
do = [{ fatal = "x" }]
to = ["out"]
"""


def prepared(folder: Path) -> BusProcess:
    (folder / "plugins").mkdir()
    (folder / "plugins" / "fatal.py").write_text(PLUGIN)
    (folder / "plugins" / "fatal.py").chmod(0o644)
    (folder / "drop").mkdir()
    running_bus = BusProcess(folder)
    running_bus.table.write_text(CONFIG)
    return running_bus


async def test_a_file_that_kills_the_process_comes_back_after_three_crashes_r15(tmp_path: Path) -> None:
    running_bus = prepared(tmp_path)
    (tmp_path / "drop" / "a.txt").write_text("fatal")
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running():
        await until(lambda: (tmp_path / "drop" / "bad" / "a.txt").exists(), "the file comes back")
        (reason,) = (tmp_path / "drop" / "bad").glob("*.reason.txt")
        assert "M295" in reason.read_text()
        assert "died 3 times" in reason.read_text()
        assert (tmp_path / "drop" / "bad" / "a.txt").read_text() == "fatal"
        (tmp_path / "drop" / "b.txt").write_text("good")
        await until(lambda: list((tmp_path / "out").glob("*.txt")), "the other goes out")
        assert await running_bus.balanced()


DEADLY = '''
"""A target whose library ends the process without a word."""

import asyncio
import os
from contextlib import nullcontext

from msgspec import Struct

from esb import Component, hook


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    deadly: str = ""


class Deadly:
    async def deliver(self, delivery):
        if b"fatal" in await delivery.body():
            await asyncio.sleep(0.2)
            os._exit(137)
        await asyncio.sleep(0.4)


@hook
def esb_targets():
    return [Component(kind="target", name="deadly", about="ends the process", options=Options, main="deadly",
                      open=lambda options, context: nullcontext(Deadly()), example='[target.out]\\ndeadly = "x"',
                      idempotent="yes")]
'''


async def test_a_delivery_from_the_broker_that_kills_the_process_is_parked_after_three_crashes_r15(
    broker: Rabbit, tmp_path: Path
) -> None:
    running_bus = prepared(tmp_path)
    (tmp_path / "plugins" / "fatal.py").write_text(DEADLY)
    text = CONFIG.replace('file = "out"\nname = "{message.id}.txt"', 'deadly = "x"').replace(
        'do = [{ fatal = "x" }]\n', ""
    )
    running_bus.table.write_text(
        text.replace("[bus]", f'[bus]\nname = "g{uuid4().hex[:8]}"\nbroker = "amqp://127.0.0.1:{broker.port}/"')
    )
    (tmp_path / "drop" / "a.txt").write_text("fatal")
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running():
        (tmp_path / "drop" / "b.txt").write_text("good")

        async def left() -> list[tuple[int, int]]:
            _, status = await running_bus.ask("/status")
            return [(item["parked"], item["waiting"]) for item in status["targets"]]

        async def is_parked() -> bool:
            return await left() == [(1, 0)]

        await until(is_parked, pause=0.1)
        assert await running_bus.balanced()


async def test_neighbours_of_a_delivery_that_kills_the_process_are_not_set_aside_with_it_r15(tmp_path: Path) -> None:
    running_bus = prepared(tmp_path)
    (tmp_path / "plugins" / "fatal.py").write_text(DEADLY)
    rows = 'do = [{ read = "csv" }, { split = "rows" }, { write = "json" }]'
    deadly = CONFIG.replace('file = "out"\nname = "{message.id}.txt"', 'deadly = "x"\nconcurrency = 20')
    running_bus.table.write_text(deadly.replace('do = [{ fatal = "x" }]', rows))
    (tmp_path / "drop" / "a.csv").write_text("what\n" + "good\n" * 4 + "fatal\n" + "good\n" * 4)
    for _ in range(3):
        running_bus.start()
        assert await ended(running_bus) == 137, running_bus.tail()
    async with running_bus.running():
        await comes_to(running_bus, "deliveries", "delivered", 8)
        assert (await sums(running_bus, "deliveries"))["parked"] == 1, "the one that was tried at the third death"
