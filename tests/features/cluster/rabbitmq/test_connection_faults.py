"""Cut, half-open and silent connections and a blocked broker lose nothing, and the node recovers by itself."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

import pytest
from support.fault_proxy import Proxy
from support.nodes import PLAIN, Node, node
from support.page_client import confirm
from support.servers.rabbit import Rabbit
from support.waiting import prolong_fault, until

from esb.errors import Busy
from esb.features.cluster.rabbitmq.connect import open_connection


def group() -> str:
    return f"g{uuid4().hex[:8]}"


async def all_done(one: Node, sent: list[str], seconds: float = 90.0) -> None:
    async def done() -> bool:
        return all([await one.state(uid) == "done" for uid in sent])

    await until(done, seconds=seconds)


def arrived(one: Node) -> set[str]:
    return {item.id for item in one.targets["erp"].taken}


async def connected(one: Node) -> None:
    brokered = one.bus.cluster.node
    assert brokered is not None
    await until(lambda: brokered.broker.connected)
    await one.is_up()


async def test_a_connection_cut_at_every_frame_loses_nothing(broker: Rabbit, tmp_path: Path) -> None:
    proxy = Proxy(broker.port)
    async with proxy.serving(), node(tmp_path, proxy.url, PLAIN, group()) as one:
        await connected(one)
        sent: list[str] = []
        for frame in range(1, 25):
            proxy.frames, proxy.cut_at = 0, frame
            sent += [(await one.send("{}")).id for _ in range(3)]
            await all_done(one, sent[-3:])
            proxy.cut_at = None
            await connected(one)
        assert arrived(one) == {f"{uid}.erp" for uid in sent}
        assert await one.balanced()


async def test_a_network_that_swallows_everything_is_noticed_by_the_heartbeat(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the heartbeat of the address can notice it: the other limits do not end within a test."""
    for limit in ("connect.HEARTBEAT_S", "broker.CONFIRM_TIMEOUT_S", "queues.CONNECT_TIMEOUT_S"):
        monkeypatch.setattr(f"esb.features.cluster.rabbitmq.{limit}", 3600)
    proxy = Proxy(broker.port)
    async with proxy.serving(), node(tmp_path, f"{proxy.url}?heartbeat=1", PLAIN, group()) as one:
        await connected(one)
        first = (await one.send("{}")).id
        await all_done(one, [first])
        proxy.black_hole = True
        sent = [(await one.send("{}")).id for _ in range(5)]
        brokered = one.bus.cluster.node
        assert brokered is not None
        await until(lambda: not brokered.broker.connected)
        proxy.black_hole = False
        proxy.cut()
        await all_done(one, sent)
        assert await one.balanced()


async def test_a_connection_that_is_half_open_is_noticed_too(broker: Rabbit, tmp_path: Path) -> None:
    proxy = Proxy(broker.port)
    async with proxy.serving(), node(tmp_path, f"{proxy.url}?heartbeat=1", PLAIN, group()) as one:
        await connected(one)
        proxy.deaf = True
        sent = [(await one.send("{}")).id for _ in range(5)]
        brokered = one.bus.cluster.node
        assert brokered is not None
        await until(lambda: not brokered.broker.connected)
        proxy.deaf = False
        proxy.cut()
        await all_done(one, sent)
        assert arrived(one) == {f"{uid}.erp" for uid in sent}


async def test_a_blocked_broker_is_reported_and_its_queued_deliveries_arrive_once(
    broker: Rabbit, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No sender waits, no connection is given up, no second copy of a frame lies ready for when it recovers. A node that
    starts meanwhile delivers, until it has two frames whose outcomes cannot go home. Late messages pass the broker
    by, unless a frame has left before the block was announced."""
    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.CHECK_INTERVAL_S", 0.2)
    monkeypatch.setattr("esb.features.cluster.rabbitmq.queues.CONNECT_TIMEOUT_S", 3.0)
    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.CONFIRM_TIMEOUT_S", 0.5)
    monkeypatch.setattr("esb.features.cluster.nodes.membership.NEWS_INTERVAL_S", 0.2)
    monkeypatch.setattr("esb.features.cluster.nodes.membership.ECHO_TIMEOUT_S", 1.0)
    name = group()
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name))
        await connected(one)
        await all_done(one, [(await one.send("{}")).id])  # its queue is consumed by now
        brokered = one.bus.cluster.node
        assert brokered is not None
        await until(lambda: one.bus.outbound.lanes["erp"].queue.idle)  # else its frame goes back to the queue
        await brokered.broker.cancel(f"{name}.target.erp")
        first = [(await one.send("{}")).id for _ in range(5)]

        async def forwarded() -> bool:
            return await one.forwarded() == 5

        await until(forwarded)

        async def connections() -> set[str]:
            return await asyncio.to_thread(broker.list_connections, f"esb {name}")

        async def is_fully_connected() -> bool:
            return len(await connections()) == 3

        await until(is_fully_connected)
        before = await connections()
        assert len(before) == 3
        with broker.alarm("memory"):
            late = [(await asyncio.wait_for(one.send("{}"), 60)).id for _ in range(20)]
            await until(lambda: "accepts nothing" in one.bus.services.healths["broker"].reason)
            await prolong_fault(4)
            # The start of a node stops the event loop that both share here, on a busy machine for seconds.
            monkeypatch.setattr("esb.features.cluster.nodes.membership.ECHO_TIMEOUT_S", 60.0)
            await stack.enter_async_context(node(tmp_path, broker.url, PLAIN, name, "b", one.targets))
            await until(lambda: arrived(one) & {f"{uid}.erp" for uid in first})
        await all_done(one, [*first, *late])
        await one.is_up()
        last = (await one.send("{}")).id
        await all_done(one, [last])  # it stands behind whatever else the queue has
        taken = [item.id for item in one.targets["erp"].taken]
        assert sorted(taken[1:]) == sorted(f"{uid}.erp" for uid in [*first, *late, last])
        assert before <= await connections()
        assert await one.balanced()


async def test_without_a_broker_messages_are_taken_up_to_the_limit_of_the_outbox_and_drain_in_order_r9_r25(
    broker: Rabbit, tmp_path: Path
) -> None:
    proxy = Proxy(broker.port)
    proxy.refuse(True)
    text = PLAIN.replace("[defaults]", "outbox = {{ rows = 40 }}\n[defaults]", 1)
    text = text.replace('memory = "erp"', 'memory = "erp"\norder_by = "{{body.k}}"', 1)
    async with proxy.serving(), node(tmp_path, proxy.url, text, group()) as one:
        sent: list[str] = []
        with pytest.raises(Busy):
            while len(sent) <= 40:
                sent.append((await one.send(f'{{"k": "{len(sent) % 3}"}}')).id)
        assert len(sent) >= 10
        proxy.refuse(False)
        await all_done(one, sent)
        taken = [item.id for item in one.targets["erp"].taken]
        for key in range(3):
            line = [f"{uid}.erp" for uid in sent[key::3]]
            assert [uid for uid in taken if uid in line] == line
        await all_done(one, [(await one.send('{"k": "1"}')).id])


async def test_a_refused_second_connection_does_not_leave_the_first_open(broker, tmp_path, monkeypatch):
    """Otherwise each attempt would take one more of a user's `max-connections`."""
    publishing = []

    async def connect(server, number, name):
        if name.endswith(" in") and len(publishing) == 1:
            raise ConnectionError("connection limit is reached")
        connection = await open_connection(server, number, name)
        if name.endswith(" out"):
            publishing.append(connection)
        return connection

    monkeypatch.setattr("esb.features.cluster.rabbitmq.broker.open_connection", connect)
    async with node(tmp_path, broker.url, PLAIN, group()) as one:
        await connected(one)
        assert [connection.is_closed for connection in publishing] == [True, False]


async def test_a_slow_network_only_takes_longer(broker: Rabbit, tmp_path: Path) -> None:
    proxy = Proxy(broker.port)
    proxy.delay = 0.02
    async with proxy.serving(), node(tmp_path, proxy.url, PLAIN, group()) as one:
        sent = [(await one.send("{}")).id for _ in range(300)]
        await all_done(one, sent)
        assert len(one.targets["erp"].taken) == 300


async def test_reclaimed_deliveries_go_out_again_with_their_ids_r23(broker: Rabbit, tmp_path: Path) -> None:
    name = group()
    async with node(tmp_path, broker.url, PLAIN, name) as one:
        await connected(one)
        brokered = one.bus.cluster.node
        assert brokered is not None
        await all_done(one, [(await one.send("{}")).id])
        # The queue loses what is in it, and nobody notices: it is still there.
        await brokered.broker.cancel(f"{name}.target.erp")
        sent = [(await one.send("{}")).id for _ in range(5)]

        async def forwarded() -> bool:
            return await one.forwarded() == 5

        await until(forwarded)
        await asyncio.to_thread(broker.purge_queue, f"{name}.target.erp")
        brokered.broker.consume(f"{name}.target.erp", brokered.consumers["erp"].on_frame, prefetch=2)
        shown, notice = await confirm(one.bus, "/ui/targets/erp", "Reclaim…")
        assert "5 deliveries to erp would be sent again" in shown and "5 deliveries are due again" in notice
        await all_done(one, sent)
        assert {f"{uid}.erp" for uid in sent} <= arrived(one)
