"""When a firewall has dropped the idle connections of a pool, only one request waits for its timeout."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress

import pytest
from esb_plugins.adapters.http.client import Client
from support.fault_proxy import Proxy
from support.plugin_context import FakeServices, make_context

from esb import ClientPool, ConnectionPool, Frames, PoolOptions

END = b"\r\n\r\n"


async def respond(reader, writer):
    with closing(writer), suppress(OSError, EOFError):
        while await reader.readuntil(END):
            writer.write(b"HTTP/1.1 204 No Content\r\nKeep-Alive: timeout=60" + END)


@asynccontextmanager
async def http_client(port):
    async with Client() as client:
        yield lambda: client.send("GET", f"http://127.0.0.1:{port}/", {})


@asynccontextmanager
async def connection_pool(port):
    async def ask():
        async with pool.connection() as connection:
            await connection.request(b"GET")

    options = PoolOptions(address=f"127.0.0.1:{port}")
    async with ConnectionPool(options, Frames(end=END), make_context(FakeServices())) as pool:
        yield ask


@asynccontextmanager
async def client_pool(port):
    async def ask():
        async with pool.borrow() as loan:
            await loan.client()

    async with ClientPool(make_context(FakeServices()), lambda: http_client(port)) as pool:
        yield ask


@pytest.mark.parametrize("open_pool", [http_client, connection_pool, client_pool])
async def test_the_request_after_a_timeout_gets_a_new_connection(open_pool):
    with closing(await asyncio.start_server(respond, "127.0.0.1", 0)) as server:
        port = server.sockets[0].getsockname()[1]
        async with Proxy(port).serving() as firewall, open_pool(firewall.port) as ask:
            await asyncio.gather(ask(), ask(), ask())
            firewall.forget()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(ask(), 0.02)
            await asyncio.wait_for(ask(), 10)
