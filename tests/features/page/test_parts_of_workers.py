"""The pages of routes, targets, the configuration and the system speak for all workers."""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.command_bus import CommandBus
from support.plant import change_file
from support.waiting import block_until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
name = "crew"
drain = "3s"
[defaults]
owner = "Sales IT"
[target.out]
file = "out"
[map.order]
number = "body.id"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["out"]
"""


def test_the_pages_cover_both_workers(tmp_path: Path) -> None:
    async def read(path: str, **form: Any) -> str:
        connector = aiohttp.UnixConnector(path=str(tmp_path / "var" / "admin.sock"))
        async with aiohttp.ClientSession(connector=connector, raise_for_status=True) as session:
            response = await session.request("POST" if form else "GET", f"http://localhost{path}", data=form or None)
            return await response.text()

    def ask(path: str, **form: Any) -> str:
        return asyncio.run(read(path, **form))

    bus = CommandBus(tmp_path, CONFIG)
    with bus.running("--workers", "2"):
        assert "Resume" in ask("/ui/targets/out/pause", reason="moving")
        bus.accepted("orders", '{"id": 7}')
        assert re.search(r"<strong>1</strong> message\b", ask("/ui/routes/orders"))
        assert "paused: moving" in ask("/ui/targets/out")
        assert "moving" in ask("/ui/audit?what=pause")
        assert re.findall(r"<h3>(worker \d)</h3>", ask("/ui/system")) == ["worker 1", "worker 2"]
        block_until(lambda: ask("/ui/system/log?q=is+running").count("bus crew is running") == 2)
        assert "workers/" not in ask("/ui/config/text").replace(str(tmp_path), "")
        assert "same as on disk" in ask("/ui/config")

        change_file(tmp_path, "body.id", "body.id + 1")
        typed, served = bus.json("plan"), json.loads(ask("/plan"))
        assert typed.pop("others") == []
        del typed["warnings"]  # only the command checks the files
        assert {name: served[name] for name in typed} == typed
        assert typed["impact"]["counts"]["body"] == 1
        ask("/ui/config/apply", plan=typed["hash"])
        assert bus.json("status")["hash"] == typed["wanted"]
        changes = json.loads(ask(f"/config/earlier?table={typed['running']}"))["changes"]
        assert [item["kind"] for item in changes] == ["map"]
        ask(f"/ui/config/rollback/{typed['running']}", reason="too early")
        assert bus.json("status")["hash"] == typed["running"]
