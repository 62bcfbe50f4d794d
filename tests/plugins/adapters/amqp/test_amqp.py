"""The amqp source and target, with a real broker of another system."""

import asyncio
from pathlib import Path
from uuid import uuid4

import aio_pika
import pytest
from support.amqp_bus import BEGIN, channel, codes, publish, running, source, state, target, waiting
from support.servers.rabbit import Rabbit, rabbit
from support.waiting import until

from esb.admin.monitoring.lag_meter import SourceLags
from esb.config.loader import load
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming
from esb.testing.harness import write_config


@pytest.fixture
def queue() -> str:
    return f"q{uuid4().hex[:10]}"


async def test_messages_of_a_queue_are_stored_acknowledged_and_delivered(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    await publish(
        broker, queue,
        *(aio_pika.Message(f"m{n}".encode(), headers={"X-N": n, "nested": {"a": [1]}}, message_id=f"id{n}") for n in range(250)),
    )  # fmt: skip
    async with running(tmp_path, source(broker, queue)) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == 250)
        assert sorted(item.body for item in doubles["erp"].taken) == sorted(f"m{n}".encode() for n in range(250))
        first = doubles["erp"].taken[0]
        assert first.headers["x-n"] == first.body.decode()[1:]
        assert first.headers["nested"] == '{"a":[1]}'
    assert await waiting(broker, queue) == 0


async def test_a_message_that_comes_again_is_known_by_its_id_r2(broker: Rabbit, queue: str, tmp_path: Path) -> None:
    again = aio_pika.Message(b"once", message_id="order-7")
    await publish(broker, queue, again, aio_pika.Message(b"other", message_id="order-8"))
    async with running(tmp_path, source(broker, queue)) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == 2)
        await publish(broker, queue, again, aio_pika.Message(b"last"))
        await until(lambda: len(doubles["erp"].taken) == 3)
        assert [item.body for item in doubles["erp"].taken].count(b"once") == 1


async def test_a_message_that_cannot_be_stored_stays_in_the_queue(broker: Rabbit, queue: str, tmp_path: Path) -> None:
    rest = 'do = [{ read = "json", bad = "reply 422" }]\n'
    await publish(broker, queue, aio_pika.Message(b"{no json"), aio_pika.Message(b"{}"))
    async with running(tmp_path, source(broker, queue, rest=rest)) as (bus, doubles):
        await until(lambda: len(doubles["erp"].taken) == 1)
        await until(lambda: "refused" in bus.services.healths["route.in"].reason)

    async def back() -> bool:
        return await waiting(broker, queue) == 1

    await until(back)


async def test_a_refused_message_goes_to_the_dead_letter_exchange_where_that_is_asked_for(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    async with channel(broker) as made:
        await made.declare_queue(f"{queue}.dead", durable=True)
        dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{queue}.dead"}
        await made.declare_queue(queue, durable=True, arguments=dead)
        await made.default_exchange.publish(aio_pika.Message(b"{no json"), routing_key=queue)
    rest = 'do = [{ read = "json", bad = "reply 422" }]\n'
    async with running(tmp_path, source(broker, queue, ', refused = "reject"', rest)):

        async def dead_letter() -> bool:
            return await waiting(broker, f"{queue}.dead") == 1

        await until(dead_letter)


async def test_a_queue_is_declared_and_bound_only_where_that_is_asked_for(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    async with running(tmp_path, source(broker, queue)) as (bus, _):
        await until(lambda: "no queue" in getattr(bus.services.healths.get("route.in"), "reason", ""))
    # The exchange is this test's own: queues of other tests stay bound to amq.topic, and would take the message.
    async with channel(broker) as made:
        await made.declare_exchange(f"{queue}.topic", aio_pika.ExchangeType.TOPIC, durable=True)
    more = f', declare = true, exchange = "{queue}.topic", bindings = ["order.*"]'
    async with running(tmp_path, source(broker, queue, more)) as (bus, doubles), channel(broker) as made:
        exchange = await made.get_exchange(f"{queue}.topic")

        async def routed() -> bool:
            try:
                await exchange.publish(aio_pika.Message(b"bound"), routing_key="order.new")
            except aio_pika.exceptions.DeliveryError:
                return False
            return True

        await until(routed)
        await until(lambda: doubles["erp"].bodies == [b"bound"])


@pytest.mark.rabbitmq
async def test_a_broker_that_dies_in_between_loses_nothing(queue: str, tmp_path: Path) -> None:
    with rabbit(tmp_path) as own:
        text = source(own, queue) + target(own, queue)
        await publish(own, queue)
        async with running(tmp_path, text) as (bus, doubles):
            sent = [(await bus.inbound.inject("go", Incoming(body=b"m0"))).id]
            await until(lambda: doubles["erp"].taken)  # both sides are connected
            sent += [(await bus.inbound.inject("go", Incoming(body=f"m{n}".encode()))).id for n in range(1, 100)]
            await asyncio.to_thread(own.kill)
            sent += [(await bus.inbound.inject("go", Incoming(body=f"n{n}".encode()))).id for n in range(100)]
            await asyncio.to_thread(own.start)

            async def done() -> bool:
                return all([await state(bus, uid) == "done" for uid in sent])

            await until(done, seconds=120)
            wanted = {f"m{n}".encode() for n in range(100)} | {f"n{n}".encode() for n in range(100)}
            await until(lambda: set(doubles["erp"].bodies) == wanted)
            assert (await bus.store.query(check_accounting_now)).balanced


async def test_a_delivery_is_persistent_confirmed_and_has_its_id(broker: Rabbit, queue: str, tmp_path: Path) -> None:
    await publish(broker, queue)
    more = 'headers = { x-from = "esb" }\npriority = 3\ntype = "order"\nreply_to = "answers"\n'
    async with running(tmp_path, target(broker, queue, more)) as (bus, _), channel(broker) as made:
        sent = await bus.inbound.inject("go", Incoming(body=b"hello", media_type="text/plain"))
        got = None
        while got is None:
            got = await (await made.get_queue(queue)).get(fail=False, no_ack=True, timeout=60)
        assert (got.body, got.message_id, got.delivery_mode) == (
            b"hello",
            f"{sent.id}.out",
            aio_pika.DeliveryMode.PERSISTENT,
        )
        assert (got.headers["x-from"], got.priority, got.type, got.reply_to) == ("esb", 3, "order", "answers")


FAILS = {
    "no queue": ("nowhere", "", "D482"),
    "no exchange": ("x", 'exchange = "none"\n', "D485"),
    "no such user": ("x", 'user = "nobody"\n', "D480"),
}


@pytest.mark.parametrize("case", FAILS)
async def test_a_delivery_that_the_broker_refuses_waits_with_its_reason(
    case: str, broker: Rabbit, tmp_path: Path
) -> None:
    key, more, code = FAILS[case]
    async with running(tmp_path, target(broker, key, more)) as (bus, _):
        sent = await bus.inbound.inject("go", Incoming(body=b"hello"))

        async def tried() -> bool:
            return code in await codes(bus, sent.id)

        await until(tried)
        assert await state(bus, sent.id) == "open"


async def test_a_refusal_by_one_queue_of_an_exchange_is_an_unknown_outcome(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    async with channel(broker) as made:
        full = {"x-max-length": 1, "x-overflow": "reject-publish"}
        for name, arguments in ((queue, None), (f"{queue}-full", full)):
            await (await made.declare_queue(name, durable=True, arguments=arguments)).bind("amq.direct", queue)
        await made.default_exchange.publish(aio_pika.Message(b"first"), routing_key=f"{queue}-full")
        careful = '[retry.careful]\nunknown = { as = "park" }\n'
        routes = target(broker, queue, 'exchange = "amq.direct"\nretry = "careful"') + careful
        async with running(tmp_path, routes) as (bus, _):
            sent = await bus.inbound.inject("go", Incoming(body=b"second"))
            parked = "SELECT 1 FROM delivery WHERE state = 'parked'"
            await until(lambda: bus.store.query(lambda db: db.execute(parked).fetchall()))
            assert (await codes(bus, sent.id), await waiting(broker, queue)) == (["D483"], 1)
        await made.queue_delete(f"{queue}-full")


@pytest.mark.parametrize("name", ["CC", "BCC"])
async def test_without_an_exchange_no_header_leads_to_a_second_queue(
    broker: Rabbit, queue: str, tmp_path: Path, name: str
) -> None:
    """RabbitMQ takes these headers only as lists, and those of a target are texts."""
    async with channel(broker) as made:
        for one in (queue, f"{queue}-copy"):
            await made.declare_queue(one, durable=True)
    async with running(tmp_path, target(broker, queue, f'headers = {{ {name} = "{queue}-copy" }}')) as (bus, _):
        sent = await bus.inbound.inject("go", Incoming(body=b"hello"))
        await until(lambda: codes(bus, sent.id))
        assert await codes(bus, sent.id) == ["D486"]
    assert await waiting(broker, f"{queue}-copy") == 0


async def test_a_full_queue_is_tried_again_until_it_has_room(broker: Rabbit, queue: str, tmp_path: Path) -> None:
    async with channel(broker) as made:
        full = {"x-max-length": 1, "x-overflow": "reject-publish"}
        theirs = await made.declare_queue(queue, durable=True, arguments=full)
        await made.default_exchange.publish(aio_pika.Message(b"first"), routing_key=queue)
        async with running(tmp_path, target(broker, queue)) as (bus, _):
            sent = await bus.inbound.inject("go", Incoming(body=b"second"))

            async def refused() -> bool:
                return "D483" in await codes(bus, sent.id)

            await until(refused)
            assert await state(bus, sent.id) == "open"
            await theirs.get(no_ack=True, timeout=60)

            async def done() -> bool:
                return await state(bus, sent.id) == "done"

            await until(done)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        'amqp = "mq:5672"',
        'amqp = "amqp://u:p@mq/"',
        'amqp = "amqp://mq/"\npriority = 256',
        'amqp = "amqp://mq/"\ncert = "x"',
        'amqp = "amqp://mq/"\nca = "x"',
        'amqp = "amqp://mq:port/"',
        'amqp = "amqp://mq/"\nexpiration = "3651d"',
        f'amqp = "amqp://mq/"\ntype = "{"x" * 256}"',
        f'amqp = "amqp://mq/"\nheaders = {{ {"x" * 256} = "1" }}',
    ],
)
def test_a_wrong_option_is_reported(options: str, tmp_path: Path) -> None:
    text = f'[target.out]\n{options}\nrouting_key = "x"\n[route.go]\nfrom = {{ memory = "in" }}\nto = ["out"]\n'
    with pytest.raises(ConfigError):
        load(write_config(tmp_path, BEGIN + text, {}), load_plugins())


async def test_the_lag_of_a_paused_source_is_the_length_of_its_queue(
    broker: Rabbit, queue: str, tmp_path: Path
) -> None:
    await publish(broker, queue, *(aio_pika.Message(b"{}") for _ in range(300)))
    async with running(tmp_path, source(broker, queue, rest='paused = "later"\n')) as (bus, _):
        await bus.parts[SourceLags].ask_due()
        assert (await until(lambda: bus.parts[SourceLags].reading("route.in").lag)).messages == 300


async def test_the_lag_of_a_missing_queue_is_unknown(broker: Rabbit, queue: str, tmp_path: Path) -> None:
    async with running(tmp_path, source(broker, queue, rest='paused = "later"\n')) as (bus, _):
        await bus.parts[SourceLags].ask_due()
        assert "NOT_FOUND" in await until(lambda: bus.parts[SourceLags].reading("route.in").error)
