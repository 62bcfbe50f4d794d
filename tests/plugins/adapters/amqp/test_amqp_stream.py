"""The amqp source goes on in a RabbitMQ stream where it was left."""

import asyncio
import json
import time
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from uuid import uuid4

import aio_pika
import pytest
from click.testing import CliRunner
from esb_plugins.adapters.amqp import source
from esb_plugins.adapters.amqp.client import ReceivedMessage
from esb_plugins.adapters.amqp.properties import Properties
from esb_plugins.adapters.amqp.stream import Doubt, Stream, choose_witnesses, digest_of, judge, parse_start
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
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import read_readiness
from esb.admin.monitoring.metrics import Metrics
from esb.cli import esb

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

    async def make_again(self, *bodies):
        await self.made.queue_delete(self.name)
        await self.declare()
        await publish_without_ids(self.broker, self.name, [str(body).encode() for body in bodies])

    async def change_memory(self, folder, change):
        async with running(folder, amqp_bus.source(self.broker, self.name, "", 'off = "test"\n')) as (bus, _):
            memory = json.loads(await bus.store.sources.checkpoint("route.in"))[self.name]
            await bus.store.sources.save_checkpoint("route.in", json.dumps({self.name: change(memory)}).encode())

    async def let_time_pass(self, folder):
        await self.change_memory(folder, lambda memory: {**memory, "read_at": memory["read_at"] - 60})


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


async def question(bus):
    await until(lambda: "until you reset the source" in str(bus.services.healths.get("route.in")))
    readiness = await read_readiness(create_control_bus(bus), {})
    assert readiness["state"] == "ready" and "esb sources reset in --set start=" in str(readiness["problems"])
    return str(bus.services.healths["route.in"])


READ, EQUAL = {0: "a", 5: "f", 9: "j"}, {0: "a", 5: "a", 9: "a"}
VERDICTS = {
    "unchanged": (READ, None, READ, "same"),
    "grown": ({**READ, 10: "k"}, 10, READ, "same"),
    "equal messages, grown": ({**EQUAL, 10: "a"}, 10, EQUAL, "same"),
    "no witness": ({0: "a", 9: "j"}, None, {}, "same"),
    "retention took the first": ({3: "d", 5: "f", 9: "j"}, None, READ, "same"),
    "retention took all": ({20: "u"}, 20, READ, "same"),
    "the clock of the broker is ahead": (READ, 8, READ, "same"),
    "another first message": ({**READ, 0: "x"}, None, READ, "made again"),
    "refilled": ({**READ, 5: "x"}, 0, READ, "made again"),
    "refilled, and retention took the first": ({3: "d", 5: "x", 9: "j"}, 3, READ, "made again"),
    "fewer equal messages": ({0: "a", 5: "a"}, 0, EQUAL, "made again"),
    "refilled with the same": (READ, 0, READ, "offset 0 on have arrived later"),
    "tail lost": ({0: "a", 5: "f"}, None, READ, "ends before"),
    "tail lost, and retention took the first": ({3: "d", 5: "f"}, None, READ, "ends before"),
    "tail lost and written again": ({**READ, 9: "x"}, 7, READ, "another message at offset 9"),
    "tail of equal messages written again": (EQUAL, 7, EQUAL, "offset 7 on have arrived later"),
    "an entry of the broker in the place of a witness": ({0: "a", 6: "f", 9: "j"}, None, READ, "at offset 5"),
}


@pytest.mark.parametrize("case", VERDICTS)
def test_a_stream_is_the_same_or_made_again_only_where_the_evidence_agrees(case):
    found, late, witnesses, expected = VERDICTS[case]
    verdict = judge(found, late, 9, witnesses)
    assert expected in verdict.reason if isinstance(verdict, Doubt) else verdict == expected


@pytest.mark.parametrize("batch", [1, 7, 1000])
def test_few_witnesses_cover_the_whole_stream(batch):
    offsets = []
    for first in range(0, 1000, batch):
        offsets = choose_witnesses([*offsets, *range(first, min(1000, first + batch))])
    assert (offsets[0], offsets[-1]) == (0, 999)
    assert 6 <= len(offsets) <= 11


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
            await session.start()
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
@pytest.mark.parametrize("bodies", [["1"], ["a", "b", "c", "d"], ["1", "2", "x"], ["1", "2x", "3"]])
async def test_a_stream_that_was_made_again_is_read_from_its_first_message(broker, tmp_path, bodies):
    async with stream_at(broker) as stream:
        await stream.publish(1, 2, 3)
        await stream.read(tmp_path, 3)
        await stream.let_time_pass(tmp_path)
        await stream.make_again(*bodies)
        found, health = await stream.read(tmp_path, len(bodies))
        assert (found, "D552" in health) == (bodies, True)
        await stream.publish("next")
        assert (await stream.read(tmp_path, 1))[0] == ["next"]


@pytest.mark.slow
@pytest.mark.parametrize(("start", "expected"), [("2", "34"), ("earliest", "1234"), ("2020-01-01T00:00:00Z", "1234")])
async def test_a_stream_without_its_tail_stops_until_an_operator_says_where_to_go_on(broker, tmp_path, start, expected):
    async with stream_at(broker) as stream:
        await stream.publish(1, 2, 3)
        await stream.read(tmp_path, 3)
        await stream.change_memory(tmp_path, lambda memory: {**memory, "read_at": time.time() + 60})
        await stream.make_again(1, 2)  # these seem to have been there before esb read them
        async with stream.bus(tmp_path) as (bus, _):
            assert "ends before that offset" in await question(bus)
        await stream.publish(3, 4)
        async with stream.bus(tmp_path) as (bus, doubles), serve_api(bus, Metrics()):
            await question(bus)
            assert not doubles["erp"].bodies
            answer = await Node(bus, doubles).ask("/sources/reset", name="in", values={"start": start})
            assert answer["position"] == f"start = {start}"
            assert await delivered(doubles, len(expected)) == list(expected)
        await stream.publish(5)
        assert (await stream.read(tmp_path, 1))[0] == ["5"]


@pytest.mark.slow
async def test_equal_messages_that_are_too_young_stop_the_source_as_does_an_offset_behind_the_end(broker, tmp_path):
    async with stream_at(broker) as stream:
        await stream.publish(1, 1)
        await stream.read(tmp_path, 2)
        await stream.let_time_pass(tmp_path)
        await stream.make_again(1, 1, 1)
        async with stream.bus(tmp_path) as (bus, doubles), serve_api(bus, Metrics()):
            assert "have arrived later" in await question(bus)
            await Node(bus, doubles).ask("/sources/reset", name="in", values={"start": "9"})
            await until(lambda: "offset 8, but it ends before" in str(bus.services.healths["route.in"]))
            assert not doubles["erp"].bodies


@pytest.mark.parametrize("values", [{}, {"start": "first"}, {"start": "-1"}, {"from": "1"}, {"start": "1", "a": "b"}])
def test_a_reset_needs_a_start_and_a_stream(values):
    options = options_of(source.SOURCE, url="amqp://mq/", queue="q")
    reset = json.dumps({"id": "r", "at": 1, "values": values}).encode()
    assert source.SOURCE.position(options, None, reset) == {}
    with pytest.raises(ValueError, match="needs a value for start"):
        source.SOURCE.position(options, b'{"q": {"since": 1}}', reset)


def test_the_reset_of_one_stream_does_not_move_another_that_the_source_reads_later():
    checkpoint = {"q": {"since": 1, "witnesses": {"3": "a"}}, "other": {"since": 2, "reset": "r"}}
    reset = {"id": "r", "at": 3, "values": {"start": "latest"}}
    options = options_of(source.SOURCE, url="amqp://mq/", queue="q")
    assert source.SOURCE.position(options, json.dumps(checkpoint).encode(), json.dumps(reset).encode()) == {
        "stream": "q"
    }


@pytest.mark.slow
async def test_a_stream_is_reset_while_the_bus_is_stopped(broker, tmp_path):
    async with stream_at(broker) as stream:
        await stream.publish(1, 2, 3)
        await stream.read(tmp_path, 3)
        command = ["sources", "reset", "in", "--set", "start=1", "-f", str(tmp_path / "routes.toml")]
        result = await asyncio.to_thread(CliRunner().invoke, esb, command)
        assert "in is at start = 1" in result.output
        assert (await stream.read(tmp_path, 2))[0] == ["2", "3"]


@pytest.mark.slow
async def test_a_queue_has_no_position_to_reset(broker, tmp_path):
    async with stream_at(broker, "classic") as queue, queue.bus(tmp_path) as (bus, doubles), serve_api(bus, Metrics()):
        result = await Node(bus, doubles).type("sources", "reset", "in", "--set", "start=earliest")
        assert "has no position that can be set" in result.output


@pytest.mark.slow
async def test_the_checkpoint_of_version_0_5_goes_on_and_gets_more_witnesses(broker, tmp_path):
    async with stream_at(broker) as stream:
        await stream.publish(1, 2, 3)
        await stream.read(tmp_path, 3)
        witness = [1, digest_of(ReceivedMessage(0, False, "", "", Properties(), b"2"))]
        await stream.change_memory(tmp_path, lambda _: {"since": 1.0, "generation": 0, "witness": witness})
        await stream.publish(4)
        assert (await stream.read(tmp_path, 1))[0] == ["4"]
        await stream.make_again(0, 2, 3, 4)
        assert (await stream.read(tmp_path, 4))[0] == ["0", "2", "3", "4"]


@pytest.mark.slow
async def test_a_stream_that_is_made_again_under_its_consumer_is_waited_for(broker, tmp_path):
    async with stream_at(broker) as stream, stream.bus(tmp_path, EARLIEST) as (bus, doubles):
        await stream.publish(1, 2)
        await delivered(doubles, 2)
        await stream.made.queue_delete(stream.name)
        await stream.declare()
        await until(lambda: "is empty" in str(bus.services.healths["route.in"]))
        assert (await read_readiness(create_control_bus(bus), {}))["state"] == "ready"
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
            assert (await source.read_lag(stream.options(), context)).messages == 0
            assert await Stream(stream.options(), context).count_unread(21) == 0, "a length from before the retention"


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
            with pytest.raises(Unavailable, match="Write node"):
                await session.fetch(1)
        with pytest.raises(Unavailable, match="Write node"):
            async with queue.connect():
                pass
