"""A request that is cancelled leaves no connection open, and a closed connection leaves nothing in memory."""

import asyncio
import gc
import socket
import weakref

import pytest
from esb_plugins.adapters.http.connection import ClientConnection
from support.waiting import until


@pytest.mark.parametrize("has_response", [False, True])
async def test_a_cancelled_exchange_closes_its_connection_also_when_the_response_has_just_come(has_response):
    ours, theirs = socket.socketpair()
    with theirs:
        connection = ClientConnection("peer", needs_close_notify=None)
        transport, _ = await asyncio.get_running_loop().create_connection(lambda: connection, sock=ours)
        exchange = asyncio.ensure_future(connection.exchange(b"GET / HTTP/1.1\r\n\r\n", b"", seconds=60, limit=100))
        await asyncio.sleep(0)
        if has_response:
            connection.data_received(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        exchange.cancel()
        with pytest.raises(asyncio.CancelledError):
            await exchange
        was_closing = transport.is_closing()
        transport.abort()
        await asyncio.sleep(0)
    assert was_closing


async def test_a_closed_connection_is_freed_without_the_garbage_collector():
    """A connection that is open during a reload is frozen with the configuration, and then no collection sees it."""
    ours, theirs = socket.socketpair()
    _, connection = await asyncio.get_running_loop().create_connection(lambda: ClientConnection("peer"), sock=ours)
    theirs.close()
    left = weakref.ref(connection)
    del connection
    gc.disable()
    try:
        await until(lambda: left() is None)
    finally:
        gc.enable()
    assert left() is None
