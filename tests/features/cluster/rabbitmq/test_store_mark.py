"""The mark of a node at the broker finds an old snapshot and a second process, and never blames a sound store (R29)."""

import asyncio
import shutil
from pathlib import Path
from uuid import uuid4

import aio_pika
import pytest
from support.fault_proxy import Proxy
from support.nodes import PLAIN, Node, controlled, node
from support.servers.rabbit import Rabbit
from support.waiting import hang, until

from esb.errors import StoreError
from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.interfaces import Unconfirmed
from esb.features.cluster.store import marks


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.features.cluster.nodes.store_mark.INTERVAL_S", 0.1)
    monkeypatch.setattr("esb.features.cluster.rabbitmq.mark_queue.EMPTY_WAIT_S", 0.5)


@pytest.fixture
def group() -> str:
    return f"g{uuid4().hex[:8]}"


def copy_disk(source: Path, target: Path) -> None:
    """A snapshot or mirror of a disk keeps the inode numbers, so that `home` does not show it to be a copy."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("home", "reserve", "*.sock"))


async def at_broker(one: Node) -> marks.StoreVersion | None:
    return await one.bus.cluster.node.mark.read(one.bus.store.node)


async def work(one: Node) -> None:
    """Delivers a message, and waits for a later mark."""
    before = one.bus.clock.now()
    sent = await one.send("{}")

    async def is_marked() -> bool:
        found = await at_broker(one) if await one.state(sent.id) == "done" else None
        return found is not None and found.time > before and found.counts == []

    await until(is_marked)
    assert "restore" not in one.bus.services.healths


async def reconnect(one: Node, way: Proxy) -> None:
    locks = one.bus.cluster.node.broker.permanent_locks
    before = locks.connection_count
    way.cut()
    await until(lambda: locks.connection_count > before and one.bus.cluster.node.broker.connected)


@pytest.mark.parametrize("runs_without_broker", [False, True])
async def test_an_old_snapshot_ends_once_and_then_starts_paused(
    runs_without_broker: bool, broker: Rabbit, tmp_path: Path, group: str
) -> None:
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        await work(one)
    copy_disk(tmp_path / "a", tmp_path / "snapshot")
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        await work(one)
    copy_disk(tmp_path / "snapshot", tmp_path / "a")
    async with Proxy(broker.port).serving() as way:
        way.refuse(True)
        for _ in range(3 if runs_without_broker else 0):
            async with node(tmp_path, way.url, PLAIN, group) as one:
                await one.send("{}")
                await one.bus.cluster.node.mark.write()
    with pytest.raises(StoreError, match=r"old copy.* has worked until 20") as ended:
        async with node(tmp_path, broker.url, PLAIN, group):
            pytest.fail("its sources were opened")
    assert ended.value.code == "S721"
    for _ in range(2):
        async with node(tmp_path, broker.url, PLAIN, group) as one:
            await one.is_up()
            assert "paused until you resume the bus" in one.bus.services.healths["restore"].reason


async def test_a_node_that_wakes_beside_its_standby_ends_and_the_standby_goes_on(
    broker: Rabbit, tmp_path: Path, group: str
) -> None:
    async with Proxy(broker.port).serving() as way:
        started: asyncio.Future[Node] = asyncio.get_running_loop().create_future()

        async def run_old() -> None:
            async with node(tmp_path, way.url, PLAIN, group, "old") as old:
                await work(old)
                started.set_result(old)
                await hang()

        running = asyncio.create_task(run_old())
        old = await started
        way.refuse(True)
        way.cut()
        await until(lambda: not old.bus.cluster.node.broker.connected and old.bus.store.is_idle)
        copy_disk(tmp_path / "old", tmp_path / "new")
        async with node(tmp_path, broker.url, PLAIN, group, "new") as new:
            await new.is_up()
            await old.send("{}")
            await until(lambda: len(old.targets["erp"].taken) == 2)
            way.refuse(False)
            with pytest.raises(StoreError, match="a standby has taken over") as ended:
                await running
            assert ended.value.code == "S563" and old.bus.store.refusal is ended.value
            await work(new)
            assert (len(old.targets["erp"].taken), len(new.targets["erp"].taken)) == (2, 1)


@pytest.mark.parametrize("arrives", [False, True], ids=["the mark is not published", "the confirm is lost"])
async def test_a_mark_without_a_confirm_raises_no_alarm_and_its_number_stays(
    arrives: bool, broker: Rabbit, tmp_path: Path, group: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish, attempts = RabbitMQBroker.publish_mark, []

    async def unconfirmed(self: RabbitMQBroker, body: bytes) -> None:
        if arrives:
            await publish(self, body)
        attempts.append(body)
        raise Unconfirmed("no confirm")

    async with Proxy(broker.port).serving() as way, node(tmp_path, way.url, PLAIN, group) as one:
        await work(one)
        monkeypatch.setattr(RabbitMQBroker, "publish_mark", unconfirmed)
        await one.send("{}")
        await until(lambda: attempts)
        saved = await one.bus.store.query(marks.read_mark)
        await reconnect(one, way)
        await one.send("{}")
        attempts.clear()
        await until(lambda: len(attempts) > 1)
        assert await one.bus.store.query(marks.read_mark) == saved
    monkeypatch.setattr(RabbitMQBroker, "publish_mark", publish)
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        await work(one)


@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.soak)])
async def test_a_deleted_queue_and_a_restarted_broker_raise_no_alarm(
    restarts: bool, broker: Rabbit, tmp_path: Path, group: str, caplog: pytest.LogCaptureFixture
) -> None:
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        await work(one)
        async with await aio_pika.connect(broker.url) as connection:
            await (await connection.channel()).queue_delete(f"{group}.mark.{one.bus.store.node}")
        await work(one)
        assert "S722" not in caplog.text
        if restarts:
            await asyncio.to_thread(broker.stop)
            await asyncio.to_thread(broker.start)
        await one.is_up()
        await work(one)
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        await work(one)


async def test_the_newest_mark_is_read_after_a_reader_has_died_with_an_older_one(
    broker: Rabbit, tmp_path: Path, group: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("esb.features.cluster.nodes.store_mark.INTERVAL_S", 60.0)
    async with node(tmp_path, broker.url, PLAIN, group) as one:
        await one.is_up()
        async with await aio_pika.connect(broker.url) as connection:
            queue = await (await connection.channel()).get_queue(f"{group}.mark.{one.bus.store.node}")
            await until(lambda: queue.get(fail=False))
            await one.send("{}")
            await one.bus.cluster.node.mark.write()
            newest = await one.bus.store.query(marks.read_mark)
        for _ in range(25):  # more than the default delivery limit of RabbitMQ 4
            assert (await at_broker(one)).number >= newest.number


async def test_a_user_without_the_right_to_the_queue_works_and_is_told(
    broker: Rabbit, tmp_path: Path, group: str
) -> None:
    earlier = rf"^(amq\.default|{group}\.(target|keys|node|lease|running|owner|control|witness|topics|dead-frames).*)$"
    await asyncio.to_thread(broker.add_user, group, "password")
    await asyncio.to_thread(broker.set_permissions, group, earlier, earlier, earlier)
    async with controlled(tmp_path, f"amqp://{group}:password@127.0.0.1:{broker.port}/", PLAIN, group) as one:
        await one.send("{}")
        await until(lambda: one.targets["erp"].taken)
        (problem,) = (await one.ask("/status"))["problems"]
        assert problem["reason"].startswith("S722") and "ACCESS_REFUSED" in problem["reason"]
        assert (await one.ask("/ready"))["state"] == "ready"
        assert await one.bus.store.query(marks.read_mark) is None
