"""The HTTP client of all adapters, with a pool of kept-alive connections.

TLS is always verified. Only redirects.py follows redirects. Errors distinguish "nothing was sent" (Unavailable) from
"sent, but no response" (MaybeSent).
"""

import asyncio
import re
import ssl
from base64 import b64encode
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, cast
from urllib.parse import urlencode

from esb_plugins.adapters.http.address import Origin, parse_origin, split_url
from esb_plugins.adapters.http.connection import END_OF_HEAD, ClientConnection, Response
from esb_plugins.adapters.http.options import CONTROL_CHARACTER
from esb_plugins.adapters.http.rate_limits import check_no_pause
from msgspec import Struct
from msgspec.structs import replace

from esb import Decompressor, Rejected, Tls, Unavailable, check_egress, connect_socket, sized_cache, unreachable

_PACKED_BEGINS: Final = (b"\x1f\x8b", b"x\x01", b"x\x9c", b"x\xda")

_MAX_REPLY_BYTES = 16_384
_STATUS = re.compile(rb"HTTP/1\.[01] +(\d{3})\b")

IDLE_TIMEOUT_S: Final = 4.0
"""Time after which an idle connection is closed, unless the server sends Keep-Alive. Many servers close theirs after
five seconds, and a request on a closing connection has an unknown outcome."""

_DEFAULT_HEADERS: Final = frozendict({"user-agent": "User-Agent: esb", "accept-encoding": "Accept-Encoding: identity"})
_PROXY_REFUSALS: Final = (403, 407, 502, 503)
_KEEP_ALIVE_TIMEOUT: Final = re.compile(r"timeout=(\d+)")


def unpack(response: Response, limit: int, method: str = "", *, keeps_content: bool = False) -> Response:
    """Returns the response with its body unpacked, if it is gzip or deflate. Some servers and caches pack for every
    client, whatever it accepts. The response is incomplete when its packed body is, or when the unpacked one is longer
    than `limit`. A body that is not packed stays as it is. Only the 200 of a GET must have packed bytes.
    With `keeps_content` only a Transfer-Encoding is unpacked."""
    has_content = bool(response.body) or (method, response.status) == ("GET", 200)
    coding_headers = ("transfer-encoding",) if keeps_content else ("transfer-encoding", "content-encoding")
    for header in coding_headers:
        if header in response.headers and has_content:
            coding = response.headers[header].lower().removesuffix("chunked").strip(", \t")
            if coding in Decompressor.CODINGS:
                body, is_complete = _inflate(response.body, coding, limit)
                headers = {
                    name: text for name, text in response.headers.items() if name not in (header, "content-length")
                }
                is_complete = response.is_complete and is_complete
                response = Response(response.status, headers, body, is_complete, cookies=response.cookies)
    return response


def _inflate(data: bytes, coding: str, limit: int) -> tuple[bytes, bool]:
    """Unpacks up to `limit` bytes. Returns them, and whether they are the whole content."""
    body = bytearray()
    try:
        for piece in Decompressor(coding).unpack([data]):
            body += piece
            if len(body) > limit:
                return bytes(body[:limit]), False
    except ValueError:
        if body or not data or data.startswith(_PACKED_BEGINS):
            return bytes(body), False
        return data, True  # the header was wrong: the body is not packed
    return bytes(body), True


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
    """Opens a TLS connection through a proxy with CONNECT. The proxy sees only host and port, never the request.
    Connects `protocol` to `origin` by TLS, through the proxy that `reader` is connected to. `login` is a header line or
    "". Raises Unavailable when the proxy refuses, and OSError (also SSLError) when connecting fails."""
    loop = asyncio.get_running_loop()
    transport = reader.transport
    address = f"[{origin.host}]:{origin.port}" if ":" in origin.host else f"{origin.host}:{origin.port}"
    try:
        transport.write(f"CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n{login}\r\n".encode())
        status_line = _STATUS.match(await reader.reply)
        status = "no HTTP" if status_line is None else status_line[1].decode()
        if not status.startswith("2"):
            raise Unavailable(f"the proxy {proxy.authority} answered {status} to CONNECT", code="D415")
        tls_transport = await loop.start_tls(transport, protocol, context, server_hostname=origin.host)
        if tls_transport is None:
            raise ConnectionResetError("the connection closed while TLS began")
        protocol.connection_made(tls_transport)
    except BaseException:
        transport.abort()
        raise


class ClientSettings(Struct, frozen=True):
    """The settings of an HTTP client for TLS, proxy and connecting.

    `ca` replaces the system's certificate authorities, unless `trusts_system`; `cert` and `key` are the client
    certificate; `proxy` is `scheme://host:port`, and `proxy_login` returns its `user:password`. Verification cannot be
    disabled.
    """

    ca: str | None = None
    cert: str | None = None
    key: str | None = None
    proxy: str | None = None
    proxy_login: Callable[[], str] | None = None
    connect: float = 10.0
    trusts_system: bool = False
    close_notify: bool | None = None
    keeps_content: bool = False
    """Whether a response keeps its Content-Encoding."""

    def for_strangers(self) -> ClientSettings:
        """Returns the settings for another server that a redirect names. That server gets no client certificate."""
        return replace(self, cert=None, key=None, trusts_system=True)


class Client:
    """An HTTP/1.1 client with a pool of kept-alive connections that have the same settings.

    Use it with `async with`, which closes all connections at the end.
    """

    def __init__(self, settings: ClientSettings = ClientSettings()) -> None:
        self._settings = settings
        self._idle: defaultdict[Origin, deque[ClientConnection]] = defaultdict(deque)
        self._cleanup_timer: asyncio.TimerHandle | None = None

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *error: object) -> None:
        if self._cleanup_timer is not None:
            self._cleanup_timer.cancel()
        for connections in self._idle.values():
            for connection in connections:
                connection.close()
        self._idle.clear()
        await asyncio.sleep(0)

    async def send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | AsyncIterator[bytes] = b"",
        *,
        size: int | None = None,
        seconds: float = 30.0,
        limit: int = 1_000_000,
    ) -> Response:
        """Sends a request and returns the response. `size` is the length of a streamed body, `seconds` the time limit
        including connecting, `limit` the maximum size of the response body. Raises Rejected when the request is
        invalid, Unavailable when it was not sent, and MaybeSent otherwise."""
        origin, path = parse_url(url)
        length = len(body) if isinstance(body, bytes) else size
        head = self.build_head(method, origin, path, headers, length)
        loop = asyncio.get_running_loop()
        began = loop.time()
        connection = self._pop_idle(origin, began)
        if connection is None:
            connection = await self._connect(origin, seconds)
            seconds -= loop.time() - began
        try:
            response = await connection.exchange(head, body, seconds=seconds, limit=limit, bodyless=method == "HEAD")
            connection.keep_alive_s = keep_alive_of(response)
        finally:
            self.release(origin, connection)
        return unpack(response, limit, method, keeps_content=self._settings.keeps_content)

    async def check_connection(self, root: str, seconds: float) -> None:
        """Connects to `scheme://host:port`, with TLS and proxy, and sends no request. Raises Unavailable."""
        connection = await self._connect(parse_origin(root), seconds)
        connection.close()

    def build_head(
        self, method: str, origin: Origin, path: str, headers: Mapping[str, str], length: int | None
    ) -> bytes:
        """Returns the encoded request line and headers. Raises Rejected when they are invalid."""
        if self._settings.proxy is not None and origin.scheme == "http":
            path = f"http://{origin.authority}{path}"
            headers = {**headers, **self._proxy_login()}
        lines = [f"{method} {path} HTTP/1.1", f"Host: {origin.authority}"]
        lines += _default_headers(tuple(headers))
        fields = list(map(": ".join, headers.items()))
        if not "".join(fields).isprintable():
            _check_headers(headers)
        lines += fields
        if length is not None and (length or method not in ("GET", "DELETE", "HEAD")):
            lines.append(f"Content-Length: {length}")
        head = "\r\n".join(lines).encode("utf-8", "replace") + b"\r\n\r\n"
        if len(head) > 65_536:
            raise Rejected("the headers are over 64 kB", code="D442")
        return head

    # --- the pool -----------------------------------------------------------------------------------------------

    async def acquire(self, origin: Origin, seconds: float) -> ClientConnection:
        """Returns an idle or a new connection, which the caller keeps until `release`. Raises Unavailable."""
        return self._pop_idle(origin, asyncio.get_running_loop().time()) or await self._connect(origin, seconds)

    def _pop_idle(self, origin: Origin, now: float) -> ClientConnection | None:
        """Returns the most recently used idle connection that has not expired, or None."""
        idle = self._idle.get(origin)
        while idle:
            connection = idle.pop()
            if connection.is_usable and now - connection.idle_since < connection.keep_alive_s:
                return connection
            connection.close()
        return None

    def release(self, origin: Origin, connection: ClientConnection) -> None:
        """Keeps a connection for the next request, if it is still open. After a failure those that were idle even
        longer are closed: a firewall may have dropped them all."""
        if connection.has_failed:
            idle = self._idle.get(origin)
            while idle and idle[0].idle_since <= connection.idle_since:
                idle.popleft().abort()
        if not connection.is_usable:
            return
        loop = asyncio.get_running_loop()
        connection.idle_since = loop.time()
        self._idle[origin].append(connection)
        if self._cleanup_timer is None:
            self._cleanup_timer = loop.call_later(IDLE_TIMEOUT_S, self._close_expired)

    def _close_expired(self) -> None:
        """Closes expired connections, so that an idle target holds none."""
        loop = asyncio.get_running_loop()
        now = loop.time()
        for origin, connections in list(self._idle.items()):
            usable = deque(idle for idle in connections if idle.is_usable and now - idle.idle_since < idle.keep_alive_s)
            for connection in connections:
                if connection not in usable:
                    connection.close()
            if usable:
                self._idle[origin] = usable
            else:
                del self._idle[origin]
        self._cleanup_timer = loop.call_later(IDLE_TIMEOUT_S, self._close_expired) if self._idle else None

    # --- connecting ---------------------------------------------------------------------------------------------

    async def _connect(self, origin: Origin, seconds: float) -> ClientConnection:
        """Opens a connection, with TLS and proxy. Raises Unavailable, because nothing of the request was sent yet."""
        seconds = min(seconds, self._settings.connect)
        connection = ClientConnection(origin.authority, needs_close_notify=self._settings.close_notify)
        proxy = None if self._settings.proxy is None else parse_origin(self._settings.proxy)
        peer, peer_name = (origin, origin.authority) if proxy is None else (proxy, f"the proxy {proxy.authority}")
        check_egress(origin.host, origin.port)
        check_egress(peer.host, peer.port)
        try:
            async with asyncio.timeout(seconds):
                if proxy is None or origin.scheme == "http":
                    await self._open_socket(peer, connection)
                    return connection
                login = "".join(f"{key}: {value}\r\n" for key, value in self._proxy_login().items())
                reader = ConnectReply()
                context = self._tls_context()
                await self._open_socket(proxy, reader)
                peer_name = origin.authority
                await open_tunnel(
                    reader=reader, proxy=proxy, origin=origin, login=login, protocol=connection, context=context
                )
                return connection
        except OSError as error:
            raise unreachable(error, peer_name, seconds, host=peer.host) from error

    async def _open_socket(self, peer: Origin, protocol: asyncio.Protocol) -> None:
        """Connects to the proxy if there is one, else to the server."""
        context = self._tls_context(for_proxy=self._settings.proxy is not None) if peer.scheme == "https" else None
        await asyncio.get_running_loop().create_connection(
            lambda: protocol,
            sock=await connect_socket(peer.host, peer.port),
            ssl=context,
            server_hostname=None if context is None else peer.host,
        )

    def _proxy_login(self) -> dict[str, str]:
        """Returns the header with the login for the proxy, if there is such a login."""
        if self._settings.proxy_login is None:
            return {}
        return {"Proxy-Authorization": f"Basic {b64encode(self._settings.proxy_login().encode()).decode()}"}

    def _tls_context(self, *, for_proxy: bool = False) -> ssl.SSLContext:
        """Returns the TLS context for the server, or for the proxy.

        A proxy may have a certificate of the system's authorities too, and gets no client certificate."""
        if for_proxy:
            return Tls(ca=self._settings.ca).client(Path(), trusts_system=True)
        tls = Tls(ca=self._settings.ca, cert=self._settings.cert, key=self._settings.key)
        return tls.client(Path(), trusts_system=self._settings.trusts_system)


def parse_url(url: str) -> tuple[Origin, str]:
    """Returns the origin and the path of a URL. Raises Rejected."""
    try:
        return split_url(url)
    except ValueError as error:
        raise Rejected(f"the URL cannot be called: {error}", code="D442") from error


def keep_alive_of(response: Response) -> float:
    """Returns the seconds for which the connection of a response may be idle."""
    timeout = "keep-alive" in response.headers and _KEEP_ALIVE_TIMEOUT.search(response.headers["keep-alive"])
    return min(int(timeout[1]) - 1.0, 60.0) if timeout else IDLE_TIMEOUT_S


@sized_cache(256)
def _default_headers(names: tuple[str, ...]) -> tuple[str, ...]:
    """Returns the lines of the default headers that are not among these names."""
    return tuple(line for name, line in _DEFAULT_HEADERS.items() if name not in map(str.lower, names))


def _check_headers(headers: Mapping[str, str]) -> None:
    """Raises Rejected if a header has a control character. A tab and other characters that are not printable are
    allowed.
    """
    for name, value in headers.items():
        if control := CONTROL_CHARACTER.search(name + value):
            reason = f"holds a line break or another control character: {control[0]!r}"
            raise Rejected(f'the header "{name}" {reason}', code="D442").with_invalid_values(value)


async def post_form(
    url: str,
    form: Mapping[str, str],
    headers: Mapping[str, str],
    *,
    settings: ClientSettings = ClientSettings(),
    seconds: float = 30.0,
) -> tuple[int, bytes]:
    """Posts a form on a new connection, for token endpoints. Returns status and body. Raises DeliveryError.

    `settings` are those of the API. Its token endpoint may be another party's: the authorities of the system count too,
    and one that cannot be reached with the proxy or the client certificate is called without them."""
    all_headers = {"Content-Type": "application/x-www-form-urlencoded", "Accept": "application/json", **headers}

    async def post(settings: ClientSettings) -> tuple[int, bytes]:
        async with Client(replace(settings, trusts_system=True)) as client:
            response = await client.send("POST", url, all_headers, urlencode(form).encode(), seconds=seconds)
            check_no_pause(response)
            return response.status, response.body

    direct_settings = replace(settings, cert=None, key=None, proxy=None, proxy_login=None)
    try:
        status, body = await post(settings)
    except Unavailable:
        if settings != direct_settings:
            with suppress(Unavailable):
                return await post(direct_settings)
        raise
    if settings.proxy is not None and url.startswith("http:") and status in _PROXY_REFUSALS:
        with suppress(Unavailable):
            return await post(direct_settings)
    return status, body
