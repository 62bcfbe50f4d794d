"""On two nodes too, nothing that one partner or host does holds up another."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from support.nodes import BEGIN, Node, group
from support.servers.rabbit import Rabbit
from support.waiting import be_slow, until

from esb import Delivery
from esb.plugin.sources import Incoming

HEAD = BEGIN + "safe_to_repeat = true\n"
ROWS = """[lookup.partners]
csv = "partners.csv"
key = "name"
templates = ["plain"]
[template.plain]
route.from.memory = "${{name}}"
"""
OWN_TARGETS = HEAD + ROWS + 'route.to = ["${{name}}"]\ntarget.memory = "${{name}}"\n'
SHARED_TARGET = HEAD + ROWS + 'route.to = ["erp"]\n[target.erp]\nmemory = "erp"\nconcurrency = 8\n'
MANY_HOSTS = (
    HEAD
    + """[route]
acme = {{ from.memory = "acme", to = ["erp"] }}
bolt = {{ from.memory = "bolt", to = ["erp"] }}
[target.erp]
http = "POST https://{{string(raw)}}.example.org/"
hosts = ["*.example.org"]
concurrency = 8
"""
)
FLOOD = 3000


@asynccontextmanager
async def two_nodes(
    broker: Rabbit, folder: Path, text: str, acme: Callable[[], Awaitable[object]], on: str = "ab"
) -> AsyncIterator[list[Node]]:
    """Runs the nodes a and b. The targets `on` these nodes answer the deliveries of acme by this function."""

    async def answer(delivery: Delivery) -> object:
        status = await acme() if delivery.content == b"acme" else None
        return status if isinstance(status, str) else "ok"

    for name in "ab":
        (folder / name / "lookups").mkdir(parents=True)
        (folder / name / "lookups/partners.csv").write_text("name,template\nacme,plain\nbolt,plain\n")
    async with AsyncExitStack() as stack:
        nodes = await group(stack, folder, broker.url, "a", "b", text=text)
        for name, node in zip("ab", nodes, strict=True):
            await node.is_up()
            for target in node.targets.values() if name in on else ():
                target.answer(*[answer] * 2 * FLOOD)
        yield nodes


async def flood(node: Node, count: int) -> None:
    await node.bus.inbound.acceptor_for_bus("acme", "acme").many([Incoming(body=b"acme")] * count)


def count_delivered(nodes: list[Node], body: bytes) -> int:
    return sum(target.bodies.count(body) for node in nodes for target in node.targets.values())


async def deliver_for_bolt(nodes: list[Node]) -> None:
    for node in nodes:
        await node.send("bolt", "bolt")
    await until(lambda: count_delivered(nodes, b"bolt") == len(nodes), seconds=15)


@pytest.mark.parametrize("status", ["401", "503"])
@pytest.mark.parametrize("text", [OWN_TARGETS, MANY_HOSTS], ids=["rows", "hosts"])
async def test_a_refused_login_or_an_outage_stops_no_other(
    broker: Rabbit, tmp_path: Path, text: str, status: str
) -> None:
    failures = []

    async def fail() -> str:
        failures.append(status)
        return status

    async with two_nodes(broker, tmp_path, text, fail) as nodes:
        await flood(nodes[0], 50)
        await until(lambda: failures)
        await deliver_for_bolt(nodes)


async def test_a_hanging_host_does_not_hold_all_frames_of_the_nodes(broker: Rabbit, tmp_path: Path) -> None:
    is_back = asyncio.Event()
    async with two_nodes(broker, tmp_path, MANY_HOSTS, is_back.wait) as nodes:
        try:
            for count in range(1, 7):  # each in a frame of its own
                await flood(nodes[0], 1)
                await until(lambda count=count: has_forwarded(nodes[0], count))
            await deliver_for_bolt(nodes)
        finally:
            is_back.set()


async def has_forwarded(node: Node, count: int) -> bool:
    return await node.forwarded() >= count


async def test_a_flood_waits_in_the_outbox_so_that_another_partner_passes_it(broker: Rabbit, tmp_path: Path) -> None:
    async with two_nodes(broker, tmp_path, SHARED_TARGET, lambda: be_slow(0.1)) as nodes:
        await flood(nodes[0], FLOOD)
        await until(lambda: count_delivered(nodes, b"acme") > 100)
        await deliver_for_bolt(nodes)
        assert count_delivered(nodes, b"acme") < 1000


async def test_a_node_whose_requests_hang_does_not_slow_down_the_other(broker: Rabbit, tmp_path: Path) -> None:
    is_back = asyncio.Event()

    async def hang(delivery: Delivery) -> str:
        await is_back.wait()
        return "ok"

    async with two_nodes(broker, tmp_path, SHARED_TARGET, lambda: be_slow(0.01), on="a") as nodes:
        try:
            nodes[1].targets["erp"].answer(*[hang] * FLOOD)
            await flood(nodes[0], FLOOD)
            await until(lambda: count_delivered(nodes[:1], b"acme") > FLOOD // 3, seconds=25)
        finally:
            is_back.set()
