"""Orders to an analyser, alone and on the connection of a source."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
from esb_plugins.adapters.stream.astm import link
from esb_plugins.adapters.stream.serial import SERIAL_SOURCE, SERIAL_TARGET
from esb_plugins.adapters.stream.tcp import TCP_SOURCE, TCP_TARGET
from support.analyser import (
    ACK,
    ENQ,
    EOT,
    NAK,
    ORDER,
    QUERY,
    RECORDS,
    RESULT,
    Analyser,
    analyser_to,
    listening_analyser,
    serial_analyser,
)
from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
from support.ports import free_port
from support.small_configs import HEAD, group_routes, lint_messages, loaded
from support.waiting import until

from esb import Delivery, MaybeSent, Rejected, Unavailable
from esb.testing.harness import open_harness


def delivery(body: bytes = ORDER) -> Delivery:
    return Delivery(id="d", message_id="m", route="r", target="t", content=body)


@asynccontextmanager
async def sending(body: bytes = ORDER, **options: Any) -> AsyncIterator[tuple[Analyser, asyncio.Task[Any]]]:
    async with listening_analyser() as (address, connections):
        given = options_of(TCP_TARGET, **{"address": address, "frame": "astm", **options})
        async with TCP_TARGET.open(given, make_context(FakeServices())) as target:
            task = asyncio.create_task(target.deliver(delivery(body)))
            yield await connections.get(), task


@pytest.mark.parametrize(("name", "longest"), [("astm", 247), ("astm-64000", 64_000)])
async def test_a_long_record_is_divided_into_frames(name: str, longest: int) -> None:
    body = ORDER.replace(b"S2", b"x" * (longest * 9 // 4 if longest > 999 else 2500))
    async with sending(body.replace(b"\r", b"\r\n"), frame=name) as (analyser, task):
        assert await analyser.receive() == body
        assert (await task).note == "acknowledged"
    assert max(map(len, analyser.frames)) == longest
    assert [raw[-5] for raw in analyser.frames].count(3) == 4


@pytest.mark.parametrize("replies", [[NAK] * 5, [b"?"], [EOT], [ACK + b"\r\n"], [ACK + ACK, NAK]], ids=range(5))
async def test_each_frame_is_sent_until_it_is_acknowledged(replies: list[bytes]) -> None:
    async with sending() as (analyser, task):
        assert await analyser.receive(*replies) == ORDER
        await task


@pytest.mark.parametrize(("on_nak", "error"), [("retry", Unavailable), ("reject", Rejected)])
async def test_six_naks_end_the_session(on_nak: str, error: Any) -> None:
    async with sending(on_nak=on_nak) as (analyser, task):
        assert await analyser.receive(ACK, *[NAK] * 6) == b"H|\\^&\r"
        with pytest.raises(error, match="refused frame 2 of 4 6 times"):
            await task


async def test_a_busy_or_silent_analyser_gets_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    async with sending() as (analyser, task):
        assert await analyser.byte() == ENQ
        analyser.writer.write(NAK)
        with pytest.raises(Unavailable, match="is busy"):
            await task
    monkeypatch.setattr(link, "REPLY_S", 0.01)
    async with sending() as (analyser, task):
        with pytest.raises(Unavailable, match="did not answer ENQ"):
            await task
        assert await analyser.reader.readexactly(2) == ENQ + EOT


@pytest.mark.parametrize("closes", [False, True])
async def test_a_frame_without_a_reply_is_an_unknown_outcome(closes: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    async with sending() as (analyser, task):
        assert await analyser.byte() == ENQ
        monkeypatch.setattr(link, "REPLY_S", 60 if closes else 0.01)
        await analyser.ask(ACK)
        if closes:
            analyser.writer.close()
        with pytest.raises(MaybeSent):
            await task


async def test_a_cancelled_delivery_ends_its_session() -> None:
    async with sending() as (analyser, task):
        await analyser.byte()
        analyser.writer.write(ACK)
        await analyser.reader.readuntil(b"\n")
        task.cancel()
        assert await analyser.ask(ACK) == EOT


@pytest.mark.parametrize("body", [b'{"order": 1}', ORDER.replace(b"S2", b"S\x03"), b""])
async def test_a_body_that_is_no_text_for_frames_is_rejected(body: bytes) -> None:
    given = options_of(TCP_TARGET, address="127.0.0.1:1", frame="astm")
    async with TCP_TARGET.open(given, make_context(FakeServices())) as target:
        with pytest.raises(Rejected, match="cannot be sent"):
            await target.deliver(delivery(body))


async def test_a_target_without_a_source_leaves_results_with_the_analyser() -> None:
    async with sending() as (analyser, task):
        await analyser.receive()
        await task
        assert await analyser.ask(ENQ) == NAK


@pytest.mark.parametrize("way", ["listens", "dials", "serial"])
async def test_results_and_orders_share_one_connection_and_the_analyser_goes_first(way: str) -> None:
    accept, services = FakeAccept(), FakeServices()
    async with AsyncExitStack() as stack:
        enter, kinds = stack.enter_async_context, (TCP_SOURCE, TCP_TARGET)
        if way == "serial":
            device, analyser = await enter(serial_analyser())
            given, kinds = {"device": device}, (SERIAL_SOURCE, SERIAL_TARGET)
        elif way == "dials":
            address, connections = await enter(listening_analyser())
            given = {"address": address, "dial": True}
        else:
            given = {"address": f"127.0.0.1:{(port := free_port())}", "dial": False}
        source, target = [
            await enter(kind.open(options_of(kind, frame="astm", **given), make_context(services))) for kind in kinds
        ]
        await enter(running(source, accept))
        if way != "serial":
            analyser = await (connections.get() if way == "dials" else enter(analyser_to(port)))
        await until(lambda: services.open_connections)
        task = asyncio.create_task(target.deliver(delivery()))
        assert await analyser.byte() == ENQ
        analyser.writer.write(ENQ)  # contention: this one gets no reply
        await analyser.send()
        assert await analyser.receive() == ORDER
        await task
        await analyser.send()
        assert services.open_connections == 1
    assert [item.body for item in accept.taken] == [RESULT] * 2


async def test_a_source_takes_the_serial_line_over_from_a_target() -> None:
    accept, services = FakeAccept(), FakeServices()
    async with serial_analyser() as (device, analyser), AsyncExitStack() as stack:
        source, target = [
            await stack.enter_async_context(
                kind.open(options_of(kind, frame="astm", device=device), make_context(services))
            )
            for kind in (SERIAL_SOURCE, SERIAL_TARGET)
        ]
        await asyncio.gather(target.deliver(delivery()), analyser.receive())
        async with running(source, accept):
            await until(lambda: services.healths)
            await analyser.send()
            await asyncio.gather(target.deliver(delivery()), analyser.receive())
    assert [state for _, state, _ in services.healths if state != "up"] == []


async def test_an_order_waits_while_the_analyser_is_not_connected() -> None:
    given = options_of(TCP_TARGET, address="127.0.0.1:1", frame="astm", dial=False, connect="1ms")
    async with TCP_TARGET.open(given, make_context(FakeServices())) as target:
        with pytest.raises(Unavailable, match='no source with frame = "astm" runs'):
            await target.deliver(delivery())


def laboratory(port: int, reply: str = "") -> str:
    return f"""{HEAD}
[route.results]
from = {{ tcp = "127.0.0.1:{port}", frame = "astm"{', reply = "from:route:results"' if reply else ""} }}
do = [{reply}]
to = ["lis"]
[route.orders]
from = {{ memory = "orders" }}
to = ["analyser"]
[target.lis]
memory = "lis"
[target.analyser]
tcp = "127.0.0.1:{port}"
dial = false
frame = "astm"
order_by = "none"
"""


async def test_a_bus_answers_a_query_and_quarantines_a_message_that_breaks_off() -> None:
    port, order = free_port(), "{ {'P': [{'4': '8', 'O': [{'3': body.Q[0].3[0].2, '5': [{'4': 'NA'}]}]}]} }"
    reply = f"""{{ read = "astm" }}, {{ reply = "{order}", if = 'size(body.Q) > 0' }}"""
    async with (
        open_harness(laboratory(port, reply), sources=True, real=["analyser"]) as bus,
        analyser_to(port) as analyser,
    ):
        await analyser.send(QUERY)
        assert await analyser.receive() == ORDER
        await analyser.send(RECORDS[:4])
        await analyser.send()
        await bus.send("orders", ORDER)
        assert await analyser.receive() == ORDER
        await bus.settled()
        assert bus.targets["lis"].bodies == [b"".join(QUERY), RESULT]
        held = "SELECT reason FROM message WHERE state = 'quarantined'"
        [(reason,)] = await bus.bus.store.query(lambda db: db.execute(held).fetchall())
    assert reason == "the transfer ended before the end of its message: EOT came"


def test_the_routes_of_one_line_belong_to_one_worker() -> None:
    groups = group_routes(loaded(laboratory(5000)))
    assert groups["results"] == groups["orders"]


def test_an_option_of_other_frames_is_refused() -> None:
    lines = lint_messages(laboratory(5000) + 'ack = "<ACK>"\n')
    assert any('ack has no effect with frame = "astm"' in line for line in lines)
