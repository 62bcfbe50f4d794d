"""The amqp adapter with queues of other systems: those that exist already, and those with a delivery limit."""

from pathlib import Path
from typing import Any
from uuid import uuid4

import aio_pika
import pytest
from esb_plugins.adapters.amqp import source as amqp_source
from esb_plugins.adapters.amqp.source import SOURCE, make_consumer
from support.amqp_bus import channel, running, source, target, waiting
from support.fault_proxy import Proxy
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of
from support.plugin_context import running as running_source
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Busy, Incoming, OptionError

LIMITED = {"x-queue-type": "quorum", "x-delivery-limit": 3}


async def make_queue(broker: Rabbit, arguments: dict[str, Any], *bodies: bytes) -> str:
    queue = f"q{uuid4().hex[:10]}"
    async with channel(broker) as made:
        await made.declare_queue(queue, durable=True, arguments=arguments)
        for body in bodies:
            await made.default_exchange.publish(aio_pika.Message(body), queue)
    return queue


@pytest.mark.parametrize("arguments", [{}, LIMITED], ids=["classic", "quorum"])
async def test_declare_uses_and_binds_a_queue_that_exists(
    broker: Rabbit, tmp_path: Path, arguments: dict[str, Any]
) -> None:
    queue = await make_queue(broker, arguments, b"old")
    options = f', declare = true, exchange = "amq.direct", bindings = ["{queue}"]'
    text = source(broker, queue, options) + target(broker, queue, 'exchange = "amq.direct"')
    async with running(tmp_path, text) as (bus, doubles):
        await until(lambda: doubles["erp"].bodies == [b"old"])
        await bus.inbound.inject("go", Incoming(body=b"new"))
        await until(lambda: doubles["erp"].bodies == [b"old", b"new"])


async def test_a_queue_may_have_any_name_and_a_message_ten_years_to_live(broker: Rabbit, tmp_path: Path) -> None:
    queue = f"aufträge ({uuid4().hex})"
    text = source(broker, queue, ", declare = true") + target(broker, queue, 'expiration = "3650d"')
    async with running(tmp_path, text) as (bus, doubles):
        await bus.inbound.inject("go", Incoming(body=b"1"))
        await until(lambda: doubles["erp"].bodies == [b"1"])


@pytest.mark.parametrize("wrong", [{"queue": "ä" * 128}, {"bindings": ["k" * 256]}, {"url": "amqp://[::1/"}])
def test_a_name_or_an_address_that_cannot_work_is_refused_by_the_check(wrong: dict[str, Any]) -> None:
    given = {"url": "amqp://mq/", "queue": "q", "declare": True, "exchange": "e", **wrong}
    with pytest.raises(OptionError, match=r"over 255 bytes|not the address"):
        amqp_source.check_options(amqp_source.AmqpSource(**given))


async def test_a_kept_message_is_quarantined_before_its_queue_deletes_it(broker: Rabbit, tmp_path: Path) -> None:
    queue = await make_queue(broker, LIMITED, b"{no json")
    text = source(broker, queue, rest='do = [{ read = "json", bad = "reply 422" }]\n')
    for _ in range(2):
        async with running(tmp_path, text) as (bus, _):
            await until(lambda bus=bus: "1 refused" in str(bus.services.healths.get("route.in")))
    async with running(tmp_path, text) as (bus, _):
        quarantined = "SELECT 1 FROM message WHERE state = 'quarantined'"
        await until(lambda: bus.store.query(lambda db: db.execute(quarantined).fetchall()))
    assert await waiting(broker, queue) == 0


class FullStore(FakeAccept):
    """Refuses every message until it has room, and notes how often the queue had taken each back."""

    def __init__(self) -> None:
        super().__init__()
        self.has_room = False
        self.returns: list[str] = []

    async def __call__(self, message: Incoming, /) -> Any:
        self.returns.append(message.headers.get("x-delivery-count", "0"))
        if not self.has_room:
            raise Busy("full", retry_after=0.02)
        return await super().__call__(message)


async def test_a_message_that_waits_for_room_is_not_delivered_until_its_queue_deletes_it(
    broker: Rabbit, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A cut connection returns the message, as the timeout of the broker does."""
    monkeypatch.setattr("esb.network.consumer.RETRY_DELAY_S", 0.02)
    queue, store = await make_queue(broker, LIMITED, b"order"), FullStore()
    async with Proxy(broker.port).serving() as proxy:
        options = options_of(SOURCE, url=f"amqp://127.0.0.1:{proxy.port}/", queue=queue)
        async with running_source(make_consumer(options, make_context(FakeServices())), store):
            for count in "012222":
                store.returns.clear()
                await until(lambda count=count: store.returns.count(count) > 5)
                proxy.cut()
            store.has_room = True
            async with channel(broker) as made:
                for body in (b"order", b"last"):
                    await made.default_exchange.publish(aio_pika.Message(body), queue)
            await until(lambda: store.taken and store.taken[-1].body == b"last")
    assert [item.body for item in store.taken] == [b"order", b"order", b"order", b"last"]
    rescued, returned, twin, _ = (item.incoming.source_id for item in store.taken)
    assert rescued == returned != twin, "the store knows the returned message by its id"
