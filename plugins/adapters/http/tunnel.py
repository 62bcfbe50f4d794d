"""Opens a TLS connection through a proxy with CONNECT. The proxy sees only host and port, never the request."""

from __future__ import annotations

import asyncio
import re
import ssl
from typing import cast

from esb_plugins.adapters.http.address import Origin
from esb_plugins.adapters.http.header_syntax import END_OF_HEAD

from esb import Unavailable

_MAX_REPLY_BYTES = 16_384
_STATUS = re.compile(rb"HTTP/1\.[01] +(\d{3})\b")


class ConnectReply(asyncio.Protocol):
    """Reads the proxy's response to CONNECT, and nothing after it."""

    def __init__(self) -> None:
        self.reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if not self.reply.done() and (END_OF_HEAD.search(self._received) or len(self._received) > _MAX_REPLY_BYTES):
            self.reply.set_result(self._received)

    def connection_lost(self, error: Exception | None) -> None:
        if not self.reply.done():
            self.reply.set_result(self._received)


async def open_tunnel(
    reader: ConnectReply, proxy: Origin, origin: Origin, login: str, protocol: asyncio.Protocol, context: ssl.SSLContext
) -> None:
    """Connects `protocol` to `origin` by TLS, through the proxy that `reader` is connected to. `login` is a header line
    or "". Raises Unavailable when the proxy refuses, and OSError (also SSLError) when connecting fails."""
    loop, transport = asyncio.get_running_loop(), reader.transport
    address = f"[{origin.host}]:{origin.port}" if ":" in origin.host else f"{origin.host}:{origin.port}"
    try:
        transport.write(f"CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{login}\r\n".encode())
        found = _STATUS.match(await reader.reply)
        status = "no HTTP" if found is None else found[1].decode()
        if not status.startswith("2"):
            raise Unavailable(f"the proxy {proxy.authority} answered {status} to CONNECT", code="D415")
        tls_transport = await loop.start_tls(transport, protocol, context, server_hostname=origin.host)
        if tls_transport is None:
            raise ConnectionResetError("the connection closed while TLS began")
        protocol.connection_made(tls_transport)
    except BaseException:
        transport.abort()
        raise
