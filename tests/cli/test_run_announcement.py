"""`esb run` says that the bus is running only when a sender can rely on that."""

from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.small_configs import HEAD
from support.waiting import until

PLUGIN = """
import asyncio, logging
from contextlib import asynccontextmanager
from msgspec import Struct
from esb import Component, hook

class Options(Struct, frozen=True, forbid_unknown_fields=True):
    late: str

class Idle:
    async def run(self, accept):
        await asyncio.Event().wait()

@asynccontextmanager
async def open_late(options, context):
    await asyncio.sleep(0.5)
    logging.getLogger("esb").info("the port is open")
    yield Idle()

@hook
def esb_sources():
    return [Component(kind="source", name="late", about="Opens late.", options=Options, main="late", open=open_late,
                      example='from = { late = "a" }')]
"""
CONFIG = '[bus]\nplugins = "adapters"\n[target.out]\nfile = "out"\n[route.r]\nfrom = { late = "a" }\nto = ["out"]\n'


@pytest.mark.slow
async def test_the_announcement_waits_for_a_source_that_takes_a_moment_to_open(tmp_path: Path) -> None:
    (tmp_path / "adapters").mkdir()
    (tmp_path / "adapters" / "late.py").write_text(PLUGIN)
    (tmp_path / "routes.toml").write_text(HEAD + CONFIG)
    async with BusProcess(tmp_path).running() as bus:
        await until(lambda: "next: esb status" in bus.tail() and "the port is open" in bus.tail())
        assert bus.tail().index("the port is open") < bus.tail().index("is running with")
