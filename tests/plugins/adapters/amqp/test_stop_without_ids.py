"""An orderly stop returns no message without a `message_id` to RabbitMQ, because the next start would hold it (R2)."""

import asyncio
import os
import signal
import socket
import sqlite3
from contextlib import closing
from uuid import uuid4

import pytest
from esb_plugins.adapters.amqp import window
from esb_plugins.adapters.amqp.sessions import QueueSession
from support.amqp_bus import channel, publish_without_ids
from support.bus_process import ESB, BusProcess, Peer
from support.waiting import until

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

ROUTE = """
esb = 2
[defaults]
owner = "tests@example.org"
[route.readings]
from = {{ amqp = "amqp://127.0.0.1:{port}/", queue = "{queue}", prefetch = 50 }}
to = ["erp"]
[target.erp]
"""
IN_MEMORY = 'memory = "erp"\n'


async def new_queue(broker, kind="classic"):
    name = f"q{uuid4().hex[:10]}"
    async with channel(broker) as made:
        await made.declare_queue(name, durable=True, arguments={"x-queue-type": kind})
    return name, ROUTE.format(port=broker.port, queue=name)


async def is_next_returned(broker, queue):
    async with channel(broker) as made:
        return (await (await made.get_queue(queue)).get(no_ack=True)).redelivered


def count_stored(folder):
    with closing(sqlite3.connect(folder / "esb.db")) as store:
        return store.execute("SELECT count(*) FROM message").fetchone()[0]


def has_closed_admin_api(folder):
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(folder / "admin.sock")) != 0


async def test_a_worker_that_stops_first_still_stores_the_window_of_the_other(broker, tmp_path):
    queue, route = await new_queue(broker)
    bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])
    target = f'http = "POST {Peer().address}/"\nid_header = "Idempotency-Key"\nbacklog = {{ rows = 20 }}\n'
    bus.table.write_text(route + target)

    async def do_both_read():
        async with channel(broker) as made:
            return (await made.declare_queue(queue, passive=True)).declaration_result.consumer_count == 2

    async with bus.running():
        await until(do_both_read)
        await publish_without_ids(broker, queue, [b"on"] * 600)
        await until(lambda: bus.log.read_text().count("wait for room") >= 2)
        forwarder, owner = sorted((tmp_path / "var" / "workers").glob("[12]"), key=count_stored)
        late_process = int((forwarder / "lock").read_text())
        os.kill(late_process, signal.SIGSTOP)
        try:
            bus.process.send_signal(signal.SIGTERM)
            await until(lambda: has_closed_admin_api(owner))
        finally:
            os.kill(late_process, signal.SIGCONT)
        assert await asyncio.to_thread(bus.process.wait, 90) == 0
    assert not await is_next_returned(broker, queue)


@pytest.mark.parametrize("kind", ["classic", "quorum"])
async def test_a_stop_while_the_source_subscribes_returns_no_message(broker, tmp_path, kind, monkeypatch):
    queue, route = await new_queue(broker, kind)
    await publish_without_ids(broker, queue, [b"on"] * 100)
    has_subscribed = asyncio.Event()
    start = QueueSession.start

    async def start_until_the_stop(session):
        await start(session)
        has_subscribed.set()
        await until(lambda: session._context.stopping)

    monkeypatch.setattr(QueueSession, "start", start_until_the_stop)
    async with open_harness(route + IN_MEMORY, folder=tmp_path, sources=True) as harness:
        await has_subscribed.wait()
        await harness.bus.drain()
    assert not await is_next_returned(broker, queue)


async def test_a_stop_that_gives_up_waiting_for_a_full_window_takes_no_further_messages(broker, tmp_path, monkeypatch):
    queue, route = await new_queue(broker)
    await publish_without_ids(broker, queue, [b"on"] * 600)
    cancel = window.Window.cancel

    async def cancel_with_a_larger_window(self, count_unfetched):
        self.prefetch += 1
        await cancel(self, count_unfetched)

    monkeypatch.setattr(window.Window, "cancel", cancel_with_a_larger_window)
    monkeypatch.setattr(window, "FILL_TIMEOUT_S", 0.2)
    async with open_harness(route + IN_MEMORY, folder=tmp_path, sources=True) as harness:
        await until(lambda: harness.targets["erp"].taken)
        await harness.bus.drain()
    assert not await is_next_returned(broker, queue)
