"""The end of a connection."""

import asyncio
import ssl

import pytest
from support.certificates import Authority

from esb import Frames
from esb.network.connection import Connection


@pytest.mark.slow
@pytest.mark.parametrize("first", ["close", "end_sending"])
async def test_a_tls_connection_can_be_cut_off_after_it_was_closed_twice(first, tmp_path):
    """After the second `close` of a TLS transport, its `abort` does nothing."""
    authority, loop = Authority(tmp_path), asyncio.get_running_loop()
    accepted = loop.create_future()

    def serve():
        return Connection(Frames(end=b"\n"), on_open=accepted.set_result)

    async with await loop.create_server(serve, "127.0.0.1", 0, ssl=authority.issue("server").server()) as server:
        trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        trust.load_verify_locations(authority.cert)
        address = server.sockets[0].getsockname()
        _, connection = await loop.create_connection(lambda: Connection(Frames(end=b"\n")), *address, ssl=trust)
        peer = await accepted
        getattr(connection, first)()
        connection.close()
        connection.abort()
        await asyncio.gather(connection.aclose(), peer.aclose())
    assert not connection.is_open
