"""The aiohttp server with additional limits for headers and connections, and with our error responses."""

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast

from aiohttp import web
from aiohttp.http import RawRequestMessage
from esb_plugins.adapters.http.serving.problems import RequestRefused, raw_response
from msgspec import Struct

log = logging.getLogger("esb.http")

MAX_HEADER_LINES: Final = 200
LINGER_S: Final = 1.0
"""Time that a refused sender has to read the response before the connection is closed."""

_LARGE_RESPONSE_BYTES: Final = 65_536
_TRAILER_SIGN: Final = re.compile(rb"\n0(?:0{0,15}(?:;|\r\n[^\r])|0{16})")
"""A last chunk that is not followed by the end of its request. The content of a body can look the same."""
_TRAILER_SIGN_BYTES: Final = 20


class ConnectionLimits(Struct, frozen=True):
    """The limits of a listener; times in seconds, sizes in bytes."""

    max_header: int = 16_384
    max_connections: int = 1000
    header_timeout: float = 10.0
    idle_timeout: float = 75.0


class ServerConnection(web.RequestHandler):
    """A server connection. In addition to aiohttp it limits the size and the time of the whole request head, fails a
    badly framed body immediately, and answers unreadable requests with problem+json. `peer` is the address of the
    client, without its port, and `certificate` the one that it has shown."""

    def __init__(self, server: Server, **options: Any) -> None:
        super().__init__(server, **options)
        self._limits = server.limits
        self._head_tail = b""
        self._head_bytes = 0
        self._is_in_head = True
        self._is_refused = False
        self._last_bytes = b""
        self._may_have_trailer = False
        self._timer: asyncio.TimerHandle | None = None
        self.current_request: web.BaseRequest | None = None
        self.peer = ""
        self.certificate = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        address = transport.get_extra_info("peername") or ""
        self.peer = str(address[0] if isinstance(address, (list, tuple)) else address)
        if (tls := transport.get_extra_info("ssl_object")) is not None:
            self.certificate = tls.getpeercert(binary_form=True) or b""
        self._start_timer(self._limits.header_timeout, self._on_head_timeout)

    def connection_lost(self, exc: BaseException | None) -> None:
        self._stop_timer()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        if self._is_refused:
            return
        if self._is_in_head and data:
            head_bytes = self._count_head_bytes(data)
            if head_bytes > self._limits.max_header:
                self._refuse("A314")
                return
        seam = self._last_bytes + data[:_TRAILER_SIGN_BYTES]
        if _TRAILER_SIGN.search(data) or _TRAILER_SIGN.search(seam):
            self._may_have_trailer = True
        self._last_bytes = (self._last_bytes + data[-_TRAILER_SIGN_BYTES:])[-_TRAILER_SIGN_BYTES:]
        super().data_received(data)
        if self.current_request is not None and self._messages and not _is_request(self._messages[-1][0]):
            self.current_request.content.set_exception(
                RequestRefused("A316", "the body is not framed as its headers say")
            )

    def _count_head_bytes(self, data: bytes) -> int:
        """Counts the bytes of a request head up to its blank line, and returns the size that it has so far."""
        end = (self._head_tail + data).find(b"\r\n\r\n")
        if end < 0:
            self._head_bytes += len(data)
            self._head_tail = data[-3:] if len(data) >= 3 else (self._head_tail + data)[-3:]
            if self._timer is None:
                self._start_timer(self._limits.header_timeout, self._on_head_timeout)
            return self._head_bytes
        size = self._head_bytes + end - len(self._head_tail) + 4
        self._finish_head()
        return size

    def _finish_head(self) -> None:
        self._stop_timer()
        self._is_in_head = False
        self._head_bytes = 0
        self._head_tail = b""

    def _start_timer(self, seconds: float, action: Callable[[], None]) -> None:
        self._timer = asyncio.get_running_loop().call_later(seconds, action)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_head_timeout(self) -> None:
        """Refuses a head that has begun and not ended in time. A connection that has sent nothing is only closed."""
        self._timer = None
        if self._head_bytes:
            self._refuse("A317")
        else:
            self.force_close()

    def _refuse(self, code: str) -> None:
        """Sends an error response and ignores further data. The connection is closed after LINGER_S, because closing it
        with unread data sends a reset, which could discard the response."""
        self._is_refused = True
        self._stop_timer()
        if self.transport is not None:
            self.transport.write(raw_response(code))
            if self.transport.can_write_eof():
                self.transport.write_eof()
        self._start_timer(LINGER_S, self.force_close)

    def skip_lingering(self) -> None:
        """Closes without waiting for a request body that was never read."""
        self._lingering_time = 0.0

    async def finish_response(self, request: Any, resp: Any, start_time: float | None) -> tuple[Any, bool]:
        """Sends the response, which ends the connection if a part of the request's body has not come yet.

        Aborts the connection if the client stops reading a large response."""
        if self.current_request is None and "Expect" in request.headers:
            self.skip_lingering()
        self.current_request = None
        has_whole_body = request.content.is_eof()
        if not has_whole_body:
            resp.force_close()
        if "Transfer-Encoding" in request.headers and self._may_have_trailer:
            resp.force_close()  # aiohttp would give the last field of a trailer to the next request as a header
        body = getattr(resp, "body", None)
        if isinstance(body, bytes) and len(body) > _LARGE_RESPONSE_BYTES:
            try:
                async with asyncio.timeout(self._limits.idle_timeout):
                    result = await super().finish_response(request, resp, start_time)
            except TimeoutError:
                if self.transport is not None:
                    self.transport.abort()
                return resp, True
        else:
            result = await super().finish_response(request, resp, start_time)
        self._is_in_head = has_whole_body and not self._messages  # the rest of a refused body is no head
        return cast("tuple[Any, bool]", result)

    def handle_error(
        self, request: web.BaseRequest, status: int = 500, exc: BaseException | None = None, message: str | None = None
    ) -> web.StreamResponse:
        """Returns our error response for a request that aiohttp could not parse, without text from aiohttp or the
        request."""
        log.info("a request from %s was not readable: %s", request.remote, type(exc).__name__)
        if request.writer.output_size > 0:
            raise ConnectionError("an answer is on its way already")
        is_too_long = type(exc).__name__ == "LineTooLong" or "Too many headers" in str(exc)
        if is_too_long:
            code = "A314"
        else:
            code = "A319" if status >= 500 else "A316"
        response = RequestRefused(code).response()
        response.force_close()
        return response

    def log_exception(self, *args: Any, **kw: Any) -> None:
        """Logs at debug level: aiohttp reports lost connections here, and our own errors are logged where they are
        handled."""
        log.debug(*args, **kw)


def _is_request(message: object) -> bool:
    """Whether an entry in the queue of aiohttp is a request, and not an error of its parser."""
    return isinstance(message, RawRequestMessage)


class TooManyConnections(asyncio.Protocol):
    """Answers a connection beyond the limit with an error, and closes it."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        writing = cast("asyncio.Transport", transport)
        writing.write(raw_response("A320"))
        writing.close()


class ClosedListener(asyncio.Protocol):
    """Closes a connection that was accepted while the listener was closing."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class Server(web.Server):
    """Creates the protocol of each connection: up to the limit, and none after `closing` is set."""

    def __init__(
        self, handler: Callable[[web.BaseRequest], Awaitable[web.StreamResponse]], limits: ConnectionLimits
    ) -> None:
        super().__init__(handler)
        self.limits = limits
        self.closing = False

    def __call__(self) -> Any:
        if self.closing:
            return ClosedListener()
        if len(self.connections) >= self.limits.max_connections:
            return TooManyConnections()
        return ServerConnection(
            self,
            loop=asyncio.get_running_loop(),
            keepalive_timeout=self.limits.idle_timeout,
            access_log=None,
            lingering_time=LINGER_S,
            auto_decompress=False,
            max_line_size=self.limits.max_header,
            max_field_size=self.limits.max_header,
            max_headers=MAX_HEADER_LINES,
        )
