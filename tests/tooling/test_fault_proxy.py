"""The proxy between an adapter and its partner lets no connection escape an outage."""

import asyncio
from contextlib import suppress

import pytest
from support.fault_proxy import Proxy

from esb import serve_streams


async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"hello")
    await reader.read()


async def test_an_outage_ends_a_connection_that_is_just_being_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    connect = asyncio.open_connection
    async with serve_streams(greet) as address, Proxy(int(address.rpartition(":")[2])).serving() as proxy:

        async def connect_in_outage(*arguments):
            proxy.refuse(True)
            proxy.cut()
            return await connect(*arguments)

        monkeypatch.setattr(asyncio, "open_connection", connect_in_outage)
        reader, writer = await connect("127.0.0.1", proxy.port)
        received = b""
        with suppress(ConnectionResetError):
            received = await reader.read(5)
        writer.close()
    assert received == b""
