"""A canary in a group: the evidence of all nodes is merged, and an undo applies everywhere."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from msgspec.structs import replace
from support.nodes import Node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.config.loader import load
from esb.config.model import Config
from esb.engine.bus import open_bus
from esb.features.canary.promotion import promote_proven
from esb.features.canary.slot import CanarySlot
from esb.features.canary.trial import CanaryTrial
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, with_doubles, write_config

HEAD = """esb = 2
[bus]
name = "%s"
%s
[defaults]
owner = "t@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "tried-by-nodes" }
do = [{ read = "json" }, { set = { "body.by" = "'%s'" } }, { write = "json" }]
to = ["erp"]
"""
CANARY = (
    """canary = { config = "next.toml", share = "50%", sticky_by = '{body.n}', undo_if = ["output differs > 50%"] }"""
)


@asynccontextmanager
async def trying(folder: Path, url: str, group: str, erp: Double) -> AsyncIterator[Node]:
    registry = load_plugins()

    def placed(found: Config) -> Config:
        return with_doubles(replace(found, bus=replace(found.bus, broker=url)), {"erp": erp})

    file = write_config(folder, HEAD % (group, CANARY, "ONE"), {"next.toml": HEAD % (group, "", "TWO")})
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ESB_NODE", folder.name)
        made = open_bus(placed(load(file, registry)), registry, adapt_config=placed)
        bus = await made.__aenter__()
    try:
        async with serve_api(bus, Metrics()):
            yield Node(bus, {"erp": erp})
    finally:
        await made.__aexit__(None, None, None)


@asynccontextmanager
async def pair(folder: Path, url: str, erp: Double) -> AsyncIterator[tuple[Node, Node, CanaryTrial, CanaryTrial]]:
    """Two nodes that know each other, each with its trial."""
    group = f"g{uuid4().hex[:8]}"
    async with trying(folder / "a", url, group, erp) as one, trying(folder / "b", url, group, erp) as two:
        await until(
            lambda: all(
                len(node.bus.cluster.membership.member_list.members) == 1
                for node in (one, two)
                if node.bus.cluster.membership
            )
        )
        assert one.bus.parts[CanarySlot].trial is not None
        assert two.bus.parts[CanarySlot].trial is not None
        yield one, two, one.bus.parts[CanarySlot].trial, two.bus.parts[CanarySlot].trial


async def test_a_configuration_that_one_node_promotes_runs_at_all_nodes_r27(broker: Rabbit, tmp_path: Path) -> None:
    async with pair(tmp_path, broker.url, Double("erp")) as (one, two, here, there):
        await one.send('{"n": 1}')
        await until(lambda: here.evidence.compared)
        await one.ask("/canary/promote", actor="ann", reason="it is right")
        await until(lambda: there.promoted_by is not None)
        await promote_proven(two.bus)
        assert one.bus.config.hash == two.bus.config.hash == there.config.hash
        assert [item["actor"] for item in (await two.ask("/history"))["changes"][:1]] == ["ann"]


async def test_nodes_split_the_traffic_by_one_hash_and_end_a_canary_together_r27(
    broker: Rabbit, tmp_path: Path
) -> None:
    erp = Double("erp")
    async with pair(tmp_path, broker.url, erp) as (one, two, here, there):
        for node in (one, two):
            for number in range(4):
                await node.send(f'{{"n": {number}}}')
        await until(lambda: len(erp.bodies) == 8 and there.idle)
        assert len(set(erp.bodies)) == 4, "each number comes out one way, whoever had it"
        await there.update()
        await until(lambda: here.evidence.total.compared == 8)
        output = await one.ask("/canary")
        assert (output["state"], output["impact"]["looked"], len(output["tables"])) == ("tried", 8, 1)
        await one.ask("/canary/undo", actor="ann", reason="wrong prices")
        await until(lambda: there.why == "wrong prices")
        assert (await two.ask("/canary"))["state"] == "undone"
