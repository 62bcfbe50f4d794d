"""The connections of a target: used again while they are sound, and honest about what was sent."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.plugin_context import FakeServices, make_context
from support.ports import free_port
from support.waiting import until

from esb import (
    ConnectionPool,
    Delivery,
    Duration,
    Frames,
    Heartbeat,
    MaybeSent,
    PoolOptions,
    Rejected,
    Script,
    Unavailable,
    framed_target_peer,
)

LINES = Frames(end=b"\n")
PEER = framed_target_peer("line", LINES, lambda message, move: move.encode() + b" " + message)


@asynccontextmanager
async def pooled(*moves, options=None, **given):
    script, services = Script(Path(), *moves), FakeServices()
    async with PEER(script) as found:
        settings = PoolOptions(address=found["line"], **(options or {}))
        async with ConnectionPool(settings, LINES, make_context(services), **given) as pool:
            yield pool, script, services
    assert services.open_connections == 0


def delivery():
    return Delivery(id="1.out", message_id="1", route="orders", target="out")


async def ask(pool, message, seconds=None):
    async with pool.connection(delivery()) as connection:
        return await connection.request(message, seconds)


async def test_a_connection_logs_in_once_and_no_more_are_opened_than_allowed():
    async with pooled(options={"connections": 2}, login=lambda line: line.request(b"login")) as (pool, script, _):
        answers = await asyncio.gather(*(ask(pool, b"%d" % n) for n in range(20)))
    assert answers == [b"yes %d" % n for n in range(20)]
    assert [message for message, _ in script.seen].count(b"login") == 2


async def test_a_late_answer_is_not_taken_for_the_next_message():
    async with pooled("late") as (pool, script, _):
        with pytest.raises(MaybeSent, match="no answer in time"):
            await ask(pool, b"a", 0.05)
        await until(lambda: script.seen)
        script.overdue.set()
        assert await ask(pool, b"b") == b"yes b"


@pytest.mark.parametrize("move", ["yes", "close"])
async def test_a_connection_on_which_a_byte_or_the_end_came_while_it_was_idle_is_replaced(move):
    async with pooled(move) as (pool, _, _):
        async with pool.connection(delivery()) as connection:
            await connection.send(b"a")
        await until(lambda: connection.is_stale)
        assert await ask(pool, b"b") == b"yes b"


async def test_a_fault_is_unavailable_before_the_first_byte_and_maybe_sent_after_it():
    options, item = PoolOptions(address=f"127.0.0.1:{free_port()}"), delivery()
    async with ConnectionPool(options, LINES, make_context(FakeServices())) as pool:
        with pytest.raises(Unavailable, match="connection refused"):
            async with pool.connection(item):
                pass
    assert item.exchange.is_unsent
    async with pooled("close") as (pool, _, _):
        with pytest.raises(MaybeSent, match="closed the connection"):
            async with pool.connection(item) as connection:
                await connection.request(b"a")
    assert not item.exchange.is_unsent


async def test_a_message_with_the_end_mark_in_it_is_rejected_unsent():
    async with pooled() as (pool, script, _):
        with pytest.raises(Rejected, match="contains the end of a frame"):
            await ask(pool, b"a\nb")
    assert script.seen == []


async def test_an_idle_connection_gets_heartbeats_and_is_closed_when_one_fails():
    heartbeat = Heartbeat(0.02, lambda line: line.request(b"beat"))
    async with pooled("yes", "yes", "close", heartbeat=heartbeat) as (pool, script, services):
        await ask(pool, b"a")
        await until(lambda: services.open_connections == 0)
    assert [message for message, _ in script.seen] == [b"a", b"beat", b"beat"]


async def test_an_idle_connection_without_heartbeats_is_closed():
    async with pooled(options={"idle_timeout": Duration(0.02)}) as (pool, _, services):
        await ask(pool, b"a")
        await until(lambda: services.open_connections == 0)
