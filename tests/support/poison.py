"""A bus with a step or a target that kills its process."""

from pathlib import Path

from support.bus_process import BusProcess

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
esb = 2
[bus]
data = "var"
plugins = "plugins"
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{message.id}.txt"
[route.dropped]
once_for = "12h"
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


WAYS = '''
"""A target that ends the process in the way that a body names, or waits; and a step that is slow."""

import asyncio
import ctypes
import os
import resource
import threading
import time
from contextlib import nullcontext
from pathlib import Path

from msgspec import Struct

from esb import Component, hook


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    deadly: str = ""


async def end_soon():
    await asyncio.sleep(0.05)
    os._exit(137)


class Ways:
    async def deliver(self, delivery):
        match await delivery.body():
            case b"good":
                return
            case b"task":
                await asyncio.gather(end_soon())
            case b"thread":
                await asyncio.to_thread(lambda: (time.sleep(0.05), os._exit(137)))
            case b"library":
                resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
                threading.Timer(0.05, ctypes.string_at, [0]).start()
            case b"memory":
                self.held = b"x" * 100_000_000
                threading.Timer(0.05, os._exit, [137]).start()
            case b"waits" if Path("answers").exists():
                return
            case b"waits":
                asyncio.get_running_loop().call_later(0.05, Path("reached").touch)
        await asyncio.sleep(3600)


class Slow:
    def apply(self, message):
        if message.body["what"] == "fatal":
            os._exit(137)
        if not Path("answers").exists():
            time.sleep(0.03)
            with Path("planned").open("a") as file:
                file.write("x")
        return [message]


@hook
def esb_targets():
    return [Component(kind="target", name="deadly", about="ends the process", options=Options, main="deadly",
                      open=lambda options, context: nullcontext(Ways()), example='[target.out]\\ndeadly = "x"',
                      idempotent="yes")]


@hook
def esb_steps():
    return [Component(kind="step", name="slow", about="is slow", options=Options, main="deadly",
                      open=lambda options, context: nullcontext(Slow()), example="{ slow = 'x' }")]
'''
