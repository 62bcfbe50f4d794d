"""The admin key over TCP: checks it, slows down guessing, and gives browsers a session for reading the page."""

from __future__ import annotations

import hashlib
import hmac
import logging
import secrets
from typing import Final
from urllib.parse import parse_qs

from aiohttp import web
from aiohttp.typedefs import Handler

from esb.admin.access import PRINCIPAL, SOCKET_OWNER, Principal
from esb.admin.status_page import render_sign_in
from esb.clock import Clock
from esb.errors import Busy

log = logging.getLogger("esb.admin")

SESSION_S: Final = 12 * 3600
MAX_SESSIONS: Final = 1000
"""With one more session the oldest ends."""
REFUSAL_DELAY_S: Final = 0.5
MAX_WAIT_S: Final = 5.0
"""An address whose wrong keys have added up to a longer wait is refused at once."""
MAX_FORM_BYTES: Final = 16_000
FORM_PATHS: Final = frozenset({"/login", "/logout"})
_OPEN_PATHS: Final = FORM_PATHS | {"/style.css"}


class KeyCheck:
    """Compares keys. Each wrong key delays all later answers to its address, so that guessing in parallel is no
    faster."""

    def __init__(self, key: str, clock: Clock) -> None:
        self._digest = _digest(key)
        self._clock = clock
        self._answer_at: dict[str, float] = {}

    async def accepts(self, key: str, address: str) -> bool:
        """Whether the key is right. Raises Busy, without looking at the key, after too many wrong ones."""
        now = self._clock.now()
        self._answer_at = {name: at for name, at in self._answer_at.items() if at > now}
        wait = self._answer_at.get(address, now) - now
        if wait >= MAX_WAIT_S:
            raise Busy("too many wrong keys from this address; try again in a few seconds")
        is_right = hmac.compare_digest(_digest(key), self._digest)
        if not is_right:
            log.warning("admin login from %s refused: wrong key", address)
            wait += REFUSAL_DELAY_S
            self._answer_at[address] = now + wait
        if wait:
            await self._clock.sleep(wait)
        return is_right


class Sessions:
    """The sessions of browsers. They are in memory only: a restart ends them."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ends: dict[bytes, float] = {}

    def begin(self) -> str:
        """Returns the token of a new session."""
        if len(self._ends) >= MAX_SESSIONS:
            del self._ends[next(iter(self._ends))]
        token = secrets.token_urlsafe(32)
        self._ends[_digest(token)] = self._clock.now() + SESSION_S
        return token

    def is_valid(self, token: str) -> bool:
        return self._ends.get(_digest(token), 0.0) > self._clock.now()

    def end(self, token: str) -> None:
        self._ends.pop(_digest(token), None)


class SignIn:
    """Decides who gets a response. The key opens everything, a session only `GET /`."""

    def __init__(self, key: str, clock: Clock) -> None:
        self._keys = KeyCheck(key, clock)
        self._sessions = Sessions(clock)

    def add_to(self, app: web.Application) -> None:
        """Protects all routes of an application."""
        app.middlewares.append(self._guard)
        app.router.add_get("/login", self._serve_form)
        app.router.add_post("/login", self._sign_in)
        app.router.add_post("/logout", self._sign_out)

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        is_page = request.path == "/"
        if request.path in _OPEN_PATHS:
            return await handler(request)
        if is_page and self._sessions.is_valid(session_token(request)):
            request[PRINCIPAL] = Principal(role="viewer")
            return await handler(request)
        key = request.headers.get("Authorization")
        if key is not None and await self._keys.accepts(key.removeprefix("Bearer "), request.remote or "the socket"):
            request[PRINCIPAL] = SOCKET_OWNER
            return await handler(request)
        if is_page and "text/html" in request.headers.get("Accept", ""):
            return _form(401)
        raise web.HTTPUnauthorized

    async def _serve_form(self, request: web.Request) -> web.Response:
        return _form(200)

    async def _sign_in(self, request: web.Request) -> web.Response:
        _refuse_other_sites(request)
        form = await request.clone(client_max_size=MAX_FORM_BYTES).read()
        key = parse_qs(form.decode("utf-8", "replace")).get("key", [""])[0]
        try:
            if not await self._keys.accepts(key, request.remote or "the socket"):
                return _form(401, "This is not the admin key.")
        except Busy:
            return _form(429, "Too many wrong keys. Try again in a few seconds.")
        log.info("admin login from %s", request.remote)
        response = web.Response(status=303, headers={"Location": "/"})
        response.set_cookie(
            _cookie_name(request), self._sessions.begin(), httponly=True, samesite="Strict",
            secure=request.secure or request.headers.get("X-Forwarded-Proto") == "https",
        )  # fmt: skip
        return response

    async def _sign_out(self, request: web.Request) -> web.Response:
        _refuse_other_sites(request)
        self._sessions.end(session_token(request))
        response = web.Response(status=303, headers={"Location": "/login"})
        response.del_cookie(_cookie_name(request))
        return response


def session_token(request: web.Request) -> str:
    """The token that a browser has sent; "" without one."""
    return request.cookies.get(_cookie_name(request), "")


def _cookie_name(request: web.Request) -> str:
    """Browsers share cookies between the ports of a host, and each port may be another bus."""
    port = request.host.rpartition(":")[2]
    return f"esb_session_{port}" if port.isascii() and port.isdigit() else "esb_session"


def _refuse_other_sites(request: web.Request) -> None:
    if request.headers.get("Sec-Fetch-Site", "none") not in ("same-origin", "none"):
        raise web.HTTPUnauthorized


def _form(status: int, error: str = "") -> web.Response:
    return web.Response(status=status, text=render_sign_in(error), content_type="text/html")


def _digest(text: str) -> bytes:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).digest()
