"""A node takes over the deliveries of a dead one: real processes, SIGKILL, a real broker (R16)."""

import asyncio
import json
from collections import Counter, defaultdict
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast
from uuid import uuid4

import aiohttp
import pytest
from aiohttp import web
from support.bus_process import ESB, BusProcess, Peer
from support.nodes import PLAIN, Node, group
from support.ports import free_port
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.message.message import Delivery

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
homes = false
name = "{group}"
http = "127.0.0.1:{http}"
[defaults]
owner = "tests@example.org"
[route.orders]
from = {{ http = "POST /orders" }}
to = ["bank"]
"""
PARKS = """
[retry.patient]
unknown = {{ as = "park" }}
[target.bank]
http = "POST {peer}/{name}"
id_header = "Idempotency-Key"
"""
MEMBERS = """
[target.bank]
any_of = ["north", "south"]
by = "round-robin"
[target.north]
http = "POST {peer}/{name}/north"
id_header = "Idempotency-Key"
[target.south]
http = "POST {peer}/{name}/south"
id_header = "Idempotency-Key"
"""
IN_FLIGHT = 8
"""Deliveries of one target that a node has under way at once, as it is by itself."""


class Bank(Peer):
    """Answers no request until it is `open`. `asked` has the ids of deliveries by the path that they came to."""

    def __init__(self) -> None:
        super().__init__()
        self.open = asyncio.Event()
        self.asked: defaultdict[str, list[str]] = defaultdict(list)

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.asked[request.path.split("/")[1]].append(request.headers["Idempotency-Key"])
        await self.open.wait()
        return await super()._handle(request)

    @property
    def all(self) -> list[str]:
        return [name for names in self.asked.values() for name in names]


async def _parked(running_bus: BusProcess) -> set[str]:
    _, found = await running_bus.ask("/held/parked?limit=1000")
    return {item["id"] for item in found["deliveries"]}


async def _figure(running_bus: BusProcess, name: str) -> int:
    _, status = await running_bus.ask("/status")
    return sum(item[name] for item in status["targets"])


@pytest.mark.parametrize("text", [PARKS, MEMBERS])
@pytest.mark.parametrize("dies", ["a", "b"])
async def test_the_deliveries_that_a_dead_node_had_under_way_are_parked_and_all_others_arrive_once_r16(
    broker: Rabbit, tmp_path: Path, dies: str, text: str
) -> None:
    """Node a has accepted all of it; both deliver."""
    group, bank, ports = f"g{uuid4().hex[:8]}", Bank(), {name: free_port() for name in "ab"}
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(bank.serving())
        buses: dict[str, BusProcess] = {}
        for name, port in ports.items():
            (tmp_path / name).mkdir()
            config = (CONFIG + text).format(group=group, http=port, peer=bank.address, name=name)
            (tmp_path / name / "routes.toml").write_text(config)
            command = [*ESB, "run", "-f", str(tmp_path / name / "routes.toml"), "--broker", broker.url]
            buses[name] = BusProcess(tmp_path / name, command, {"ESB_NODE": name})
            await stack.enter_async_context(buses[name].running(port))
        sent = await _send(ports["a"], 60)

        async def gone() -> bool:
            return await _figure(buses["a"], "in_broker") == len(sent)

        await until(gone)
        await until(lambda: [len(bank.asked[name]) for name in "ab"] == [IN_FLIGHT, IN_FLIGHT])
        buses[dies].kill()
        lost = set(bank.asked[dies])
        bank.open.set()
        await until(lambda: len({*bank.all}) == len(sent))
        if dies == "a":
            buses["a"].start()
            await buses["a"].ready()

        async def over() -> bool:
            return await _figure(buses["a"], "delivered") == len(sent) - len(lost)

        await until(over)
        assert await _parked(buses["a"]) == lost
        assert sorted(bank.all) == sorted(f"{uid}.bank" for uid in sent), "nobody got anything twice"
        assert await buses["a"].balanced()


async def test_the_outcome_of_a_node_that_only_lost_its_connection_prevails_r16(broker: Rabbit, tmp_path: Path) -> None:
    """The other one gets what is under way here, and does not send it."""
    text = PLAIN + '[retry.patient]\nunknown = {{ as = "park" }}\n'
    begun, answers = Counter[str](), asyncio.Event()

    async def takes(delivery: Delivery) -> None:
        begun[delivery.id] += 1
        await answers.wait()

    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b", text=text)
        for item in (one, two):
            item.targets["erp"].deliver = takes  # type: ignore[assignment,method-assign]
        sent = [(await one.send("{}")).id for _ in range(40)]
        await until(lambda: len(begun) == 2 * IN_FLIGHT)
        await asyncio.to_thread(broker.ctl, "close_all_connections", "a test")

        await until(lambda: _consumes_anew(one) and _consumes_anew(two))
        answers.set()
        for uid in sent:
            await until(partial(_done, one, uid))
        assert begun == Counter(f"{uid}.erp" for uid in sent)


def _consumes_anew(node: Node) -> bool:
    assert node.bus.cluster.node is not None
    transport = cast(RabbitMQBroker, node.bus.cluster.node.broker)
    return all(item.is_consuming and item.generation > 1 for item in transport._consumers.by_queue.values())


async def _done(one: Node, uid: str) -> bool:
    return await one.state(uid) == "done"


async def _send(port: int, count: int) -> list[Any]:
    async with aiohttp.ClientSession() as session:
        found = []
        for number in range(count):
            async with session.post(f"http://127.0.0.1:{port}/orders", data=json.dumps({"n": number})) as answer:
                assert answer.status == 202
                found.append((await answer.json())["id"])
        return found
