"""A path of a listener that one or several routes of the source `soap` share. It serves the WSDL, and passes each
request to the route of its operation."""

import logging
import math
from collections.abc import Mapping, Sequence

from aiohttp import web
from esb_plugins.adapters.http.outcome import REPLY_HEADERS
from esb_plugins.adapters.http.serving.body import BodyLimits, read_whole_body
from esb_plugins.adapters.http.serving.listener import Listener
from esb_plugins.adapters.http.serving.login import credentials_of
from esb_plugins.adapters.http.serving.problems import RETRY_AFTER_S, TITLES, RequestRefused, build_response
from esb_plugins.adapters.http.serving.request import check_transfer_coding, idempotency_key, lowercase_headers
from esb_plugins.adapters.http.serving.route_handler import connection_of, send_continue, stored_headers
from esb_plugins.adapters.soap.documents import publish
from esb_plugins.adapters.soap.envelope import (
    SOAP_1_1,
    SOAP_1_2,
    WSA,
    Fault,
    SoapEnvelope,
    SoapVersion,
    write_envelope,
    write_fault,
)
from esb_plugins.adapters.soap.mtom import parameter
from esb_plugins.adapters.soap.operations import Operation
from esb_plugins.adapters.soap.responder import fault_status
from esb_plugins.adapters.soap.route import SoapRoute
from esb_plugins.adapters.soap.wire import compute, unpack
from msgspec.structs import replace

from esb import (
    Accept,
    Accepted,
    Busy,
    Closing,
    Credentials,
    Incoming,
    MessageError,
    NoCredentials,
    OverLimit,
    Refusal,
    ScopeMissing,
    StoreError,
)

log = logging.getLogger("esb.soap")


class Endpoint:
    """Serves one path for the SOAP routes that share it: gives out the WSDL, and dispatches each request by operation.

    `routes` are the open routes, each with its `accept` while it runs. `stopped` has the operation of each route
    that is configured but not open: no other route gets its requests.
    """

    def __init__(self, listener: Listener) -> None:
        self.routes: dict[SoapRoute, Accept | None] = {}
        self.stopped: set[str | None] = set()
        self._listener = listener
        self._limits = BodyLimits(int(listener.settings.max_body), float(listener.settings.body_timeout))

    async def handle(self, request: web.BaseRequest, parameters: dict[str, str]) -> web.Response:
        """Returns the response to a request. Every error is answered as a fault."""
        headers = lowercase_headers(request)
        routes = list(self.routes)
        version = SOAP_1_2 if SOAP_1_2.media_type in headers.get("content-type", "") else SOAP_1_1
        more: dict[str, str] = {}
        try:
            admitted = await _first_admitting(routes, credentials_of(request, headers))
            if request.method == "GET":
                return await self._document(request, admitted)
            body = await self._read(request, headers)
            media_type = headers.get("content-type", "")
            envelope = await compute(admitted.context, len(body), unpack, body, media_type, self._limits.size)
            version = envelope.version
            return await self._call(request, headers, envelope, len(body), more)
        except Exception as error:
            response = _error_response(error, version)
        response.headers.update(more)
        return response

    async def _document(self, request: web.BaseRequest, route: SoapRoute) -> web.Response:
        """Answers a GET with the WSDL for `?wsdl`, or with a document that it imports for `?wsdl=N`."""
        documents = {str(number or ""): item for number, item in enumerate(route.service.documents)}
        asked = next((value for name, value in request.query.items() if name.lower() == "wsdl"), "")
        if asked not in documents:
            raise RequestRefused("A310", "the WSDL imports no such document")
        scheme = "http" if self._listener.tls is None else "https"
        host = request.headers.get("Host", self._listener.settings.bind)
        if not (host.isascii() and host.isprintable()):
            raise RequestRefused("A316", "the Host header is not valid")
        url = route.options.url or f"{scheme}://{host}{route.options.served_path}"
        ports = frozenset(item.port for other in self.routes for item in other.service.operations)
        body = await route.context.thread(publish, documents[asked], url, ports)
        return build_response(200, body, "text/xml; charset=utf-8")

    async def _read(self, request: web.BaseRequest, headers: Mapping[str, str]) -> bytes:
        check_transfer_coding(headers)
        send_continue(request, headers, self._limits.size)
        connection_of(request).current_request = request
        return await read_whole_body(request, self._limits)

    async def _call(
        self,
        request: web.BaseRequest,
        headers: Mapping[str, str],
        envelope: SoapEnvelope,
        size: int,
        more: dict[str, str],
    ) -> web.Response:
        """Finds the route of a request, checks its caller, gives it to the bus, and returns the response.

        `more` collects the headers for the response, also for a fault.
        """
        action = headers.get("soapaction", "").strip('" ') or parameter(headers.get("content-type", ""), "action")
        route, operation = find_route(list(self.routes), envelope, action or envelope.addressing("Action"))
        if route.options.operation is None and operation.name in self.stopped:
            raise Closing("the route is stopped")
        credentials = credentials_of(request, headers)
        caller = await route.login.caller(credentials)
        incoming = Incoming(
            body=b"",
            headers=stored_headers(headers, route.context),
            about={"peer": request.remote or "", **caller.about()},
            once=idempotency_key(request, headers),
            caller=caller.id,
        )
        sender = await route.identify(envelope, operation, size, credentials.address)
        incoming = await compute(route.context, size, route.incoming, envelope, operation, incoming, sender)
        accept = self.routes.get(route)
        if accept is None:
            raise Closing("the route is stopped")
        if route.own_headers:
            route.own_headers.fill(incoming)
        accepted = await accept(replace(incoming, on_headers=more.update))
        more.update(headers_of_step(accepted))
        if route.own_headers:
            route.own_headers.add(incoming, accepted, more)
        size = 0 if accepted.reply is None else len(accepted.reply.body)
        status, body, media_type = await compute(
            route.context, size, route.responder.answer, operation, accepted, envelope
        )
        return build_response(status, body, media_type, more)


def headers_of_step(accepted: Accepted) -> dict[str, str]:
    """Returns the headers of the route's reply that go into the HTTP response.

    SOAP header blocks are left out, and so are the headers about the bytes of a target's response.
    """
    given = {} if accepted.reply is None else accepted.reply.headers
    return {name: text for name, text in given.items() if ":" not in name and name not in REPLY_HEADERS}


async def _first_admitting(routes: Sequence[SoapRoute], credentials: Credentials) -> SoapRoute:
    """Returns the first route whose `auth` accepts the credentials, before anything is read or shown to the caller.

    Raises RequestRefused if none does, and Busy when a route cannot check them now.
    """
    if not routes:
        raise Closing("the route is stopped")
    if len(routes) == 1:
        await routes[0].login.caller(credentials)
        return routes[0]
    errors: dict[SoapRoute, BaseException | None] = {}
    for route in routes:
        if any(
            other.context.auth is route.context.auth and not isinstance(error, ScopeMissing)
            for other, error in errors.items()
        ):
            continue
        try:
            await route.login.caller(credentials, is_tentative=True)
        except RequestRefused as refused:
            errors[route] = refused.__cause__
        except Busy as error:
            errors[route] = error
        else:
            return route
    nearest = min(routes, key=lambda route: _distance(errors.get(route)))
    await nearest.login.caller(credentials)
    return nearest


def _distance(error: BaseException | None) -> int:
    """Ranks the reason why a route has refused a caller. The route with the lowest rank answers: 503 before 403 and
    401.
    """
    if error is None or isinstance(error, NoCredentials):
        return 3
    return 0 if isinstance(error, Busy) else 1 if isinstance(error, ScopeMissing) else 2


def find_route(routes: Sequence[SoapRoute], envelope: SoapEnvelope, action: str) -> tuple[SoapRoute, Operation]:
    """Returns the route and the operation for a request, by the element in its Body.

    The action only chooses among operations with the same element, and must not contradict. Raises Fault, and Closing
    when the operation has no open route.
    """
    offered = [item for route in routes for item in route.service.offered if item.version is envelope.version]
    if not offered:
        raise Fault("VersionMismatch", f"this service does not speak SOAP {envelope.version.name}")
    fitting = [item for item in offered if item.request.first_tag == envelope.tag]
    if not fitting:
        raise Fault("Sender", f"no operation has the body {envelope.tag[:200] or 'that is empty'}")
    named = [item for item in fitting if action and action in (item.action, item.request.action)]
    found = named or [item for item in fitting if not action or not item.action]
    if len({item.name for item in found}) != 1:
        actions = " or ".join(sorted({f'"{item.action}"' for item in fitting}))
        subcodes = [f"{{{WSA}}}ActionNotSupported"] if envelope.addressing("Action") else []
        raise Fault("Sender", f'the action "{action[:200]}" does not fit the body. It must be {actions}', subcodes)
    stated = envelope.addressing("Action")
    is_foreign = stated not in (found[0].action, found[0].request.action, "")
    if is_foreign and any(stated == item.request.action for item in offered):
        subcodes = [f"{{{WSA}}}InvalidAddressingHeader", f"{{{WSA}}}ActionMismatch"]
        raise Fault(
            "Sender", f'the header block Action "{stated[:200]}" names another operation than the body', subcodes
        )
    for route in sorted(routes, key=lambda route: route.options.operation is None):
        if operation := next((item for item in found if item in route.service.operations), None):
            return route, operation
    raise Closing(f"no route takes the operation {found[0].name} now")


def _error_response(error: Exception, version: SoapVersion) -> web.Response:
    """Returns the HTTP response with the SOAP fault for an error.

    The status 429 or 503 asks the sender to try again.
    """
    status = 0
    headers = {}
    match error:
        case Fault():
            fault = error
        case RequestRefused():
            status = TITLES[error.code][0]
            headers = error.headers
            fault = Fault("Sender", f"{error.code} {error}")
        case MessageError():
            status = 410 if error.code == "M632" else 0
            fault = Fault("Sender", f"{error.code} {error}")
        case Refusal() | StoreError():
            after = max(1, math.ceil(error.retry_after)) if isinstance(error, Busy) else RETRY_AFTER_S
            status = 429 if isinstance(error, OverLimit) else 503
            headers = {"Retry-After": str(after)}
            reason = error if isinstance(error, Refusal) else "cannot store now; nothing is promised"
            fault = Fault("Receiver", f"{error.code} {reason}")
        case _:
            log.error("accepting a request failed", exc_info=error)
            fault = Fault("Receiver", f"A319 {TITLES['A319'][1]}")
    version = SOAP_1_1 if fault.code == "VersionMismatch" else version
    body = write_envelope(version, (), write_fault(version, fault))
    return build_response(status or fault_status(fault, version), body, f"{version.media_type}; charset=utf-8", headers)
