"""The load balancer of the manual sends each call to the home for as long as it is reachable."""

import json
import re
from pathlib import Path
from uuid import uuid4

import aiohttp
import pytest
from support.fault_proxy import Proxy
from support.nodes import Node, controlled
from support.ports import free_port
from support.servers.nginx import running_nginx
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.features.cluster.inbox.overtaking import read_keys
from esb.testing.harness import Double

PAGE = Path(__file__).parents[2] / "docs/tasks/cluster.md"
HELD = "SELECT reason FROM message WHERE state = 'quarantined'"
CONFIG = """esb = 2
bus = {{ name = "{group}", homes = true }}
defaults.owner = "tests@example.org"
listener.default.bind = "127.0.0.1:%d"
target.erp = {{ memory = "erp", order_by = "all", partitions = 1 }}
route.prices = {{ from = {{ http = "POST /prices", node = "one" }}, to = ["erp"] }}
"""


def read_balancer(ports: dict[str, int]) -> str:
    """The configuration of the page, with addresses on this machine."""
    (text,) = re.findall(r"```nginx\n(.*?)```", PAGE.read_text(), re.DOTALL)
    for name, address in {"one": "one:8080", "two": "two:8080", "nginx": "80"}.items():
        text, count = re.subn(rf" {address}\b", f" 127.0.0.1:{ports[name]}", text)
        assert count == 1
    return text


async def until_listening(node: Node) -> None:
    await until(lambda: node.bus.cluster.node.homes.home_of("prices"))
    await until(lambda: node.bus.services.healths["route.prices"].state == "up")


@pytest.mark.nginx
async def test_a_cut_and_a_restart_of_the_home_refuse_and_hold_nothing(broker: Rabbit, tmp_path: Path) -> None:
    ports = {name: free_port() for name in ("one", "two", "nginx")}
    group = f"g{uuid4().hex[:8]}"
    erp = Double("erp")
    link = Proxy(broker.port)

    def running(name: str, url: str):
        return controlled(tmp_path, url, CONFIG % ports[name], group, name, {"erp": erp})

    async def post(numbers: range) -> None:
        for number in numbers:
            async with aiohttp.request("POST", f"http://127.0.0.1:{ports['nginx']}/prices", json=number) as response:
                assert response.status == 202, await response.text()

    async def has_seen_empty_inbox(node: Node) -> bool:
        return not await node.bus.store.query(read_keys, f"{group}.inbox.prices")

    with running_nginx(tmp_path / "nginx", read_balancer(ports)):
        async with link.serving(), running("two", broker.url) as other:
            async with running("one", link.url) as home:
                await until_listening(home)
                await until_listening(other)
                await post(range(4))
                link.refuse(True)
                link.cut()
                await until(lambda: not home.bus.cluster.node.broker.connected)
                await post(range(4, 24))
                assert await home.accepted() == 24
                assert not await has_seen_empty_inbox(home)
                await until(lambda: len(erp.taken) == 24)
                link.refuse(False)
                await until(lambda: home.bus.cluster.node.broker.connected)
                await post(range(24, 26))
                await until(lambda: len(erp.taken) == 26)
                await until(lambda: has_seen_empty_inbox(home))
            await post(range(26, 28))
            async with running("one", link.url) as home:
                await until_listening(home)
                await post(range(28, 30))
                assert await home.accepted() == 30
                assert not await home.bus.store.query(lambda db: db.execute(HELD).fetchall())
                await until(lambda: len(erp.taken) >= 30)
    assert [json.loads(body) for body in erp.bodies] == list(range(30))
