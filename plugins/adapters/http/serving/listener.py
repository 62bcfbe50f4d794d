"""A listener: a port with its TLS that several http sources share. It passes each request to its route."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, aclosing
from itertools import chain
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec
from aiohttp import HttpVersion10, HttpVersion11, web
from esb_plugins.adapters.http.serving.acknowledgement import MESSAGES_PATH
from esb_plugins.adapters.http.serving.login import Login, credentials_of, find_admitting
from esb_plugins.adapters.http.serving.openapi_document import OPENAPI_PATH, RouteDescription, build_document
from esb_plugins.adapters.http.serving.problems import RequestRefused, build_response, error_response
from esb_plugins.adapters.http.serving.request import lowercase_headers
from esb_plugins.adapters.http.serving.router import Pattern, Router, Shape
from esb_plugins.adapters.http.serving.server import ConnectionLimits, Server

from esb import Busy, Clock, Closing, ServerTls, Size

_json: Final = msgspec.json.Encoder(decimal_format="number").encode
CLOSE_TIMEOUT_S: Final = 10.0
"""Time limit for open requests when the listener closes."""

Handler = Callable[[web.BaseRequest, dict[str, str]], Awaitable[web.StreamResponse]]


class StatusHandler(Protocol):
    """A source whose callers can ask for the status of their messages."""

    route: str
    login: Login

    def refuses_head(self, handler: object) -> bool:
        """Whether `handler` belongs to this source, and must not get a HEAD in place of a GET."""
        ...

    async def find_message(self, uid: str, variant: str) -> Any:
        """Returns the status of a message of any route, or None for an unknown one."""
        ...

    def status_response(self, uid: str, found: Any) -> web.Response:
        """Returns the response with a status that `find_message` has found."""
        ...


class TlsFiles(Protocol):
    """The files that `tls` of `[listener.NAME]` names."""

    @property
    def cert(self) -> str: ...
    @property
    def key(self) -> str: ...
    @property
    def client_ca(self) -> str | None: ...


class ListenerSettings(Protocol):
    """The section `[listener.NAME]` of the configuration."""

    @property
    def bind(self) -> str: ...
    @property
    def shared(self) -> bool: ...
    @property
    def tls(self) -> TlsFiles | None: ...
    @property
    def openapi(self) -> bool: ...
    @property
    def max_body(self) -> Size: ...
    @property
    def max_header(self) -> Size: ...
    @property
    def max_connections(self) -> int: ...
    @property
    def header_timeout(self) -> float: ...
    @property
    def body_timeout(self) -> float: ...
    @property
    def idle_timeout(self) -> float: ...


class Listener:
    """Serves one port for all routes that share it.

    Listens from the first `start` until it is closed. Requests for a stopped route are answered with 503. `port` is the
    actual port while it listens."""

    def __init__(self, settings: ListenerSettings, folder: Path, clock: Clock) -> None:
        self.settings = settings
        self.port: int | None = None
        self.tls: ServerTls | None = None
        self._folder = folder
        self._clock = clock
        self._router: Router[Handler] = Router()
        self.status_handlers: dict[str, StatusHandler] = {}
        self._descriptions: dict[Shape, list[RouteDescription]] = {}
        self._lock = asyncio.Lock()
        self._socket_server: asyncio.Server | None = None
        limits = ConnectionLimits(
            max_header=int(settings.max_header),
            max_connections=settings.max_connections,
            header_timeout=float(settings.header_timeout),
            idle_timeout=float(settings.idle_timeout),
        )
        self._server = Server(self._handle, limits)

    def add(self, pattern: Pattern, handler: Handler) -> None:
        """Adds a route. Raises OptionError when another route has the same method and path."""
        self._router.remove(_respond_stopped, pattern)
        self._router.add(pattern, handler)

    def describe(self, description: RouteDescription) -> None:
        """Adds the route to the OpenAPI document, and removes the routes that had its path."""
        self._remove_description(description.pattern)
        self._descriptions.setdefault(description.pattern.shape, []).append(description)

    def _remove_description(self, pattern: Pattern) -> None:
        descriptions = self._descriptions.pop(pattern.shape, ())
        if others := [known for known in descriptions if not known.pattern.clashes(pattern)]:
            self._descriptions[pattern.shape] = others

    def mark_stopped(self, pattern: Pattern, handler: Handler) -> None:
        """Stops a route but keeps its path, so that senders get a 503 with Retry-After."""
        self._router.remove(handler, pattern)
        self._router.add(pattern, _respond_stopped)

    def remove(self, pattern: Pattern) -> None:
        """Removes the path of a stopped route, unless another route has it now."""
        if self._router.is_routed_to(pattern, _respond_stopped):
            self._remove_description(pattern)
        self._router.remove(_respond_stopped, pattern)

    def add_stopped(self, pattern: Pattern) -> None:
        """Adds the path of a route that was never started, so that senders get a 503 with Retry-After."""
        self.add(pattern, _respond_stopped)

    async def start(self) -> None:
        """Starts to listen. Raises OSError, for example when the port is in use or the certificate is missing."""
        async with self._lock:
            if self._socket_server is None:
                self._socket_server = await self._bind()

    async def aclose(self) -> None:
        """Answers open requests, closes all connections, and returns."""
        if self._socket_server is not None:
            self._socket_server.close()
            self._socket_server = None
            self.port = None
        self._server.closing = True
        # Lets new connections reach the state in which they wait for a request; only then they are closed immediately.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        self._server.pre_shutdown()
        await self._server.shutdown(CLOSE_TIMEOUT_S)

    async def _bind(self) -> asyncio.Server:
        """Opens the port or the Unix socket, with TLS if that is configured. Raises OSError."""
        loop = asyncio.get_running_loop()
        options: dict[str, Any] = {"backlog": 512}
        if self.settings.tls is not None:
            tls = self.settings.tls
            client_ca = None if tls.client_ca is None else self._folder / tls.client_ca
            self.tls = ServerTls(
                cert=self._folder / tls.cert,
                key=self._folder / tls.key,
                client_ca=client_ca,
                clock=self._clock,
                alpn=["http/1.1"],
            )
            options["ssl"] = self.tls.context()
            options["ssl_handshake_timeout"] = float(self.settings.header_timeout)
        if self.settings.bind.startswith("unix:"):
            path = str(self._folder / self.settings.bind.removeprefix("unix:"))
            return await loop.create_unix_server(self._server, path, **options)
        host, port = split_bind(self.settings.bind)
        if self.settings.shared:
            options["reuse_port"] = True
        bound = await loop.create_server(self._server, host, port, **options)
        self.port = bound.sockets[0].getsockname()[1]
        return bound

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Passes a request to its route. Without a route it answers with a status, the OpenAPI document or an error."""
        if request.version not in (HttpVersion10, HttpVersion11):
            response = RequestRefused("A316", "only HTTP/1.0 and 1.1 are spoken here").response()
            response.force_close()
            return response
        try:
            path = request.rel_url.raw_path
            match = self._match(request.method, path)
        except UnicodeDecodeError:
            return RequestRefused("A316", "the path is not UTF-8").response()
        if isinstance(match, tuple):
            handler, parameters = match
            return await handler(request, parameters)
        if match:
            return RequestRefused("A311", headers={"Allow": ", ".join(sorted(match))}).response()
        if request.method == "GET" and path.startswith(MESSAGES_PATH):
            return await self._status_response(request, path.removeprefix(MESSAGES_PATH))
        if request.method == "GET" and path == OPENAPI_PATH and self.settings.openapi:
            return await self._openapi_response(request)
        return RequestRefused("A310").response()

    def _match(self, method: str, path: str) -> tuple[Handler, dict[str, str]] | set[str]:
        """Returns the handler with its parameters, or else the methods that the path allows.

        A HEAD without a route of its own goes to the route of the GET (RFC 9110, 9.3.2)."""
        match = self._router.match(method, path)
        if isinstance(match, tuple):
            return match
        get_match = self._router.match("GET", path)
        if not isinstance(get_match, tuple):
            return match
        if any(route.refuses_head(get_match[0]) for route in self.status_handlers.values()):
            return match
        return get_match if method == "HEAD" else match | {"HEAD"}

    async def _openapi_response(self, request: web.BaseRequest) -> web.Response:
        """Returns the OpenAPI document for the caller. Without credentials it contains only the public routes."""
        shown = {route.login: route for route in chain(*self._descriptions.values()) if route.is_shown}
        admitting, _ = await find_admitting(list(shown), credentials_of(request, lowercase_headers(request)))
        visible = [shown[login] for login in admitting]
        return build_response(200, _json(build_document(visible)), "application/json", {"Cache-Control": "no-store"})

    async def _status_response(self, request: web.BaseRequest, uid: str) -> web.Response:
        """Returns the status of a message to the caller that has sent it, and 404 to any other.

        Only the route of the message sees the credentials: another one could pass them on to its provider."""
        handlers = list(self.status_handlers.values())
        try:
            status = await handlers[0].find_message(uid, request.query.get("variant", "")) if handlers else None
        except Busy as error:
            return error_response(error)
        if status is None:
            return RequestRefused("A310").response()
        route_handlers = {handler.login: handler for handler in handlers if handler.route == status.route}
        admitting, failure = await find_admitting(
            list(route_handlers), credentials_of(request, lowercase_headers(request))
        )
        for login, caller in admitting.items():
            if caller.id == status.caller:
                return route_handlers[login].status_response(uid, status)
        return RequestRefused("A310").response() if failure is None else error_response(failure)


async def _respond_stopped(request: web.BaseRequest, parameters: dict[str, str]) -> web.Response:
    """Answers a request for a stopped route with 503."""
    response = error_response(Closing("the route is stopped"))
    response.force_close()
    return response


def split_bind(bind: str) -> tuple[str | None, int]:
    """Splits `127.0.0.1:8080`, `[::1]:8080` or `:8080` (all addresses). Raises OSError, which the route reports as
    down."""
    host, colon, port = bind.rpartition(":")
    if not colon or not port.isdigit():
        raise OSError(f'"{bind}" is not an address to listen on. Write "127.0.0.1:8080"')
    return host.strip("[]") or None, int(port)


def open_listener(settings: ListenerSettings, folder: Path, clock: Clock) -> AbstractAsyncContextManager[Listener]:
    """Returns a listener that is closed at the end of its block. It listens only after `start`."""
    return aclosing(Listener(settings, folder, clock))
