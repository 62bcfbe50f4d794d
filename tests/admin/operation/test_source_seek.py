"""`esb sources` shows the positions and the lag of a broker's source, and sets it to an offset or a time."""

import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from msgspec.structs import replace
from support import log_source
from support.command_bus import CommandBus
from support.log_source import change_log, read_log
from support.nodes import Node
from support.page_client import confirm
from support.servers.rabbit import Rabbit
from support.waiting import block_until, until

from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.lag_meter import SourceLags
from esb.admin.monitoring.metrics import Metrics
from esb.config.loader import load
from esb.config.with_plugins import load_config_plugins
from esb.engine.bus import open_bus

CONFIG = """
esb = 2
[bus]
name = "{name}"
plugins = "plugins"
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = {{ log = "{log}" }}
to = ["erp"]
[route.notes]
from = {{ memory = "seek" }}
to = ["erp"]
"""
RESET = ("sources", "reset", "orders")
PAUSE, RESUME = ("pause", "route", "orders", "--reason", "rewind"), ("resume", "route", "orders")


def write_bus(folder: Path, log: Path, name: str = "shop") -> CommandBus:
    (folder / "plugins").mkdir(parents=True, exist_ok=True, mode=0o755)
    shutil.copyfile(log_source.__file__, folder / "plugins" / "log.py")
    return CommandBus(folder, CONFIG.format(name=name, log=log))


@pytest.fixture
def log(tmp_path: Path) -> Path:
    """Two partitions of five messages."""
    change_log(tmp_path / "log.json", end=5)
    return tmp_path / "log.json"


@asynccontextmanager
async def running(folder: Path, log: Path, name: str = "shop", broker: str = "embedded") -> AsyncIterator[Node]:
    write_bus(folder, log, name)
    registry = load_config_plugins(folder / "routes.toml")
    config = load(folder / "routes.toml", registry)
    config = replace(config, bus=replace(config.bus, broker=broker))
    async with open_bus(config, registry, durable=False) as bus, serve_api(bus, Metrics()):
        await until(lambda: read_log(log)["next"] == {"a": 5, "b": 5})
        yield Node(bus, {})


async def has_lag(node: Node, messages: int) -> bool:
    await node.bus.parts[SourceLags].ask_due()
    return bool((await node.ask("/sources"))["lags"][0]["lag"] == messages)


async def stored_offsets(node: Node) -> Any:
    return (await node.ask("/sources"))["sources"][0]["stored_offsets"]


@pytest.mark.slow
async def test_messages_behind_the_new_offset_of_a_partition_are_accepted_again(tmp_path: Path, log: Path) -> None:
    async with running(tmp_path, log) as node:
        await node.type(*PAUSE)
        result = await node.type(*RESET, "--offset", "2", "--partition", "a", "--reason", "lost at the ERP")
        assert (result.exit_code, result.stdout.splitlines()[0]) == (0, "orders\ta\t2"), result.output
        await until(partial(has_lag, node, 3))
        assert (await node.type("sources")).stdout.splitlines() == [
            "orders\tlog\t\t3 messages, not shrinking", "", "orders\ta\t\t2\t3", "orders\tb\t4\t5\t0",
        ]  # fmt: skip
        assert "lag of orders: 3 messages, not shrinking" in (await node.type("status")).stdout
        journal = (await node.type("actions")).stdout
        assert "source orders to a = 2" in journal
        assert "lost at the ERP" in journal
        await node.type(*RESUME)
        await until(lambda: read_log(log)["next"] == {"a": 5, "b": 5})
        assert (await node.accepted(), await stored_offsets(node)) == (13, {"a": 4, "b": 4})


@pytest.mark.slow
async def test_the_page_of_a_paused_route_sets_its_offset(tmp_path: Path, log: Path) -> None:
    async with running(tmp_path, log) as node:
        reset = partial(confirm, node.bus, "/ui/routes/orders", "Reset the source…", offset="2", partition="a")
        shown, notice = await reset()
        assert "The last stored offsets are 4 in a, 4 in b" in shown and "not paused" in notice
        await node.ask("/pause", scope="route", name="orders", reason="rewind")
        assert "continues at 2 in a" in (await reset())[1]
        assert read_log(log)["next"] == {"a": 2, "b": 5}


@pytest.mark.slow
async def test_a_wrong_request_or_a_source_that_runs_changes_nothing(tmp_path: Path, log: Path) -> None:
    async with running(tmp_path, log) as node:
        result = await node.type(*RESET, "--offset", "earliest")
        assert (result.exit_code, "C900" in result.output, "esb pause route orders" in result.output) == (1, True, True)
        await node.type(*PAUSE)
        for words, reason in (
            (RESET, "needs an offset or a time"),
            ((*RESET, "--partition", "a"), "either an offset or a time"),
            ((*RESET, "--offset", "1", "--time", "2026-03-01"), "either an offset or a time"),
            ((*RESET, "--offset", "-1"), "is not an offset"),
            ((*RESET, "--offset", "9" * 19), "is not an offset"),
            ((*RESET, "--time", "noon"), "is not a time"),
            ((*RESET, "--offset", "1", "--partition", "c"), "has no partition c"),
            ((*RESET, "--offset", "1", "--set", "id=1"), "does not go with"),
            (("sources", "reset", "notes"), "source notes (memory) has no position that can be set"),
            (("sources", "reset", "notes", "--offset", "1"), "cannot be set to an offset"),
        ):
            result = await node.type(*words)
            assert (result.exit_code, reason in result.output) == (2, True), result.output
        assert (read_log(log)["round"], await stored_offsets(node)) == (0, {"a": 4, "b": 4})


@pytest.mark.slow
async def test_the_source_of_a_stopped_bus_is_set_to_a_time(tmp_path: Path, log: Path) -> None:
    async with running(tmp_path, log) as node:
        pass
    result = await node.type(*RESET, "--time", "2026-03-01T01:00:03+01:00")
    assert (result.exit_code, read_log(log)["next"]) == (0, {"a": 3, "b": 3}), result.output
    async with running(tmp_path, log) as node:
        assert await node.accepted() == 14


@pytest.mark.slow
def test_workers_set_the_broker_once_and_forget_the_positions_in_every_store(tmp_path: Path, log: Path) -> None:
    bus = write_bus(tmp_path, log)

    def stored() -> Any:
        return bus.json("sources")["sources"][0]["stored_offsets"]

    with bus.running("--workers", "2"):
        block_until(lambda: read_log(log)["next"] == {"a": 5, "b": 5})
        assert stored() == {"a": 4, "b": 4}
        assert bus.call(*RESET, "--offset", "1").exit_code == 1
        bus.call(*PAUSE)
        assert bus.json(*RESET, "--offset", "1", "--partition", "b")["offsets"] == {"b": 1}
        assert (read_log(log)["round"], stored()) == (1, {"a": 4})
    assert bus.json(*RESET, "--offset", "latest")["offsets"] == {"a": 5, "b": 5}
    assert (read_log(log)["round"], stored()) == (2, {})


async def test_all_nodes_forget_their_positions_and_a_missing_one_prevents_the_change(
    broker: Rabbit, tmp_path: Path, log: Path
) -> None:
    name = f"g{uuid4().hex[:8]}"
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(running(tmp_path / "one", log, name, broker.url))
        async with running(tmp_path / "two", log, name, broker.url) as second:
            await until(lambda: all(node.bus.cluster.membership.member_list.members for node in (first, second)))
            await second.type(*PAUSE)
            result = await second.type(*RESET, "--offset", "0", "--partition", "a")
            assert (result.exit_code, await first.bus.store.sources.positions("route.orders")) == (0, {"b": 4}), (
                result.output
            )
        result = await first.type(*RESET, "--offset", "0")
        assert (result.exit_code, "no reply from node" in result.output) == (1, True), result.output
    result = await first.type(*RESET, "--offset", "0")
    assert (result.exit_code, "Start all nodes" in result.output, read_log(log)["round"]) == (1, True, 1), result.output
