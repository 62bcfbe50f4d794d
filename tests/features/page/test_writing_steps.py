"""The page marks the steps that may change another system."""

from pathlib import Path

import pytest
from support.page_bus import open_page_bus

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST http://127.0.0.1:9/erp"
[target.out]
memory = "out"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { ask = "erp", only_reads = true }, { ask = "erp", safe_to_repeat = true }]
to = ["out"]
"""


@pytest.mark.slow
async def test_the_route_and_the_timeline_mark_the_write_and_not_the_read(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG) as bus:
        uid = (await bus.harness.send("orders", "{}")).id
        await bus.harness.settled()
        steps = (await bus.text("/ui/routes/orders")).split('<span class="tag">ask</span>')[1:]
        assert ["writes to erp" in step for step in steps] == [False, True]
        page = await bus.text(f"/ui/messages/{uid}")
        delivered = page.split("<strong>Delivered</strong>")[1:]
        assert ['<span class="tag">write</span>' in event for event in delivered] == [False, True, False]
