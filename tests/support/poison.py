"""A bus with a step or a target that kills its process."""

from __future__ import annotations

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
