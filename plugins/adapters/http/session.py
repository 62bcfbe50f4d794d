"""Sends requests to servers that keep a state between them: in cookies, or in a connection that NTLM has logged in."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext
from functools import lru_cache, partial
from typing import Final, Protocol, runtime_checkable
from weakref import WeakSet

from esb_plugins.adapters.http.client import Client, keep_alive_of, parse_url, unpack
from esb_plugins.adapters.http.connection import ClientConnection, Response
from esb_plugins.adapters.http.login_session import LoginSession, Request, open_login_session
from msgspec.structs import replace
lazy from esb_plugins.adapters.http.cookies import Cookies
lazy from esb_plugins.adapters.http.ntlm import Handshake, offers

from esb import Context, Unauthorized, is_login_header

MAX_JARS: Final = 256


@runtime_checkable
class NtlmAuth(Protocol):
    """The interface of an `[auth.NAME]` with `ntlm`, which gives a user and a password instead of headers."""

    def credentials(self) -> tuple[str, str]:
        """Returns the user and the password. Raises Unauthorized."""
        ...


class Session:
    """Sends requests with the cookies that the server has set, and with NTLM or a login call. Each is optional.
    Without `takes_cookies` the cookies of responses are dropped: they may be the session of esb or of one caller.
    Each login in the headers `passed` has its own cookies."""

    def __init__(
        self,
        client: Client,
        cookies: Cookies | None,
        login: NtlmAuth | None,
        calls: LoginSession | None = None,
        *,
        context: Context,
        takes_cookies: bool = True,
        passed: Sequence[str] = (),
    ) -> None:
        self._passed_logins = {name.lower() for name in passed if takes_cookies and is_login_header(name)}
        self._jar_of_login = lru_cache(MAX_JARS)(lambda login: None if cookies is None else type(cookies)())
        self._takes_cookies = takes_cookies
        self._login_session = calls
        self._context = context
        self._last_status: int | None = None
        self._client = client
        self._cookies = cookies
        self._ntlm_login = login
        self._logged_in: WeakSet[ClientConnection] = WeakSet()
        self._scheme = "NTLM"

    def cookie_values(self) -> list[str]:
        """Returns the tokens and cookies of the session, so that records can hide them."""
        fetched = [] if self._login_session is None else self._login_session.login.hidden_values()
        return [*fetched, *([] if self._cookies is None else self._cookies.values())]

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
        """Sends a request like `Client.send`, within the session.

        A refused login ends the session: only the cookies of that response stay."""
        if self._ntlm_login is not None and not isinstance(body, bytes):
            body = b"".join([chunk async for chunk in body])
        deadline = asyncio.get_running_loop().time() + seconds
        request = Request(method=method, url=url, headers=headers, body=body, size=size, deadline=deadline, limit=limit)
        if self._login_session is not None:
            return await self._login_session.send(self._send, request)
        if self._logs_in_for_cookie(request):
            return await self._send_as_login(partial(self._send, request))
        return await self._send(request)

    def _logs_in_for_cookie(self, request: Request) -> bool:
        """Whether the request counts as a login: it has esb's own Basic password, and no session cookie can replace
        that.
        """
        if self._cookies is None or not self._takes_cookies or self._passed_logins:
            return False
        is_first = self._last_status is None and not self._cookies.values()
        has_password = request.headers.get("Authorization", "").startswith("Basic ")
        return has_password and (is_first or self._last_status == 401)

    async def _send_as_login(self, send: Callable[[], Awaitable[Response]]) -> Response:
        """Sends a request that carries a password, and lets the bus count it as a login.

        A 401 counts as a refused login, and is returned. Raises Unauthorized if the password must not be sent."""
        response = None
        try:
            async with self._context.logging_in():
                response = await send()
                if response.status == 401:
                    raise Unauthorized("the login was answered with 401")
        except Unauthorized:
            if response is None:
                raise
        assert response is not None
        return response

    async def _send(self, request: Request) -> Response:
        """Sends a request on a connection of the pool. NTLM logs that connection in first, and again after a 401."""
        connection = await self._acquire(request)

        async def log_in(login: NtlmAuth) -> Response:
            nonlocal connection
            for _ in range(2):
                if not connection.is_usable:
                    connection = await self._acquire(request)
                response, is_over = await self._log_in_by_ntlm(login, connection, request)
                if is_over:
                    break
            return self._note_final_response(response, request)

        try:
            if self._ntlm_login is None or connection in self._logged_in:
                response = await self._exchange(connection, request)
                if self._ntlm_login is None or response.status != 401:
                    return self._note_final_response(response, request)
            return await self._send_as_login(partial(log_in, self._ntlm_login))
        finally:
            self._client.release(parse_url(request.url)[0], connection)

    async def _acquire(self, request: Request) -> ClientConnection:
        return await self._client.acquire(parse_url(request.url)[0], request.seconds_left)

    def _jar_of(self, request: Request) -> Cookies | None:
        """Returns the cookies for a request. A caller whose login is passed on has a separate jar."""
        login = frozenset(item for item in request.headers.items() if item[0].lower() in self._passed_logins)
        return self._jar_of_login(login) if login else self._cookies

    def _note_final_response(self, response: Response, request: Request) -> Response:
        """Remembers the status of a request's last response, and returns that response. A 401 drops older cookies."""
        self._last_status = response.status
        jar = self._jar_of(request) if response.status == 401 else None
        if jar is not None and self._takes_cookies:
            jar.clear()
            jar.store(response, request.url)
        return response

    async def _exchange(self, connection: ClientConnection, request: Request, authorization: str = "") -> Response:
        """Sends one request with its cookies on this connection, and stores the cookies of the response.

        An `authorization` replaces that header of the request."""
        headers = request.headers
        jar = self._jar_of(request)
        if authorization:
            headers = {name: value for name, value in headers.items() if name.lower() != "authorization"}
            headers["Authorization"] = authorization
        if jar is not None:
            headers = jar.add_to(headers, request.url)
        length = len(request.body) if isinstance(request.body, bytes) else request.size
        origin, path = parse_url(request.url)
        head = self._client.build_head(request.method, origin, path, headers, length)
        response = await connection.exchange(
            head,
            request.body,
            seconds=request.seconds_left,
            limit=request.limit,
            bodyless=request.method == "HEAD",
            expects_challenge=bool(authorization),
        )
        if not self._takes_cookies:
            others = {name: value for name, value in response.headers.items() if name != "set-cookie"}
            response = replace(response, headers=others, cookies=())
        if jar is not None:
            jar.store(response, request.url)
        connection.keep_alive_s = keep_alive_of(response)
        return unpack(response, request.limit, request.method)

    async def _log_in_by_ntlm(
        self, login: NtlmAuth, connection: ClientConnection, request: Request
    ) -> tuple[Response, bool]:
        """Logs a connection in, and sends the request with that login.

        Returns the response, and False if the server wants the other scheme. The first message of the handshake has the
        whole request too: a server that needs no login carries it out."""
        scheme = self._scheme
        origin = parse_url(request.url)[0]
        certificate = connection.server_certificate() if origin.scheme == "https" else None
        handshake = Handshake(*login.credentials(), origin.host, certificate)
        self._logged_in.discard(connection)
        response = await self._exchange(connection, request, f"{scheme} {handshake.begin()}")
        offered = offers(response) if response.status == 401 else {}
        if offered and scheme not in offered:
            self._scheme = next(iter(offered))
            return response, False
        if offered.get(scheme):
            if not connection.is_usable:
                reason = f"{origin.authority} closed the connection within the login; NTLM needs keep-alive"
                raise Unauthorized(reason, evidence=response.body[:4096])
            response = await self._exchange(connection, request, f"{scheme} {handshake.answer(offered[scheme])}")
            if response.status != 401:
                self._logged_in.add(connection)
        return response, True


async def open_session(
    client: Client, cookies: bool | str, context: Context, *, takes_cookies: bool = True, passed: Sequence[str] = ()
) -> Session | None:
    """Returns the session of a component, or None if it has neither cookies, NTLM nor a login call.

    `cookies` is the option: all components that give it the same name share one jar."""
    login = context.auth if isinstance(context.auth, NtlmAuth) else None
    calls = open_login_session(client, context.auth, context)
    if not cookies or (calls is not None and calls.login.keeps_cookies):
        if login is None and calls is None:
            return None
        return Session(client, cookies=None, login=login, calls=calls, context=context, takes_cookies=takes_cookies)
    jar = Cookies() if cookies is True else await context.shared(("cookies", cookies), lambda: nullcontext(Cookies()))
    return Session(client, jar, login, calls, context=context, takes_cookies=takes_cookies, passed=passed)
