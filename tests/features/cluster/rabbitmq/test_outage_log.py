"""The log has one line for each reason of an outage of the broker, and no traceback."""

import asyncio
import logging
from pathlib import Path
from uuid import uuid4

import pytest
from support.fault_proxy import Proxy
from support.nodes import PLAIN, node
from support.servers.rabbit import Rabbit
from support.waiting import record_calls, until

from esb.features.cluster.rabbitmq.closures import is_repeated_by_esb
from esb.features.cluster.rabbitmq.queues import DeclaredQueues

CLOSE_ALL = '[catch rabbit_networking:close_connection(P, "maintenance") || P <- rabbit_networking:connections()]'


async def test_a_broker_that_stays_away_is_not_logged_at_each_attempt(
    broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    proxy = Proxy(broker.port)
    async with proxy.serving(), node(tmp_path, proxy.url, PLAIN, f"g{uuid4().hex[:8]}") as one:
        await one.is_up()
        connection = one.bus.cluster.node.broker
        await until(lambda: connection.connected)
        caplog.set_level(logging.INFO, "esb")
        caplog.clear()
        with record_calls(connection, "_connect") as attempts:
            proxy.refuse(True)
            proxy.cut()
            await until(lambda: len(attempts.ended) >= 3)
        records = list(caplog.records)
    assert [record.getMessage() for record in records if record.exc_info or record.name.startswith("aio")] == []
    assert {record.name for record in records if record.levelno >= logging.WARNING} == {"esb.health"}
    lines = [record.getMessage() for record in records if record.name == "esb.cluster"]
    assert len(lines) == len(set(lines))


async def test_the_line_has_the_reason_that_the_broker_gives(
    broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with node(tmp_path, broker.url, PLAIN, f"g{uuid4().hex[:8]}") as one:
        await one.is_up()
        connection = one.bus.cluster.node.broker
        await until(lambda: connection.connected)
        caplog.clear()
        await asyncio.to_thread(broker.evaluate, CLOSE_ALL)
        await until(lambda: "broker is degraded" in caplog.text and connection.connected)
        (line,) = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert "CONNECTION_FORCED - maintenance" in line


async def test_a_loss_is_reported_although_a_check_still_waits_for_its_reply(
    broker: Rabbit, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """aiormq does not always end a request whose connection is lost."""
    proxy = Proxy(broker.port)
    is_waiting = asyncio.Event()

    async def wait_for_ever(*_: object) -> None:
        monkeypatch.undo()
        is_waiting.set()
        await asyncio.Event().wait()

    async with proxy.serving(), node(tmp_path, proxy.url, PLAIN, f"g{uuid4().hex[:8]}") as one:
        await one.is_up()
        connection = one.bus.cluster.node.broker
        await until(lambda: connection.connected)
        monkeypatch.setattr(DeclaredQueues, "restore_missing", wait_for_ever)
        await until(is_waiting.is_set)
        caplog.clear()
        proxy.cut()
        await until(lambda: "broker is degraded" in caplog.text and connection.connected)


def test_another_fault_of_the_client_keeps_its_traceback() -> None:
    error = ValueError("a malformed frame")
    fields = {"name": "aiormq.connection", "msg": "the reader has failed", "exc_info": (ValueError, error, None)}
    record = logging.makeLogRecord(fields)
    assert not is_repeated_by_esb(record)
