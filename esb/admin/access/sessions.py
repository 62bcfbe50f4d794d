"""The sessions of browsers. They are in memory only: a restart ends them."""

import secrets
from typing import Final

from aiohttp import web
from msgspec import Struct

from esb.admin.access.logins import Login
from esb.admin.request_parsing import BadRequest, Forbidden
from esb.clock import Clock
from esb.config.credentials import hash_key

LINK_S: Final = 15 * 60
TOKEN_FIELD: Final = "once"

SESSION_S: Final = 12 * 3600
MAX_SESSIONS_PER_USER: Final = 100
"""The limit of sessions for one user. A further session ends the oldest one."""


class SignInLinks:
    """Links that sign a browser in once. Only the owner of the admin socket gets one, who has all rights anyway. Unused
    links are kept by the hash of their tokens. `page_url` is empty while no page is served on TCP."""

    def __init__(self, clock: Clock) -> None:
        self.page_url = ""
        self._clock = clock
        self._unused: dict[str, tuple[str, float]] = {}

    def issue(self, account: str) -> str:
        """A new link for an account of the operating system. Raises BadRequest when there is no page."""
        if not self.page_url:
            raise BadRequest('the page is switched off. Write admin = "local" under [bus], and restart esb')
        now = self._clock.now()
        token = secrets.token_hex(16)
        self._unused = {name: link for name, link in self._unused.items() if link[1] > now}
        self._unused[hash_key(token)] = (account, now + LINK_S)
        return f"{self.page_url}/login?{TOKEN_FIELD}={token}"

    def redeem(self, token: str) -> Login | None:
        """Uses a link up. None for one that is unknown, used or too old."""
        account, ends = self._unused.pop(hash_key(token), ("", 0.0))
        return Login("", "", account) if ends > self._clock.now() else None

    async def serve_link(self, request: web.Request) -> web.Response:
        return web.json_response({"link": self.issue(request.match_info["actor"]), "minutes": LINK_S // 60})


async def refuse_link(request: web.Request) -> web.Response:
    """Refuses a request for a sign-in link over TCP. With a link, a user could act under another name."""
    raise Forbidden("only the account that runs the bus gets a link. Sign in on the page with your key or password")


LINKS: Final = web.AppKey("sign_in_links", SignInLinks)


class BrowserSession(Struct, frozen=True):
    """One signed-in browser."""

    login: Login
    csrf_token: str
    ends: float


class Sessions:
    """The sessions by the hash of their tokens."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._sessions: dict[str, BrowserSession] = {}

    def begin(self, login: Login) -> str:
        """Returns the token of a new session."""
        now = self._clock.now()
        self._sessions = {name: item for name, item in self._sessions.items() if item.ends > now}
        own = [name for name, item in self._sessions.items() if item.login.user == login.user]
        if len(own) >= MAX_SESSIONS_PER_USER:
            del self._sessions[own[0]]
        token = secrets.token_urlsafe(32)
        self._sessions[hash_key(token)] = BrowserSession(
            login, secrets.token_urlsafe(32), min(now + SESSION_S, login.ends)
        )
        return token

    def find(self, token: str) -> BrowserSession | None:
        """The session of a token; None when it has ended."""
        session = self._sessions.get(hash_key(token))
        return session if session is not None and session.ends > self._clock.now() else None

    def end(self, token: str) -> None:
        self._sessions.pop(hash_key(token), None)


def cookie_name(request: web.Request, purpose: str = "session") -> str:
    """The name of a cookie, with the port: browsers share cookies between the ports of a host, and each port may be
    another bus."""
    port = request.host.rpartition(":")[2]
    return f"esb_{purpose}_{port}" if port.isascii() and port.isdigit() else f"esb_{purpose}"


def is_secure(request: web.Request) -> bool:
    """Whether the browser has used TLS, to us or to a proxy."""
    return request.secure or request.headers.get("X-Forwarded-Proto") == "https"
