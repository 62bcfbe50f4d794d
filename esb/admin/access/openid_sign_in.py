"""The two requests by which a browser signs in at a provider of OpenID Connect."""

import hmac
import re
import secrets
from typing import Final

from aiohttp import web
from msgspec import Struct

from esb.admin.access.logins import FORM_PATH, Login, LoginCheck, ProviderDown
from esb.admin.access.providers import ProviderAnswer, ProviderQuestion
from esb.admin.access.sessions import cookie_name, is_secure
from esb.clock import Clock
from esb.config.credentials import hash_key
from esb.errors import Unauthorized
from esb.network.callers.openid import SignInAttempt

ATTEMPT_S: Final = 600
MAX_ATTEMPTS: Final = 5000
"""Sign-ins that have begun and not ended. A further one ends the oldest."""
MAX_PAGE_CHARS: Final = 2000
_TOKEN: Final = re.compile(r"[\w-]{43}", re.ASCII)


class _Begun(Struct, frozen=True):
    """A sign-in that waits for the browser to return from the provider."""

    provider: str
    attempt: SignInAttempt
    browser_hash: str
    page: str
    ends: float


class OpenIdSignIn:
    """Signs a browser in at an OpenID Connect provider.

    An attempt belongs to the browser that began it, by a cookie. All tabs share that cookie, and each has its own
    attempt.
    """

    def __init__(self, logins: LoginCheck, clock: Clock) -> None:
        self._logins = logins
        self._clock = clock
        self._begun: dict[str, _Begun] = {}

    def list_providers(self) -> list[str]:
        return [name for name, item in self._logins.accounts().providers.items() if item.kind == "oidc"]

    async def begin(self, request: web.Request, provider: str, page: str) -> web.Response:
        """Sends the browser to the provider. Raises ProviderDown and Unauthorized."""
        if provider not in self.list_providers():
            raise Unauthorized("there is no such provider")
        origin = self._logins.accounts().page_url or f"{'https' if is_secure(request) else 'http'}://{request.host}"
        state, nonce, verifier, browser = (secrets.token_urlsafe(32) for _ in range(4))
        attempt = SignInAttempt(state, nonce, verifier, origin + FORM_PATH)
        name = cookie_name(request, "login")
        address = (await self._ask(ProviderQuestion(provider, attempt=attempt))).text
        browser = request.cookies[name] if _TOKEN.fullmatch(request.cookies.get(name, "")) else browser
        if len(self._begun) >= MAX_ATTEMPTS:
            del self._begun[next(iter(self._begun))]
        page = page if len(page) <= MAX_PAGE_CHARS else "/"
        self._begun[state] = _Begun(provider, attempt, hash_key(browser), page, self._clock.now() + ATTEMPT_S)
        response = web.Response(status=303, headers={"Location": address})
        response.set_cookie(name, browser, max_age=ATTEMPT_S, httponly=True, samesite="Lax", secure=is_secure(request))
        return response

    async def finish(self, request: web.Request, address: str) -> tuple[Login, str]:
        """The login of a browser that returns, and the page that it wanted. Raises ProviderDown, NoGroup and
        Unauthorized."""
        query = request.query
        browser = hash_key(request.cookies.get(cookie_name(request, "login"), ""))
        begun = self._begun.pop(query["state"], None)
        if begun is None or begun.ends <= self._clock.now() or not hmac.compare_digest(begun.browser_hash, browser):
            raise Unauthorized("this sign-in is used or too old, or began in another browser or at another address")
        if "error" in query or not query.get("code"):
            error = re.sub(r"[^a-z_]", "", query.get("error", ""))[:40]
            if error in ("server_error", "temporarily_unavailable"):
                raise ProviderDown(begun.provider)
            raise Unauthorized(f"the provider {begun.provider} has refused the sign-in ({error or 'no code'})")
        question = ProviderQuestion(
            begun.provider, attempt=begun.attempt, code=query["code"], issuer=query.get("iss", "")
        )
        return self._logins.admit(begun.provider, await self._ask(question), address), begun.page

    async def _ask(self, question: ProviderQuestion) -> ProviderAnswer:
        answer = await self._logins.ask(question)
        if answer.state == "unavailable":
            raise ProviderDown(question.provider)
        if answer.state != "accepted":
            raise Unauthorized(answer.text)
        return answer
