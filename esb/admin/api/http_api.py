"""The admin API over HTTP: on a Unix socket with mode 0600, and on TCP with a key. Requests that a browser could be
tricked into are refused."""

import json
import logging
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from datetime import tzinfo
from fnmatch import fnmatchcase
from importlib.metadata import version
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec import Struct
from msgspec.structs import replace
from prometheus_client import Counter

from esb.admin.access.logins import LoginCheck
from esb.admin.access.message_excerpts import limit_examples
from esb.admin.access.payload_audit import PayloadAudit
from esb.admin.access.providers import Accounts, ProviderAnswer, ProviderQuestion, ask_provider, read_accounts
from esb.admin.access.refusal_audit import PAGE_REFUSAL, RefusalAudit, socket_actor
from esb.admin.access.refusal_journal import RefusalJournal
from esb.admin.access.rights import (
    FIND_PRINCIPAL,
    SOCKET_OWNER,
    Principal,
    authorize,
    principal_of,
    require_access,
    require_role,
    shows_payloads,
)
from esb.admin.access.sessions import LINKS, SignInLinks, refuse_link
from esb.admin.access.sign_in import FORM_PATHS, SignIn, wants_page
from esb.admin.access.sign_in_journal import SignInJournal
from esb.admin.api.addresses import (
    ACTOR_HEADER,
    API_HEADER,
    DISK_PATH,
    JOURNAL_PATH,
    LINK_PATH,
    LOCAL_HOST,
    Address,
    admin_addresses,
    format_address,
    open_local_port,
    page_address,
    short_socket_path,
)
from esb.admin.api.members import SCOPE_HEADER, Members
from esb.admin.api.problem_responses import error_response, problem
from esb.admin.api.runner import create_runner
from esb.admin.changes.disk_check import DiskCheck
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import Endpoint, list_endpoints
from esb.admin.endpoints.openapi import openapi_document
from esb.admin.monitoring.journal import parse_record
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.part_states import complete_status
from esb.admin.monitoring.status import read_status
from esb.admin.monitoring.status_part import esb_status
from esb.admin.request_parsing import BadRequest
from esb.admin.serializers import to_plain
from esb.clock import SystemClock
from esb.config.durable_write import only_for_owner
from esb.config.file_paths import LOCAL_ADMIN
from esb.config.head import bus_time_zone
from esb.config.model import Config
from esb.config.old_spellings import OLD_ADDRESSES
from esb.engine.bus import Bus
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError, EsbError, Problem, describe
from esb.hooks import call_hook, hook_spec
from esb.network.server_tls import ServerTls

log = logging.getLogger("esb.admin")

MAX_BODY_BYTES = 64_000_000
_TOO_LARGE = f"a request has at most {MAX_BODY_BYTES // 10**6} MB, and a file in Base64 three quarters of that"
PROVIDER_PATH = "/worker/provider"
USERS_PATH = "/worker/users"
"""The paths for the supervisor of a worker, on the socket only: it has neither the running configuration
nor a store."""
_SECURITY_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; "
    "connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "X-Frame-Options": "DENY",
}
_ShowRefusal = Callable[[web.Request, int, Mapping[str, Any]], Awaitable[web.Response]]
SHOW_REFUSAL: web.AppKey[_ShowRefusal] = web.AppKey("show_refusal")
"""Makes the page for a status and its problem details. The hook `esb_serve` sets it."""


class Site(Struct, frozen=True, kw_only=True):
    """The access to one admin server that a feature gets in the hook `esb_serve`.

    `call` runs an endpoint on all workers and nodes with the rights of the caller, and returns the status and the JSON
    values.
    """

    name: str
    call: Callable[[Principal, Endpoint, Mapping[str, Any]], Awaitable[tuple[int, Any]]]
    now: Callable[[], float]
    zone: Callable[[], tzinfo]
    environment: str = ""
    has_unmask_keys: bool = False
    """Whether `[bus] unmask` is set, so that a person needs a key to see hidden values."""


@hook_spec
def esb_serve(app: web.Application, site: Site) -> None:
    """Adds addresses that are no endpoints to an admin server, of a bus or of a supervisor."""


class AdminApi:
    """The web application of one running bus. With a `key` or `hosts` callers must sign in; without both it belongs on
    a socket that only its owner can open."""

    def __init__(
        self, bus: Bus, metrics: Metrics, *, key: str | None = None, hosts: frozenset[str] = frozenset()
    ) -> None:
        self._metrics = metrics
        self._control = create_control_bus(bus)
        self._members = Members(self._control)
        self._members.answer_nodes()
        call_hook(esb_status)  # loads the modules of the status now, and not while the bus delivers
        self._set_access(bus.config, key, hosts, metrics.failed_logins)

    def _set_access(self, config: Config, key: str | None, hosts: frozenset[str], failed: Counter) -> None:
        """Sets up the audit, and the sign-in if there is a key or a list of hosts."""
        clock = SystemClock()
        self._name = config.bus.name
        self._environment = config.environment
        self._hosts = hosts
        self._has_unmask_keys = bool(config.bus.unmask)
        self._audit = PayloadAudit(self._record, clock)
        self._refusals = RefusalAudit(RefusalJournal(self._record, clock))
        self._sign_in = None
        if key is not None or hosts:
            logins = LoginCheck(key, self._read_accounts, clock, failed.inc, self._ask_provider)
            journal = SignInJournal(self._record, clock)
            self._sign_in = SignIn(logins, clock, journal, may_unmask=not hosts or bool(config.bus.unmask))

    def build_application(self) -> web.Application:
        app = web.Application(client_max_size=MAX_BODY_BYTES, middlewares=[self._guard_request])
        if self._sign_in is None:
            app.router.add_get(USERS_PATH, self._serve_users)
            app.router.add_post(PROVIDER_PATH, self._serve_provider)
            app.router.add_post(JOURNAL_PATH, self._serve_record)
        else:
            self._sign_in.add_to(app)
        app.middlewares.append(self._check_request)
        self._refusals.add_to(app)
        for endpoint in list_endpoints():
            app.router.add_route(endpoint.method, endpoint.path, self._handler(endpoint))
        app.router.add_get("/metrics", self._serve_metrics)
        app.router.add_get("/openapi.json", self._serve_openapi)
        call_hook(esb_serve, app=app, site=self._site())
        app.on_response_prepare.extend([add_security_headers, _add_api_header])
        return app

    def _site(self) -> Site:
        control = self._control
        return Site(
            name=self._name,
            call=self._call,
            now=lambda: control.current_time,
            zone=lambda: bus_time_zone(control.config),
            environment=self._environment,
            has_unmask_keys=self._has_unmask_keys,
        )

    async def _call(self, caller: Principal, endpoint: Endpoint, fields: Mapping[str, Any]) -> tuple[int, Any]:
        """Status and JSON values of an endpoint for the whole group, for a page."""
        status, response = await self._answer(caller, endpoint, fields)
        return status, to_plain(response)

    @web.middleware
    async def _guard_request(self, request: web.Request, handler: Any) -> web.StreamResponse:
        """Checks the host name of a request, runs its handler, and turns errors into responses.

        Every error becomes problem+json or a page, without internal details.
        """
        try:
            if self._hosts and re.sub(r":\d*$", "", request.host).lower() not in self._hosts:
                raise web.HTTPMisdirectedRequest(reason="this host name is not in [bus] admin_hosts")
            response: web.StreamResponse = await handler(request)
        except web.HTTPException as error:
            reason = _TOO_LARGE if error.status == 413 and request.path not in FORM_PATHS else error.reason
            response = await _refuse(request, error.status, problem(error.status, f"C{error.status}", reason))
            if "Allow" in error.headers:
                response.headers["Allow"] = error.headers["Allow"]
        except EsbError as error:
            response = await _refuse(request, *error_response(error))
        except Exception:
            log.exception("the admin API failed at %s", request.path)
            response = await _refuse(request, 500, problem(500, "C500", "the admin API failed. See the log"))
        return response

    @web.middleware
    async def _check_request(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Checks the address and the content type, after the login."""
        for pattern, new in OLD_ADDRESSES.items():
            if fnmatchcase(request.path, pattern):
                raise web.HTTPNotFound(reason=f"this address does not exist. Use {new}")
        if self._sign_in is None:
            is_relayed = SCOPE_HEADER in request.headers and ACTOR_HEADER not in request.headers
            owner = SOCKET_OWNER if is_relayed else replace(SOCKET_OWNER, account=socket_actor(request))
            request[FIND_PRINCIPAL] = lambda: owner
        is_form = request.path in FORM_PATHS or request.path.startswith("/ui/")
        if request.method == "POST" and request.content_type != "application/json" and not is_form:
            raise web.HTTPUnsupportedMediaType
        return await handler(request)

    def _handler(self, endpoint: Endpoint) -> Any:
        async def handle(request: web.Request) -> web.Response:
            caller = principal_of(request)
            require_access(caller, endpoint)
            fields = await parse_request(endpoint, request)
            status, response = await self._answer(caller, endpoint, fields, request.headers.get(SCOPE_HEADER, ""))
            if endpoint.path == "/ready" and status == 200 and response["state"] != "ready":
                status = 503
            if endpoint.path == "/status" and status == 200 and SCOPE_HEADER not in request.headers:
                response = complete_status(to_plain(response))
            return json_response(status, response)

        return handle

    async def _answer(
        self, caller: Principal, endpoint: Endpoint, fields: Mapping[str, Any], scope: str = ""
    ) -> tuple[int, Any]:
        """Status and response of the whole group, with the rights of the caller. Raises EsbError."""
        allowed = authorize(caller, endpoint, fields)
        status, response = await self._query(endpoint, allowed, scope)
        is_shown = shows_payloads(caller, allowed, response)
        if status == 200 and is_shown:
            await self._audit.record(caller, endpoint, allowed, response)
            response = await self._audit.record_reasons(caller, endpoint, allowed, response)
        elif status == 200 and endpoint.example_fields:
            response = to_plain(response)
            if not caller.has_role("viewer"):
                response = limit_examples(response, endpoint.example_fields)
            await self._audit.record_examples(caller, endpoint, allowed, response)
        return status, response if is_shown else endpoint.withhold(response)

    async def _query(self, endpoint: Endpoint, fields: Mapping[str, Any], scope: str) -> tuple[int, Any]:
        return await self._members.query(endpoint, fields, scope)

    async def _record(self, action: OperatorAction, object: str) -> None:
        await self._control.record_action(action, object)

    async def _serve_record(self, request: web.Request) -> web.Response:
        await self._record(*parse_record(await request.read()))
        return json_response(200, {})

    async def _serve_users(self, request: web.Request) -> web.Response:
        return json_response(200, self._read_accounts())

    def _read_accounts(self) -> Accounts:
        return read_accounts(self._control.config)

    async def _ask_provider(self, question: ProviderQuestion) -> ProviderAnswer:
        return await ask_provider(self._control.require_bus(), question)

    async def _serve_provider(self, request: web.Request) -> web.Response:
        return json_response(
            200, await self._ask_provider(msgspec.json.decode(await request.read(), type=ProviderQuestion))
        )

    async def _serve_metrics(self, request: web.Request) -> web.Response:
        require_role(principal_of(request), "viewer")
        status = await read_status(self._control, {})
        gauges = [gauge for part in call_hook(esb_status) for gauge in await part.gauges(self._control, status)]
        body = self._metrics.render(status, gauges, self._control.names)
        return web.Response(body=body, headers={"Content-Type": "text/plain; version=0.0.4; charset=utf-8"})

    async def _serve_openapi(self, request: web.Request) -> web.Response:
        return web.json_response(openapi_document(self._name, version("esb")))


async def _refuse(request: web.Request, status: int, details: Mapping[str, Any]) -> web.Response:
    """Returns the response with these problem details, in the form that the caller can read."""
    if SHOW_REFUSAL not in request.app or not wants_page(request):
        return json_response(status, details)
    if status == 403:
        request[PAGE_REFUSAL] = details["title"]
    return await request.app[SHOW_REFUSAL](request, status, details)


async def add_security_headers(request: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(_SECURITY_HEADERS)
    response.headers.setdefault("Cache-Control", "no-store")


async def _add_api_header(request: web.Request, response: web.StreamResponse) -> None:
    response.headers[API_HEADER] = "2"


async def parse_request(endpoint: Endpoint, request: web.Request) -> Mapping[str, Any]:
    """The checked parameters of a request. Raises BadRequest."""
    body: Any = {}
    if request.method == "POST":
        try:
            body = json.loads(await request.text() or "{}")
        except (ValueError, RecursionError) as error:
            raise BadRequest(f"the body is not JSON: {describe(error)[:80]}") from None
        if not isinstance(body, dict):
            raise BadRequest("the body is not a JSON object")
        if extra := set(body) - {item.name for item in endpoint.parameters if item.place == "body"}:
            raise BadRequest(f"unknown: {', '.join(sorted(map(repr, extra)))[:80]}")
    places: dict[str, Mapping[str, Any]] = {
        "path": request.match_info,
        "query": _parse_query(endpoint, request),
        "body": body,
    }
    return endpoint.parse(places)


def _parse_query(endpoint: Endpoint, request: web.Request) -> Mapping[str, Any]:
    """Returns the parameters in the query string. A list parameter is repeated there once for each of its items."""
    lists = {item.name for item in endpoint.parameters if item.place == "query" and item.schema["type"] == "array"}
    return {name: request.query.getall(name) if name in lists else value for name, value in request.query.items()}


def json_response(status: int, response: Any) -> web.Response:
    """A response as JSON; an error as problem+json (RFC 9457)."""
    refused = isinstance(response, Mapping) and "title" in response and status >= 400
    media = "application/problem+json" if refused else "application/json"
    return web.Response(status=status, body=msgspec.json.encode(response, enc_hook=str), content_type=media)


def serve_api(bus: Bus, metrics: Metrics) -> AbstractAsyncContextManager[str]:
    """Serves the admin API of a bus and yields its address."""
    key = None if bus.config.bus.admin_key is None else bus.services.secret(bus.config.bus.admin_key)
    addresses = admin_addresses(bus.config)
    is_worker = bus.cluster.workers.own_folder is not None  # the socket of the whole bus is its supervisor's
    return serve_application(
        bus.config,
        addresses[-1:] if is_worker else addresses,
        key,
        lambda key, hosts: AdminApi(bus, metrics, key=key, hosts=hosts).build_application(),
    )


@asynccontextmanager
async def serve_application(
    config: Config,
    addresses: Sequence[Address],
    key: str | None,
    application: Callable[[str | None, frozenset[str]], web.Application],
) -> AsyncIterator[str]:
    """Serves an application at each address, and yields the addresses as text. The key is for the last address, which
    is the configured one. A socket beside it is protected by its file mode."""
    addresses = [*addresses, LOCAL_ADMIN] if config.bus.admin == LOCAL_ADMIN else addresses
    links = SignInLinks(SystemClock())
    opened = list[Address]()
    async with AsyncExitStack() as stack:
        disk = DiskCheck(config.file, config.data_folder)
        stack.push_async_callback(disk.close)
        for address in reversed(addresses):  # commands use the first one: when it responds, all are open
            if isinstance(address, Path):
                app = application(key if address == addresses[-1] else None, frozenset())
                app.router.add_post(LINK_PATH, links.serve_link)
                app.router.add_get(DISK_PATH, disk.serve)
                await _listen_on_socket(await stack.enter_async_context(_open_runner(app)), address)
                opened.append(address)
                continue
            named = address.rpartition(":")[0] or LOCAL_HOST
            hosts = frozenset(map(str.lower, {LOCAL_HOST, "localhost", "[::1]", named, *config.bus.admin_hosts}))
            app = application(key, hosts)
            app[LINKS] = links
            app.router.add_post(LINK_PATH, refuse_link)
            host, port = await _listen_on_tcp(await stack.enter_async_context(_open_runner(app)), address, config)
            links.page_url = page_address(config, f"{host}:{port}") or page_address(config, f"localhost:{port}")
            opened.append(f"{host}:{port}")
        yield " and ".join(map(format_address, opened))


async def _listen_on_tcp(runner: web.AppRunner, address: str, config: Config) -> tuple[str, int]:
    """Starts to listen on a TCP address, and returns the host and the port."""
    tls = _load_tls(config)
    if address == LOCAL_ADMIN:
        listener = open_local_port(config)
        await web.SockSite(runner, listener, ssl_context=tls).start()
        return LOCAL_HOST, runner.addresses[0][1]
    host, _, port = address.rpartition(":")
    await web.TCPSite(runner, host.strip("[]"), int(port), ssl_context=tls).start()
    return host, int(port)


def _load_tls(config: Config) -> ssl.SSLContext | None:
    """The context of `[bus] admin_tls`; it follows changes of the files. Raises ConfigError."""
    tls = config.bus.admin_tls
    folder = config.folder
    if tls is None:
        return None
    client_ca = None if tls.client_ca is None else folder / tls.client_ca
    try:
        return ServerTls(folder / tls.cert, folder / tls.key, client_ca, SystemClock(), ["http/1.1"]).context()
    except OSError as error:
        fault = Problem("E731", f"admin_tls cannot be used: {error}", "name PEM files that belong together")
        raise ConfigError(config.locate(("bus", "admin_tls"), fault)) from error


@asynccontextmanager
async def _open_runner(application: web.Application) -> AsyncIterator[web.AppRunner]:
    runner = create_runner(application)
    await runner.setup()
    try:
        yield runner
    finally:
        await runner.cleanup()


async def _listen_on_socket(runner: web.AppRunner, path: Path) -> None:
    """Starts to listen on a Unix socket that only its owner can open. Replaces the socket of a killed process."""
    path.unlink(missing_ok=True)
    with only_for_owner(), short_socket_path(path) as name:
        await web.UnixSite(runner, name).start()
