"""The amqp source goes on in a RabbitMQ stream where it was left."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from uuid import uuid4

import aio_pika
import pytest
from esb_plugins.adapters.amqp import source
from esb_plugins.adapters.amqp.stream import is_same_stream, parse_start
from support import amqp_bus
from support.amqp_bus import channel, publish_without_ids, running, waiting
from support.bus_process import ESB, BusProcess
from support.fault_proxy import Proxy
from support.nodes import Node
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of
from support.plugin_context import running as running_source
from support.waiting import until

from esb import OptionError, Unavailable
from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics

EARLIEST = ', start = "earliest"'


class Publisher:
    """A stream at the broker, as its publisher sees it."""

    def __init__(self, broker, made):
        self.broker, self.made, self.name = broker, made, f"s{uuid4().hex[:10]}"

    async def declare(self, kind="stream", **arguments):
        await self.made.declare_queue(self.name, durable=True, arguments={"x-queue-type": kind, **arguments})

    async def publish(self, *bodies, **properties):
        for body in bodies:
            if properties:
                await self.made.default_exchange.publish(aio_pika.Message(str(body).encode(), **properties), self.name)
            else:
                await publish_without_ids(self.broker, self.name, [str(body).encode()])

    def bus(self, folder, more="", rest="", via=None):
        return running(folder, amqp_bus.source(via or self.broker, self.name, more, rest))

    def options(self, **given):
        return options_of(source.SOURCE, url=f"amqp://127.0.0.1:{self.broker.port}/", queue=self.name, **given)

    async def read(self, folder, count, more=EARLIEST):
        """The bodies that one run of the bus delivers, and the health of its source."""
        async with self.bus(folder, more) as (bus, doubles):
            return await delivered(doubles, count), str(bus.services.healths["route.in"])


@asynccontextmanager
async def stream_at(broker, kind="stream", **arguments):
    async with channel(broker) as made:
        stream = Publisher(broker, made)
        await stream.declare(kind, **arguments)
        yield stream
        await made.queue_delete(stream.name)


async def delivered(doubles, count):
    await until(lambda: len(doubles["erp"].bodies) >= count)
    return sorted(body.decode().strip() for body in doubles["erp"].bodies)


async def has_begun(bus):
    await until(lambda: bus.store.sources.checkpoint("route.in"))


@pytest.mark.parametrize(
    ("found", "witness", "is_same"),
    [
        ({0: "a", 5: "f", 9: "j"}, (5, "f"), True),
        ({0: "a", 9: "j"}, None, True),
        ({20: "u"}, (5, "f"), True),
        ({0: "a", 5: "x", 9: "j"}, (5, "f"), False),
        ({0: "a", 5: "f"}, (5, "f"), False),
    ],
)
def test_a_stream_is_the_same_while_it_reaches_the_position_and_has_no_other_witness(found, witness, is_same):
    assert is_same_stream(found, 9, witness) == is_same


def test_start_has_the_words_of_kafka():
    assert [parse_start(word) for word in (None, "latest", "earliest")] == ["next", "next", "first"]
    assert parse_start("2025-06-15T08:00:00") == datetime(2025, 6, 15, 8, tzinfo=UTC)
    with pytest.raises(OptionError, match="not a valid start"):
        source.check_options(options_of(source.SOURCE, url="amqp://mq/", queue="q", start="first"))


@pytest.mark.slow
@pytest.mark.parametrize("more", ["", ', keep = "undelivered"', ", prefetch = 1"])
async def test_messages_that_come_while_the_bus_is_stopped_arrive_once(broker, tmp_path, more):
    async with stream_at(broker) as stream:
        await stream.publish("old")
        async with stream.bus(tmp_path, more) as (bus, doubles):
            await has_begun(bus)
            await stream.publish(1, 1)
            assert await delivered(doubles, 2) == ["1", "1"]
        await stream.publish(3, 4)
        assert (await stream.read(tmp_path, 2, more))[0] == ["3", "4"]


@pytest.mark.slow
async def test_the_start_at_the_end_holds_although_no_message_has_come(broker, tmp_path):
    async with stream_at(broker) as stream:
        async with stream.bus(tmp_path) as (bus, _):
            await has_begun(bus)
        await stream.publish(1, 2)
        assert (await stream.read(tmp_path, 2, ""))[0] == ["1", "2"]


@pytest.mark.slow
async def test_a_lost_connection_goes_on_behind_the_last_message_and_not_at_the_start(broker, tmp_path):
    async with stream_at(broker) as stream, Proxy(broker.port).serving() as proxy:
        await publish_without_ids(broker, stream.name, [b"%03d" % number for number in range(200)])
        async with stream.bus(tmp_path, EARLIEST, via=proxy) as (bus, doubles):
            await delivered(doubles, 200)
            proxy.cut()
            await stream.publish(200, 201)
            assert await delivered(doubles, 202) == [f"{number:03}" for number in range(202)]
            assert await bus.store.sources.positions("route.in") == {stream.name: 201}


@pytest.mark.slow
async def test_a_pause_and_a_reload_go_on_behind_the_last_message(broker, tmp_path):
    async with stream_at(broker) as stream, stream.bus(tmp_path) as (bus, doubles), serve_api(bus, Metrics()):
        node = Node(bus, doubles)
        await has_begun(bus)
        await stream.publish(1)
        await delivered(doubles, 1)
        await node.ask("/pause", scope="route", name="in", reason="test")
        await until(lambda: not any(state.is_local for state in bus.inbound.sources))
        await stream.publish(2)
        await node.ask("/resume", scope="route", name="in")
        await delivered(doubles, 2)
        changed = amqp_bus.BEGIN + amqp_bus.source(broker, stream.name, ", prefetch = 7") + amqp_bus.FAST
        await asyncio.gather(node.take(changed), stream.publish(3, 4, 5))
        await stream.publish(6)
        assert await delivered(doubles, 6) == list("123456")
        assert await node.accepted() == 6


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["classic", "quorum"])
async def test_the_question_for_a_stream_takes_no_message_of_a_queue(broker, kind):
    async with stream_at(broker, kind, **{"x-single-active-consumer": True}) as queue:
        await queue.publish(1)
        async with source.Queue(queue.options(), make_context(FakeServices())).connect() as session:
            (message,) = await session.fetch(1)
        assert (message.redelivered, message.properties.headers.get("x-delivery-count", 0)) == (False, 0)


@pytest.mark.slow
async def test_a_message_that_is_published_twice_is_recognised_by_its_id(broker, tmp_path):
    async with stream_at(broker) as stream:
        await stream.publish(1, 1, message_id="m1")
        await stream.publish(2)
        assert (await stream.read(tmp_path, 2))[0] == ["1", "2"]


@pytest.mark.slow
async def test_an_invalid_message_is_quarantined_because_a_stream_takes_no_reject(broker, tmp_path):
    async with stream_at(broker) as stream:
        await stream.publish("{", 2)
        rest = 'bad = "reply 422"\ndo = [{ read = "json" }]\n'
        async with stream.bus(tmp_path, EARLIEST + ', refused = "reject"', rest) as (bus, doubles):
            assert await delivered(doubles, 1) == ["2"]
            states = await bus.store.query(lambda db: [row[0] for row in db.execute("SELECT state FROM message")])
            assert "quarantined" in states


@pytest.mark.slow
@pytest.mark.parametrize("bodies", [["1"], ["a", "b", "c", "d"], ["1", "2", "x"]])
async def test_a_stream_that_was_made_again_is_read_from_its_first_message(broker, tmp_path, bodies):
    async with stream_at(broker) as stream:
        await stream.publish(1, 2, 3)
        await stream.read(tmp_path, 3)
        await stream.made.queue_delete(stream.name)
        await stream.declare()
        await stream.publish(*bodies)
        found, health = await stream.read(tmp_path, len(bodies))
        assert (found, "D552" in health) == (bodies, True)
        await stream.publish("next")
        assert (await stream.read(tmp_path, 1))[0] == ["next"]


@pytest.mark.slow
async def test_a_stream_that_is_made_again_under_its_consumer_is_waited_for(broker, tmp_path):
    async with stream_at(broker) as stream, stream.bus(tmp_path, EARLIEST) as (bus, doubles):
        await stream.publish(1, 2)
        await delivered(doubles, 2)
        await stream.made.queue_delete(stream.name)
        await stream.declare()
        await until(lambda: "is empty" in str(bus.services.healths["route.in"]))
        await stream.publish(3)
        assert await delivered(doubles, 3) == ["1", "2", "3"]


@pytest.mark.slow
async def test_messages_that_retention_has_deleted_are_named_and_do_not_count_as_lag(broker, tmp_path):
    limits = {"x-max-length-bytes": 3000, "x-stream-max-segment-size-bytes": 1000}
    async with stream_at(broker, **limits) as stream:
        await stream.publish(0)
        await stream.read(tmp_path, 1)
        await stream.publish(*(f"{number:<1000}" for number in range(1, 21)), message_id="m")

        async def is_truncated():
            return 1 < await waiting(broker, stream.name) < 10

        await until(is_truncated)
        async with stream.bus(tmp_path) as (bus, doubles):
            await until(lambda: any(body.startswith(b"20 ") for body in doubles["erp"].bodies))
            assert f"D912 the stream {stream.name} has a gap: the offsets 1 to" in str(bus.services.healths["route.in"])
            context = bus.services.context(bus.config.routes["in"].sources[0], "route.in")
            assert (await source.read_lag(stream.options(), context)).messages <= 1, "an entry of the broker"


@pytest.mark.slow
async def test_offsets_that_the_broker_takes_for_itself_are_no_gap(broker, tmp_path):
    async with stream_at(broker, **{"x-stream-max-segment-size-bytes": 1000}) as stream:
        await stream.publish(f"{0:<1000}")
        await stream.read(tmp_path, 1)
        await stream.publish(*(f"{number:<1000}" for number in range(1, 5)))
        found, health = await stream.read(tmp_path, 4)
        assert (found, "D912" in health) == (["1", "2", "3", "4"], False)


@pytest.mark.slow
async def test_two_workers_and_a_kill_accept_each_message_once(broker, tmp_path):
    async with stream_at(broker) as stream:
        route = amqp_bus.source(broker, stream.name, EARLIEST).replace('memory = "erp"', 'file = "out"')
        (tmp_path / "routes.toml").write_text(amqp_bus.BEGIN + route)
        (tmp_path / "out").mkdir()
        process = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])

        def written():
            return sorted(int(file.read_text()) for file in (tmp_path / "out").glob("[!.]*"))

        async with process.running():
            await stream.publish(*range(20))
            await until(written)
            process.kill()
            await stream.publish(*range(20, 40))
            process.start()
            await until(lambda: len(set(written())) == 40)
            await until(process.balanced)
        assert written() == list(range(40))


@pytest.mark.slow
async def test_a_queue_whose_messages_have_an_offset_is_no_stream(broker):
    async with stream_at(broker, "classic") as queue:
        await queue.publish(1, headers={"x-stream-offset": 7})
        accept = FakeAccept()
        async with running_source(source.make_consumer(queue.options(), make_context(FakeServices())), accept):
            await until(lambda: accept.taken)
        assert accept.taken[0].incoming.position is None
        with pytest.raises(Unavailable, match="no stream"):
            async with source.Queue(queue.options(start="latest"), make_context(FakeServices())).connect():
                pass


@pytest.mark.slow
async def test_a_stream_is_refused_where_other_nodes_would_read_it_too(broker):
    async with stream_at(broker) as stream:
        queue = source.Queue(stream.options(), make_context(FakeServices(), runs_on_other_nodes=True))
        async with queue.connect() as session:
            await stream.publish(1)
            with pytest.raises(Unavailable, match="write node"):
                await session.fetch(1)
        with pytest.raises(Unavailable, match="write node"):
            async with queue.connect():
                pass
