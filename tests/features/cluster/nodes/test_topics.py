"""Events go from bus to bus by a topic exchange and a queue for each subscription."""

import asyncio
import base64
import os
from pathlib import Path
from uuid import uuid4

import aio_pika
import pytest
from aio_pika.abc import AbstractIncomingMessage
from support.fault_proxy import Proxy
from support.nodes import BEGIN, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.admin.control_bus import ControlBus
from esb.admin.monitoring.status import read_status
from esb.admin.store_access import writable_access
from esb.features.cluster.nodes import topic_bridge as announcing
from esb.message.ids import derived_uid

SHOP = (
    BEGIN + '[target.erp]\nmemory = "erp"\n[topic."order.created"]\npartition_by = "{{body.customer}}"\n'
    '[route.orders]\nfrom = {{ memory = "nodes" }}\ndo = [{{ read = "json" }}]\nto = ["topic:order.created"]\n'
    '[route.stock]\nfrom = {{ topic = "order.*" }}\nto = ["erp"]\n'
)
BOOKS = BEGIN + '[target.bank]\nmemory = "bank"\norder_by = "{{source.key}}"\n[route.books]\nto = ["bank"]\nfrom = '


def order(number: int) -> str:
    return f'{{"customer": "ann", "n": {number}}}'


def numbers(bodies: list[bytes]) -> list[bytes]:
    return [body.partition(b'"n": ')[2].rstrip(b"}") for body in bodies]


async def bound(broker: Rabbit, prefix: str, pattern: str) -> None:
    """Returns when a queue is bound. The queues of earlier tests have the same patterns."""
    await until(lambda: asyncio.to_thread(broker.has_binding, prefix, pattern))


async def test_another_bus_gets_each_event_once_and_in_order_also_what_came_while_it_was_away(
    broker: Rabbit, tmp_path: Path
) -> None:
    shop, books = f"s{uuid4().hex[:8]}", f"b{uuid4().hex[:8]}"
    config = f'{BOOKS}{{{{ topic = "order.#", bus = "{shop}", name = "ledger" }}}}\n'
    async with node(tmp_path / "shop", broker.url, SHOP, shop) as one:
        async with node(tmp_path / "books", broker.url, config, books) as other:
            await bound(broker, books, "order.#")
            for number in range(20):
                await one.send(order(number))
            await until(lambda: len(other.targets["bank"].taken) == 20)
            doubles = other.targets
        for number in range(20, 40):
            await one.send(order(number))
        async with node(tmp_path / "books", broker.url, config, books, doubles=doubles) as other:
            await until(lambda: len(other.targets["bank"].taken) == 40)
            assert numbers(other.targets["bank"].bodies) == [b"%d" % number for number in range(40)]
            assert await other.balanced()
        await until(lambda: len(one.targets["erp"].taken) == 40)
        assert await one.balanced()


async def test_the_queue_of_a_subscription_is_a_quorum_queue_that_loses_nothing_r22(
    broker: Rabbit, tmp_path: Path
) -> None:
    shop, books = f"s{uuid4().hex[:8]}", f"b{uuid4().hex[:8]}"
    config = f'{BOOKS}{{{{ topic = "order.*", bus = "{shop}" }}}}\n'
    async with node(tmp_path / "books", broker.url, config, books):
        await bound(broker, f"{books}.subscription.books", "order.*")
    async with await aio_pika.connect(broker.url) as connection:
        channel = await connection.channel()
        arguments = {
            "x-queue-type": "quorum", "x-delivery-limit": 1_000_000, "x-overflow": "reject-publish",
            "x-dead-letter-strategy": "at-least-once", "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": f"{books}.dead-frames", "x-single-active-consumer": True,
        }  # fmt: skip
        await channel.declare_queue(f"{books}.subscription.books", durable=True, arguments=arguments)


async def test_events_that_the_broker_could_not_take_go_out_when_it_is_back(broker: Rabbit, tmp_path: Path) -> None:
    shop = f"s{uuid4().hex[:8]}"
    proxy = Proxy(broker.port)
    proxy.refuse(True)
    async with await aio_pika.connect(broker.url) as connection, proxy.serving():
        channel = await connection.channel()
        exchange = await channel.declare_exchange(f"{shop}.topics", aio_pika.ExchangeType.TOPIC, durable=True)
        queue = await channel.declare_queue(exclusive=True)
        await queue.bind(exchange, "order.*")
        async with node(tmp_path / "shop", proxy.url, SHOP, shop) as one:
            sent = [(await one.send(order(number))).id for number in range(3)]
            await until(lambda: one.bus.services.healths["topics"].state == "degraded")
            proxy.refuse(False)
            found: list[AbstractIncomingMessage] = []
            while len(found) < 3:
                message = await queue.get(fail=False)
                found += [] if message is None else [message]
            assert numbers([message.body for message in found]) == [b"0", b"1", b"2"]
            assert [message.routing_key for message in found] == ["order.created"] * 3
            assert found[0].message_id == derived_uid(sent[0], "topic", "order.created", "1")
            await until(lambda: one.bus.services.healths["topics"].state == "up")


async def test_an_encrypted_bus_gives_the_broker_only_the_topics_that_ask_for_it(
    broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    shop = f"s{uuid4().hex[:8]}"
    (tmp_path / "key").write_bytes(base64.b64encode(os.urandom(32)))
    config = BEGIN.replace("[bus]", '[bus]\nencrypt = "secret:store"') + (
        f'[secrets]\nstore = "file:{tmp_path}/key"\n[topic.open]\nshared = true\n[topic.closed]\nshared = false\n'
        '[route.orders]\nfrom = {{ memory = "nodes" }}\nto = ["topic:closed", "topic:unsaid", "topic:open"]\n'
        '[target.erp]\nmemory = "erp"\n[route.stock]\nfrom = {{ topic = "#" }}\nto = ["erp"]\n'
    )
    async with await aio_pika.connect(broker.url) as connection:
        channel = await connection.channel()
        queue = await channel.declare_queue(exclusive=True)
        await queue.bind(
            await channel.declare_exchange(f"{shop}.topics", aio_pika.ExchangeType.TOPIC, durable=True), "#"
        )
        async with node(tmp_path / "shop", broker.url, config, shop) as one, queue.iterator() as messages:
            await one.send(order(1))
            await one.send(order(2))
            found = [(await anext(messages)).routing_key for _ in range(2)]
            await until(lambda: len(one.targets["erp"].taken) == 6)
    assert found == ["open", "open"]
    assert "W640" not in caplog.text


async def test_the_lag_of_a_paused_subscription_to_another_bus_is_what_waits_at_the_broker(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(announcing, "RETRY_DELAY_S", 0.1)
    shop, books = f"s{uuid4().hex[:8]}", f"b{uuid4().hex[:8]}"
    config = f'{BOOKS}{{{{ topic = "order.#", bus = "{shop}", name = "ledger" }}}}\n'
    async with (
        node(tmp_path / "shop", broker.url, SHOP, shop) as one,
        node(tmp_path / "books", broker.url, config, books) as other,
    ):
        control = ControlBus(other.bus.config, writable_access(other.bus.store), other.bus)
        await bound(broker, books, "order.#")
        await until(lambda: asyncio.to_thread(broker.count_consumers, f"{books}.subscription.ledger"))
        await other.bus.pauses.pause("route", "books", "maintenance")
        for number in range(7):
            await one.send(order(number))

        async def behind() -> bool:
            [output] = (await read_status(control, {}))["subscriptions"]
            assert (output["name"], output["topic"]) == ("ledger", f"order.# of {shop}")
            return output["lag"] == 7

        await until(behind)
