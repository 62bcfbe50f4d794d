"""Nodes agree on the stored names of renamed parts, whenever each gets the new file."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from support.branches import Branches
from support.fault_proxy import Proxy
from support.nodes import BEGIN, Node, controlled
from support.renamed_sales import section
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.testing.harness import Double

OLD = ("sales", "erp")
RENAMED = ("sales_de<sales", "sap<erp")
WITHOUT_WAS = ("sales_de", "sap")


class Group:
    def __init__(self, folder: Path, url: str) -> None:
        self.url = url
        self.route_keys = ""
        self.name = f"g{uuid4().hex[:8]}"
        self.target = Double("erp")
        self.branches = Branches(folder)
        self.branches.sell("a")

    def text(self, route: str, target: str) -> str:
        sections = f'{section("target", target)}memory = "erp"\n{section("route", route)}'
        sections += self.route_keys
        return f'{BEGIN.format(group=self.name)}{sections}to = ["{target[:3]}"]\nfrom = {self.branches.source("a")}'

    @asynccontextmanager
    async def node(self, name: str, names: tuple[str, str], url: str = "") -> AsyncIterator[Node]:
        text = self.text(*names).replace("{", "{{").replace("}", "}}")
        doubles = dict.fromkeys(("erp", "sap"), self.target)
        async with controlled(self.branches.folder, url or self.url, text, self.name, name, doubles) as node:
            yield node

    async def sell(self, *nodes: Node) -> None:
        def list_rows() -> list[int]:
            return sorted(json.loads(body)["id"] for body in self.target.bodies)

        async def is_delivered() -> bool:
            return len(self.branches.sold) in list_rows() and not any([await node.unsettled() for node in nodes])

        self.branches.sell("a")
        await until(is_delivered)
        assert list_rows() == [row for _, row in self.branches.sold]

    async def rename(self, node: Node) -> None:
        async def is_published() -> bool:
            return (await node.bus.cluster.group_register.read()).has_renames

        await node.take(self.text(*RENAMED))
        await until(is_published)


@pytest.fixture
def group(broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Group:
    for name in ("shared_positions.INTERVAL_S", "leases.CHECK_INTERVAL_S"):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{name}", 0.05)
    return Group(tmp_path, broker.url)


async def test_nodes_with_old_and_new_files_share_one_position(group: Group) -> None:
    async with group.node("a", OLD) as first, group.node("b", OLD) as second:
        await group.sell(first, second)
        await group.rename(first)
        await group.sell(first, second)
    for name, names in (("b", OLD), ("c", WITHOUT_WAS), ("b", WITHOUT_WAS), ("a", OLD)):
        async with group.node(name, names) as node:
            await group.sell(node)
            assert list(node.bus.config.targets) == ["erp"]


async def test_a_new_node_without_its_broker_goes_by_was(group: Group, broker: Rabbit) -> None:
    async with Proxy(broker.port).serving() as way:
        way.refuse(True)
        async with group.node("a", RENAMED, way.url) as node:
            assert (*node.bus.config.routes, *node.bus.config.targets) == OLD


async def test_a_node_that_has_missed_a_rename_says_so_until_it_gets_was(group: Group, broker: Rabbit) -> None:
    async with group.node("a", OLD) as node:
        await group.rename(node)
        await group.sell(node)
    async with Proxy(broker.port).serving() as way:
        way.refuse(True)
        async with group.node("b", WITHOUT_WAS, way.url) as node:
            healths = node.bus.services.healths
            way.refuse(False)
            await until(lambda: "names" in healths)
            assert "missed the rename of route sales_de, target sap" in healths["names"].reason
            await group.rename(node)
            await until(lambda: healths["names"].state == "up")
            await group.sell(node)


def is_paused(node: Node) -> bool:
    return any(state.paused for state in node.bus.inbound.sources)


async def test_a_new_node_joins_the_pause_of_a_route_that_would_read_again(group: Group) -> None:
    async with group.node("a", OLD) as first:
        await group.sell(first)
        await first.take(group.text("sales_de", "erp"))
        async with group.node("b", ("sales_de", "erp")) as second:
            assert is_paused(second)
            for node in (second, first):
                await node.take(group.text("sales_de<sales", "erp"))
                assert not is_paused(node)
                await group.sell(first, second)


async def test_one_resume_holds_for_a_node_that_changes_later(group: Group) -> None:
    async with group.node("a", OLD) as first, group.node("b", OLD) as second:
        await group.sell(first, second)
        await first.take(group.text("sales_de", "erp"))
        assert is_paused(first)
        await first.bus.pauses.resume("route", "sales_de", by="ann")
        await until(lambda: second.bus.cluster.membership.member_list.notices)
        await second.take(group.text("sales_de", "erp"))
        assert not is_paused(second)
