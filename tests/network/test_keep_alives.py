"""A firewall must not drop an idle connection."""

import socket

from esb.network.dialing import connect_socket


async def test_a_connected_socket_has_keep_alives() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, await connect_socket(*server.getsockname()) as client:
        assert client.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
