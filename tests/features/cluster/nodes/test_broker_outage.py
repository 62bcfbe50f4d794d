"""A node that cannot reach the broker does the work that needs no other node, and stays ready."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock
from uuid import uuid4

import aio_pika
import aiohttp
import pytest
from support.amqp_bus import publish
from support.fault_proxy import Proxy
from support.nodes import BEGIN, PLAIN, Node, controlled, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Reply
from esb.engine.delivery.prefetch_window import MAX_ROWS
from esb.engine.ingress import source_runner
from esb.features.cluster.nodes import leases, publisher
from esb.features.cluster.rabbitmq import broker as broker_module
from esb.testing.harness import Double

RETRY = '[retry.patient]\ntransient = {{ first = "10ms" }}\n'
ORDERED = 'order_by = "all"'
LOOKUP = 'do = [{{ read = "json" }}, {{ enrich = "narrow", with = {{ n = "1" }}, into = "body.found" }}]'
WITH_HOMES = BEGIN.replace("[defaults]", "homes = true\n[defaults]")


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broker_module, "CHECK_INTERVAL_S", 0.2)
    monkeypatch.setattr(broker_module, "MAX_RECONNECT_DELAY_S", 0.2)
    monkeypatch.setattr(leases, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(leases, "BROKER_TIMEOUT_S", 0.05)
    monkeypatch.setattr(publisher, "RETRY_DELAY_S", 0.02)


@pytest.fixture
async def proxy(broker: Rabbit) -> AsyncIterator[Proxy]:
    async with Proxy(broker.port).serving() as found:
        yield found


@pytest.fixture
def name() -> str:
    return f"g{uuid4().hex[:8]}"


@asynccontextmanager
async def outage(proxy: Proxy, one: Node) -> AsyncIterator[None]:
    proxy.refuse(True)
    proxy.cut()
    await until(lambda: one.bus.services.healths["broker"].state != "up")
    yield
    proxy.refuse(False)


def route_to(target: str, keys: str = "", route_keys: str = "", source: str = "") -> str:
    source = source or f'memory = "{target}"'
    route = f'[route.{target}]\nfrom = {{{{ {source} }}}}\n{route_keys}\nto = ["{target}"]\n'
    return f'[target.{target}]\nmemory = "{target}"\n{keys}\n{route}'


async def test_only_deliveries_with_an_order_or_a_limit_wait(proxy: Proxy, name: str, tmp_path: Path) -> None:
    waiting = {"ordered": [ORDERED], "rate": ['limit = "99/s"'], "narrow": ["concurrency = 2"], "turns": ["", ORDERED]}
    text = PLAIN + "".join(route_to(target, *keys) for target, keys in waiting.items()) + route_to("asks", "", LOOKUP)
    async with node(tmp_path, proxy.url, text, name) as one:
        await one.is_up()
        async with outage(proxy, one):
            for route in waiting:
                await one.send("[]", route)
            await one.send("{}", "asks")
            await one.send("{}")
            await until(lambda: one.targets["erp"].bodies and one.targets["narrow"].bodies)
            assert not [target for target in waiting if b"[]" in one.targets[target].bodies]
        await until(lambda: all(b"[]" in one.targets[target].bodies for target in waiting))
        assert one.targets["erp"].bodies == [b"{}"]
        assert await one.balanced()


async def test_a_home_keeps_an_order_without_the_broker(proxy: Proxy, name: str, tmp_path: Path) -> None:
    free = {"ordered": [ORDERED], "both": [f"{ORDERED}\nconcurrency = 1"], "turns": ["", ORDERED]}
    text = WITH_HOMES + RETRY + "".join(route_to(target, *keys) for target, keys in free.items())
    text += route_to("shared", "concurrency = 2", ORDERED)
    text += route_to("shop").replace('memory = "shop"', 'http = "PUT https://shop.example.org/price"', 1)
    async with controlled(tmp_path, proxy.url, text, name) as one:
        await one.is_up()
        one.targets["ordered"].answer("500", "ok")
        one.targets["shop"].answer("ok", "500", "ok")
        async with outage(proxy, one):
            for route in ("shared", "shop", *free):
                for body in "123":
                    await one.send(body, route)
            await until(lambda: all(one.targets[target].bodies == [b"1", b"2", b"3"] for target in free))
            await until(lambda: one.bus.cluster.node.windows["shop"]._skipped)
            assert (one.targets["shared"].bodies, one.targets["shop"].bodies) == ([], [b"1"])
        await until(lambda: one.targets["shared"].bodies == one.targets["shop"].bodies == [b"1", b"2", b"3"])


async def test_a_window_of_waiting_deliveries_blocks_no_lookup(proxy: Proxy, name: str, tmp_path: Path) -> None:
    proxy.refuse(True)
    text = BEGIN + route_to("narrow", "concurrency = 2") + route_to("asks", "", LOOKUP)
    async with node(tmp_path, proxy.url, text, name) as one:
        await asyncio.gather(*(one.send("[]", "narrow") for _ in range(MAX_ROWS + 1)))
        await one.send("{}", "asks")
        assert b"[]" not in await until(lambda: one.targets["narrow"].bodies)
        proxy.refuse(False)
        await until(lambda: one.targets["narrow"].bodies.count(b"[]") == MAX_ROWS + 1)


@pytest.mark.parametrize("keys", [[ORDERED], ["", ORDERED]], ids=["target", "route"])
@pytest.mark.parametrize("has_homes", [False, True])
async def test_only_without_homes_an_old_frame_can_follow_its_successor(
    has_homes: bool, keys: list[str], name: str, broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node ends before it has acknowledged the first of two frames."""
    text, erp = (WITH_HOMES if has_homes else BEGIN) + route_to("erp", *keys), Double("erp")
    async with controlled(tmp_path, broker.url, text, name, "a", {"erp": erp}) as one:
        await one.is_up()
        consumer = one.bus.cluster.node.consumers["erp"]
        with monkeypatch.context() as patch:
            patch.setattr(consumer._frames, "_acknowledge", lost := AsyncMock())
            await one.send("57", "erp")
            await until(lambda: erp.bodies and consumer.idle)
        await one.send("59", "erp")
        await until(lambda: b"59" in erp.bodies and consumer.idle)
    assert lost.called != has_homes
    if not has_homes:
        async with node(tmp_path, broker.url, text, name, "b", {"erp": erp}):
            await until(lambda: erp.bodies[:3] == [b"57", b"59", b"57"])


async def test_a_node_that_starts_without_the_broker_repeats_a_whole_batch(
    proxy: Proxy, name: str, tmp_path: Path
) -> None:
    proxy.refuse(True)
    text = BEGIN + RETRY + route_to("erp", 'batch = {{ count = 3, wait = "9m" }}', 'do = [{{ read = "json" }}]')
    async with node(tmp_path, proxy.url, text, name) as one:
        erp = one.targets["erp"]
        erp.answer("500", "ok")
        for number in range(3):
            await one.send(f'{{"n":{number}}}', "erp")
        await until(lambda: erp.taken)
        first, second = erp.received
        assert (first.id, first.body) == (second.id, second.body)


@pytest.mark.parametrize("reply", ["from:erp", "200 after delivered"])
async def test_a_sender_that_waits_gets_its_reply(reply: str, proxy: Proxy, name: str, tmp_path: Path) -> None:
    proxy.refuse(True)
    text = BEGIN + route_to("erp", source=f'memory = "erp", reply = "{reply}"')
    async with node(tmp_path, proxy.url, text, name) as one:
        one.targets["erp"].answer(Reply(status=200, body=b"{}"))
        accepted = await asyncio.wait_for(one.send("{}", "erp"), 25)
        assert accepted.reply is not None and accepted.reply.status == 200


async def test_a_delivery_that_the_broker_may_have_waits_for_it(proxy: Proxy, name: str, tmp_path: Path) -> None:
    async with node(tmp_path, proxy.url, PLAIN, name) as one:
        await one.is_up()
        await one.send("1")
        await until(lambda: one.targets["erp"].bodies)
        proxy.deaf = True
        await one.send("2")
        await until(lambda: any(row.content == b"2" for row in one.bus.cluster.node.sent_deliveries._sent.values()))
        async with outage(proxy, one):
            await one.send("3")
            await until(lambda: b"3" in one.targets["erp"].bodies)
            proxy.deaf = False
        await until(lambda: b"2" in one.targets["erp"].bodies)
        assert one.targets["erp"].bodies == [b"1", b"3", b"2"]


@pytest.mark.parametrize("retry", ["", '[retry.patient]\nunknown = {{ as = "park" }}\n'], ids=["plain", "never twice"])
async def test_a_delivery_of_an_earlier_run_waits_for_the_check_of_the_mark(
    retry: str, proxy: Proxy, name: str, tmp_path: Path
) -> None:
    proxy.refuse(True)
    begin = BEGIN + retry
    async with node(tmp_path, proxy.url, begin + route_to("erp", 'limit = "9/s"'), name) as one:
        await one.send("old", "erp")
    async with node(tmp_path, proxy.url, begin + route_to("erp"), name) as one:
        await one.send("new", "erp")
        await until(lambda: one.targets["erp"].bodies)
        assert one.targets["erp"].bodies == [b"new"]
        proxy.refuse(False)
        await until(lambda: one.targets["erp"].bodies == [b"new", b"old"])


async def test_a_node_stays_ready_when_its_source_reads_from_the_absent_broker(
    proxy: Proxy, name: str, broker: Rabbit, tmp_path: Path
) -> None:
    await publish(broker, name)
    text = PLAIN + route_to("crm", source=f'amqp = "amqp://127.0.0.1:{proxy.port}", queue = "{name}"')
    async with controlled(tmp_path, proxy.url, text, name) as one:
        await one.is_up()
        async with outage(proxy, one):

            async def lists_both() -> bool:
                return len((await one.ask("/ready"))["problems"]) >= 2

            await until(lists_both)
            for part in ("keys", "counters"):
                one.bus.services.health(part, "degraded", "their owner is down")
            assert (await one.ask("/ready"))["state"] == "ready"
            one.bus.services.health("target.erp", "down", "its folder is missing")
            with pytest.raises(aiohttp.ClientResponseError, match="503"):
                await one.ask("/ready")


async def test_a_node_that_is_cut_off_leaves_an_ordered_queue_to_the_other_and_stays_ready(
    proxy: Proxy, name: str, broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await publish(broker, name)
    text = BEGIN + route_to("erp", ORDERED, source=f'amqp = "amqp://127.0.0.1:{broker.port}", queue = "{name}"')
    doubles, bodies = {"erp": Double("erp")}, [b"%d" % number for number in range(40)]
    async with controlled(tmp_path, proxy.url, text, name, "a", doubles) as one:
        source = one.bus.inbound.sources[0]
        await until(lambda: source.is_local)
        async with node(tmp_path, broker.url, text, name, "b", doubles) as two:
            await publish(broker, name, *map(aio_pika.Message, bodies[:20]))
            await until(lambda: len(doubles["erp"].bodies) == 20)
            async with outage(proxy, one):
                await until(lambda: two.bus.inbound.sources[0].is_local and not source.is_local)
                await publish(broker, name, *map(aio_pika.Message, bodies[20:]))
                await until(lambda: bodies[-1] in doubles["erp"].bodies)
            assert list(dict.fromkeys(doubles["erp"].bodies)) == bodies
            assert await one.accepted() == 20
            assert (await one.ask("/ready"))["state"] == "ready"

            monkeypatch.setattr(source_runner, "STANDBY_S", 0.01)
            one.bus.services.health(source.name, "down", "a failure before the other node took over")
            source.changed.set()
            await until(lambda: one.bus.services.healths[source.name].state == "up")
