"""The job "Route RabbitMQ messages by content" does on a real broker what its page says."""

import json
import shlex
from contextlib import asynccontextmanager

import aio_pika
import pytest
from support.amqp_bus import channel, waiting
from support.jobs.samples import FOLDER, Page, replace_present
from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

JOB = "route-rabbitmq-by-content"
LIFETIME_S = 2
FAST = '[retry.patient]\ntransient = { first = "100ms", cap = "100ms" }\n'


@pytest.fixture
async def mq(broker):
    """The queue `export` is missing, so that its deliveries wait."""
    broker.delete_queues()
    async with channel(broker) as opened:
        await opened.declare_queue("orders", durable=True, arguments={"x-max-priority": 9})
        await opened.declare_queue("domestic", durable=True)
        yield opened
    broker.delete_queues()


@asynccontextmanager
async def router(broker, folder):
    text = replace_present(Page(JOB).files["routes.toml"], ":5672", f":{broker.port}")
    registry = load_plugins()
    async with open_bus(load(write_config(folder, text + FAST, {}), registry), registry) as bus:
        yield bus
        assert bus.notices.list_open() == []


async def order(mq, name, country, **properties):
    body = json.dumps({"id": name, "country": country}).encode()
    await mq.default_exchange.publish(aio_pika.Message(body, **properties), "orders")
    return body


async def take(mq, name, count=1):
    queue = await mq.declare_queue(name, durable=True)

    async def next_message():
        return await queue.get(no_ack=True, fail=False)

    return [await until(next_message, f"a message in {name}") for _ in range(count)]


async def test_an_order_keeps_its_properties_and_invalid_json_reaches_the_dead_letter_exchange(mq, broker, tmp_path):
    [policy] = [line for line in (FOLDER / f"{JOB}.md").read_text().splitlines() if line.startswith("rabbitmqctl")]
    await (await mq.declare_queue("failed", durable=True)).bind(await mq.declare_exchange("failed", "fanout"))
    broker.ctl(*shlex.split(policy)[1:])
    properties = {"correlation_id": "c-1", "reply_to": "answers", "type": "order", "priority": 3, "expiration": 600}
    try:
        async with router(broker, tmp_path):
            await mq.default_exchange.publish(aio_pika.Message(b"{"), "orders")
            for country, queue in (("DE", "domestic"), ("FR", "export")):
                body = await order(mq, 1, country, headers={"Tenant": "north", "n": 7}, **properties)
                [found] = await take(mq, queue)
                assert {name: getattr(found, name) for name in properties} == properties
                assert (found.body, found.headers["Tenant"], found.headers["n"]) == (body, "north", 7)
            [rejected] = await take(mq, "failed")
            assert (rejected.body, rejected.headers["x-first-death-reason"]) == (b"{", "rejected")
    finally:
        broker.evaluate('rabbit_policy:delete(<<"/">>, <<"orders">>, <<"tests">>)')


async def test_the_backlog_stays_in_the_broker_where_priorities_work_and_no_order_arrives_late(
    mq, broker, tmp_path, caplog
):
    """The orders with an expiration wait in the store, in the window and in the queue. The broker may hand one out
    in its last moment, and its time then starts again in esb."""
    caplog.set_level("INFO")
    async with router(broker, tmp_path) as bus:
        for number in range(240):
            await order(mq, number, "FR", expiration=LIFETIME_S if number % 4 == 0 else None)
        expired_at = bus.clock.now() + 2 * LIFETIME_S + 1
        await until(lambda: "wait for room" in caplog.text)
        assert await waiting(broker, "orders") >= 20
        await order(mq, "urgent", "FR", priority=9)
        await until(lambda: bus.clock.now() > expired_at)
        arrived = [json.loads(message.body)["id"] for message in await take(mq, "export", 181)]
    assert set(arrived) == {"urgent", *(number for number in range(240) if number % 4)}
    assert arrived.index("urgent") < arrived.index(230)
