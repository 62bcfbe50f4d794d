"""Events reach other buses within the limits of AMQP and RabbitMQ, and no single event stops the others."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from uuid import uuid4

import pytest
from support.amqp_bus import channel
from support.nodes import BEGIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Incoming
from esb.features.cluster.rabbitmq import topic_exchange
from esb.features.cluster.rabbitmq.connect import Server
from esb.features.cluster.rabbitmq.topology import Topology

SHOP = (
    BEGIN + '[route.orders]\nfrom = {{ memory = "orders" }}\nto = ["topic:order.eu.new.paid"]\n'
    '[route.returns]\nfrom = {{ memory = "returns" }}\nto = ["topic:order.us.old.paid"]\n'
)


@pytest.fixture
def shop() -> str:
    return f"s{uuid4().hex[:8]}"


@asynccontextmanager
async def subscribed(broker: Rabbit, shop: str, pattern: str = "#") -> AsyncIterator[topic_exchange.SubscriptionEvents]:
    server = Server([("127.0.0.1", broker.port)], 60)
    async with topic_exchange.open_subscription(server, 0, Topology(f"b{shop}"), "all", shop, pattern) as events:
        yield events


async def bodies(events: topic_exchange.SubscriptionEvents, count: int) -> list[bytes]:
    found: list[bytes] = []
    async with asyncio.timeout(60):
        while len(found) < count:
            found += [event.body for event in await events.next()]
            await events.acknowledge()
    return found


def problems(one: Node) -> str:
    return "; ".join(item.reason for item in one.bus.services.healths.values() if item.state != "up")


async def test_a_long_content_type_and_long_header_names_arrive_whole(
    broker: Rabbit, shop: str, tmp_path: Path
) -> None:
    headers = {"n" * 128 + "a": "1", "n" * 128 + "b": "2", "ü" * 200: "3", "x-death": "[]", "x-plain": "4"}
    async with subscribed(broker, shop) as events, node(tmp_path, broker.url, SHOP, shop) as one:
        for media in ("multipart/related; action=" + "a" * 240, "text/plain; name=" + "ü" * 120, "a/" + "b" * 300):
            await one.bus.inbound.inject("orders", Incoming(body=b"1", media_type=media, headers=headers))
            [event] = await asyncio.wait_for(events.next(), 60)
            assert event.media == media
            assert headers.items() <= event.headers.items()


async def test_an_event_that_is_too_large_is_reported_and_goes_out_when_the_limit_is_raised(
    broker: Rabbit, shop: str, tmp_path: Path
) -> None:
    large, fitting = "x" * 100_001, "y" * 100_000
    async with subscribed(broker, shop) as events:
        with broker.limiting_messages(100_000):
            async with node(tmp_path, broker.url, SHOP, shop) as one:
                await one.bus.inbound.inject("orders", Incoming(body=b"wide", headers={"x-note": "n" * 140_000}))
                for body in ("first", large, fitting, "last"):
                    await one.send(body)
                assert await bodies(events, 3) == [b"first", fitting.encode(), b"last"]
                await until(lambda: "100001 bytes, more than max_message_size of the broker (and 1" in problems(one))
                await until(lambda: one.bus.subscriptions.is_idle)
        async with node(tmp_path, broker.url, SHOP, shop) as one:
            assert await bodies(events, 1) == [large.encode()]
            await until(lambda: "too many for frame_max" in problems(one))


async def test_a_pattern_with_three_hashes_is_bound_with_fewer_and_gets_its_topics_only(
    broker: Rabbit, shop: str, tmp_path: Path
) -> None:
    pattern = "order.#.eu.#.new.#.paid"
    assert topic_exchange.binding_key(pattern) == "order.#.paid"
    async with subscribed(broker, shop, pattern) as events, node(tmp_path, broker.url, SHOP, shop) as one:
        await one.send("other", "returns")
        await one.send("wanted")
        assert await bodies(events, 1) == [b"wanted"]


@pytest.mark.parametrize("deleted", ["queue", "exchange"])
async def test_a_subscription_goes_on_after_its_queue_or_its_exchange_was_deleted(
    broker: Rabbit, shop: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, deleted: str
) -> None:
    monkeypatch.setattr(topic_exchange, "REBIND_INTERVAL_S", 0.2 if deleted == "exchange" else 600)
    deletion, make_events = asyncio.Lock(), topic_exchange.SubscriptionEvents

    def binding_in_turn(pattern, bind, *, is_new):
        """RabbitMQ 4.2 lists a binding that came during the deletion of its exchange, but never routes by it."""

        async def bind_alone() -> None:
            async with deletion:
                await bind()

        return make_events(pattern, bind_alone, is_new=is_new)

    monkeypatch.setattr(topic_exchange, "SubscriptionEvents", binding_in_turn)
    books = BEGIN + '[target.bank]\nmemory = "bank"\n[route.books]\nto = ["bank"]\n'
    books += f'from = {{{{ topic = "#", bus = "{shop}" }}}}\n'
    async with node(tmp_path, broker.url, SHOP, shop) as one, node(tmp_path, broker.url, books, f"b{shop}", "b") as two:

        async def arrives(body: str) -> bool:
            await one.send(body)
            return body.encode() in two.targets["bank"].bodies

        await until(lambda: arrives("before"), pause=0.2)
        assert "deleted" not in problems(two)
        async with channel(broker) as made:
            if deleted == "queue":
                await made.queue_delete(f"b{shop}.subscription.books")
                await until(lambda: f"events of {shop} up to now may be missing" in problems(two))
            else:
                async with deletion:
                    await made.exchange_delete(f"{shop}.topics")
        await until(lambda: arrives("after"), pause=0.2)
