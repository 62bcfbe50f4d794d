"""Handles the requests of one route: converts a request to a message, and the result of `accept` to the response."""

import asyncio
import errno
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing, suppress
from hashlib import sha256
from typing import Any, Final, cast

import msgspec
from aiohttp import web
from esb_plugins.adapters.http.options import FRAMING_HEADERS, HttpSource, Verify
from esb_plugins.adapters.http.passed_request import hop_by_hop, write_request
from esb_plugins.adapters.http.serving.acknowledgement import OwnHeaders, acknowledge
from esb_plugins.adapters.http.serving.body import (
    BodyLimits,
    check_beginning,
    check_size,
    collect,
    read_body,
    read_whole_body,
)
from esb_plugins.adapters.http.serving.event_ids import EventIds
from esb_plugins.adapters.http.serving.listener import Listener
from esb_plugins.adapters.http.serving.login import Login, credentials_of
from esb_plugins.adapters.http.serving.problems import RequestRefused, build_response, error_response
from esb_plugins.adapters.http.serving.request import (
    check_charset,
    check_transfer_coding,
    idempotency_key,
    is_writable,
    lowercase_headers,
    parse_query,
    verify_signature,
)
from esb_plugins.adapters.http.serving.router import parse_pattern
from esb_plugins.adapters.http.serving.server import ServerConnection
from esb_plugins.formats.form.reader import read_fields, read_file
from esb_plugins.formats.form.writer import MULTIPART, URLENCODED
from msgspec.structs import replace

from esb import (
    Accept,
    Accepted,
    Answer,
    Busy,
    Caller,
    Closing,
    ContentType,
    Context,
    DecodeError,
    EsbError,
    Incoming,
    Problem,
    sized_cache,
)

_TREE_BEGINS: Final[Mapping[str, tuple[bytes, ...]]] = frozendict({"json": (b"{", b"[", b'"'), "xml": (b"<",)})
_LINE_TYPES: Final = ("text/csv", "text/plain")
"""Formats whose rows are lines."""

MAX_INLINE_FORM_BYTES: Final = 262_144

BIND_RETRY_DELAY_S: Final = 5.0
"""Wait before a port that is not available is tried again."""

CERTIFICATE_CHECK_INTERVAL_S: Final = 3600.0
"""Interval in which the expiry of the certificate is checked."""

MESSAGE_ID_CHARS: Final = 36
"""Length of a message id."""

_ANONYMOUS: Final = Caller("")
_json: Final = msgspec.json.Encoder().encode
_DROPPED_HEADERS: Final = frozenset(
    {
        "authorization",
        "proxy-authorization",
        "x-api-key",
        "connection",
        "keep-alive",
        "proxy-connection",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        "content-length",
        "content-encoding",
        "expect",
    }
)
"""Headers that are not stored: credentials and framing."""


@sized_cache(256)
def form_type(content_type: str) -> str:
    """Returns URLENCODED or MULTIPART for a form, else ""."""
    media = ContentType.parse(content_type).name
    return media if media in (URLENCODED, MULTIPART) else ""


def check_no_form(form: str, begin: bytes, accepted: str) -> None:
    """Raises RequestRefused when a route that reads another format gets a form.

    `begin` is the beginning of the body, `accepted` the media type that the route reads. curl calls every body
    URLENCODED. A body that is JSON, XML, or has line ends is no form. But `curl --data` removes the line ends of a
    file, and then rows are lost.
    """
    media = ContentType.parse(accepted).name
    if not media or form_type(media):
        return
    if form == URLENCODED:
        begins = next((begins for name, begins in _TREE_BEGINS.items() if media.endswith(name)), ())
        if b"\n" in begin or begin.lstrip(b"\xef\xbb\xbf \t\r").startswith(begins):
            return
        if media not in _LINE_TYPES and b"=" not in begin:
            return
    raise RequestRefused(
        "A315",
        f"this route reads {media}, and the Content-Type says that the body is a form. "
        f'Send the file as it is: curl --data-binary @FILE -H "Content-Type: {media}"',
    )


class RouteHandler:
    """Serves one route on a listener.

    It never answers with a 5xx after the commit, because the sender would then send again."""

    def __init__(self, options: HttpSource, context: Context, listener: Listener) -> None:
        self._options = options
        self._context = context
        self._pattern = parse_pattern(options.http)
        self._own_headers = OwnHeaders(context) or None
        self._event_ids = None if options.verify is None else EventIds(options.verify, context)
        self._large_form_lock = asyncio.Lock()
        self._listener = listener
        self.login = Login(context, options.scopes)
        self._is_guarded = self.login.is_demanded or bool(options.scopes)
        self._accept: Accept | None = None
        self.route = context.name.removeprefix("route.").partition(".")[0]
        limit = listener.settings.max_body if options.max_body is None else options.max_body
        self._limits = BodyLimits(int(limit), float(listener.settings.body_timeout))
        self._success_status = int(context.reply[:3]) if context.reply and context.reply[:3].isdigit() else 202

    async def run(self, accept: Accept, /) -> None:
        """Serves until cancelled. While the port is not available the route is reported as down, and the port is
        retried."""
        await start_listener(self._listener, self._context)
        self._accept = accept
        try:
            await keep_listening(self._listener, self._context)
        finally:
            self._accept = None

    # --- one request --------------------------------------------------------------------------------------------

    async def handle(self, request: web.BaseRequest, parameters: dict[str, str]) -> web.StreamResponse:
        """Gives a request to the bus, and returns the response when the message is accepted or refused.

        `parameters` are the values of the placeholders in the path."""
        accept = self._accept
        bus_headers: dict[str, str] = {}  # for the response; the bus adds them while it accepts
        try:
            if accept is None:
                raise Closing("the route is stopped")
            incoming = await self._read_request(request, parameters, bus_headers)
            if self._own_headers is not None:
                self._own_headers.fill(incoming)  # only a check: a request that lacks a value must not be stored
            if isinstance(incoming.body, bytes):
                accepted = await accept(incoming)
            else:
                accepted = await _accept_stream(incoming, accept)
            if self._own_headers is not None:
                self._own_headers.add(incoming, accepted, bus_headers)
            return self._build_response(request, accepted, bus_headers)
        except RequestRefused as refused:
            response = refused.response()
        except Exception as error:
            response = error_response(error, has_key="Idempotency-Key" in request.headers)
            if response.status == 500:
                self._context.logger("http").exception("accepting a request failed")
        response.headers.update(bus_headers)
        if self._accept is None:
            response.force_close()
        return response

    def refuses_head(self, handler: object) -> bool:
        """Whether `handler` belongs to this route, and must not get a HEAD in place of a GET.

        That is so if the GET has an effect, which a link checker must not cause."""
        return handler == self.handle and not self._context.accepted_format().answers_head

    async def find_message(self, uid: str, variant: str) -> Any:
        """Returns the status of a message of any route; None for an unknown one.

        Only a message that has passed an inbox is known under its variant, so the id alone is tried too.
        """
        if len(uid) != MESSAGE_ID_CHARS:
            return None
        status = await self._context.message_status(f"{uid}.{variant}") if variant.isalnum() else None
        return status or await self._context.message_status(uid)

    def status_response(self, uid: str, status: Any) -> web.Response:
        """Returns the status of a message for the caller that has sent it."""
        fields = {"id": uid, "state": status.state}
        if status.answer is not None and status.answer.status:
            fields |= {"status": status.answer.status, "answer": _reply_as_json(status.answer)}
        return build_response(200, _json(fields), "application/json")

    def _build_response(
        self, request: web.BaseRequest, accepted: Accepted, bus_headers: Mapping[str, str]
    ) -> web.StreamResponse:
        """Returns the reply, or the message id if there is no reply. An invalid reply is not answered with a 5xx,
        because the message is on disk."""
        reply = accepted.reply
        if reply is not None:
            if any(":" in name for name in reply.headers):  # such a header is for a source of another protocol
                reply = replace(reply, headers={name: text for name, text in reply.headers.items() if ":" not in name})
            if is_writable(reply):
                response = build_response(reply.status, reply.body, reply.media_type, reply.headers)
                response.headers.update(bus_headers)
                response.headers.extend([("Set-Cookie", cookie) for cookie in reply.cookies])
                return response
            self._context.logger("http").error(
                "the reply of %s cannot be written over HTTP", accepted.id, extra={"message_id": accepted.id}
            )
        return acknowledge(request, self._success_status, accepted, bus_headers)

    async def _read_request(
        self, request: web.BaseRequest, parameters: dict[str, str], bus_headers: dict[str, str]
    ) -> Incoming:
        """Converts a request to a message. All checks of the headers are done before the body is requested.

        `bus_headers` gets the headers that the bus has for the response."""
        headers = lowercase_headers(request)
        caller = await self.login.caller(credentials_of(request, headers)) if self._is_guarded else _ANONYMOUS
        key = idempotency_key(request, headers)
        media = headers.get("content-type", "")
        is_untouched = bool(self._pattern.rest) and not self._reads_body()
        limits = replace(self._limits, unpacks=False) if is_untouched else self._limits
        forwarded = stored_headers(headers, self._context)
        if self._options.keep != "all":
            logins = self._context.accepted_format().passed_logins
            forwarded |= {name: headers[name] for name in logins if name in headers}
        if is_untouched and "content-encoding" in headers:
            forwarded["content-encoding"] = headers["content-encoding"]
        declared = ContentType.parse(media)
        if declared.charset and not is_untouched:
            check_charset(declared, self._options.charset or self._required_encoding(declared))
        check_transfer_coding(headers)
        url = request.rel_url
        connection = connection_of(request)
        about = {
            "path": parameters,
            "query": parse_query(url.raw_query_string, "backslashreplace" if self._pattern.rest else "strict"),
            "peer": connection.peer,
            "key": caller.id,
            "method": request.method if request.method in self._pattern.methods else "GET",
            "url": url.raw_path_qs,
            **caller.about(),
        }
        if self._pattern.rest:
            line = self._passed_request(request)
            about["passed_request"] = line
            left_out = hop_by_hop(headers)
            forwarded = {name: value for name, value in forwarded.items() if name not in left_out}
            # The bus compares only the bodies of a key, and another path must not get the first response.
            key = key and f"{key} {sha256(line.encode()).hexdigest()[:32]}"
        form = form_type(media)
        if form == MULTIPART and self._options.form is None:
            check_no_form(form, b"", self._context.accepted_format().media_type)
        send_continue(request, headers, self._limits.size)
        connection.current_request = request
        rule = self._options.verify
        if rule is None or self._event_ids is None:
            body = await read_body(request, limits)
            may_differ = False
        else:
            body = await read_whole_body(request, self._limits)
            signature = await self._verify(rule, headers, body, connection.peer)
            event_id = self._event_ids.find(headers, body)
            key = event_id or key or signature
            may_differ = event_id is not None  # a retry may count its attempts
        if form and self._options.form is None:
            accepted = self._context.accepted_format().media_type
            body = await check_beginning(body, lambda begin: check_no_form(form, begin, accepted))
        elif form:
            body, media, form_fields = await self._convert_form(media, await collect(body))
            forwarded["content-type"] = media
            about |= form_fields
        return Incoming(
            body=body,
            headers=forwarded,
            about=about,
            once=key,
            may_differ=may_differ,
            caller=caller.id,
            media_type=media,
            notes=_note_dropped(headers, forwarded) if self._pattern.rest and self._options.keep == "all" else (),
            on_headers=bus_headers.update,
            is_abandoned=lambda: connection.transport is None,
        )

    def _required_encoding(self, declared: ContentType) -> str | None:
        """The encoding that the charset of a request must name for the route's read; None if any will do.

        A read that is set to UTF-8 takes any charset, because it refuses the bytes of another encoding itself.
        """
        encoding = self._context.encoding
        if self._context.accepted_format().follows_charset:
            return encoding if declared.is_wide else None
        return None if encoding == "utf-8" else encoding

    def _reads_body(self) -> bool:
        """Whether the route or an option reads the body. Otherwise a request below a prefix is passed on untouched."""
        options = self._options
        accepted = self._context.accepted_format()
        return bool(accepted.media_type or accepted.has_own_reader or options.form or options.verify or options.charset)

    def _passed_request(self, request: web.BaseRequest) -> str:
        """Returns the method, path and query of a request to `/prefix/{rest...}` as a line, for a target that proxies
        it.

        Raises RequestRefused.
        """
        try:
            return write_request(request.method, request.rel_url.raw_path_qs, len(self._pattern.segments))
        except ValueError as error:
            raise RequestRefused("A316", str(error)) from error

    async def _convert_form(self, content_type: str, body: bytes) -> tuple[bytes, str, dict[str, Any]]:
        """Converts a form by `_read_form`.

        Large forms are read in a thread, and one at a time, so that other requests go on and memory is bounded."""
        if len(body) <= MAX_INLINE_FORM_BYTES:
            return self._read_form(content_type, body)
        async with self._large_form_lock:
            return cast(
                "tuple[bytes, str, dict[str, Any]]", await self._context.thread(self._read_form, content_type, body)
            )

    def _read_form(self, content_type: str, body: bytes) -> tuple[bytes, str, dict[str, Any]]:
        """Returns the message body that the option `form` makes of a form, its media type, and fields for `source`."""
        try:
            if self._options.form == "fields":
                return _json(read_fields(content_type, body)), "application/json", {"name": ""}
            file, fields, left_out = read_file(content_type, body)
        except DecodeError as error:
            raise RequestRefused("A316", str(error)) from error
        return file.content, file.media_type, {"name": file.file or "", "fields": fields, "left_out": left_out}

    async def _verify(self, rule: Verify, headers: Mapping[str, str], body: bytes, address: str) -> str | None:
        """Verifies the signature of a request, and returns it if it covers a time.

        A wrong signature is reported as a refused login, and raises RequestRefused."""
        try:
            return verify_signature(
                rule, secrets=self._read_secrets(rule), headers=headers, body=body, now=self._context.clock.now()
            )
        except RequestRefused as refused:
            await self.login.report(address, Problem(refused.code, str(refused)))
            raise

    def _read_secrets(self, rule: Verify) -> list[str]:
        """Returns the secrets of a signature. Raises Busy when one cannot be read: the request is then neither accepted
        unchecked nor refused as forged."""
        try:
            return [self._context.secret(ref) for ref in (rule.hmac, rule.previous) if ref is not None]
        except EsbError as error:
            self._context.health("degraded", str(error))
            raise Busy("signatures cannot be checked now") from error


async def _accept_stream(incoming: Incoming, accept: Accept) -> Accepted:
    """Accepts a message whose body is still arriving, and closes its stream."""
    async with aclosing(cast("AsyncGenerator[bytes]", incoming.body)):
        return await accept(incoming)


async def start_listener(listener: Listener, context: Context) -> None:
    """Starts the listener, and tries again until it has its port. Meanwhile the source is reported as down."""
    while True:
        try:
            await listener.start()
            return
        except OSError as error:
            cause = (
                "address already in use. Stop the program that has this port, "
                "or change http in [bus] or bind in [listener.NAME]"
                if error.errno == errno.EADDRINUSE
                else error.strerror or error
            )
            context.health("down", f"cannot listen on {listener.settings.bind}: {cause}", code="A302")
            await context.clock.sleep(BIND_RETRY_DELAY_S)


async def keep_listening(listener: Listener, context: Context) -> None:
    """Reports the source as up, or as degraded when its certificate expires soon, until cancelled."""
    while True:
        warning = "" if listener.tls is None else listener.tls.warning()
        context.health("degraded" if warning else "up", warning)
        await context.clock.sleep(CERTIFICATE_CHECK_INTERVAL_S)


def stored_headers(headers: Mapping[str, str], context: Context) -> dict[str, str]:
    """Returns the headers of a request that its message keeps."""
    stored = {name: value for name, value in headers.items() if name not in _DROPPED_HEADERS}
    if "cookie" in stored and not context.accepted_format().reads_cookie:
        del stored["cookie"]
    return stored


def _note_dropped(headers: Mapping[str, str], kept: Mapping[str, str]) -> list[str]:
    """Names for the trace the headers that no target can pass on, because the message does not have them."""
    names = sorted(headers.keys() - kept.keys() - FRAMING_HEADERS)
    return [f"headers that are left out: {', '.join(names)}"] if names else []


def send_continue(request: web.BaseRequest, headers: Mapping[str, str], limit: int) -> None:
    """Answers `Expect: 100-continue`, unless the body would be refused."""
    expected = headers.get("expect")
    if expected is None:
        return
    if expected.lower() != "100-continue":
        raise RequestRefused("A321")
    check_size(request.content_length or 0, limit)
    if request.transport is not None:
        request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")


def _reply_as_json(answer: Answer) -> Any:
    """Returns the stored reply as a part of a JSON document."""
    media = ContentType.parse(answer.media_type)
    body = answer.body
    with suppress(EsbError, msgspec.DecodeError, UnicodeDecodeError):
        body = media.to_utf_8(body)
        if media.format == "json":
            msgspec.json.decode(body)
            return msgspec.Raw(body)  # Raw keeps the numbers as they were written
    return body.decode("utf-8", "replace")


def connection_of(request: web.BaseRequest) -> ServerConnection:
    """Returns the connection of a request."""
    return cast("ServerConnection", request.protocol)
