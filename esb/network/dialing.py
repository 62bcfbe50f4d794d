"""Opens a connection, and says why it could not be opened."""

import asyncio
import os
import socket
import ssl
from pathlib import Path

from aiohappyeyeballs import start_connection

from esb.errors import Unavailable
from esb.network.addresses import split_address
from esb.network.connection import Connection, keep_alive
from esb.network.egress import check_egress
from esb.network.frames import Frames
from esb.network.tls import Tls


async def connect(
    address: str, frames: Frames, *, tls: Tls | None = None, folder: Path = Path(), seconds: float = 10.0
) -> Connection:
    """Connects to `HOST:PORT`. `folder` is where the files of `tls` are. Raises Unavailable."""
    host, port = split_address(address)
    check_egress(host, port)
    secure = None if tls is None else tls.client(folder)
    name = None if tls is None else tls.server_name or host
    try:
        async with asyncio.timeout(seconds):
            connected = await connect_socket(host, port)
            _, connection = await asyncio.get_running_loop().create_connection(
                lambda: Connection(frames, address), sock=connected, ssl=secure, server_hostname=name
            )
    except OSError as error:
        raise unreachable(error, address, seconds, host=host) from error
    return connection


async def connect_socket(host: str, port: int) -> socket.socket:
    """Returns a connected socket with keep-alives. Several addresses are tried in parallel (RFC 8305), so that an
    unreachable one does not use up the timeout."""
    loop = asyncio.get_running_loop()
    # uvloop resolves two names at a time for the whole process: one that hangs would hold up all other targets.
    addresses = await asyncio.to_thread(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
    connected = await start_connection(addresses, happy_eyeballs_delay=0.25, interleave=1, loop=loop)
    keep_alive(connected)
    return connected


def unreachable(error: OSError, name: str, seconds: float, *, host: str = "") -> Unavailable:
    """The error for a system that could not be connected to within `seconds`, with the code of its cause."""
    match error:
        case ssl.SSLCertVerificationError():
            return Unavailable(f"the certificate of {name} is not trusted: {error.verify_message}", code="D413")
        case ssl.SSLError():
            return Unavailable(f"no TLS with {name}: {error.reason or error}", code="D413")
        case socket.gaierror():
            return Unavailable(f'the name "{host or name}" is not found: {error.strerror}', code="D412")
        case TimeoutError():
            return Unavailable(f"{name} did not take a connection in {seconds:g}s", code="D414")
    reason = os.strerror(error.errno).lower() if error.errno else str(error) or "it closed the connection"
    return Unavailable(f"{name} cannot be reached: {reason}", code="D411")
