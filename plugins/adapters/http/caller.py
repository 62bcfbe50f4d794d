"""Builds and sends the request of a delivery to an HTTP target, and judges its response."""

import asyncio
from functools import partial
from typing import Final

from esb_plugins.adapters.broker_headers import add_bus_marks
from esb_plugins.adapters.http.address import encode_url
from esb_plugins.adapters.http.body_secrets import EchoNotice, read_secrets, without_echo, write_secrets
from esb_plugins.adapters.http.call_url import (
    ROOT,
    check_chosen_host,
    check_host,
    check_path,
    fixed_part,
    has_values,
    split_call,
    with_secrets,
)
from esb_plugins.adapters.http.client import Client, unpack
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import OutcomeClassifier, classify_response, delivery_error, without_part
from esb_plugins.adapters.http.page_requests import for_page, page_receipt
from esb_plugins.adapters.http.passed_request import read_request
from esb_plugins.adapters.http.passed_response import ResponseHeaders, passed_receipt
from esb_plugins.adapters.http.passing import (
    NEVER_PASSED,
    coding_of,
    header_filter,
    headers_of_caller,
    logs_connection_in,
)
from esb_plugins.adapters.http.redirects import Body, Call, Redirects, check_no_web_page, with_redirects, without_repeat
from esb_plugins.adapters.http.serving.body import MAX_INLINE_BYTES, peek
from esb_plugins.adapters.http.session import NtlmAuth, Session
from esb_plugins.adapters.http.target_options import (
    BODILESS,
    HttpTarget,
)
from esb_plugins.adapters.http.upload import as_form, type_of_body
from esb_plugins.cloudevents.bindings import HTTP, to_binary
from msgspec.structs import replace

from esb import (
    Auth,
    Context,
    Delivery,
    HeaderFilter,
    Receipt,
    Remote,
    SentSecrets,
)

MAX_IN_PROGRESS_ATTEMPTS: Final = 8
"""Up to this attempt a 409 to a repeated Idempotency-Key means "in progress". Some targets mean a refusal by it."""

PING_TIMEOUT_S: Final = 10.0
_WITHOUT_VERDICT: Final = (429, 500, 501)
"""With these a running server says nothing of the login. Many answer so to a method that they do not expect."""
_NOT_FOUND: Final = (404, 410)


class HttpCaller:
    """Delivers by HTTP requests. Their time limit is slightly shorter than the target's timeout, at which the core
    cancels the delivery, so that the client can still report whether the request was sent."""

    def __init__(
        self,
        options: HttpTarget,
        context: Context,
        client: Client,
        classifier: OutcomeClassifier,
        session: Session | None = None,
        redirects: Redirects | None = None,
    ) -> None:
        self._redirects = redirects
        passing = header_filter(options.pass_headers, context, passes_requests=options.passes_requests)
        self._header_filter = passing if passing or options.passes_requests else None
        fields = () if options.upload is None else options.upload.fields.values()
        self.has_secret_body = bool(options.secrets) or any("secret:" in text for text in fields)
        """Whether a redirect must not take the body to another server."""
        self.recognises_result = redirects is not None and classifier.recognises_result()
        self.reads_reply = "reply" in (options.ok or "")
        self._options = options
        self._context = context
        self._client = client
        self._session = session
        self._send = (session or client).send
        self._auth = None if isinstance(context.auth, NtlmAuth) else context.auth
        self._classifier = classifier
        self._has_warned = False
        self._echoes = EchoNotice(context)
        self.response_headers = ResponseHeaders(options.response_headers, context)
        self._has_host_from_message = not Remote.of_url(split_call(options.http)[1]).host
        self._timeout_s = max(context.timeout * 0.95, context.timeout - 0.5)
        self._max_reply_bytes = int(options.max_reply)
        id_header = (context.id_header or "").lower()
        self._sends_key = id_header.endswith("idempotency-key")
        self._configured_names = {name.lower(): name for name in options.headers if name.lower() != id_header}

    async def deliver(self, delivery: Delivery) -> Receipt:
        """Sends a delivery, and returns when the response means "delivered". Raises DeliveryError otherwise."""
        if self._options.passes_requests:
            return await self._pass_request(delivery)
        delivery = for_page(delivery, self._options.http)
        response = await self.call(delivery)
        if delivery.wants_response:
            receipt = page_receipt(
                delivery, response, partial(self._to_receipt, delivery), takes_part=self._options.partial
            )
            return self.response_headers.add(receipt, response, delivery)
        return self._to_receipt(delivery, response)

    async def _pass_request(self, delivery: Delivery) -> Receipt:
        """Passes the request of a caller on.

        A waiting caller gets any response, also an error. If nobody waits, the response is judged as for other
        deliveries."""
        method, prefix, rest, query = read_request(delivery.passed_request)
        base = split_call(delivery.values.get("http", self._options.http))[1]
        url = base.rstrip("/") + rest if rest else base
        response = await self.call(replace(delivery, values={**delivery.values, "http": f"{method} {url}{query}"}))
        if not delivery.wants_response:
            return self._to_receipt(delivery, response)
        if response.status in self._options.auth_status and self._auth is not None:
            self._auth.invalidate_token()
        return passed_receipt(response, method, encode_url(base), prefix)

    def _to_receipt(self, delivery: Delivery, response: Response) -> Receipt:
        """Returns the receipt of a success, and records if it is not the expected document. Raises DeliveryError."""
        if response.status in _NOT_FOUND and not self.reads_reply:
            delivery.exchange.doubtful_miss = self._check_document(delivery, response)
        receipt = self._classify(delivery, response)
        if response.status < 300 and not self._options.passes_requests:
            self.note_unexpected(delivery, response)
        return receipt

    def note_unexpected(self, delivery: Delivery, response: Response) -> None:
        """Records for the bus if a successful response is not the expected document, such as a report of an error."""
        reason = self._check_document(delivery, response)
        if reason and not self._classifier.recognises_result():
            delivery.exchange.unexpected = reason

    def accept_stored(self, status: int, body: bytes) -> Receipt | None:
        """Returns a receipt if `ok` recognises a response that was unexpected when it came."""
        return self._classifier.accept_stored(status, body)

    def _check_document(self, delivery: Delivery, response: Response) -> str:
        """Returns why a response is not the kind of document that this target usually gets, or "".

        Each host is compared only with itself.
        """
        call = self._options.http
        root = ROOT.match(split_call(delivery.values.get("http", call))[1]) if self._has_host_from_message else None
        partner = self._context.documents.partner(self._context.name, call, root[0] if root else "")
        media_type = response.headers.get("content-type", "")
        if response.status in _NOT_FOUND:
            return partner.check_miss(response.body, media_type)
        exchange = delivery.exchange
        is_judged = self.reads_reply or exchange.has_results
        is_read = is_judged or delivery.wants_response
        reason = partner.check_response(
            response.body, media_type, is_unread=not is_read, status=response.status, is_batch=bool(exchange.batch)
        )
        if reason or is_judged or exchange.reads_field is None:
            return reason
        return partner.check_report(response.body, media_type, exchange.reads_field)

    def _classify(self, delivery: Delivery, response: Response) -> Receipt:
        """Returns the receipt of a success, and raises the DeliveryError of any other outcome.

        A failure after a redirect to the result does not lead to a retry."""
        repeats_key = self._sends_key and delivery.maybe_sent and delivery.attempt <= MAX_IN_PROGRESS_ATTEMPTS
        if not response.redirects:
            return self._classifier.check_response(response, self._auth, repeats_key=repeats_key)
        if response.status < 300 and not self.recognises_result and not only_reads(self._options):
            check_no_web_page(response)
        with without_repeat(response.redirects, response.is_result, is_verdict=response.status < 300):
            receipt = self._classifier.check_response(response, self._auth, repeats_key=repeats_key)
            return with_redirects(receipt, response)

    async def call(self, delivery: Delivery) -> Response:
        """Sends the request, and returns its response whatever the status is. Raises DeliveryError if there is none."""
        method, url = split_call(delivery.values.get("http", self._options.http))
        if self._options.hosts and (self._has_host_from_message or self._redirects is None):
            check_host(url, self._options.hosts)
            if self._has_host_from_message:
                check_chosen_host(url)
        if "/." in url:
            check_path(url, self._options.http)
        attributes: dict[str, str] = {}
        if self._options.cloudevents:
            delivery, attributes = to_binary(delivery, await delivery.body(), HTTP)
        headers = self._build_headers(delivery, method) | attributes
        exchange = delivery.exchange
        seconds = self._timeout_s
        logins: tuple[str, ...] = ()
        if self._auth is not None:
            logins, login_s = await self._log_in(self._auth, headers)
            seconds -= login_s
        has_body = method not in BODILESS or (self._options.passes_requests and delivery.size > 0)
        body, size = await self._build_body(delivery, headers) if has_body else (b"", 0)
        passing = self._header_filter if exchange.is_recorded or self._options.pass_headers else None
        remark = None if passing is None else self._add_passed_headers(passing, delivery, headers)
        has_key = not exchange.is_recorded and "idempotency-key" in delivery.headers
        if has_key and self._options.passes_requests and "idempotency-key" not in map(str.lower, headers):
            headers["Idempotency-Key"] = delivery.id  # without the store only the backend can recognise a repeat
        exchange.request(f"{method} {url}", headers | remark if remark else headers, logins=logins, has_body=has_body)
        deadline = 0.0 if self._redirects is None else asyncio.get_running_loop().time() + seconds
        response = await self._send(method, url, headers, body, size=size, seconds=seconds, limit=self._max_reply_bytes)
        if self._redirects is not None and self._redirects.applies_to(response):
            call = Call(
                method=method,
                url=url,
                headers=headers,
                deadline=deadline,
                limit=self._max_reply_bytes,
                logins=logins,
                body=partial(self._build_body, delivery, dict(headers)) if has_body else None,
                secrets=exchange.sent_secrets(),
                has_secret_body=self.has_secret_body,
            )
            response = await _follow_redirects(self._redirects, call, response, delivery)
        if response.status == 206 and "range" not in map(str.lower, headers):
            response = without_part(response)
        return self._record_response(response, delivery)

    def _add_passed_headers(self, passing: HeaderFilter, delivery: Delivery, headers: dict[str, str]) -> dict[str, str]:
        """Adds the headers of `pass_headers`. Returns the remark about those that are left out."""
        hop_by_hop = map(str.strip, delivery.headers.get("connection", "").split(","))
        passed = passing.select(delivery, [*headers, *NEVER_PASSED, *hop_by_hop])
        headers |= passed.texts
        if logs_connection_in(passed.texts):
            headers["Connection"] = "close"
        if self._options.passes_requests:
            others = delivery.headers.keys() - NEVER_PASSED - set(map(str.lower, [*headers, *passed.left_out]))
            unlisted = {name: "not in pass_headers" for name in sorted(others) if not name.startswith("esb-")}
            passed = replace(passed, left_out={**passed.left_out, **unlisted})
        return passed.remark

    async def _build_body(self, delivery: Delivery, headers: dict[str, str]) -> tuple[Body, int]:
        """Returns the body of the request and its size, and adds its type and its encoding to `headers`."""
        options = self._options
        if options.upload is not None:
            form, size, headers["Content-Type"] = await as_form(options.upload, delivery)
            return form, size
        size = delivery.size
        body = delivery.chunks() if size > MAX_INLINE_BYTES and not options.secrets else await delivery.body()
        if options.passes_requests:
            return body, size
        if size and not delivery.media_type and "content-type" not in self._configured_names:
            begin, body = await peek(body)
            if media := type_of_body(begin):
                headers["Content-Type"] = media
        if "content-encoding" in delivery.headers and "content-encoding" not in self._configured_names:
            begin, body = await peek(body)
            # A body that has come packed, as from Kafka, cannot be read without this header.
            if coding := coding_of(delivery.headers["content-encoding"], begin):
                headers["Content-Encoding"] = coding
        if options.secrets and isinstance(body, bytes):
            name = self._configured_names.get("content-type", "Content-Type")
            values = read_secrets(options.secrets, self._context, delivery.exchange.sent_secrets())
            write = partial(write_secrets, body, headers.get(name, ""), values)
            written, headers[name] = await self._context.thread(write) if size > MAX_INLINE_BYTES else write()
            return written, len(written)
        return body, size

    def _record_response(self, response: Response, delivery: Delivery) -> Response:
        """Records the response, and returns it without the secrets of its request."""
        exchange = delivery.exchange
        if self._session is not None:  # a response may repeat the id of its session
            cookies = {f"Cookie {number}": value for number, value in enumerate(self._session.cookie_values())}
            exchange.headers, exchange.logins = {**exchange.headers, **cookies}, (*exchange.logins, *cookies)
        if exchange.secrets is not None:
            response = unpack(response, self._max_reply_bytes) if self._options.passes_requests else response
            response = self._echoes.compare(response, without_echo(response, exchange.secrets))
        is_packed = self._options.passes_requests and "content-encoding" in response.headers
        exchange.response(response.status, b"" if is_packed else response.body)  # no mask works on packed bytes
        if response.is_unconfirmed and response.body and not self._has_warned:
            self._has_warned = True
            self._context.logger("http").warning(
                "%s: a response has no length and TLS did not end properly, so a cut response would count as whole. "
                "Write close_notify = true to refuse such responses, or false to accept them",
                self._context.name,
            )
        return response

    def _build_headers(self, delivery: Delivery, method: str) -> dict[str, str]:
        """Returns the headers of the request, without the login and without the headers of `pass_headers`."""
        headers: dict[str, str] = {}
        has_type = method not in BODILESS
        if self._options.passes_requests:
            has_type = "content-type" in delivery.headers or (delivery.size > 0 and bool(delivery.media_type))
            of_caller = headers_of_caller(delivery.headers)
            if delivery.exchange.secrets is not None:  # the response is searched for them
                of_caller.pop("accept-encoding", None)
            headers = {name: value for name, value in of_caller.items() if name not in self._configured_names}
        if delivery.media_type and has_type and "content-type" not in self._configured_names:
            headers["Content-Type"] = delivery.media_type
        for name in self._configured_names.values():
            headers[name] = delivery.values.get(f"headers.{name}", self._options.headers[name])
        for name, value in delivery.trace_headers.items():
            headers.setdefault(self._configured_names.get(name, name), value)
        if self._context.id_header:
            headers[self._context.id_header] = delivery.id
        add_bus_marks(headers, delivery)
        return headers

    async def _log_in(self, auth: Auth, headers: dict[str, str]) -> tuple[tuple[str, ...], float]:
        """Adds the authentication headers, which replace configured ones of the same name. Returns their names, and
        the duration in seconds."""
        loop = asyncio.get_running_loop()
        begun = loop.time()
        logins = await auth.headers()
        for name, value in logins.items():
            headers.pop(self._configured_names.get(name.lower(), ""), None)
            headers[name] = value
        return tuple(logins), loop.time() - begun

    async def check_connection(self) -> str:
        """Connects and logs in. Returns a description of the result. Raises DeliveryError."""
        url = split_call(self._options.http)[1]
        root = ROOT.match(url)
        if root is None or "{" in root[0]:
            return "the host comes from the message; nothing was tried"
        await self._client.check_connection(root[0], self._timeout_s)
        if self._auth is not None:
            await self._auth.headers()
        return f"{root[0]} takes connections"

    async def ping(self) -> tuple[bool, str]:
        """Sends a request without effect, with the login, to the part of the URL that no message changes. Returns
        whether it was accepted, and a description. Raises DeliveryError when any delivery would fail so."""
        own_method, url = split_call(self._options.http)
        root = ROOT.match(url)
        if root is None or "{" in root[0]:
            return False, await self.check_connection()
        sent = SentSecrets()
        context = self._context
        url = with_secrets(text=fixed_part(url), quote="url", context=context, sent=sent)
        method = "OPTIONS" if own_method in ("GET", "HEAD") else "HEAD"  # a server runs its GET for a HEAD
        headers = {
            name: with_secrets(text, quote="header", context=context, sent=sent)
            for name, text in self._options.headers.items()
            if not has_values(text)
        }
        if (auth := self._auth) is not None:
            await self._log_in(auth, headers)
        response = await self._send(method, url, headers, seconds=min(self._timeout_s, PING_TIMEOUT_S))
        outcome = classify_response(response, self._options.auth_status)
        lacks_login = self.has_secret_body or self._options.has_login_with_message
        is_expected = lacks_login if outcome == "auth" else response.status in _WITHOUT_VERDICT
        if outcome not in ("delivered", "permanent") and not is_expected:
            if outcome == "auth" and auth is not None:
                auth.invalidate_token()
            raise delivery_error(without_echo(response, sent), outcome, self._context.clock.now())
        summary = f"{root[0]} takes connections, and answered {response.status} to {method}"
        is_proof = outcome == "delivered" and method == "HEAD" and not lacks_login
        return is_proof, summary if is_proof else f"{summary}, which does not test the login"


async def _follow_redirects(redirects: Redirects, call: Call, response: Response, delivery: Delivery) -> Response:
    """Follows redirects, and names them in the record of the attempt, also when it fails."""
    steps: list[str] = []
    try:
        return await redirects.follow(call, response, steps)
    finally:
        delivery.exchange.headers = {**delivery.exchange.headers, "(redirects)": ", ".join(steps)}


def only_reads(options: HttpTarget) -> bool:
    """Whether the method of a target changes nothing."""
    return options.http.startswith(("GET", "HEAD"))
