"""The step `log` prints at the level `debug` if the bus does."""

from pathlib import Path

import pytest
from support.bus_process import BusProcess
from support.waiting import until

CONFIG = """esb = 2
bus.plugins = "adapters"
defaults.owner = "a"
target.out.file = "out"
[route.r]
from = { file = "in", every = "100ms", settled = "100ms" }
do = [{ log = "the detail", level = "debug" }, { log = "the end" }]
to = ["out"]
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_debug", [False, True])
async def test_a_debug_line_is_printed_if_a_plugin_has_set_that_level(tmp_path: Path, is_debug: bool) -> None:
    (tmp_path / "routes.toml").write_text(CONFIG)
    (tmp_path / "in").mkdir()
    (tmp_path / "in/order.txt").write_text("1\n")
    (tmp_path / "adapters").mkdir()
    if is_debug:
        (tmp_path / "adapters/verbose.py").write_text('import logging\nlogging.getLogger("esb").setLevel("DEBUG")\n')
    async with BusProcess(tmp_path).running() as bus:
        await until(lambda: "the end" in bus.tail())
        assert ("DEBUG esb.steps the detail" in bus.tail()) == is_debug
