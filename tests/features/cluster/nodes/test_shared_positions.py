"""The position of a source moves with it from node to node."""

import asyncio
import shutil
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock
from uuid import uuid4

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from msgspec.structs import replace
from support.branches import Branches
from support.feeds import Feeds
from support.memory_broker import Cluster, MemoryBroker
from support.nodes import BEGIN, Node, controlled
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Accept, Accepted, Busy, Component, Context, Incoming, hook
from esb.engine.cluster import GroupRegister
from esb.engine.ingress.stored_problems import read_problems
from esb.engine.store.maintenance import MIN_RETAINED_IDS
from esb.features.cluster.nodes.read_ids import ReadIds, SkippingAccept
from esb.features.cluster.nodes.shared_positions import BrokerPosition, PositionVersion
from esb.features.cluster.nodes.shared_register import SharedRegister
from esb.features.cluster.rabbitmq.interfaces import MarkUnavailable
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double

SOURCE = "route.orders"
TIMER = 'timer = "daily"\nevery = "24h"'


class Shop:
    """A table whose new rows the nodes of a group deliver."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder, self.url, self.group = folder, url, f"g{uuid4().hex[:8]}"
        self.source = f'sql = "sqlite:///{folder}/shop.db"\ntable = "orders"\ngrowing = "id"\nevery = "50ms"'
        self.begin, self.target = BEGIN, Double("erp")
        self.target_keys = ""
        self.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY)")

    def execute(self, sql: str) -> None:
        with closing(sqlite3.connect(self.folder / "shop.db")) as db, db:
            db.execute(sql)

    @property
    def delivered(self) -> list[int]:
        return sorted(msgspec.json.decode(body)["id"] for body in self.target.bodies)

    @asynccontextmanager
    async def node(self, name: str, route: str = "") -> AsyncIterator[Node]:
        route = route.replace("{", "{{").replace("}", "}}")
        route = route or f'[route.orders]\nto = ["erp"]\n[route.orders.from]\n{self.source}'
        text = f'{self.begin}[target.erp]\nmemory = "erp"\n{self.target_keys}{route}'
        async with controlled(self.folder, self.url, text, self.group, name, {"erp": self.target}) as node:
            yield node

    async def sell(self, node: Node, row: int) -> None:
        async def is_delivered() -> bool:
            return row in self.delivered and not await node.unsettled()

        self.execute(f"INSERT INTO orders VALUES ({row})")
        await until(is_delivered)

    async def take_turns(self, names: str) -> None:
        """Each node runs alone, until it has delivered one new row."""
        for name in names:
            async with self.node(name) as node:
                await self.sell(node, max(self.delivered, default=0) + 1)


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("shared_positions.INTERVAL_S", "leases.CHECK_INTERVAL_S"):
        monkeypatch.setattr(f"esb.features.cluster.nodes.{name}", 0.02)


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Cluster:
    cluster = Cluster(0)
    cluster.calm = True
    monkeypatch.setattr("esb.features.cluster.nodes.group_node.RabbitMQBroker", cluster.node)
    monkeypatch.setattr(
        "esb.features.cluster.nodes.group_node.RabbitMQControlChannel.run", lambda self: asyncio.Event().wait()
    )
    return cluster


@pytest.fixture
def shop(cluster: Cluster, tmp_path: Path) -> Shop:
    return Shop(tmp_path, "amqp://127.0.0.1:1/")


def at_broker(cluster: Cluster) -> BrokerPosition:
    return msgspec.msgpack.decode(cluster.marks.get(SOURCE, b"\x80"), type=BrokerPosition)


async def runs_source(node: Node) -> None:
    await until(lambda: node.bus.inbound.sources[0].is_local)


async def test_a_clean_stop_repeats_nothing(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.features.cluster.nodes.shared_positions.INTERVAL_S", 3600.0)
    await shop.take_turns("abab")
    assert shop.delivered == [1, 2, 3, 4]


@pytest.mark.slow
async def test_a_stop_in_the_middle_of_a_table_repeats_and_skips_nothing(shop: Shop) -> None:
    shop.source += "\npage = 7"
    shop.execute("INSERT INTO orders VALUES " + ",".join(f"({row})" for row in range(1, 600)))
    for name in "abc":
        async with shop.node(name) as node:
            await until(lambda: len(shop.delivered) == 599 or node.accepted())
    async with shop.node("a") as a, shop.node("b") as b, shop.node("c") as c:
        await shop.sell(a, 600)
        await until(lambda: len(set(shop.delivered)) == 600)
        assert sum([await node.accepted() for node in (a, b, c)]) == 600


async def test_a_late_row_is_read_by_the_next_node(shop: Shop) -> None:
    for name, row in (("a", 5), ("b", 3), ("a", 4)):
        async with shop.node(name) as node:
            await shop.sell(node, row)
    assert shop.delivered == [3, 4, 5]


async def read_after_parting(shop: Shop, cluster: Cluster, offer: Callable[[], Awaitable[None]]) -> None:
    """Node b reads three equal messages, and node a one from a position of its own, as in version 0.6. Then b continues
    from the position of a."""
    for name, count in (("b", 3), ("a", 1), ("b", 2)):
        async with shop.node(name) as node:
            for _ in range(count):
                await offer()
            accepted = await node.accepted()
        position = at_broker(cluster)
        cluster.marks[SOURCE] = msgspec.msgpack.encode(replace(position, version=PositionVersion(number=1000)))
        if name == "b":
            del cluster.marks[SOURCE]
    assert accepted == 5


async def test_an_equal_row_of_an_outbox_is_new_at_a_position_from_another_node(shop: Shop, cluster: Cluster) -> None:
    async def offer() -> None:
        shop.execute("INSERT INTO orders VALUES (1)")
        with closing(sqlite3.connect(shop.folder / "shop.db")) as db:
            await until(lambda: not db.execute("SELECT * FROM orders").fetchall())

    shop.source = shop.source.replace('growing = "id"', 'key = "id"\ndelete = true')
    await read_after_parting(shop, cluster, offer)


async def test_an_equal_polled_item_is_new_at_a_position_from_another_node(shop: Shop, cluster: Cluster) -> None:
    pages: list[list[str]] = []

    async def respond(request: web.BaseRequest) -> web.Response:
        return web.json_response(pages.pop(0) if pages else [])

    async def offer() -> None:
        pages.extend([["open"], []])
        await until(lambda: not pages)

    async with RawTestServer(respond) as server:
        shop.source = f'poll = "GET {server.make_url("/")}"\nitems = "body"\nevery = "50ms"'
        await read_after_parting(shop, cluster, offer)


class Till(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str


def install_till(shop: Shop, monkeypatch: pytest.MonkeyPatch, **declared: Any) -> Callable[..., Awaitable[Accepted]]:
    """Gives the shop a plugin's source that numbers its sales. Returns the function that makes one."""
    sales = asyncio.Queue[bytes]()
    results = asyncio.Queue[Accepted]()

    def open_till(options: Till, context: Context) -> Any:
        async def run(accept: Accept) -> None:
            number = 0 if options.name == "forgets" else int(await context.checkpoint() or 0)
            while body := await sales.get():
                number += 1
                checkpoint = None if options.name == "forgets" else b"%d" % number
                may_differ = options.name == "amends"
                sale = Incoming(body=body, source_id=str(number), checkpoint=checkpoint, may_differ=may_differ)
                results.put_nowait(await accept(sale))

        return nullcontext(SimpleNamespace(run=run))

    class Plugin:
        @hook
        def esb_sources(self) -> list[Component[Till]]:
            fields = {"options": Till, "main": "name", "open": open_till, "placement": "one node", **declared}
            return [Component(kind="source", name="till", about="Sells", example='from = { till = "a" }', **fields)]

    async def sell(body: bytes = b"coffee") -> Accepted:
        sales.put_nowait(body)
        return await asyncio.wait_for(results.get(), 30)

    monkeypatch.setattr("support.nodes.load_plugins", lambda: load_plugins(extra=[Plugin()]))
    shop.source = 'till = "a"'
    return sell


@pytest.fixture(params=[{}, {"trusted": True}], ids=["plain", "trusted"])
def ring_up(shop: Shop, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Any:
    return install_till(shop, monkeypatch, **request.param)


@pytest.mark.parametrize(
    ("declared", "first", "second", "is_same"),
    [
        ({}, b"tea", b"tea", False),
        ({"rereads": lambda options: True}, b"coffee", b"coffee", True),
        ({"rereads": lambda options: True}, b"tea", b"milk", False),
        ({"rereads": lambda options: False}, b"tea", b"tea", False),
    ],
)
@pytest.mark.slow
async def test_after_a_missed_position_only_the_same_message_has_the_same_id(
    declared: Any, first: bytes, second: bytes, is_same: bool, shop: Shop, cluster: Cluster, monkeypatch: Any
) -> None:
    sell = install_till(shop, monkeypatch, **declared)
    async with shop.node("a"):
        await sell(b"coffee")
    older = dict(cluster.marks)
    async with shop.node("a"):
        before = await sell(first)
    cluster.marks = older
    async with shop.node("b"):
        after = await sell(second)
    assert not after.duplicate
    assert (before.id == after.id) == is_same


async def test_an_item_that_may_differ_has_one_id_at_all_nodes(shop: Shop, monkeypatch: Any) -> None:
    sell = install_till(shop, monkeypatch, placement="every node")
    shop.source = 'till = "amends"'
    async with shop.node("a"):
        first = await sell(b"tea")
    async with shop.node("b"):
        assert (await sell(b"tea, paid")).id == first.id


async def test_the_counters_of_a_source_on_every_node_give_different_ids(shop: Shop, monkeypatch: Any) -> None:
    sell = install_till(shop, monkeypatch, placement="every node")
    async with shop.node("a"):
        first = await sell(b"tea")
    async with shop.node("b"):
        assert (await sell(b"milk")).id != first.id


@pytest.mark.parametrize(
    ("declared", "count"),
    [({"rereads": lambda options: False}, 2), ({}, 2), ({"rereads": lambda options: True}, 1)],
)
async def test_a_home_keeps_the_counters_of_its_nodes_apart(
    declared: Any, count: int, broker: Rabbit, tmp_path: Path, monkeypatch: Any
) -> None:
    shop = Shop(tmp_path, broker.url)
    shop.begin = shop.begin.replace("[bus]\n", "[bus]\nhomes = true\n")
    shop.target_keys = 'order_by = "all"\npartitions = 1\n'
    monkeypatch.setattr("esb.features.cluster.inbox.forwarder.WAIT_S", 60.0)
    monkeypatch.setattr("esb.features.cluster.inbox.reader.READER_GRACE_S", 60.0)
    monkeypatch.setattr("esb.features.cluster.inbox.frames.ANSWER_TIMEOUT_S", 60.0)
    sell = install_till(shop, monkeypatch, placement="every node", **declared)
    async with shop.node("a") as home:
        first = await sell()
        sell = install_till(shop, monkeypatch, placement="every node", **declared)
        async with shop.node("b") as other:
            second = await sell()
            assert (await home.accepted(), await other.accepted()) == (count, 0)
    assert len({first.id, second.id}) == count


async def test_a_store_recognises_its_repeat_whatever_id_the_message_got(shop: Shop, monkeypatch: Any) -> None:
    sell = install_till(shop, monkeypatch, rereads=lambda options: False)
    async with shop.node("a") as node:
        first = await sell()
        await node.bus.services.save_checkpoint(SOURCE, b"0")
    async with shop.node("a"):
        repeat = await sell()
    assert (repeat.id, repeat.duplicate) == (first.id, True)


@pytest.mark.parametrize("has_checkpoint", [True, False])
async def test_without_the_broker_a_plugins_source_moves_only_if_it_has_no_checkpoint(
    has_checkpoint: bool, shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    sell = install_till(shop, monkeypatch)
    shop.source = 'till = "a"' if has_checkpoint else 'till = "forgets"'
    caplog.set_level("INFO", "esb.cluster")
    async with shop.node("a") as holder:
        await runs_source(holder)
        async with shop.node("b") as other:
            await until(lambda: other.bus.services.checkpoint(f"elsewhere.{SOURCE}", ""))
    monkeypatch.setattr("esb.features.cluster.nodes.leases.BROKER_TIMEOUT_S", 0.02)
    monkeypatch.setattr(MemoryBroker, "connected", False)
    monkeypatch.setattr(MemoryBroker, "holds", lambda self, name: False)
    monkeypatch.setattr(MemoryBroker, "wait_until_ready", lambda self: asyncio.Event().wait())
    async with shop.node("b") as other:
        sale = asyncio.ensure_future(sell())
        await until(lambda: sale.done() or caplog.text.count("stays with another node") == 2)
        async with shop.node("a"):
            await sale
        assert await other.accepted() == (not has_checkpoint)


@pytest.mark.parametrize("cause", ["missed position", "restore"])
@pytest.mark.soak(ci_step=6)
async def test_a_plugins_counter_that_goes_back_loses_nothing(
    cause: str, shop: Shop, cluster: Cluster, ring_up: Callable[[], Awaitable[None]], tmp_path: Path
) -> None:
    async def sell_at(name: str, count: int) -> int:
        async with shop.node(name) as node:
            for _ in range(count):
                await ring_up()
            return await node.accepted()

    await sell_at("a", 1)
    shutil.copytree(tmp_path / "a", tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock"))
    await sell_at("a", 1)
    earlier = at_broker(cluster)
    await sell_at("b", 5)
    assert not at_broker(cluster).version.id_suffix
    if cause == "restore":
        shutil.rmtree(tmp_path / "a")
        (tmp_path / "copy").rename(tmp_path / "a")
    else:
        cluster.marks[SOURCE] = msgspec.msgpack.encode(replace(earlier, version=replace(earlier.version, number=99)))
    await sell_at("a", 1)
    assert await sell_at("b", 1) == 6
    suffix = at_broker(cluster).version.id_suffix
    await sell_at("a", 1)
    assert await sell_at("b", 1) == 7
    assert at_broker(cluster).version.id_suffix == suffix


@pytest.mark.parametrize("expire", [False, True])
def test_an_id_with_a_lifetime_is_known_no_longer_than_in_a_store(expire: bool) -> None:
    first, *later = [ReadIds().digest_of(Incoming(body=b"", source_id=str(n))) for n in range(MIN_RETAINED_IDS + 1)]
    ids = ReadIds(first, first, expire=expire)
    assert ids.is_foreign(first)
    ids.add(later, [Accepted(id="")] * len(later))
    assert ids.is_foreign(first) == (first in ids.digests) == (not expire)


@pytest.mark.parametrize("is_corrected", [False, True])
@pytest.mark.soak(ci_step=2)
async def test_a_rejected_file_stays_a_problem_at_the_next_node(is_corrected: bool, shop: Shop, tmp_path: Path) -> None:
    async def expect(node: Node, *, is_red: bool) -> None:
        async def has_verdict() -> bool:
            return ("has rejected a file" in str((await node.ask("/status"))["problems"])) == is_red

        await until(has_verdict, seconds=20)

    folder = tmp_path / "in"
    folder.mkdir()
    (folder / "a.zip").write_bytes(b"PK\3\4")
    shop.source = f'file = "{folder}"\nbad = "{folder}/bad"\nunpack = true\nevery = "20ms"\nsettled = "20ms"'
    async with shop.node("a") as first:
        await until((folder / "bad/a.zip").exists)
    async with shop.node("b") as second:
        await expect(second, is_red=True)
        if is_corrected:
            Path(shutil.make_archive(str(tmp_path / "a"), "zip", tmp_path, "shop.db")).rename(folder / "a.zip")
        else:
            (folder / "bad/a.zip").unlink()
        await expect(second, is_red=False)
        async with shop.node("a") as first:
            await expect(first, is_red=False)
    async with shop.node("a") as first:
        await runs_source(first)
        await expect(first, is_red=False)


async def test_a_failed_export_leaves_its_node_ready(shop: Shop) -> None:
    shop.source = f'sql = "sqlite:///{shop.folder}/shop.db"\nquery = "SELECT a FROM b"\nexport = {{{{}}}}\nevery = "1s"'
    async with shop.node("a") as node:
        await until(lambda: "no such table" in str(node.bus.services.healths.get(SOURCE)))
        ready = await node.ask("/ready")
    assert ready["state"] == "ready"
    assert SOURCE in [problem["component"] for problem in ready["problems"]]


async def test_the_next_node_marks_the_rows_of_a_file_that_another_has_made(broker: Rabbit, tmp_path: Path) -> None:
    shop = Shop(tmp_path, broker.url)
    shop.execute("ALTER TABLE orders ADD sent")
    shop.execute("INSERT INTO orders (id) VALUES (1), (2)")
    shop.source = shop.source.replace('growing = "id"', 'where = "sent IS NULL"\nmark = "sent = 1"')
    shop.source += '\nexport = {{ columns = ["id"] }}'
    shop.target.answer("400")
    async with shop.node("a") as node:
        await until(lambda: node.bus.store.read(read_problems))
    shop.target.answer("ok")
    shop.execute("INSERT INTO orders (id) VALUES (3)")
    async with shop.node("b") as other:
        await runs_source(other)
        async with shop.node("a") as node:
            await node.ask("/held/dead/release", all=True)
            await until(lambda: len(shop.target.bodies) == 2)
            assert await other.accepted() == 1
    assert shop.target.bodies == [b"id\r\n1\r\n2\r\n", b"id\r\n3\r\n"]


async def test_a_position_moves_encrypted(shop: Shop, cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("STORE_KEY", "0123456789abcdef" * 4)
    shop.begin = BEGIN.replace("[bus]", '[secrets]\nstore = "env:STORE_KEY"\n[bus]\nencrypt = "secret:store"')
    await shop.take_turns("aba")
    assert shop.delivered == [1, 2, 3]
    assert b"checkpoint" not in cluster.marks[SOURCE]


async def test_another_table_under_the_same_route_needs_a_reset_as_on_one_box(shop: Shop) -> None:
    await shop.take_turns("a")
    shop.execute("CREATE TABLE returns AS SELECT * FROM orders")
    shop.source = shop.source.replace('"orders"', '"returns"')
    async with shop.node("b") as node:
        await until(lambda: "belongs to orders.id" in str(node.bus.services.healths.get(SOURCE)))
        await node.ask("/sources/reset", name="orders")
        await until(lambda: shop.delivered == [1, 1])


async def test_a_refused_message_is_no_part_of_the_position() -> None:
    refused, known = Incoming(body=b"1", source_id="1"), Incoming(body=b"2", source_id="2", checkpoint=b"2")
    digest, accept, save = ReadIds().digest_of(known), AsyncMock(), AsyncMock()
    accept.many.return_value = [Busy("full")]
    skipping = SkippingAccept(accept, "orders", ReadIds(digest), save)
    await skipping.many([refused, known])
    assert (skipping.ids.digests, save.await_count) == (digest, 0)
    assert (await skipping(known)).duplicate
    save.assert_awaited_once_with(b"2")


async def test_a_running_source_fills_an_emptied_broker_again(shop: Shop, cluster: Cluster) -> None:
    async with shop.node("a") as node:
        await shop.sell(node, 1)
        await until(lambda: at_broker(cluster).checkpoint)
        cluster.marks.clear()
        await until(lambda: at_broker(cluster).checkpoint)


async def test_a_node_keeps_a_position_that_the_broker_has_missed(shop: Shop, cluster: Cluster) -> None:
    await shop.take_turns("a")
    older = dict(cluster.marks)
    await shop.take_turns("ba")
    cluster.marks = older
    await shop.take_turns("ab")
    assert shop.delivered == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(("later", "rows"), [("ab", [1, 2, 2, 3, 3, 4, 5]), ("bb", [1, 2, 3, 4, 5])])
@pytest.mark.soak(ci_step=2)
async def test_an_older_copy_of_a_store_reads_again_only_if_it_has_lost_rows(
    later: str, rows: list[int], shop: Shop, tmp_path: Path
) -> None:
    await shop.take_turns("a")
    shutil.copytree(tmp_path / "a", tmp_path / "copy", ignore=shutil.ignore_patterns("*.sock"))
    await shop.take_turns(later)
    shutil.rmtree(tmp_path / "a")
    (tmp_path / "copy").rename(tmp_path / "a")
    await shop.take_turns("ab")
    assert shop.delivered == rows


async def test_a_reset_takes_effect_once_also_if_a_node_has_missed_it(shop: Shop) -> None:
    await shop.take_turns("bb")
    async with shop.node("a") as node:
        await node.ask("/sources/reset", name="orders")
        await shop.sell(node, 3)
        reset = await node.bus.services.checkpoint(SOURCE, "reset")
    await shop.take_turns("ba")
    async with shop.node("b") as node:
        assert await node.bus.services.checkpoint(SOURCE, "reset") == reset
    assert shop.delivered == [1, 1, 2, 2, 3, 4, 5]


async def test_another_kind_of_source_does_not_take_the_position(shop: Shop) -> None:
    await shop.take_turns("a")
    shop.source = TIMER
    async with shop.node("b") as node:
        await runs_source(node)
        assert await node.bus.services.checkpoint(SOURCE, "") is None


async def test_any_checkpoint_and_offsets_move_and_a_source_without_them_has_no_queue(
    shop: Shop, cluster: Cluster
) -> None:
    shop.source = 'memory = "own"\nplacement = "one node"'
    async with shop.node("b") as node:
        await runs_source(node)
    assert SOURCE not in cluster.marks
    async with shop.node("a") as node:
        await runs_source(node)
        await node.bus.services.save_checkpoint(SOURCE, b"\xff\0")
        await node.bus.store.sources.save_positions(SOURCE, {"p": 7})
    async with shop.node("b") as node:
        await runs_source(node)
        assert await node.bus.services.checkpoint(SOURCE, "") == b"\xff\0"
        assert await node.bus.services.positions(SOURCE) == {"p": 7}


async def test_a_damaged_position_is_replaced(shop: Shop, cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    cluster.marks[SOURCE] = b"\xc1?"
    await shop.take_turns("ab")
    assert shop.delivered == [1, 2]
    assert "S722" in caplog.text


async def test_a_refused_queue_is_a_problem_and_the_source_runs(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: Any) -> None:
        raise MarkUnavailable("ACCESS_REFUSED")

    async def is_reported() -> bool:
        return "repeat messages of route.orders: ACCESS_REFUSED" in str((await node.ask("/status"))["problems"])

    monkeypatch.setattr(MemoryBroker, "read_mark", refuse)
    async with shop.node("a") as node:
        await shop.sell(node, 1)
        await until(is_reported)


async def test_a_node_that_starts_without_the_broker_leaves_a_timer_to_its_holder(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shop.source = TIMER
    caplog.set_level("INFO", "esb.cluster")
    async with shop.node("a") as holder:
        await runs_source(holder)
        async with shop.node("b") as other:
            await until(lambda: other.bus.services.checkpoint(f"elsewhere.{SOURCE}", ""))
    monkeypatch.setattr("esb.features.cluster.nodes.leases.BROKER_TIMEOUT_S", 0.02)
    monkeypatch.setattr(MemoryBroker, "connected", False)
    monkeypatch.setattr(MemoryBroker, "holds", lambda self, name: False)
    async with shop.node("b") as other, shop.node("a") as holder:
        await runs_source(holder)
        await until(lambda: "stays with another node" in caplog.text)
        assert not other.bus.inbound.sources[0].is_local


async def test_a_position_moves_over_rabbitmq_and_forget_names_its_source(broker: Rabbit, tmp_path: Path) -> None:
    shop = Shop(tmp_path, broker.url)
    await shop.take_turns("aba")
    async with shop.node("b") as node:
        await shop.sell(node, 4)
        members = node.bus.cluster.membership.member_list
        async with shop.node("a"):
            await until(lambda: members.find_members("a"))
        await until(lambda: node.bus.cluster.membership.state_of(members.find_members("a")[0]) != "up")
        assert "esb sources reset orders" in (await node.type("nodes", "forget", "a", "--yes")).output
    assert shop.delivered == [1, 2, 3, 4]


async def test_a_stop_before_the_first_position_declares_its_queue(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.cluster.nodes.shared_positions.INTERVAL_S", 3600.0)
    shop = Shop(tmp_path, broker.url)
    await shop.take_turns("ab")
    assert shop.delivered == [1, 2]


async def sell_at(shop: Shop, branches: Branches, name: str, sources: str) -> None:
    """A node runs alone with these sources, until it has delivered a new row of each."""

    def delivered() -> list[tuple[str, int]]:
        return sorted((row["branch"], row["id"]) for row in map(msgspec.json.decode, shop.target.bodies))

    async def is_done() -> bool:
        is_shared = await node.bus.cluster.node.broker.read_mark("register") is not None
        return is_shared and set(delivered()) == set(branches.sold) and not await node.unsettled()

    branches.sell(sources)
    async with shop.node(name, branches.route(sources)) as node:
        await until(is_done)
    assert delivered() == sorted(branches.sold)


async def test_a_new_node_finds_the_position_of_a_source_that_has_moved(broker: Rabbit, tmp_path: Path) -> None:
    shop = Shop(tmp_path, broker.url)
    branches = Branches(tmp_path)
    branches.sell("xxx")
    for name, sources in (("a", "xy"), ("b", "y"), ("a", "zyx")):
        await sell_at(shop, branches, name, sources)


async def test_a_node_that_has_named_its_sources_alone_takes_no_position_of_another_source(
    shop: Shop, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    branches = Branches(shop.folder)
    branches.sell("xxx")
    await sell_at(shop, branches, "a", "xy")
    marks = dict(cluster.marks)
    monkeypatch.setattr(SharedRegister, "read", GroupRegister.read)
    async with shop.node("b", branches.route("y")) as node:
        await until(lambda: "other names for the sources of route sales" in caplog.text)
        assert not await node.accepted()
    assert all(cluster.marks[name] == marks[name] for name in ("register", "route.sales"))


@pytest.mark.parametrize("sources", ["yx", "y"])
@pytest.mark.soak(ci_step=2)
async def test_a_new_node_without_its_broker_skips_no_row_of_moved_sources(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, sources: str
) -> None:
    async def has_begun() -> bool:
        return "stays with another node" in caplog.text or bool(await node.accepted())

    branches = Branches(shop.folder)
    branches.sell("xxx")
    for earlier in ("xy", sources):
        await sell_at(shop, branches, "a", earlier)
    caplog.set_level("INFO", "esb.cluster")
    monkeypatch.setattr("esb.features.cluster.nodes.leases.BROKER_TIMEOUT_S", 0.02)
    with monkeypatch.context() as outage:
        outage.setattr(MemoryBroker, "connected", False)
        outage.setattr(MemoryBroker, "holds", lambda self, name: False)
        outage.setattr(MemoryBroker, "read_mark", AsyncMock(side_effect=MarkUnavailable("away")))
        async with shop.node("b", branches.route(sources)) as node:
            await until(has_begun)
            assert bool(await node.accepted()) == (sources == "y")
            outage.undo()
            await until(lambda: "other names for the sources of route sales" in caplog.text)
            await until(lambda: not any(state.is_local for state in node.bus.inbound.sources))
    branches.sell(sources)
    async with shop.node("b", branches.route(sources)):
        await until(lambda: len(set(shop.target.bodies)) == len(branches.sold))


@pytest.fixture
def feeds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Feeds:
    feeds = Feeds(tmp_path)
    monkeypatch.setattr("support.nodes.load_plugins", lambda: load_plugins(extra=[feeds]))
    return feeds


def feed_route(names: str) -> str:
    sources = ", ".join(f'{{ feed = "{name}", placement = "every node" }}' for name in names)
    return f'[route.sales]\nto = ["erp"]\nfrom = [{sources}]'


async def test_checkpoints_that_a_node_has_saved_under_its_own_names_are_not_crossed(
    shop: Shop, cluster: Cluster, feeds: Feeds, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with shop.node("a", feed_route("xy")):
        await until(lambda: "register" in cluster.marks)
    with monkeypatch.context() as outage:
        outage.setattr(SharedRegister, "read", GroupRegister.read)
        async with shop.node("b", feed_route("yx")):
            for name in "xy":
                await feeds.bring(name, name.encode(), checkpoint=name.encode())
    async with shop.node("b", feed_route("yx")):
        assert [await feeds.checkpoint(name) for name in "xy"] == [b"x", b"y"]
    assert "S722" in caplog.text


@pytest.mark.parametrize("body", [b"order", b"return"])
async def test_two_queues_on_two_nodes_give_one_id_only_to_one_message(shop: Shop, feeds: Feeds, body: bytes) -> None:
    async with shop.node("a", feed_route("xy")):
        first = await feeds.bring("x", b"order")
    async with shop.node("b", feed_route("xy")):
        second = await feeds.bring("y", body)
    assert (first.id == second.id) == (body == b"order")


async def test_a_node_without_the_position_pauses_a_renamed_route_too(shop: Shop) -> None:
    route = f'[route.orders_de]\nto = ["erp"]\n[route.orders_de.from]\n{shop.source}'
    async with shop.node("a") as first:
        await shop.sell(first, 1)
        async with shop.node("b") as second:
            assert not await second.accepted()
    async with shop.node("b", route) as second:
        assert [bool(state.paused) for state in second.bus.inbound.sources] == [True]
    async with shop.node("b", route.replace("to =", 'was = "orders"\nto =', 1)) as second:
        await shop.sell(second, 2)
    assert shop.delivered == [1, 2]
