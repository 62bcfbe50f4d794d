"""A route that remembers has one home node, which only an operator moves."""

import json
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

import pytest
from support.nodes import BEGIN, Node, controlled
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.changes.applying import apply_config
from esb.admin.store.config_history import actual_plan
from esb.config.loader import load
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError, Conflict
from esb.features.cluster.nodes.group_node import GroupNode
from esb.testing.harness import Double

SHOP = '[target.shop]\nhttp = "PUT https://shop.example.org/prices/{{body.sku}}"\n'
ERP = '[target.erp]\nmemory = "erp"\n'
TIMER = 'timer = "t", cron = "0 0 1 1 *"'


def route(name: str, to: str, node: str = "", *, source: str = TIMER, steps: str = "", more: str = "") -> str:
    source += f', node = "{node}"' if node else ""
    return f'[route.{name}]\nfrom = {{{{ {source} }}}}\ndo = [{{{{ read = "json" }}}}{steps}]\nto = ["{to}"]\n{more}\n'


def file(*routes: str, homes: str = "true") -> str:
    return BEGIN.replace("[defaults]", f"homes = {homes}\n[defaults]") + SHOP + ERP + "".join(routes)


def prices(node: str = "") -> str:
    return file(route("prices", "shop", node))


class Group:
    """Nodes that start and stop in any order, and share their targets."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder, self.url, self.name = folder, url, f"g{uuid4().hex[:8]}"
        self.targets = {name: Double(name) for name in ("shop", "erp")}
        self.stacks: dict[str, AsyncExitStack] = defaultdict(AsyncExitStack)

    async def start(self, name: str, text: str, url: str = "") -> Node:
        running = controlled(self.folder, url or self.url, text, self.name, name, self.targets)
        return await self.stacks[name].enter_async_context(running)

    async def start_both(self, text: str) -> tuple[Node, Node]:
        nodes = await self.start("a", text), await self.start("b", text)
        await until(lambda: all(node.bus.cluster.membership.connected for node in nodes))
        await until(lambda: nodes[1].bus.cluster.membership.name_of(nodes[0].bus.store.node) == "a")
        await until(lambda: nodes[0].bus.cluster.membership.name_of(nodes[1].bus.store.node) == "b")
        return nodes

    async def stop(self, name: str) -> None:
        await self.stacks.pop(name).aclose()

    async def apply(self, text: str, *nodes: Node) -> None:
        for node in nodes:
            await node.take(text.format(group=self.name))

    async def plan(self, node: Node, text: str) -> str:
        await node.bus.parts[GroupNode].homes.update()
        node.bus.config.file.write_text(text.format(group=self.name))
        return (await node.type("plan")).output

    def prices(self) -> list[int]:
        return [json.loads(body)["price"] for body in self.targets["shop"].bodies]


@pytest.fixture
async def group(tmp_path: Path, broker: Rabbit, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Group]:
    monkeypatch.setattr("esb.features.cluster.nodes.leases.CHECK_INTERVAL_S", 0.05)
    monkeypatch.setattr("esb.features.cluster.nodes.leases.BROKER_TIMEOUT_S", 0.2)
    monkeypatch.setattr("esb.features.cluster.nodes.homes.REPORT_AFTER_S", 0.0)
    made = Group(tmp_path, broker.url)
    yield made
    for name in list(made.stacks):
        await made.stop(name)


def home(node: Node, name: str = "prices") -> str:
    homes = node.bus.parts[GroupNode].homes
    return homes.name_of(homes.home_of(name) or "")


def reads(node: Node) -> bool:
    return any(state.is_local for state in node.bus.inbound.sources)


async def send_price(node: Node, price: int) -> None:
    await node.send(json.dumps({"sku": "S1", "price": price}), "prices")


async def count_dead(node: Node) -> int:
    return await node._count("delivery WHERE state = 'dead'")


async def test_a_home_stays_through_restarts_an_outage_and_an_empty_broker(group: Group, broker: Rabbit) -> None:
    a, b = await group.start_both(prices())
    await until(lambda: reads(a))
    await group.stop("a")
    await group.stop("b")
    broker.add_vhost(group.name)
    broker.set_permissions("guest", ".*", ".*", ".*", group.name)
    b = await group.start("b", prices(), f"{broker.url.rstrip('/')}/{group.name}")
    await b.is_up()
    a = await group.start("a", prices(), f"{broker.url.rstrip('/')}/missing")
    await until(lambda: reads(a))
    assert (home(a), home(b), reads(b)) == ("a", "a", False)


@pytest.mark.parametrize("way", ["apply", "forget"])
async def test_a_home_that_returns_with_its_old_files_overwrites_no_newer_value(group: Group, way: str) -> None:
    old = prices("a" if way == "apply" else "")
    a, b = await group.start_both(old)
    assert (await a.type("pause", "target", "shop", "--reason", "stocktaking")).exit_code == 0
    await send_price(a, 10)
    await send_price(a, 11)
    await group.stop("a")
    if way == "apply":
        said = await group.plan(b, prices("b"))
        assert "from node a to b, " in said
        assert "This memory stays behind: the order and the newest values of target shop" in said
        await group.apply(prices("b"), b)
    else:
        await until(lambda: b.bus.parts[GroupNode].membership.member_list.members[a.bus.store.node].stopped)
        assert "the home of prices" in (await b.type("nodes", "forget", "a", "--yes")).output
    await until(lambda: reads(b))
    await b.type("resume", "target", "shop")
    await send_price(b, 14)
    await until(group.prices)

    a = await group.start("a", old)

    async def has_ended() -> bool:
        return await count_dead(a) + len(group.prices()) == 3

    await until(has_ended)
    assert (group.prices(), home(a), reads(a)) == ([14], "b", False)
    if way == "apply":
        await until(lambda: "homes" in a.bus.services.healths)
        assert "but it is b" in a.bus.services.healths["homes"].reason
        assert (await a.ask("/ready"))["state"] == "ready"
    assert "--overwrite" in (await b.type("held", "release", "--all")).output
    assert await count_dead(a) == 2
    assert "2 released" in (await b.type("held", "release", "--all", "--overwrite")).output
    await until(has_ended)
    assert group.prices() == [14, 10, 11]
    assert await a.balanced()


async def test_a_running_home_moves_away_and_back(group: Group) -> None:
    a, b = await group.start_both(prices())
    for price, (name, new, former) in enumerate([("b", b, a), ("a", a, b)]):
        await group.apply(prices(name), new)
        await until(lambda: reads(new) and not reads(former))  # noqa: B023
        await group.apply(prices(name), former)
        await send_price(new, price)
        await until(lambda: price in group.prices())  # noqa: B023
        assert home(a) == home(b) == name


async def test_routes_with_different_homes_are_joined_only_when_node_chooses(group: Group) -> None:
    once = 'once = "{{body.id}}"'
    a, b = await group.start_both(file(route("prices", "shop", "a"), route("orders", "erp", "b", more=once)))
    await until(lambda: home(a, "orders") == "b")
    joined = file(route("prices", "shop"), route("orders", "shop", more=once))
    assert "E265 the routes orders, prices belong together, but their homes are a and b" in await group.plan(a, joined)
    config, action = load(a.bus.config.file, a.bus.registry), OperatorAction(what="apply")
    with pytest.raises(ConfigError, match="E265"):
        await apply_config(a.bus, config, a.bus.registry, actual_plan(a.bus.config, config), action)
    await group.apply(file(route("renamed", "shop"), route("orders", "erp", more=once)), b)
    assert home(b, "renamed") == "a"
    await group.apply(file(route("prices", "shop", "a"), route("orders", "shop", more=once)), a, b)
    await until(lambda: home(a, "orders") == home(b, "orders") == "a")


@pytest.mark.parametrize("in_parts", [False, True])
async def test_a_home_knows_the_once_keys_that_another_node_accepted_before(group: Group, in_parts: bool) -> None:
    once = 'once = "{{body.id}}"'
    orders = route(
        "orders", "erp", **({"steps": f', {{{{ split = "body", {once} }}}}'} if in_parts else {"more": once})
    )
    shape, erp = "[%s]" if in_parts else "%s", group.targets["erp"]
    a, b = await group.start_both(file(orders, homes="false"))
    await b.send(shape % '{"id":1}')
    await until(lambda: a._count("keyring"))
    await until(lambda: erp.bodies)
    await group.apply(file(orders), a)
    await until(lambda: home(a, "orders") == "a")
    await group.apply(file(orders), b)
    if not in_parts:
        with pytest.raises(Conflict):
            await a.send('{"id":1,"more":1}')
    await a.send(shape % '{"id":1}')
    await a.send(shape % '{"id":2}')
    await until(lambda: b"2" in b"".join(erp.bodies))
    assert await a._count("delivery") == 1


async def test_the_home_gathers_all_keys_while_the_other_node_is_down(group: Group) -> None:
    text = file(
        route("lines", "erp", steps=', {{ gather = "{{body.id}}", until = {{ count = "2", max_age = "1h" }} }}')
    )
    a, _ = await group.start_both(text)
    await until(lambda: len(a.bus.parts[GroupNode].partitions.owners) == 8)
    await group.stop("b")
    for number in range(32):
        await a.send(json.dumps({"id": number % 16}), "lines")
        if number == 15:
            await group.stop("a")
            a = await group.start("a", text)
            await until(lambda: "keys" in a.bus.services.healths)  # noqa: B023
    await until(lambda: len(group.targets["erp"].bodies) == 16)
    assert all(body.count(b'"id"') == 2 for body in group.targets["erp"].bodies)
    assert a.bus.services.healths["keys"].state == "up"


async def test_only_the_home_says_that_a_target_has_nothing_newer(group: Group) -> None:
    def with_shop(node: str) -> str:
        return prices(node).replace('["shop"]', '["erp", "shop"]')

    a, b = await group.start_both(file(route("prices", "erp")))
    await send_price(b, 10)
    await group.apply(with_shop("a"), a, b)
    await until(lambda: home(a) == home(b) == "a")
    await send_price(a, 14)
    await until(group.prices)
    for name in "ab":
        await group.apply(with_shop(name), a, b)
        await until(lambda: home(a) == home(b) == name)  # noqa: B023
        said = (await b.type("messages", "replay", "--target", "shop", "--process-again")).output
        assert "another node may have later values" in said
    assert group.prices() == [14]


async def test_a_renamed_route_keeps_its_home(group: Group) -> None:
    def renamed(node: str = "") -> str:
        return file(route("costs", "shop", node, more='was = "prices"'))

    a, b = await group.start_both(prices())
    await until(lambda: home(a) == home(b) == "a")
    await group.apply(renamed(), b, a)
    await send_price(a, 10)
    await until(lambda: reads(a) and group.prices() == [10])
    assert (home(a), home(b), reads(b)) == ("a", "a", False)
    assert "the home of costs moves from node a to b" in await group.plan(b, renamed("b"))
