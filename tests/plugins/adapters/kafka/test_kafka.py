"""The source and the target `kafka` against a real broker. One file, so that one broker serves them all."""

import asyncio
import base64
import json
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    NewPartitions,
    ResourcePatternType,
    ResourceType,
)
from esb_plugins.adapters.kafka import member, partitions, pattern
from esb_plugins.adapters.kafka.options import KafkaSource
from esb_plugins.adapters.kafka.records import to_incoming
from esb_plugins.adapters.kafka.source import SOURCE
from esb_plugins.adapters.kafka.target import TARGET
from support.amqp_bus import BEGIN, running
from support.bus_process import ESB, BusProcess, typed
from support.nodes import node
from support.plugin_context import FakeServices, make_context, options_of
from support.ports import free_port
from support.servers.kafka import PASSWORD, USER, Kafka
from support.servers.rabbit import Rabbit
from support.waiting import TIMEOUT_S, delay_fault, prolong_fault, until, until_called

from esb import (
    Busy,
    Context,
    Delivery,
    Incoming,
    Lag,
    MaybeSent,
    OptionError,
    Rejected,
    Seek,
    Unauthorized,
    Unavailable,
)
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.engine.bus import Bus
from esb.engine.planner_pool.processes import FORCE_VARIABLE
from esb.message.ids import NumberedUids
from esb.testing.harness import Double

thread = asyncio.to_thread


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partitions, "WATCH_INTERVAL_S", 0.1)
    monkeypatch.setattr(member, "HOLD_AFTER_S", 0.2)
    monkeypatch.setattr("esb.network.consumer.FIRST_RECONNECT_DELAY_S", 0.05)
    monkeypatch.setattr("esb.network.consumer.RETRY_DELAY_S", 0.05)


def source(kafka: Kafka, topic: str, more: str = "", address: str = "") -> str:
    """The group has the name of the topic."""
    options = f'topic = "{topic}", group = "{topic}", session_timeout = "4s"{more}'
    return f'from = {{ kafka = "{address or kafka.address}", {options} }}\n'


def reader(kafka: Kafka, topic: str, more: str = "", rest: str = "") -> str:
    return f'[target.erp]\nmemory = "erp"\n[route.in]\n{source(kafka, topic, more)}{rest}to = "erp"\n'


def target(kafka: Kafka, topic: str, more: str = "", address: str = "") -> str:
    return f'[target.out]\nkafka = "{address or kafka.address}"\ntopic = "{topic}"\n{more}\n'


def writer(kafka: Kafka, topic: str, more: str = "", address: str = "") -> str:
    return target(kafka, topic, more, address) + '[route.go]\nfrom = { memory = "in" }\nto = "out"\n'


def numbered(first: int, end: int) -> list[bytes]:
    return [b"%d" % number for number in range(first, end)]


async def topic_with(kafka: Kafka, records: Sequence[Any] = (), count: int = 1, **config: str) -> str:
    topic = await thread(kafka.make_topic, "", count, {name.replace("_", "."): text for name, text in config.items()})
    if records:
        await thread(kafka.produce, topic, records)
    return topic


async def until_committed(kafka: Kafka, topic: str, total: int) -> None:
    async def is_reached() -> bool:
        offsets = await thread(kafka.committed, topic, topic)
        return bool(offsets) and sum(offsets.values()) == total

    await until(is_reached, pause=0.1)


async def administer(kafka: Kafka, call: Callable[[Any], dict[Any, Any]]) -> None:
    admin = kafka.admin()
    for answer in call(admin).values():
        await asyncio.wrap_future(answer)


async def read_all(folder: Path, text: str, count: int, data: str = "var") -> Double:
    async with running(folder, text, data=data) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) >= count)
    return doubles["erp"]


def health(bus: Bus) -> str:
    found = bus.services.healths["route.in"]
    return f"{found.state} {found.reason}"


def source_of(bus: Bus) -> tuple[Any, Context]:
    spec = bus.config.routes["in"].sources[0]
    return spec.options, bus.services.context(spec, "route.in")


def target_of(bus: Bus) -> tuple[Any, Context]:
    spec = bus.config.targets["out"]
    return spec.options, bus.services.context(spec, "target.out")


def delivery(topic: str, body: bytes = b"x", **values: str) -> Delivery:
    values = {"topic": topic, **values}
    return Delivery(id="d1", message_id="m", route="go", target="out", content=body, size=len(body), values=values)


async def test_the_lag_is_known_while_a_new_cluster_chooses_the_coordinator_of_the_group(
    kafka: Kafka, tmp_path: Path
) -> None:
    """The first test, because only a new broker has no topic for offsets yet."""
    topic = await topic_with(kafka, numbered(0, 3))
    options = KafkaSource(brokers=kafka.address, topic=topic, group=topic)
    async with running(tmp_path, writer(kafka, topic)) as (bus, _):

        async def ask(delay_s: float) -> int:
            await delay_fault(delay_s)
            return (await SOURCE.lag(options, target_of(bus)[1])).messages

        assert await asyncio.gather(*(ask(number * 0.02) for number in range(20))) == [3] * 20


class Room:
    """Lets the store of a bus admit messages, or not."""

    def __init__(self, bus: Bus, monkeypatch: pytest.MonkeyPatch) -> None:
        self.is_full, self.refusals = False, 0
        monkeypatch.setattr(bus.store, "admit", self._admit)

    def _admit(self, *_: object) -> None:
        if self.is_full:
            self.refusals += 1
            raise Busy("full", retry_after=0.05)


async def count_rows(bus: Bus, rows: str) -> int:
    return await bus.store.query(lambda db: db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0])


# Reading


async def test_records_that_the_pool_plans_keep_their_order(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(FORCE_VARIABLE, "2")
    records = [b'{"n":%d}' % number for number in range(300)]
    topic = await topic_with(kafka, records)
    steps = 'do = [{ read = "json" }, { write = "json" }]\n'
    text = reader(kafka, topic, rest=steps).replace("[route", 'order_by = "all"\n[route')
    async with running(tmp_path, text) as (bus, doubles):
        await until(lambda: len(doubles["erp"].bodies) == len(records))
        assert doubles["erp"].bodies == records
        assert bus.planners.pool.adopted > 250
    await until_committed(kafka, topic, len(records))


async def test_records_are_stored_without_a_row_for_their_id_and_committed_at_a_stop(
    kafka: Kafka, tmp_path: Path
) -> None:
    topic = await topic_with(kafka, [{"value": body, "key": body} for body in numbered(0, 900)], 3)
    async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
        await until(lambda: len(doubles["erp"].taken) == 900)
        assert await count_rows(bus, "ledger") == 0
        assert sum((await source_of(bus)[1].positions()).values()) == 900 - 3
    assert sorted(doubles["erp"].bodies) == sorted(numbered(0, 900))
    assert sum((await thread(kafka.committed, topic, topic)).values()) == 900


async def test_a_record_that_is_not_stored_is_not_committed_also_at_a_stop(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = await topic_with(kafka, numbered(0, 3))
    async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
        await until(lambda: len(doubles["erp"].taken) == 3)
        room = Room(bus, monkeypatch)
        room.is_full = True
        await thread(kafka.produce, topic, numbered(3, 6))
        await until(lambda: room.refusals)
    assert await thread(kafka.committed, topic, topic) == {0: 3}
    assert sorted((await read_all(tmp_path, reader(kafka, topic), 3)).bodies) == numbered(3, 6)


async def test_an_unreadable_record_is_quarantined_and_those_around_it_are_read_once(
    kafka: Kafka, tmp_path: Path
) -> None:
    topic = await topic_with(kafka, [b"1", b"{", b"3"])
    async with running(tmp_path, reader(kafka, topic, rest='do = [{ read = "json" }]\n')) as (bus, doubles):
        await until_committed(kafka, topic, 3)
        await until(lambda: len(doubles["erp"].taken) == 2)
        assert await count_rows(bus, "message WHERE state = 'quarantined'") == 1
    assert sorted(doubles["erp"].bodies) == [b"1", b"3"]


async def test_a_full_bus_stays_in_its_group_and_follows_a_rebalance_and_then_every_partition_flows(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(member._SETTINGS, "max.poll.interval.ms", 4000)
    topic = await topic_with(kafka, count=4)
    async with running(tmp_path, reader(kafka, topic)) as (bus, first):
        room = Room(bus, monkeypatch)
        room.is_full = True
        await thread(kafka.produce, topic, [{"value": b"%d" % n, "partition": n % 4} for n in range(2000)])
        await until(lambda: room.refusals)
        await prolong_fault(5)
        assert health(bus) == "up "
        async with running(tmp_path, reader(kafka, topic), data="other") as (_, second):
            await until(lambda: len(second["erp"].taken) == 1000)
        room.is_full = False
        await until_committed(kafka, topic, 2000)
        await until(lambda: len(first["erp"].taken) >= 1000)
    assert sorted(first["erp"].bodies + second["erp"].bodies) == sorted(numbered(0, 2000))


async def test_a_pause_for_room_loses_and_repeats_no_record(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = await topic_with(kafka)
    async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
        room = Room(bus, monkeypatch)
        room.is_full = True
        await thread(kafka.produce, topic, numbered(0, 1500))
        await until(lambda: room.refusals > 15)
        room.is_full = False
        await until(lambda: len(doubles["erp"].taken) == 1500)
    assert sorted(doubles["erp"].bodies) == sorted(numbered(0, 1500))


async def test_only_committed_transactions_are_read_and_their_markers_are_no_lag(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka)

    def write() -> None:
        producer = Producer(kafka.settings({"transactional.id": topic}))
        producer.init_transactions(TIMEOUT_S)
        for body, end in ((b"kept", producer.commit_transaction), (b"aborted", producer.abort_transaction)):
            producer.begin_transaction()
            producer.produce(topic, body)
            producer.flush(TIMEOUT_S)
            end(TIMEOUT_S)

    await thread(write)
    async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
        await until_committed(kafka, topic, 4)
        assert (await SOURCE.lag(*source_of(bus))).messages == 0
        await until(lambda: doubles["erp"].taken)
        assert health(bus) == "up "
    assert doubles["erp"].bodies == [b"kept"]


async def test_the_lag_is_that_of_the_group_in_each_partition_also_while_the_source_is_closed(
    kafka: Kafka, tmp_path: Path
) -> None:
    topic = await topic_with(kafka, [{"value": b"1", "partition": 0}], 2)
    await read_all(tmp_path, reader(kafka, topic), 1)
    await thread(kafka.produce, topic, [{"value": b"2", "partition": number} for number in (0, 1, 1)])
    async with running(tmp_path, reader(kafka, topic, rest='paused = "test"\n')) as (bus, _):
        lag = await SOURCE.lag(*source_of(bus))
    assert (lag.messages, lag.partitions, lag.offsets) == (3, {"0": 1, "1": 2}, {"0": 1, "1": 0})


async def test_a_new_group_begins_at_its_start_and_a_partition_that_is_added_later_at_its_first_record(
    kafka: Kafka, tmp_path: Path
) -> None:
    topic = await topic_with(kafka, [b"old"])
    text = reader(kafka, topic, ', start = "latest"')
    async with running(tmp_path, text):
        await until_committed(kafka, topic, 1)
    await administer(kafka, lambda admin: admin.create_partitions([NewPartitions(topic, 2)]))
    await thread(kafka.wait_for_leaders, topic, 2)
    await thread(kafka.produce, topic, [{"value": b"%d" % number, "partition": number} for number in (0, 1)])
    assert sorted((await read_all(tmp_path, text, 2, "other")).bodies) == [b"0", b"1"]


async def test_records_that_retention_has_deleted_are_a_problem_that_outlasts_a_restart(
    kafka: Kafka, tmp_path: Path
) -> None:
    topic = await topic_with(kafka, numbered(0, 2))
    await read_all(tmp_path, reader(kafka, topic), 2)
    await thread(kafka.produce, topic, numbered(2, 9))
    await administer(kafka, lambda admin: admin.delete_records([TopicPartition(topic, 0, 7)]))
    gap = f"degraded D912 partition 0 of {topic} has a gap: the offsets 2 to 6 were deleted before they were read"
    for bodies in (numbered(7, 9), []):
        async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
            await until(lambda: sorted(doubles["erp"].bodies) == bodies and health(bus) == gap)  # noqa: B023


async def test_records_that_are_deleted_while_the_bus_is_full_are_a_gap(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = await topic_with(kafka)
    async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
        room = Room(bus, monkeypatch)
        room.is_full = True
        await thread(kafka.produce, topic, numbered(0, 3000))
        await until(lambda: room.refusals > 15)
        await administer(kafka, lambda admin: admin.delete_records([TopicPartition(topic, 0, 2999)]))
        room.is_full = False
        await until(lambda: b"2999" in doubles["erp"].bodies and "to 2998 were deleted" in health(bus))
        stored = await count_rows(bus, "message")
        assert f"the offsets {stored - 1} to 2998" in health(bus)


async def test_records_that_are_polled_with_an_end_and_an_error_are_read_again(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    held: list[Message] = []
    poll = member.Member._poll

    def poll_with_error(self: member.Member) -> list[Message]:
        held.extend(poll(self))
        if len(held) < 4:  # three records and the end of their partition
            return []
        monkeypatch.setattr(member.Member, "_poll", poll)
        return [*held, Message(error=KafkaError(KafkaError._BAD_MSG))]

    monkeypatch.setattr(member.Member, "_poll", poll_with_error)
    topic = await topic_with(kafka, numbered(0, 3))
    async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
        await until_committed(kafka, topic, 3)
        assert await count_rows(bus, "message") == 3
        await until(lambda: sorted(doubles["erp"].bodies) == numbered(0, 3))


class DeafConsumer(Consumer):
    """Stays in its group, and fetches nothing."""

    def assign(self, partitions: list[TopicPartition]) -> None:
        super().assign([])


async def test_a_partition_that_does_not_move_is_reported_and_read_in_a_new_membership(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    topic = await topic_with(kafka, [b"1"])
    with monkeypatch.context() as patch:
        patch.setattr(member, "Consumer", DeafConsumer)
        async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
            await until(lambda: health(bus) == "degraded D915 partition 0 is stalled at offset 0")
            patch.undo()
            await until(lambda: doubles["erp"].bodies == [b"1"] and health(bus) == "up ")


async def test_a_topic_that_is_made_again_is_read_from_its_start_with_new_ids(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka)
    async with running(tmp_path, reader(kafka, topic, ', start = "latest"')) as (bus, doubles):
        await until_committed(kafka, topic, 0)
        await thread(kafka.produce, topic, numbered(0, 2))
        await until_committed(kafka, topic, 2)
        await thread(kafka.delete_topic, topic)
        await until(lambda: f'has no topic "{topic}"' in health(bus))
        await thread(kafka.make_topic, topic)
        await thread(kafka.produce, topic, numbered(2, 5))
        await until(lambda: len(doubles["erp"].taken) == 5)
    assert sorted(doubles["erp"].bodies) == numbered(0, 5)


async def test_expired_offsets_are_replaced_by_the_positions_of_the_store(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka)
    text = reader(kafka, topic, ', start = "latest"')
    async with running(tmp_path, text):
        await until_committed(kafka, topic, 0)
        await thread(kafka.produce, topic, numbered(0, 2))
        await until_committed(kafka, topic, 2)
    await administer(kafka, lambda admin: admin.delete_consumer_groups([topic]))
    await thread(kafka.produce, topic, numbered(2, 4))
    assert set((await read_all(tmp_path, text, 2)).bodies) >= set(numbered(2, 4))


async def test_records_are_delivered_again_with_new_ids_when_an_operator_moves_the_position(
    kafka: Kafka, tmp_path: Path
) -> None:
    now_ms = int(time.time() * 1000)
    topic = await topic_with(kafka, [{"value": b"%d" % n, "timestamp": now_ms + n * 1000} for n in range(4)])
    ids = {item.id for item in (await read_all(tmp_path, reader(kafka, topic), 4)).taken}
    moves = [(Seek(partition="0", offset=3), 3), (Seek(time=now_ms / 1000 + 1.5), 2), (None, 1)]
    for seek, offset in moves:
        if seek is None:
            from_outside = [ConsumerGroupTopicPartitions(topic, [TopicPartition(topic, 0, 1)])]
            await administer(kafka, lambda admin: admin.alter_consumer_group_offsets(from_outside))  # noqa: B023
        else:
            async with running(tmp_path, reader(kafka, topic, rest='paused = "test"\n')) as (bus, _):
                assert await SOURCE.seek(*source_of(bus), seek) == {"0": offset}
        again = await read_all(tmp_path, reader(kafka, topic), 4 - offset)
        assert sorted(again.bodies) == numbered(offset, 4)
        ids |= {item.id for item in again.taken}
    assert len(ids) == 4 + 1 + 2 + 3
    async with running(tmp_path, reader(kafka, topic, rest='paused = "test"\n')) as (bus, _):
        assert await SOURCE.seek(*source_of(bus), Seek(time=now_ms / 1000 + 60)) == {"0": 4}
        for wrong, text in ((Seek(offset=5), "has no offset 5"), (Seek(partition="1", offset=0), "has no partition")):
            with pytest.raises(OptionError, match=text):
                await SOURCE.seek(*source_of(bus), wrong)


async def test_records_that_were_stored_but_not_committed_keep_their_ids_at_any_member(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = await topic_with(kafka, numbered(0, 3))
    with monkeypatch.context() as patch:
        patch.setattr(partitions.Partition, "is_due", False)
        first = await read_all(tmp_path, reader(kafka, topic), 3)
        second = await read_all(tmp_path, reader(kafka, topic), 3, "other")
    assert {item.id: item.body for item in first.taken} == {item.id: item.body for item in second.taken}
    async with running(tmp_path, reader(kafka, topic)) as (bus, _):
        await until_committed(kafka, topic, 3)
        assert await count_rows(bus, "message") == 3


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


async def test_a_header_whose_name_is_no_text_quarantines_only_its_record(kafka: Kafka, tmp_path: Path) -> None:
    """The library cannot write such a name, so the request is made here."""
    topic, record = await topic_with(kafka), b"\0\0\0\x01\x021\x04\x02a\x02y\x02\xff\x02x"
    now_ms = int(time.time() * 1000)
    tail = struct.pack(">hiqqqhiib", 0, 0, now_ms, now_ms, -1, -1, -1, 1, 2 * len(record)) + record
    batch = struct.pack(">qiibI", 0, len(tail) + 9, -1, 2, crc32c(tail)) + tail
    request = struct.pack(">hhihhhiih", 0, 3, 1, -1, -1, -1, 30_000, 1, len(topic)) + topic.encode()
    request += struct.pack(">iii", 1, 0, len(batch)) + batch
    answers, requests = await asyncio.open_connection("127.0.0.1", kafka.port)
    requests.write(len(request).to_bytes(4) + request)
    await answers.read(1)
    requests.close()
    await thread(kafka.produce, topic, [b"2"])
    async with running(tmp_path, reader(kafka, topic)) as (bus, doubles):
        await until(lambda: doubles["erp"].bodies == [b"2"])
        assert await count_rows(bus, "message WHERE state = 'quarantined'") == 1
    # Python optimises a function that is called often, and a record that has waited for room is converted again.
    unreadable, readable = await thread(kafka.read, topic, 2)
    assert not any(to_incoming(readable, topic, "0", "").problem for _ in range(100))
    assert [to_incoming(unreadable, topic, "0", "").problem.code for _ in range(3)] == ["M910"] * 3


# From topic to topic


async def test_keys_headers_and_tombstones_pass_from_topic_to_topic_unchanged(kafka: Kafka, tmp_path: Path) -> None:
    headers = [
        ("Trace", b"a"),
        ("raw", b"\xff\x00"),
        ("Trace", b"b\n"),
        ("none", None),
        ("empty", b""),
        ("__TypeId__", b"X"),
    ]
    sent = [
        (b"\x00\xfe", b"1", headers),
        (b"k", None, []),
        (b"k", b"", []),
        (b"", b"2", []),
        (None, b"3", []),
        (b"base64:AA==", b"4", []),
    ]
    first = await topic_with(kafka, [{"key": key, "value": value, "headers": pairs} for key, value, pairs in sent])
    second = await topic_with(kafka)
    text = target(kafka, second, 'key = "{source.key}"\npass_headers = ["*"]\norder_by = "all"')
    async with running(tmp_path, f'{text}[route.in]\n{source(kafka, first)}to = "out"\n'):
        records = await thread(kafka.read, second, len(sent))
    assert [(item.key(), item.value(), item.headers()[:-2]) for item in records] == sent
    assert [name for name, _ in records[0].headers()[-2:]] == ["delivery-id", "esb-hops"]


async def test_topics_are_mirrored_by_a_pattern_with_their_partitions(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pattern, "LIST_INTERVAL_S", 0.1)
    stem = f"m{time.time_ns()}"
    sent = [{"key": b"k", "value": b"%d" % number, "partition": number % 3} for number in range(9)]

    async def fill(name: str) -> None:
        for topic in (f"copy.{stem}.{name}", f"{stem}.{name}"):
            await thread(kafka.make_topic, topic, 3)
        await thread(kafka.produce, f"{stem}.{name}", sent)

    async def copied(name: str, count: int) -> list[tuple[int, bytes]]:
        records = await thread(kafka.read, f"copy.{stem}.{name}", count)
        return sorted(((item.partition(), item.value()) for item in records), key=lambda pair: pair[0])

    more = 'key = "{source.key}"\npartition = "{source.partition}"\norder_by = "{source.topic}/{source.partition}"'
    text = target(kafka, "copy.{source.topic}", more) + f'[route.in]\n{source(kafka, f"{stem}.*")}to = "out"\n'
    expected = sorted(((item["partition"], item["value"]) for item in sent), key=lambda pair: pair[0])
    await fill("a")
    async with running(tmp_path, text) as (bus, _):
        assert await copied("a", 9) == expected
        await fill("b")
        assert await copied("b", 9) == expected
        await until(lambda: health(bus) == "up ")
    await thread(kafka.produce, f"{stem}.b", [{"value": b"later", "partition": 2}])
    async with running(tmp_path, text) as (bus, _):
        assert await copied("b", 10) == [*expected, (2, b"later")]
        assert (await SOURCE.lag(*source_of(bus))).offsets[f"{stem}.a/1"] == 3


async def test_a_partition_that_the_topic_lacks_is_a_dead_letter(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka, count=2)
    async with (
        running(tmp_path, writer(kafka, topic, "partition = 1")) as (bus, _),
        TARGET.open(*target_of(bus)) as out,
    ):
        assert (await out.deliver(delivery(topic, partition="1"))).note == "partition 1, offset 0"
        for text, reason in (("2", "has no partition 2, only 0 to 1"), ("-1", "not the number of a partition")):
            with pytest.raises(Rejected, match=reason):
                await out.deliver(delivery(topic, partition=text))


@pytest.mark.parametrize("content", [None, "no certificate"])
async def test_an_unusable_ca_file_is_named(tmp_path: Path, content: str | None) -> None:
    if content is not None:
        (tmp_path / "our-ca.pem").write_text(content)
    tls = {"ca": str(tmp_path / "our-ca.pem")}
    options = options_of(TARGET, brokers=f"127.0.0.1:{free_port()}", topic="a", tls=tls)
    with pytest.raises(Unavailable, match=r"our-ca\.pem"):
        await TARGET.probe(options, make_context(FakeServices()))


async def test_a_tombstone_passes_the_steps_for_values_and_expressions_see_the_record(
    kafka: Kafka, tmp_path: Path
) -> None:
    value = {
        "key": b"k",
        "value": b"<a>1</a>",
        "headers": [("Content-Type", b"application/xml")],
        "timestamp": 86_400_000,
    }
    first, second = await topic_with(kafka, [value, {"key": b"k", "value": None}]), await topic_with(kafka)
    about = "{source.topic} {source.partition} {source.offset} {source.timestamp.getFullYear() < 1971}"
    text = target(kafka, second, f'key = "{{source.key}}"\nheaders = {{ about = "{about}" }}')
    steps = 'do = [{ read = "xml", if = "!source.tombstone" }, { write = "json", if = "!source.tombstone" }]\n'
    async with running(tmp_path, f'{text}[route.in]\n{source(kafka, first)}{steps}to = "out"\n'):
        written, deleted = await thread(kafka.read, second, 2)
    assert (json.loads(written.value()), deleted.value()) == ({"a": "1"}, None)
    assert dict(written.headers())["content-type"] == b"application/json"
    assert dict(written.headers())["about"] == f"{first} 0 0 true".encode()
    assert "content-type" not in dict(deleted.headers())


# Writing


async def test_a_key_goes_to_the_partition_that_java_chooses(kafka: Kafka, tmp_path: Path) -> None:
    # Values of Utils.murmur2 in Kafka's Java client.
    hashes = {"21": -973932308, "foobar": -790332482, "a-little-bit-long-string": -985981536, "abc": 479470107}
    topic = await topic_with(kafka, count=7)
    async with running(tmp_path, writer(kafka, topic, "key = '{header.k}'")) as (bus, _):
        for key in hashes:
            await bus.inbound.inject("go", Incoming(body=b"x", headers={"k": key}))
        records = await thread(kafka.read, topic, len(hashes))
    assert {item.key().decode(): item.partition() for item in records} == {
        key: (value & 0x7FFFFFFF) % 7 for key, value in hashes.items()
    }


async def test_a_record_that_the_broker_refuses_is_rejected_alone(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka, max_message_bytes="2000", cleanup_policy="compact")
    bodies = [b"a" * 900, b"b" * 3000, b"c" * 900, b"d" * 900]
    deliveries = {at: delivery(topic, body, key="k") for at, body in enumerate(bodies)}
    async with running(tmp_path, writer(kafka, topic)) as (bus, _), TARGET.open(*target_of(bus)) as opened:
        for batch in (deliveries, {0: delivery(topic, b"e", key="k"), 1: delivery(topic, b"no key")}):
            results: dict[int, Any] = {}
            await opened.deliver_pipelined(batch, results)
            assert {at: result.code for at, result in results.items() if isinstance(result, Exception)} == {1: "D916"}
            assert isinstance(results[1], Rejected)
        await bus.inbound.inject("go", Incoming(body=b"x" * 100_000))
        await until(lambda: count_rows(bus, "delivery WHERE state = 'dead' AND attempts = 1"))
    assert [item.value()[:1] for item in await thread(kafka.read, topic)] == [b"a", b"c", b"d", b"e"]


async def test_each_row_of_a_part_has_its_own_id_header_and_outcome(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka, max_message_bytes="2000")
    text = writer(kafka, topic, 'headers = { shop = "{body.shop}" }')
    text += 'do = [{ read = "json" }, { split = "rows" }, { write = "json" }]\n'
    rows = [{"n": n, "shop": f"S{n % 2}", "text": "x" * 3000 * (n == 7)} for n in range(40)]
    async with running(tmp_path, text) as (bus, _):
        await bus.inbound.inject("go", Incoming(body=json.dumps({"rows": rows}).encode()))
        await until(lambda: count_rows(bus, "delivery WHERE state = 'dead' AND attempts = 1"))
        records = await thread(kafka.read, topic, 39)
        assert await count_rows(bus, "joined WHERE rows = 20") == 1
        _, file = await bus.store.query(lambda db: db.execute("SELECT min(id), uid FROM message").fetchone())
        shown = await find_endpoint("GET", "/messages/{id}").run(
            create_control_bus(bus), {"id": NumberedUids(file, "part").uid(11)}
        )
    by_row = {json.loads(record.value())["n"]: record for record in records}
    assert (len(records), sorted(by_row)) == (39, [n for n in range(40) if n != 7])
    for n, record in by_row.items():
        headers = {name: value.decode() for name, value in record.headers()}
        assert (headers["delivery-id"], headers["shop"]) == (
            f"{NumberedUids(file, 'part').uid(n + 1)}.out",
            f"S{n % 2}",
        )
    assert f"'partition 0, offset {by_row[10].offset()}'" in str(shown)


@pytest.mark.parametrize(
    ("header_size", "value_size"),
    [
        (1_000_000, 1),
        pytest.param(30_000_000, 1, marks=pytest.mark.soak),
        pytest.param(1, 101_000_000, marks=pytest.mark.soak),
    ],
)
async def test_a_large_record_arrives_and_so_does_the_next(
    kafka: Kafka, tmp_path: Path, header_size: int, value_size: int
) -> None:
    large = {"value": b"x" * value_size, "headers": [("trace", b"x" * header_size)]}
    topic = await topic_with(kafka, [large, b"next"], max_message_bytes="104000000")
    async with running(tmp_path, reader(kafka, topic, ', start = "earliest"')) as (_, doubles):
        await until(lambda: len(doubles["erp"].taken) == 2)
        sizes = {(len(item.body), len(item.headers.get("trace", ""))) for item in doubles["erp"].taken}
    assert sizes == {(value_size, header_size), (4, 0)}


@pytest.mark.parametrize("size", [2_000_000, pytest.param(51_000_000, marks=pytest.mark.soak)])
async def test_a_header_over_the_limit_is_one_dead_letter(kafka: Kafka, tmp_path: Path, size: int) -> None:
    topic = await topic_with(kafka)
    async with running(tmp_path, writer(kafka, topic, 'pass_headers = ["*"]')) as (bus, _):
        await bus.inbound.inject("go", Incoming(body=b"long", headers={"x-trace": "x" * size}))
        await bus.inbound.inject("go", Incoming(body=b"next"))
        await until(lambda: count_rows(bus, "delivery WHERE state = 'dead' AND attempts = 1"))
        assert [item.value() for item in await thread(kafka.read, topic, 1)] == [b"next"]


async def test_a_refused_record_is_not_taken_for_a_duplicate_later(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka, cleanup_policy="compact")
    async with running(tmp_path, writer(kafka, topic)) as (bus, _), TARGET.open(*target_of(bus)) as opened:
        await opened.deliver(delivery(topic, b"a", key="a"))
        with pytest.raises(Rejected):
            await opened.deliver(delivery(topic, b"b"))
        await opened.deliver(delivery(topic, b"b", key="b"))
    assert [item.value() for item in await thread(kafka.read, topic)] == [b"a", b"b"]


async def test_an_unknown_topic_is_named_and_holds_back_no_other(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka)
    async with running(tmp_path, writer(kafka, "{header.t}")) as (bus, _), TARGET.open(*target_of(bus)) as opened:
        results: dict[int, Any] = {}
        await opened.deliver_pipelined(dict(enumerate(map(delivery, ("nowhere", topic, "a b")))), results)
        assert (results[0].code, str(results[0])) == ("D911", f'{kafka.address} has no topic "nowhere"')
        assert results[1].note == "partition 0, offset 0"
        assert isinstance(results[2], Rejected)
        assert "takes connections" in await TARGET.probe(*target_of(bus))
        await thread(kafka.delete_topic, topic)
        # If the library drops the partition while the record waits in it, its report does not name the cause.
        with pytest.raises((Unavailable, MaybeSent), match=f'has no topic "{topic}"|handle destroyed'):
            await opened.deliver(delivery(topic))
        with pytest.raises(Unavailable, match=f'has no topic "{topic}"'):
            await opened.deliver(delivery(topic))
        await thread(kafka.make_topic, topic)
        assert (await opened.deliver(delivery(topic, tombstone="true"))).note == "partition 0, offset 0"
    assert [item.value() for item in await thread(kafka.read, topic)] == [None]


# Logins

SECRETS = '[secrets]\nkafka = "file:password"\n'
LOGIN = f'user = "{USER}", password = "secret:kafka"'


async def copies_with_login(kafka: Kafka, folder: Path, address: str, login: str, sections: str = SECRETS) -> None:
    first, second = await topic_with(kafka, [b"1"]), await topic_with(kafka)
    text = sections + target(kafka, second, login.replace('", ', '"\n'), address)
    async with running(folder, f'{text}[route.in]\n{source(kafka, first, f", {login}", address)}to = "out"\n'):
        assert [item.value() for item in await thread(kafka.read, second, 1)] == [b"1"]


@pytest.mark.parametrize("more", ["", ', mechanism = "SCRAM-SHA-256"', ', mechanism = "PLAIN"'])
async def test_source_and_target_log_in_with_a_password_within_tls(kafka: Kafka, tmp_path: Path, more: str) -> None:
    (tmp_path / "password").write_text(PASSWORD)
    login = f'{LOGIN}{more}, tls = {{ ca = "{kafka.authority.cert}" }}'
    await copies_with_login(kafka, tmp_path, kafka.tls_login_address, login)


async def test_source_and_target_log_in_with_a_client_certificate(kafka: Kafka, tmp_path: Path) -> None:
    pair = kafka.authority.issue("client")
    login = f'tls = {{ ca = "{kafka.authority.cert}",cert = "{pair.cert}",key = "{pair.key}" }}'
    await copies_with_login(kafka, tmp_path, kafka.cert_address, login, "")


async def test_source_and_target_log_in_with_a_token_of_oauth2(kafka: Kafka, tmp_path: Path) -> None:
    async def issue(request: web.BaseRequest) -> web.Response:
        parts = ({"alg": "none"}, {"sub": "esb", "iat": int(time.time()), "exp": int(time.time()) + 600})
        token = "".join(
            base64.urlsafe_b64encode(json.dumps(part).encode(), padded=False).decode() + "." for part in parts
        )
        return web.json_response({"access_token": token, "token_type": "Bearer", "expires_in": 600})

    (tmp_path / "password").write_text(PASSWORD)
    runner, port = web.ServerRunner(web.Server(issue)), free_port()
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        auth = f'[auth.sso]\noauth2 = "http://127.0.0.1:{port}/token"\nid = "esb"\nsecret = "secret:kafka"\n'
        await copies_with_login(
            kafka,
            tmp_path,
            kafka.login_address,
            'auth = "sso", extensions = { logicalCluster = "lkc-1" }',
            SECRETS + auth,
        )
    finally:
        await runner.cleanup()


@pytest.mark.parametrize("login", [LOGIN, 'auth = "sso"'])
async def test_a_refused_login_is_named_without_its_secret(kafka: Kafka, tmp_path: Path, login: str) -> None:
    (tmp_path / "password").write_text("wrong-word")
    topic, sections = await topic_with(kafka), SECRETS + '[auth.sso]\nbearer = "secret:kafka"\n'
    text = sections + target(kafka, topic, login.replace(", ", "\n"), kafka.login_address)
    text += f'[route.in]\n{source(kafka, topic, f", {login}", kafka.login_address)}to = "out"\n'
    async with running(tmp_path, text) as (bus, _), TARGET.open(*target_of(bus)) as opened:
        with pytest.raises(Unauthorized, match="the login is refused") as refusal:
            await opened.deliver(delivery(topic))
        await until(lambda: "the login is refused" in health(bus))
        assert "wrong-word" not in f"{refusal.value} {health(bus)}"
        if login == LOGIN:
            (tmp_path / "password").write_text(PASSWORD)
            assert await opened.deliver(delivery(topic))


async def test_a_broker_with_an_unknown_authority_is_not_trusted(kafka: Kafka, tmp_path: Path) -> None:
    async with running(tmp_path, writer(kafka, "any", "tls = true", kafka.cert_address)) as (bus, _):
        with pytest.raises(Unavailable, match="certificate verify failed") as error:
            await TARGET.probe(*target_of(bus))
    assert error.value.code == "D413"


async def test_a_missing_right_to_write_is_a_refused_login(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka)
    rule = (ResourcePatternType.LITERAL, "User:*", "*", AclOperation.READ, AclPermissionType.ALLOW)
    await administer(kafka, lambda admin: admin.create_acls([AclBinding(ResourceType.TOPIC, topic, *rule)]))
    async with running(tmp_path, writer(kafka, topic)) as (bus, _), TARGET.open(*target_of(bus)) as opened:

        async def refusal() -> str:
            [outcome] = await asyncio.gather(opened.deliver(delivery(topic)), return_exceptions=True)
            return str(outcome) if isinstance(outcome, Unauthorized) else ""

        assert f'refuses the use of topic "{topic}"' in await until(refusal)


async def test_a_missing_right_for_the_group_is_named_when_the_lag_is_asked(kafka: Kafka, tmp_path: Path) -> None:
    topic = await topic_with(kafka)
    rule = (ResourcePatternType.LITERAL, "User:*", "*", AclOperation.ALL, AclPermissionType.DENY)
    await administer(kafka, lambda admin: admin.create_acls([AclBinding(ResourceType.GROUP, topic, *rule)]))
    options = KafkaSource(brokers=kafka.address, topic=topic, group=topic)
    async with running(tmp_path, writer(kafka, topic)) as (bus, _):

        async def refusal() -> str:
            [outcome] = await asyncio.gather(SOURCE.lag(options, target_of(bus)[1]), return_exceptions=True)
            assert isinstance(outcome, Lag | Unauthorized)
            return str(outcome) if isinstance(outcome, Unauthorized) else ""

        assert f'refuses the use of group "{topic}"' in await until(refusal)


# Workers, nodes and a restart of the broker


def keyed(first: int, end: int) -> list[dict[str, bytes]]:
    return [{"key": b"k%d" % (number % 40), "value": b"%d" % number} for number in range(first, end)]


def copier(kafka: Kafka, first: str, second: str, more: str = "") -> str:
    out = target(kafka, second, f'key = "{{source.key}}"\nheaders = {{ by = "{{var.node}}" }}\n{more}')
    return f'{out}[route.in]\n{source(kafka, first)}to = "out"\n'


async def until_members(kafka: Kafka, group: str, counts: list[int]) -> None:
    """Waits until the members of a group own so many partitions each."""
    admin = kafka.admin()

    async def are_assigned() -> bool:
        found = await asyncio.wrap_future(admin.describe_consumer_groups([group])[group])
        return [len(item.assignment.topic_partitions) for item in found.members] == counts

    await until(are_assigned, pause=0.1)


async def until_copied(kafka: Kafka, topic: str, count: int) -> list[Any]:
    """The records of a topic without their repeats, when there are so many. Each value has only one delivery id."""

    async def firsts() -> list[Any]:
        found: dict[bytes, Any] = {}
        for record in await thread(kafka.read, topic, count):
            found.setdefault(dict(record.headers())["delivery-id"], record)
        return list(found.values()) if len({record.value() for record in found.values()}) == count else []

    records: list[Any] = await until(firsts, pause=0.3)
    assert len(records) == count
    return records


def assert_in_order_by_key(records: Sequence[Any]) -> None:
    for key in {record.key() for record in records}:
        numbers = [int(record.value()) for record in records if record.key() == key]
        assert numbers == sorted(numbers), key


async def test_two_nodes_share_ten_partitions_and_the_order_by_key_holds_when_one_is_killed(
    kafka: Kafka, broker: Rabbit, tmp_path: Path
) -> None:
    first, second = await topic_with(kafka, count=10), await topic_with(kafka, count=10)
    async with AsyncExitStack() as stack:
        nodes = [BusProcess(tmp_path / name, env={"ESB_NODE": name}) for name in "ab"]
        for one in nodes:
            one.folder.mkdir()
            head = f'[bus]\nname = "{first}"\nhomes = false\nbroker = "amqp://127.0.0.1:{broker.port}/"\n[var]\nnode = "{one.folder.name}"\n'
            one.table.write_text(BEGIN + head + copier(kafka, first, second))
            await stack.enter_async_context(one.running())
        await until_members(kafka, first, [5, 5])
        await thread(kafka.produce, first, keyed(0, 200))
        assert {dict(record.headers())["by"] for record in await until_copied(kafka, second, 200)} == {b"a", b"b"}
        await thread(kafka.produce, first, keyed(200, 1000))
        await thread(kafka.read, second, 300)
        nodes[0].kill()
        await thread(kafka.produce, first, keyed(1000, 1200))
        assert_in_order_by_key(await until_copied(kafka, second, 1200))
        await until_committed(kafka, first, 1200)


async def test_a_node_commits_no_offset_while_the_next_owner_could_overtake_its_deliveries(
    kafka: Kafka, broker: Rabbit, tmp_path: Path
) -> None:
    topic, doubles = await topic_with(kafka, keyed(0, 3)), {"erp": Double("erp")}
    text = (
        BEGIN + '[bus]\nname = "GROUP"\n' + reader(kafka, topic).replace("[route", 'order_by = "{source.key}"\n[route')
    )
    text = text.replace("{", "{{").replace("}", "}}").replace("GROUP", "{group}")
    may_answer = asyncio.Event()
    doubles["erp"].on_delivered = may_answer.wait
    async with node(tmp_path, broker.url, text, topic, doubles=doubles):
        await until(lambda: len(doubles["erp"].taken) == 3)
        await until_called(member.Member, "_poll", 10)
        assert await thread(kafka.committed, topic, topic) == {0: 0}
        may_answer.set()
        await until_committed(kafka, topic, 3)


async def test_a_node_commits_no_offset_while_a_part_of_its_record_waits_for_an_answer(
    kafka: Kafka, broker: Rabbit, tmp_path: Path
) -> None:
    topic, doubles = await topic_with(kafka, [b'{"rows": [{}]}']), {"erp": Double("erp"), "stock": Double("stock")}
    steps = 'do = [{ read = "json" }, { split = "body.rows" }, { ask = ["stock"], into = "body.told" }, { write = "json" }]\n'
    route = reader(kafka, topic, rest=steps).replace("[route", 'order_by = "all"\n[route')
    text = BEGIN + '[bus]\nname = "GROUP"\n[target.stock]\nhttp = "POST http://127.0.0.1:1/stock"\n' + route
    text = text.replace("{", "{{").replace("}", "}}").replace("GROUP", "{group}")
    may_answer = asyncio.Event()
    doubles["stock"].on_delivered = may_answer.wait
    async with node(tmp_path, broker.url, text, topic, doubles=doubles):
        await until(lambda: doubles["stock"].taken)
        await until_called(member.Member, "_poll", 10)
        assert await thread(kafka.committed, topic, topic) == {0: 0}
        may_answer.set()
        await until_committed(kafka, topic, 1)


@pytest.mark.parametrize("order", ["", 'order_by = "none"'])
async def test_workers_share_the_partitions_and_read_them_again_after_a_reset(
    kafka: Kafka, tmp_path: Path, order: str
) -> None:
    first, second = await topic_with(kafka, count=4), await topic_with(kafka, count=3)
    bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])
    bus.table.write_text(BEGIN + '[var]\nnode = "a"\n' + copier(kafka, first, second, order))
    async with bus.running():
        await until_members(kafka, first, [2, 2])
        await thread(kafka.produce, first, keyed(0, 600))
        records = await until_copied(kafka, second, 600)
        if order:
            for command in ("pause route in --why test", "sources reset in --offset earliest", "resume route in"):
                code, output = await typed(tmp_path, *command.split())
                assert code == 0, output
            again = await thread(kafka.read, second, 1200)
            assert len({dict(record.headers())["delivery-id"] for record in again}) == 1200
        # Before the stop: Kafka refuses the last commit of a worker while the other one leaves the group.
        await until_committed(kafka, first, 600)
        assert await thread(bus.stop) == 0
    if not order:
        assert_in_order_by_key(records)


async def test_an_outage_of_the_broker_is_shown_and_then_source_and_target_go_on_in_order(
    kafka: Kafka, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb_plugins.adapters.kafka.cluster.ANSWER_TIMEOUT_S", 1.0)
    first, second = await topic_with(kafka, keyed(0, 600), 2), await topic_with(kafka, count=2)
    async with running(tmp_path, '[var]\nnode = "a"\n' + copier(kafka, first, second, 'timeout = "3s"')) as (bus, _):
        await thread(kafka.read, second, 1)
        try:
            await thread(kafka.stop, kill=True)
            await until(lambda: health(bus).startswith("down") and kafka.address in health(bus))
        finally:
            await thread(kafka.start)
        await thread(kafka.produce, first, keyed(600, 700))
        assert_in_order_by_key(await until_copied(kafka, second, 700))
        await until_committed(kafka, first, 700)
        await until(lambda: health(bus) == "up ")
