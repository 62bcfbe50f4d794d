"""Requests with a login of the kind `login`: sends its login call, and repeats a request whose session has ended."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol, runtime_checkable

from esb_plugins.adapters.http.client import Client
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.outcome import media_type_of, parse_body

from esb import Context, MessageError, Unavailable

LOGIN_TIMEOUT_S: Final = 15.0

SendCall = Callable[[str, str, Mapping[str, str], bytes], Awaitable[tuple[int, Mapping[str, str], bytes, Any]]]
"""Takes method, URL, headers and body. Returns the status, the headers, the body and its tree."""


class Attempt(Protocol):
    """The login of one request."""

    def is_refused(self, status: int, headers: Mapping[str, str], read_body: Callable[[], Any], /) -> bool:
        """Takes the cookies of the response. Whether it says that the session has ended, which is then forgotten."""
        ...

    async def renew(self, headers: Mapping[str, str], /) -> Mapping[str, str]:
        """The headers of the request with a new session. Raises Unauthorized or Unavailable."""
        ...

    def refusal(self, status: int, body: bytes, /) -> Exception:
        """The error for a refused request."""
        ...


@runtime_checkable
class CallAuth(Protocol):
    """A login of `[auth.NAME]` with `login`."""

    @property
    def keeps_cookies(self) -> bool: ...

    def set_call_client(self, send: SendCall, /) -> None: ...

    def attempt(self, headers: Mapping[str, str], /) -> Attempt | None:
        """None for a request without this login, such as one after a redirect to another host."""
        ...

    def hidden_values(self) -> Sequence[str]:
        """The tokens and cookies of the last sessions."""
        ...


class LoginSession:
    """Keeps the session of one component alive. Its login call uses the component's certificates and proxy."""

    def __init__(self, client: Client, login: CallAuth, context: Context) -> None:
        self.login = login
        self._client = client
        self._codecs = {name: context.codec(name) for name in ("json", "xml")}
        self._login_timeout_s = min(LOGIN_TIMEOUT_S, context.timeout / 2)
        login.set_call_client(self._send_login_call)

    async def send(
        self,
        send: Callable[[Mapping[str, str]], Awaitable[Response]],
        headers: Mapping[str, str],
        deadline: float,
        *,
        can_repeat: bool,
    ) -> Response:
        """Sends a request with these headers. A refused request was not carried out, so it is sent once more with a new
        session. Raises Unauthorized when the refusal stays."""
        attempt = self.login.attempt(headers)
        response = await send(headers)
        if attempt is None or not self._is_refused(attempt, response):
            return response
        if can_repeat:
            try:
                async with asyncio.timeout((deadline - asyncio.get_running_loop().time()) / 2):
                    headers = await attempt.renew(headers)
            except TimeoutError:
                raise Unavailable("the session has ended, and no time is left for a new one", code="D521") from None
            response = await send(headers)
            if not self._is_refused(attempt, response):
                return response
        raise attempt.refusal(response.status, response.body)

    def _is_refused(self, attempt: Attempt, response: Response) -> bool:
        return attempt.is_refused(response.status, response.headers, partial(self._tree_of, response))

    async def _send_login_call(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes
    ) -> tuple[int, Mapping[str, str], bytes, Any]:
        response = await self._client.send(method, url, headers, body, seconds=self._login_timeout_s)
        if not response.is_complete and response.status < 400:
            raise Unavailable("the response broke off, or is longer than 1 MB")
        return response.status, response.headers, response.body, self._tree_of(response)

    def _tree_of(self, response: Response) -> Any:
        """The tree of JSON or XML, else the text."""
        try:
            return parse_body(response, media_type_of(response), self._codecs)
        except MessageError:
            return parse_body(response, "", self._codecs)


def open_login_session(client: Client, auth: object, context: Context) -> LoginSession | None:
    """None for a login of another kind."""
    return LoginSession(client, auth, context) if isinstance(auth, CallAuth) else None
