"""A message in an endless loop becomes a dead letter with the reason `loop`."""

from pathlib import Path

import aiohttp
import pytest
from support.bus_process import BusProcess
from support.faulty_bus import running
from support.ports import free_port
from support.waiting import until

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[target.itself]
http = "POST http://127.0.0.1:{port}/round"
[route.round]
from = {{ http = "POST /round" }}
to = ["itself"]
[[waive]]
code = "W510"
at = "target.itself"
reason = "the circle is what this test is about"
until = 2999-12-31
"""


@pytest.mark.parametrize("sent", ["0", "7", "nonsense"])
async def test_a_route_whose_target_posts_to_itself_ends_dead_after_sixteen_hops(tmp_path: Path, sent: str) -> None:
    port = free_port()
    running_bus = BusProcess(tmp_path)
    running_bus.table.write_text(CONFIG.format(port=port))
    async with running(running_bus, port), aiohttp.ClientSession() as client:
        async with client.post(f"http://127.0.0.1:{port}/round", data=b"x", headers={"esb-hops": sent}) as answer:
            assert answer.status == 202

        async def dead_messages() -> list[dict[str, str]]:
            return (await running_bus.ask("/messages?state=dead"))[1]["messages"]

        (dead,) = await until(dead_messages)
        assert dead["reason"] == "loop: more than 16 hops"
        _, listed = await running_bus.ask("/messages?limit=100")
        assert len(listed["messages"]) == 18 - (int(sent) if sent.isdigit() else 0)
        assert await running_bus.balanced()
