"""The login `login`: a request whose response gives a token, cookies or a CSRF value for the following requests."""

import asyncio
import html
import logging
import math
import re
from base64 import b64encode
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, tzinfo
from email.utils import parsedate_to_datetime
from functools import partial
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Struct

from esb.auth.oauth2 import renewal_time
from esb.auth.provider_outage import ProviderOutage, RequestFailed
from esb.auth.secret_texts import Resolve, SecretTexts, without_secrets
from esb.clock import Clock
from esb.config.policies.logins import RESPONSE_VARIABLES
from esb.config.sections.option_values import leaves
from esb.config.specs.access import AuthSpec
from esb.errors import DeliveryError, ExpressionError, MissingField, Unauthorized, Unavailable
from esb.expressions import Environment, ExpressionProgram
from esb.expressions.secret_references import REFERENCE
from esb.message.message import CaselessHeaders
from esb.plugin.context import LoginGuard
from esb.plugin.option_types import Duration
from esb.redaction import MIN_SECRET_CHARS, one_line

log = logging.getLogger("esb.auth")

MAX_COOKIES: Final = 50
MAX_EVIDENCE_BYTES: Final = 4096
_OUTAGE_STATUSES: Final = (408, 429, 502, 503, 504)
"""The statuses of gateways, which know no session. 500 is missing, because SOAP sends each fault with it."""
_FIRST_EPOCH_S: Final = 1e9
"""A lifetime above this is a time in seconds since 1970, and a thousand times as much one in milliseconds."""
_BETWEEN_COOKIES: Final = re.compile(r", (?=[^;,=\s]+=)")
"""The comma with which repeated headers are joined. The one in the date of `Expires` has no name after it."""

SendCall = Callable[[str, str, Mapping[str, str], bytes], Awaitable[tuple[int, Mapping[str, str], bytes, Any]]]
"""Sends method, URL, headers and body. Returns the status, the headers in lower case, the body and its tree. Raises
DeliveryError."""


class Ticket(Struct, eq=False):
    """The result of one login call. `fetched` are the values of the response that `headers`, `query` and
    `fields` contain. The server may replace `cookies` in any later response."""

    headers: Mapping[str, str]
    cookies: dict[str, str]
    fetched: frozenset[str]
    renew_at: float
    query: Mapping[str, str] = {}
    fields: Mapping[str, str] = {}

    def all_headers(self) -> dict[str, str]:
        """Returns the headers for a request with this ticket, including its cookies.

        A header Cookie in the key `send` replaces the cookies.
        """
        if not self.cookies or "cookie" in map(str.lower, self.headers):
            return dict(self.headers)
        return {**self.headers, "Cookie": "; ".join(map("=".join, self.cookies.items()))}

    def hidden_values(self) -> list[str]:
        """Returns the ticket's secret values that are long enough to be searched for and hidden in errors."""
        return [value for value in (*self.fetched, *self.cookies.values()) if len(value) >= MIN_SECRET_CHARS]


class LoginResponses:
    """Decides whether a response refuses a login, and gives the login's expressions their variables.

    It belongs to one `[auth.NAME]` with `login` or `oauth2`.
    """

    def __init__(self, spec: AuthSpec, clock: Clock, zone: tzinfo) -> None:
        self.spec = spec
        self.environment = Environment(zone=zone, variables=RESPONSE_VARIABLES)
        self._clock = clock
        self._has_warned = False

    def is_refusal(self, status: int, headers: Mapping[str, str], read_body: Callable[[], Any]) -> bool:
        """Whether a response says that the login has ended. `refused` is false when the response lacks its fields."""
        text = self.spec.call.refused or self.spec.token_request.refused
        if status == 401 or text is None:
            return status == 401
        try:
            refused = self.environment.compile(text)
            if status in _OUTAGE_STATUSES and not refused.reads("status"):
                return False
            scope = self.scope(status, headers, read_body() if "body" in text else None)
            return refused.truth(scope) is True and not _lacks_field(refused, scope)
        except MissingField:
            return False
        except ExpressionError as error:
            if status >= 300:  # a success often has another shape than a refusal
                self.warn(f"`refused` cannot be decided for a response with {status}: {error.code}")
            return False

    def scope(self, status: int, headers: Mapping[str, str], tree: Any) -> dict[str, Any]:
        """Returns the variables that an expression can read from a response: status, header, cookie and body."""
        cookies = _with_cookies({}, headers, self._clock.now())
        return {"status": status, "header": CaselessHeaders(headers), "cookie": cookies, "body": tree}

    def warn(self, text: str) -> None:
        """Logs a warning about this login. Only the first warning is logged."""
        if not self._has_warned:
            self._has_warned = True
            log.warning("[auth.%s]: %s", self.spec.name, text)


def _lacks_field(refused: ExpressionProgram, scope: Mapping[str, Any]) -> bool:
    """Whether `refused` is true only because a compared field is absent, as `body.code != 0` can be.

    Such a response is no refusal: a request that has succeeded would be sent again.
    """
    try:
        refused.as_condition(is_strict=True).truth(scope)
    except MissingField as error:
        return hasattr(error, "field")  # the error for an empty field has none
    return False


class Tickets:
    """Gets and caches the session ticket of one `[auth.NAME]` with `login`.

    The ticket is kept until shortly before its end, or until a peer refuses it. Concurrent callers share one login call
    and its failure, so that a wrong password is not tried once for each of them.
    """

    def __init__(self, spec: AuthSpec, resolve: Resolve, clock: Clock, zone: tzinfo) -> None:
        self.spec = spec
        self.current: Ticket | None = None
        self._resolve = resolve
        self._clock = clock
        self.responses = LoginResponses(spec, clock, zone)
        self._environment = self.responses.environment
        self._running: asyncio.Task[Ticket] | None = None
        self._outage = ProviderOutage(clock)

    async def get(self, send: SendCall, base: Mapping[str, str], guard: LoginGuard) -> Ticket:
        """Returns a valid ticket, and sends the login call if there is none. Raises Unauthorized or Unavailable.

        `base` has the headers of the login that the key `auth` names.
        """
        if self.current is not None and self._clock.now() < self.current.renew_at:
            return self.current
        if self._running is None:
            # A task of its own: the other callers go on waiting when the first one has given up.
            self._running = asyncio.create_task(self._log_in(send, base, guard))
            self._running.add_done_callback(self._end_login)
        return await asyncio.shield(self._running)

    def invalidate(self, ticket: Ticket | None) -> None:
        """Forgets this ticket if it is the current one. So a late refusal of an earlier ticket changes nothing."""
        if ticket is self.current:
            self.current = None

    def store_cookies(self, ticket: Ticket, headers: Mapping[str, str]) -> None:
        if self.spec.call.cookies and "set-cookie" in headers:
            ticket.cookies = _with_cookies(ticket.cookies, headers, self._clock.now())

    def _end_login(self, login: asyncio.Task[Ticket]) -> None:
        self._running = None
        if not login.cancelled():
            login.exception()

    async def _log_in(self, send: SendCall, base: Mapping[str, str], guard: LoginGuard) -> Ticket:
        with self._outage.remembered():
            async with guard():
                return await self._fetch_ticket(send, base)

    async def _fetch_ticket(self, send: SendCall, base: Mapping[str, str]) -> Ticket:
        texts = SecretTexts(self._resolve)
        requested_at = self._clock.now()
        method, url, headers, body = _build_request(self.spec, texts, base)
        hidden = {*texts.values, *(value.split(" ", 1)[-1] for value in base.values())}
        name = f"the login call of [auth.{self.spec.name}]"
        try:
            status, answered, raw, tree = await send(method, url, headers, body)
        except DeliveryError as error:  # never MaybeSent: nothing was sent to the target
            reason = without_secrets(str(error).encode(), hidden).decode()
            raise RequestFailed(f"{name}: {reason}", code="D521", cause=error) from None
        scope = self.responses.scope(status, answered, tree)
        if status >= 400:
            evidence = without_secrets(raw, hidden)[:MAX_EVIDENCE_BYTES]
            if status in (407, 408, 425, 429) or status >= 500:
                raise Unavailable(f"{name} was answered with {status}", evidence=evidence, code="D521")
            raise Unauthorized(f"{name} was answered with {status}", evidence=evidence, code="D520")
        try:
            self.current = self._read_ticket(scope, texts, requested_at)
        except ValueError as error:
            # The response is no evidence: it may hold a token under another name than the configured one.
            reason = f"{name} was answered with {status}, but {error}. {_outline(scope)}"
            raise Unauthorized(without_secrets(reason.encode(), hidden).decode(), code="D520") from None
        return self.current

    def _read_ticket(self, scope: Mapping[str, Any], texts: SecretTexts, requested_at: float) -> Ticket:
        """Builds the ticket from the response to the login call.

        Raises ValueError if the response shows no successful login. The error's text has no value of the response.
        """
        call = self.spec.call
        if call.ok is not None:
            self._check_ok(call.ok, scope)
        headers, query, fields = (
            {name: self._fill(name, text, scope, texts) for name, text in templates.items()}
            for templates in (call.send, call.query, call.fields)
        )
        sent = [*headers.values(), *query.values(), *fields.values()]
        cookies = dict(scope["cookie"]) if call.cookies else {}
        if not sent and not cookies:
            raise ValueError("it sets no cookie, and the login has no `send`")
        values = (str(value) for _, value in leaves([scope["body"], dict(scope["header"]), scope["cookie"]]))
        fetched = frozenset(value for value in values if any(value in text for text in sent))
        return Ticket(headers, cookies, fetched | texts.values, self._renew_at(scope, requested_at), query, fields)

    def _check_ok(self, text: str, scope: Mapping[str, Any]) -> None:
        """Raises ValueError unless the expression `ok` is true for the response to the login call.

        For a redirect, `ok` must read the status, a header or a cookie, because the body of a redirect shows no
        success.
        """
        try:
            ok = self._environment.compile(text)
            if scope["status"] >= 300 and not any(map(ok.reads, ("status", "header", "cookie"))):
                raise ValueError("`ok` does not read the status")
            if ok.truth(scope) is not True:
                raise ValueError("`ok` is false")
        except ExpressionError:
            raise ValueError("`ok` cannot be decided") from None

    def _fill(self, name: str, template: str, scope: Mapping[str, Any], texts: SecretTexts) -> str:
        """Fills the template of a header, parameter or field with secrets and with values of the login response.

        Secrets are put into the template's own text only, so a response cannot name one. Raises ValueError for a value
        that is missing, empty or not printable.
        """
        escaped = REFERENCE.sub(lambda found: "{" + found[0] + "}" if found[1] else found[0], template)
        parts = []
        for segment in self._environment.compile_template(escaped).segments:
            if isinstance(segment, str):
                parts.append(texts.text(segment))
                continue
            try:
                parts.append(segment.text_value(scope, None))
            except ExpressionError:
                raise ValueError(f"it has no value for {{{segment.text}}}") from None
            if not parts[-1].strip():
                raise ValueError(f"its value for {{{segment.text}}} is empty")
        value = "".join(parts).strip()
        if not value.isprintable():
            raise ValueError(f"the value for {name} has a line break or another control character")
        return value

    def _renew_at(self, scope: Mapping[str, Any], requested_at: float) -> float:
        """Returns the time at which a ticket must be renewed, or infinity if its lifetime is unknown."""
        if (text := self.spec.call.lifetime) is None:
            return math.inf
        with suppress(ExpressionError, ValueError, OverflowError):
            seconds = _seconds_of(self._environment.compile_template(text).fill(scope), requested_at)
            if seconds > 0:
                return renewal_time(requested_at, seconds)
        self.responses.warn(
            f"the response has no lifetime for {text}, or one that has ended. esb logs in again at a refusal"
        )
        return math.inf


def _build_request(
    spec: AuthSpec, texts: SecretTexts, base: Mapping[str, str]
) -> tuple[str, str, dict[str, str], bytes]:
    """Returns the method, URL, headers and body of the login call, with each secret escaped for its place.

    Raises Unauthorized if a secret cannot be read.
    """
    call = spec.call
    method, url = spec.value.strip().split(maxsplit=1)
    given = texts.fields(call.headers)
    defaults = {"Accept": "application/json, */*;q=0.8", **base}
    body = b""
    if spec.user is not None:
        login = b64encode(f"{texts.text(spec.user)}:{texts.text(spec.password or '')}".encode()).decode()
        texts.values.add(login)
        defaults["Authorization"] = f"Basic {login}"
    if call.json is not None:
        defaults["Content-Type"] = "application/json"
        body = msgspec.json.encode(texts.tree(call.json))
    elif call.form is not None:
        defaults["Content-Type"] = "application/x-www-form-urlencoded"
        body = urlencode(texts.fields(call.form)).encode()
    elif call.body is not None:
        media = next(value for name, value in given.items() if name.lower() == "content-type")
        body = texts.text(call.body, _escape_for(media.lower())).encode()
    return method, texts.text(url, partial(quote, safe="")), merge_headers(defaults, given), body


def merge_headers(first: Mapping[str, str], second: Mapping[str, str]) -> dict[str, str]:
    """Merges two sets of headers. A header of `second` replaces one of `first`, whatever the case of their names."""
    names = {name.lower() for name in second}
    return {name: value for name, value in first.items() if name.lower() not in names} | dict(second)


def _escape_for(media: str) -> Callable[[str], str]:
    if "json" in media:
        return lambda text: msgspec.json.encode(text).decode()[1:-1]
    if "urlencoded" in media:
        return partial(quote, safe="")
    return html.escape if "xml" in media else str


def _seconds_of(value: Any, now: float) -> float:
    """The rest of a lifetime that is given as seconds, as a duration, or as the time of its end. Raises ValueError."""
    if not isinstance(value, datetime):
        with suppress(ValueError):
            return Duration.parse(str(value))
        with suppress(ValueError):
            number = float(str(value))
            return number if number < _FIRST_EPOCH_S else number / (1 if number < _FIRST_EPOCH_S * 1000 else 1000) - now
        value = datetime.fromisoformat(str(value))
    return float(value.replace(tzinfo=value.tzinfo or UTC).timestamp() - now)


def _with_cookies(cookies: Mapping[str, str], headers: Mapping[str, str], now: float) -> dict[str, str]:
    """The cookies with those that a response sets, and without those that it deletes."""
    result = dict(cookies)
    for line in _BETWEEN_COOKIES.split(headers.get("set-cookie", "")):
        pair, *attributes = line.split(";")
        name, has_value, value = (part.strip() for part in pair.partition("="))
        if _has_expired(attributes, now):
            result.pop(name, None)
        elif name and has_value and pair.isprintable() and (name in result or len(result) < MAX_COOKIES):
            result[name] = value
    return result


def _has_expired(attributes: list[str], now: float) -> bool:
    fields = {name.strip().lower(): value for name, _, value in (text.partition("=") for text in attributes)}
    with suppress(KeyError, ValueError):
        return int(fields["max-age"]) <= 0
    with suppress(KeyError, ValueError, OverflowError):
        return parsedate_to_datetime(fields["expires"]).replace(tzinfo=UTC).timestamp() <= now
    return False


def _outline(scope: Mapping[str, Any]) -> str:
    """Describes a response without its values."""
    if 300 <= scope["status"] < 400:
        place = re.split(r"[?;#]", scope["header"].get("location", "nowhere"))[0]
        return f"The response points to {one_line(place, 200)}, and a login call follows no redirect"
    paths = dict.fromkeys(".".join(map(str, path)) for path, _ in leaves(scope["body"], ("body",)) if path[1:])
    if paths:
        return f"The response has {one_line(', '.join(paths), 300)}"
    return f"The Content-Type of the response is {one_line(scope['header'].get('content-type', 'missing'))}"
