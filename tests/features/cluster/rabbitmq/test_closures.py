"""A request ends with a connection error, however its connection or its channel is closed."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest
from aio_pika.abc import AbstractConnection
from pamqp import commands, frame
from pamqp.heartbeat import Heartbeat
from support.waiting import until

from esb.features.cluster.rabbitmq.broker import RabbitMQBroker
from esb.features.cluster.rabbitmq.connect import CONNECTION_ERRORS, Server, close_quietly, open_connection

REPLIES = {
    "Connection.StartOk": commands.Connection.Tune(channel_max=10, frame_max=4096, heartbeat=60),
    "Connection.Open": commands.Connection.OpenOk(),
    "Connection.Close": commands.Connection.CloseOk(),
    "Channel.Open": commands.Channel.OpenOk(),
    "Channel.Close": commands.Channel.CloseOk(),
    "Confirm.Select": commands.Confirm.SelectOk(),
}
REQUESTS = {
    "declare": lambda channel: channel.queue_declare("orders", passive=True),
    "get": lambda channel: channel.basic_get("orders"),
    "publish": lambda channel: channel.basic_publish(b"{}", routing_key="orders"),
}


class SilentBroker:
    """Opens and closes channels, and leaves each request unanswered."""

    def __init__(self) -> None:
        self.is_asked = asyncio.Event()
        self.connection: AbstractConnection
        self.client_stream: asyncio.StreamReader

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(8)
        start = commands.Connection.Start(server_properties={"capabilities": {"publisher_confirms": True}})
        writer.write(frame.marshal(start, 0))
        with closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                head = await reader.readexactly(7)
                _, number, got = frame.unmarshal(head + await reader.readexactly(int.from_bytes(head[3:]) + 1))
                if got.name in REPLIES:
                    writer.write(frame.marshal(REPLIES[got.name], number))
                elif number:
                    self.is_asked.set()


@pytest.fixture
async def silent(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[SilentBroker]:
    made = SilentBroker()
    open_stream = asyncio.open_connection

    async def keep_stream(*arguments, **options):
        made.client_stream, writer = await open_stream(*arguments, **options)
        return made.client_stream, writer

    monkeypatch.setattr(asyncio, "open_connection", keep_stream)
    async with await asyncio.start_server(made.serve, "127.0.0.1", 0) as server:
        made.connection = await open_connection(Server([server.sockets[0].getsockname()], heartbeat=60), 0, "test")
        yield made
        await close_quietly(made.connection)


@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("last", [Heartbeat(), commands.Connection.CloseOk()], ids=["dies", "says goodbye"])
async def test_a_stream_that_ends_between_two_frames_is_a_lost_connection(
    silent: SilentBroker, name: str, last
) -> None:
    channel = await silent.connection.channel()
    asking = asyncio.ensure_future(REQUESTS[name](await channel.get_underlay_channel()))
    await silent.is_asked.wait()
    silent.client_stream.feed_data(frame.marshal(last, 0))  # the last frame and the end arrive together
    silent.client_stream.feed_eof()
    with pytest.raises(CONNECTION_ERRORS):
        await asking


async def test_a_node_whose_new_connection_is_lost_is_no_longer_connecting(silent: SilentBroker) -> None:
    broker = SimpleNamespace(_connections=[silent.connection], connected=False)
    assert RabbitMQBroker.is_connecting.fget(broker)
    silent.client_stream.feed_eof()
    await until(lambda: not silent.connection.connected.is_set())
    assert not RabbitMQBroker.is_connecting.fget(broker)


@pytest.mark.parametrize("turns", range(8))
async def test_a_channel_that_another_task_closes_is_a_lost_connection(silent: SilentBroker, turns: int) -> None:
    """The connection begins to close some turns of the event loop earlier."""
    channel = await silent.connection.channel()
    asking = asyncio.ensure_future(REQUESTS["publish"](await channel.get_underlay_channel()))
    await silent.is_asked.wait()
    ending = asyncio.ensure_future(close_quietly(silent.connection))
    for _ in range(turns):
        await asyncio.sleep(0)
    await close_quietly(channel)
    await ending
    with pytest.raises(CONNECTION_ERRORS):
        await asking
