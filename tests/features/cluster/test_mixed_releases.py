"""A node of the last release works in one group with today's, as in a rolling upgrade. Those before 2.0 are refused."""

import asyncio
import json
import sys
from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from support.bus_process import ESB, BusProcess, typed
from support.command_bus import CommandBus
from support.http_peer import answer, peer
from support.releases import LAST_RELEASE, LAST_VERSION, RELEASE_1_0, unpack_release
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.engine.store.sqlite.open_checks import DATABASE_NAME, connect_read_only

OLD_MAIN = """
import os, esb.cli, esb_plugins
assert all(module.__file__.startswith(os.environ["PYTHONPATH"]) for module in (esb.cli, esb_plugins))
esb.cli.main()
"""
CONFIG = """
esb = 2
[bus]
homes = false
name = "{group}"
drain = "2s"
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST {erp}"
id_header = "Idempotency-Key"
order_by = "{{body.id}}"
partitions = 1
[target.archive]
file = "{archive}"
[route.orders]
from = {{ timer = "orders", cron = "0 0 1 1 *" }}
do = [{{ read = "json" }}]
to = ["erp"]
[route.invoices]
from = {{ timer = "invoices", cron = "0 0 1 1 *", once = "{{body.id}}" }}
do = [{{ read = "json" }}]
to = ["archive"]
"""


@pytest.fixture(scope="module")
def old_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(LAST_RELEASE, LAST_VERSION, tmp_path_factory.mktemp("source"))


def make_node(folder: Path, config: str, broker: Rabbit, old_source: Path) -> BusProcess:
    folder.mkdir()
    (folder / "routes.toml").write_text(config)
    if folder.name == "new":
        return BusProcess(folder, [*ESB, "run", "--broker", broker.url], {"ESB_NODE": "new"})
    env = {"ESB_NODE": "old", "PYTHONPATH": str(old_source), "PYTHONDONTWRITEBYTECODE": ""}
    return BusProcess(folder, [sys.executable, "-c", OLD_MAIN, "run", "--broker", broker.url], env)


async def command(node: BusProcess, *words: str) -> str:
    code, output = await typed(node.folder, *words)
    assert code == 0, output
    return output


async def send(node: BusProcess, route: str, number: int) -> str:
    (node.folder / "body.json").write_text(json.dumps({"id": number}))
    return (await command(node, "send", route, "body.json")).split()[0]


async def read(node: BusProcess, path: str) -> Any:
    """The merged response of the group, to which each node has contributed."""
    status, response = await node.ask(path)
    assert (status, response.get("absent", [])) == (200, []), response
    return response


async def wait_for_delivery(node: BusProcess, uid: str, state: str) -> Any:
    async def has_state() -> Any:
        (journey,) = (await read(node, f"/trace/{uid}"))["journeys"]
        return next((row for row in journey["deliveries"] if row["state"] == state), None)

    return await until(has_state, f"{uid} is {state}", pause=0.05)


async def wait_for_group(node: BusProcess) -> None:
    async def has_both() -> bool:
        return [item["state"] for item in (await read(node, "/nodes"))["nodes"]] == ["here", "up"]

    await until(has_both, pause=0.05)


async def check_dead_letter(origin: BusProcess, deliverer: BusProcess) -> None:
    uid = await send(origin, "orders", 3)
    dead = await wait_for_delivery(origin, uid, "dead")
    assert "422" in dead["reason"]
    for node in (origin, deliverer):
        assert [group["count"] for group in (await read(node, "/held/dead"))["groups"]] == [1]
    await command(deliverer, "held", "release", dead["id"])
    assert (await wait_for_delivery(origin, uid, "delivered"))["node"] == deliverer.folder.name


async def check_duplicate(first: BusProcess, second: BusProcess) -> None:
    await wait_for_delivery(first, await send(first, "invoices", 7), "delivered")
    await send(second, "invoices", 7)

    async def is_dropped() -> bool:
        routes = {route["name"]: route for route in (await read(first, "/status"))["routes"]}
        return routes["invoices"]["states"].get("dropped") == 1

    await until(is_dropped, pause=0.05)


async def check_pause(pauser: BusProcess, other: BusProcess) -> None:
    """The other node is away at first, so that it gets the pause as a notice, and its end as a request."""
    assert await asyncio.to_thread(other.stop) == 0
    await command(pauser, "pause", "target", "erp", "--reason", "stocktaking")
    other.start()
    await other.ready()
    with closing(connect_read_only(other.folder / "var" / DATABASE_NAME)) as db:
        await until(lambda: db.execute("SELECT 1 FROM pause WHERE name = 'erp'").fetchall())
    uid = await send(other, "orders", 4)
    assert "stocktaking" in (await wait_for_delivery(other, uid, "due"))["waits"]["why"]
    await command(pauser, "resume", "target", "erp")
    await wait_for_delivery(other, uid, "delivered")


@pytest.mark.timeout(300)
@pytest.mark.parametrize("names", [("old", "new"), ("new", "old")], ids=lambda names: f"{names[0]} delivers")
async def test_an_old_and_a_new_node_share_deliveries_keys_pauses_and_requests(
    broker: Rabbit, old_source: Path, tmp_path: Path, names: tuple[str, str]
) -> None:
    """The node that starts first consumes the only partition of the target, and so delivers for the second."""
    async with peer(*map(answer, (200, 200, 422, 200, 200))) as erp, AsyncExitStack() as stack:
        archive = tmp_path / "archive"
        config = CONFIG.format(group=f"g{uuid4().hex[:8]}", erp=erp.url("/"), archive=archive)
        first, second = nodes = [make_node(tmp_path / name, config, broker, old_source) for name in names]
        await stack.enter_async_context(first.running())
        await wait_for_delivery(first, await send(first, "orders", 1), "delivered")
        await stack.enter_async_context(second.running())
        for node in nodes:
            await wait_for_group(node)

        uid = await send(second, "orders", 2)
        for node in nodes:
            assert (await wait_for_delivery(node, uid, "delivered"))["node"] == names[0]
        await check_dead_letter(second, first)
        await check_duplicate(first, second)
        await check_pause(first, second)

        assert [json.loads(request.body)["id"] for request in erp.seen] == [1, 2, 3, 3, 4]
        assert [json.loads(file.read_text()) for file in archive.glob("[!.]*")] == [{"id": 7}]
        for node in nodes:
            assert await node.balanced()
            assert sum(route["accepted"] for route in (await read(node, "/status"))["routes"]) == 6
            assert "Traceback" not in node.log.read_text()


@pytest.mark.timeout(300)
async def test_a_bus_of_1_0_is_refused_by_commands_and_nodes(broker: Rabbit, tmp_path: Path) -> None:
    (tmp_path / "source").mkdir()
    source = unpack_release(RELEASE_1_0, "1.0.0", tmp_path / "source")

    async def is_problem() -> bool:
        _, status = await new.ask("/status")
        return any(item["component"] == "node old" and "S723" in item["reason"] for item in status["problems"])

    async with peer() as erp, AsyncExitStack() as stack:
        config = CONFIG.format(group=f"g{uuid4().hex[:8]}", erp=erp.url("/"), archive=tmp_path / "archive")
        old, new = (make_node(tmp_path / name, config, broker, source) for name in ("old", "new"))
        await stack.enter_async_context(new.running())
        await stack.enter_async_context(old.running())
        for words in (["status"], ["pause", "target", "erp", "--reason", "stocktaking"]):
            code, output = await typed(old.folder, *words)
            assert (code, "S723 the running bus is older than esb 2.0" in output) == (1, True), output
        assert "stocktaking" not in json.dumps(await old.ask("/status"))

        await until(is_problem, pause=0.05)
        assert "it is older than esb 2.0. Upgrade all nodes to 2.0" in await command(new, "held", "list")

        assert await asyncio.to_thread(new.stop) == 0
        code, output = await typed(new.folder, "run", "--broker", broker.url)
        assert (code != 0, "node old is too old" in output, "Traceback" in output) == (True, True, False), output


TWO_HOMES = """
esb = 2
[bus]
name = "{group}"
homes = true
drain = "2s"
[defaults]
owner = "tests@example.org"
[target]
archive = {{ file = "archive", order_by = "all" }}
erp = {{ file = "erp", order_by = "all", paused = "stocktaking" }}
[route.notes]
from = {{ timer = "notes", cron = "0 0 1 1 *", node = "two" }}
to = ["archive"]
[route.orders]
from = {{ timer = "orders", cron = "0 0 1 1 *" }}
do = [{{ tap = "archive" }}]
to = ["erp"]
"""


@pytest.mark.timeout(300)
async def test_an_upgrade_from_1_0_that_would_move_a_home_is_refused(broker: Rabbit, tmp_path: Path) -> None:
    (tmp_path / "source").mkdir()
    old_source = unpack_release(RELEASE_1_0, "1.0.0", tmp_path / "source")
    config = TWO_HOMES.format(group=f"g{uuid4().hex[:8]}")
    old = make_node(tmp_path / "old", config, broker, old_source)
    async with old.running():
        await asyncio.to_thread(CommandBus(old.folder, config).accepted_by_any_release, "orders", '{"id": 1}')
    code, output = await typed(old.folder, "run", "--broker", broker.url)
    assert "W318 this upgrade would move the home of orders from node old to node two" in output
    assert (code, "Traceback" in output) == (2, False), output

    (old.folder / "routes.toml").write_text(config.replace('"two"', '"old"').replace(', paused = "stocktaking"', ""))
    async with BusProcess(old.folder, [*ESB, "run", "--broker", broker.url], {"ESB_NODE": "old"}).running():
        await until(lambda: list(old.folder.glob("erp/[!.]*")))
