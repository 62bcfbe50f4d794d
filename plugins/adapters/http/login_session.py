"""Sends requests within the session of a login call, and repeats a request whose session has ended."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol, runtime_checkable

from esb_plugins.adapters.http.body_secrets import EchoNotice, without_echo, write_secrets
from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import media_type_of, parse_body
from esb_plugins.adapters.http.rate_limits import check_no_pause
from esb_plugins.adapters.http.serving.body import MAX_INLINE_BYTES
from esb_plugins.steps.page_numbers import with_parameter
from msgspec import Struct
from msgspec.structs import replace

from esb import Context, MessageError, SentSecrets, Unavailable

LOGIN_TIMEOUT_S: Final = 15.0
_WITH_BODY: Final = ("POST", "PUT", "PATCH")

SendCall = Callable[[str, str, Mapping[str, str], bytes], Awaitable[tuple[int, Mapping[str, str], bytes, Any]]]
"""Takes method, URL, headers and body. Returns the status, the headers, the body and its tree."""


class Request(Struct, frozen=True):
    """A request that may be sent several times. `deadline` is a time of the event loop."""

    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | AsyncIterator[bytes]
    size: int | None
    deadline: float
    limit: int

    @property
    def seconds_left(self) -> float:
        return max(self.deadline - asyncio.get_running_loop().time(), 0.001)


class Attempt(Protocol):
    """The login session as one HTTP request uses it: supplies its query and body values, detects its end, and logs in
    again.
    """

    def beside_headers(self) -> tuple[Mapping[str, str], Mapping[str, str], Sequence[str]]:
        """Returns what the login adds to a request besides headers: query parameters and body fields.

        The third value has the secret values of the session.
        """
        ...

    def is_refused(self, status: int, headers: Mapping[str, str], read_body: Callable[[], Any], /) -> bool:
        """Returns whether a response says that the session has ended, and then forgets that session.

        It also stores the cookies of the response."""
        ...

    async def renew(self, headers: Mapping[str, str], /) -> Mapping[str, str]:
        """Returns the headers of the request with a new session. Raises Unauthorized or Unavailable."""
        ...

    def refusal(self, status: int, body: bytes, /) -> Exception:
        """Returns the error for a refused request."""
        ...


@runtime_checkable
class CallAuth(Protocol):
    """The interface of an `[auth.NAME]` that keeps a session: one with `login`, or the `session` of `oauth2` with
    `refused`.
    """

    @property
    def keeps_cookies(self) -> bool: ...

    def set_call_client(self, send: SendCall, /) -> None:
        """Sets the function that sends the login call."""
        ...

    def attempt(self, headers: Mapping[str, str], /) -> Attempt | None:
        """Returns the object that applies the session login to one request with these headers.

        It is None for a request without this login, such as one after a redirect to another host.
        """
        ...

    def hidden_values(self) -> Sequence[str]:
        """Returns the tokens and cookies of the last sessions, so that records can hide them."""
        ...


class LoginSession:
    """Keeps the session of one component alive. Its login call uses the component's certificates and proxy."""

    def __init__(self, client: Client, login: CallAuth, context: Context) -> None:
        self.login = login
        self._client = client
        self._thread = context.thread
        self._echoes = EchoNotice(context)
        self._codecs = {name: context.codec(name) for name in ("json", "xml")}
        self._login_timeout_s = min(LOGIN_TIMEOUT_S, context.timeout / 2)
        login.set_call_client(self._send_login_call)

    async def send(self, send: Callable[[Request], Awaitable[Response]], request: Request) -> Response:
        """Sends a request within the session, and returns its response.

        A refused request was not carried out, so it is sent once more with a new session. Raises Unauthorized when the
        refusal stays."""
        attempt = self.login.attempt(request.headers)
        if attempt is None:
            return await send(request)
        _, body_fields, _ = attempt.beside_headers()
        if body_fields and not isinstance(request.body, bytes):
            request = replace(request, body=b"".join([chunk async for chunk in request.body]))
        response = await self._send_with(attempt, send, request)
        is_refused = self._note_response(attempt, response)
        if not is_refused:
            return self._without_session(attempt, response)
        if isinstance(request.body, bytes):
            try:
                async with asyncio.timeout(request.seconds_left / 2):
                    headers = await attempt.renew(request.headers)
            except TimeoutError:
                raise Unavailable("the session has ended, and no time is left for a new one", code="D521") from None
            response = await self._send_with(attempt, send, replace(request, headers=headers))
            is_refused = self._note_response(attempt, response)
            if not is_refused:
                return self._without_session(attempt, response)
        raise attempt.refusal(response.status, response.body)

    async def _send_with(
        self, attempt: Attempt, send: Callable[[Request], Awaitable[Response]], request: Request
    ) -> Response:
        """Sends the request with `query` and `fields` of the login. Raises Rejected for a body without fields."""
        query, fields, _ = attempt.beside_headers()
        for name, value in query.items():
            request = replace(request, url=with_parameter(request.url, name, value))
        if fields and request.method in _WITH_BODY and isinstance(request.body, bytes):
            name = next((name for name in request.headers if name.lower() == "content-type"), "Content-Type")
            values = {path.removeprefix("body."): value for path, value in fields.items()}
            write = partial(write_secrets, request.body, request.headers.get(name, "application/json"), values)
            body, media_type = await self._thread(write) if len(request.body) > MAX_INLINE_BYTES else write()
            request = replace(request, body=body, headers={**request.headers, name: media_type})
        return await send(request)

    def _without_session(self, attempt: Attempt, response: Response) -> Response:
        """Returns the response with the secret values of the session hidden.

        A response may repeat the query or the body, as in the address of its next page."""
        query, fields, values = attempt.beside_headers()
        sent = SentSecrets()
        for value in values:
            if any(value in text for text in (*query.values(), *fields.values())):
                sent.add(value)
        return self._echoes.compare(response, without_echo(response, sent)) if sent else response

    def _note_response(self, attempt: Attempt, response: Response) -> bool:
        """Returns whether a response says that the login session has ended. The login also takes its cookies."""
        return attempt.is_refused(response.status, response.headers, partial(self._tree_of, response))

    async def _send_login_call(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes
    ) -> tuple[int, Mapping[str, str], bytes, Any]:
        """Sends the login call, and returns status, headers, body and tree of its response. Raises DeliveryError."""
        response = await self._client.send(method, url, headers, body, seconds=self._login_timeout_s)
        check_no_pause(response)
        if not response.is_complete and response.status < 400:
            raise Unavailable("the response broke off, or is longer than 1 MB")
        return response.status, response.headers, response.body, self._tree_of(response)

    def _tree_of(self, response: Response) -> Any:
        """Returns the tree of a body in JSON or XML, and the text of any other."""
        try:
            return parse_body(response, media_type_of(response), self._codecs)
        except MessageError:
            return parse_body(response, "", self._codecs)


def open_login_session(client: Client, auth: object, context: Context) -> LoginSession | None:
    """Returns the session for an `auth` that has one, or None for a login of another kind."""
    login = getattr(auth, "session", auth)
    return LoginSession(client, login, context) if isinstance(login, CallAuth) else None
