"""Signing in at `[bus] admin`: finds the caller of each request by its key or its session, and refuses forged
requests."""

import hmac
import logging
import re
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final
from urllib.parse import parse_qs

from aiohttp import web
from aiohttp.typedefs import Handler
from msgspec import Struct

from esb.admin.access.logins import Login, LoginCheck, NoGroup, ProviderDown
from esb.admin.access.openid_sign_in import OpenIdSignIn
from esb.admin.access.refusal_audit import CLAIMED_USER, PAGE_REFUSAL
from esb.admin.access.rights import CSRF_FIELD, FIND_PRINCIPAL, Principal, is_from_other_site, with_grants
from esb.admin.access.sessions import LINKS, TOKEN_FIELD, Sessions, cookie_name, is_secure
from esb.admin.access.sign_in_journal import SignInJournal
from esb.admin.request_parsing import Forbidden
from esb.clock import Clock
from esb.config.credentials import hash_key
from esb.errors import Busy, EsbError, Unauthorized
from esb.plugin.callers import Credentials

log = logging.getLogger("esb.admin")

MAX_FORM_BYTES: Final = 16_000
FORM_PATHS: Final = frozenset({"/login", "/logout"})
CSRF_HEADER: Final = "X-CSRF-Token"
_OPEN_PATH: Final = re.compile(r"/login|/style\.css|/static/.+")
_PAGE_ADDRESS: Final = re.compile(r"/(ui/[!-~]*|\?[!-~]*)?")
"""A page of this site, with its query."""


class SignInForm(Struct, frozen=True):
    """The values that the sign-in form shows. `page` is opened after the sign-in."""

    error: str
    page: str
    name: str
    providers: Sequence[str]


RENDER_FORM: Final[web.AppKey[Callable[[SignInForm], str]]] = web.AppKey("render_form")
"""Makes the HTML of the form. The hook `esb_serve` sets it."""
KEEP_FORM: Final[web.AppKey[Callable[[web.Request], Awaitable[str]]]] = web.AppKey("keep_form")
"""Keeps a form that has come without a session, and returns the address of its page or "". `esb_serve` sets it."""
LOGIN_MARK: Final[web.RequestKey[str]] = web.RequestKey("login_mark")
"""A hash of the browser's login, which outlasts its session. Another site cannot put it into a form."""
STALE_FORM: Final[web.RequestKey[bool]] = web.RequestKey("stale_form")
"""Set for a form of this site that lacks the token of the present session."""


class SignIn:
    """Authenticates each request. `may_unmask` is false where hidden values are never shown. Without a bus there
    is no `journal`."""

    def __init__(
        self, logins: LoginCheck, clock: Clock, journal: SignInJournal | None = None, *, may_unmask: bool
    ) -> None:
        self._journal = journal
        self._logins = logins
        self._clock = clock
        self._sessions = Sessions(clock)
        self._openid = OpenIdSignIn(logins, clock)
        self._may_unmask = may_unmask

    def add_to(self, app: web.Application) -> None:
        """Protects all routes of an application."""
        app.middlewares.append(self._guard)
        app.router.add_get("/login", self._serve_form)
        app.router.add_post("/login", self._sign_in)
        app.router.add_post("/logout", self._sign_out)

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Finds the caller of a request by its session or its key.

        Without a caller it shows the form, or answers 401.
        """
        if _OPEN_PATH.fullmatch(request.path):
            return await handler(request)
        token = session_token(request)
        key = request.headers.get("Authorization")
        principal = self._find_in_session(token)
        needs_login = principal is None and key is not None
        login = await self._check_header(request) if needs_login else None
        if principal is not None:
            request[FIND_PRINCIPAL] = lambda: self._find_in_session(token)
            request[LOGIN_MARK] = self._mark_login(token)
            await _refuse_forgery(request, principal)
        elif login:
            request[FIND_PRINCIPAL] = lambda: self._find_principal(login)
        elif request.path == "/logout":
            return _redirect("/login")
        elif _PAGE_ADDRESS.fullmatch(request.raw_path) and wants_page(request):
            return await self._ask_to_sign_in(request)
        else:
            raise web.HTTPUnauthorized
        return await handler(request)

    async def _ask_to_sign_in(self, request: web.Request) -> web.Response:
        """Shows the form, which leads back to the page that was asked for, or from which a form was posted."""
        if request.method == "GET":
            return self._form(request, 401, page=request.raw_path)
        may_keep = KEEP_FORM in request.app and not is_from_other_site(request)
        page = await request.app[KEEP_FORM](request) if may_keep else ""
        advice = "What you typed is kept: sign in to go on." if page else "Sign in and try again."
        return self._form(request, 401, f"Your session has ended, and nothing was changed. {advice}", page or "/")

    def _mark_login(self, token: str) -> str:
        session = self._sessions.find(token)
        if session is None:
            return ""
        login = session.login
        return hash_key(f"form {login.user} {login.account} {login.credential_hash}")[-24:]

    async def _check_header(self, request: web.Request) -> Login | None:
        """Authenticates the `Authorization` header. A provider's token or password is journaled as a sign-in, but a key
        is not.
        """
        try:
            login = await self._logins.authenticate(_read_credentials(request))
        except NoGroup as error:
            request[CLAIMED_USER] = error.user
            raise
        if login is not None and login.provider and self._journal is not None:
            await self._journal.record(login, "API", _address(request))
        return login

    def _find_in_session(self, token: str) -> Principal | None:
        session = self._sessions.find(token)
        principal = None if session is None else self._find_principal(session.login, session.csrf_token)
        if principal is None:
            self._sessions.end(token)
        return principal

    def _find_principal(self, login: Login, csrf_token: str = "") -> Principal | None:
        """The rights that a login has now; None when its user is gone or has another key or password."""
        caller = partial(Principal, name=login.user, csrf_token=csrf_token, may_unmask=self._may_unmask, is_remote=True)
        if not login.user:
            return caller(role="admin", sees_payloads=True, account=login.account)
        accounts = self._logins.accounts()
        if login.provider:
            provider = accounts.providers.get(login.provider)
            if provider is None or provider.settings_hash != login.credential_hash or login.ends <= self._clock.now():
                return None
            groups = accounts.find_groups(login.provider, login.groups)
            return with_grants(caller(role="editor"), groups) if groups else None
        user = accounts.users.get(login.user)
        if user is None or login.credential_hash not in (user.key_hash, user.password_hash):
            return None
        return with_grants(caller(role="editor"), [user])

    async def _serve_form(self, request: web.Request) -> web.Response:
        """Shows the form, or signs in by a link or at a provider."""
        if request.method == "GET" and {"with", "state"} & request.query.keys():
            return await self._visit_provider(request)
        if TOKEN_FIELD not in request.query or request.method != "GET" or LINKS not in request.app:
            return self._form(request, 200)
        if login := request.app[LINKS].redeem(request.query[TOKEN_FIELD]):
            return await self._begin_session(request, login, "/")
        if self._find_in_session(session_token(request)) is not None:
            return _redirect("/")
        log.warning("admin login from %s refused: the link is used, too old or wrong", _address(request))
        return self._form(
            request, 401, "This link was used already, or is too old. The command esb page prints a new one."
        )

    async def _visit_provider(self, request: web.Request) -> web.Response:
        """Sends the browser to an OpenID Connect provider, or completes the sign-in when it returns."""
        asked = request.query.get("next", "")
        page = asked if _PAGE_ADDRESS.fullmatch(asked) else "/"
        try:
            if "state" not in request.query:
                return await self._openid.begin(request, request.query["with"], page)
            return await self._begin_session(request, *await self._openid.finish(request, _address(request)))
        except Unauthorized as error:
            self._logins.refuse(_address(request), str(error))
            return self._form(request, 401, _to_sentence(error), page)
        except (Busy, NoGroup) as error:
            return self._refuse_at_form(request, error, page)

    async def _sign_in(self, request: web.Request) -> web.Response:
        if is_from_other_site(request):
            raise web.HTTPUnauthorized
        form = parse_qs((await request.clone(client_max_size=MAX_FORM_BYTES).read()).decode("utf-8", "replace"))
        name, secret, page = (form.get(field, [""])[0] for field in ("user", "key", "next"))
        page = page if _PAGE_ADDRESS.fullmatch(page) else "/"
        if name.strip().lower() in self._logins.accounts().users:
            request[CLAIMED_USER] = name.strip().lower()
        try:
            login = await self._logins.check(secret, _address(request), name.strip().lower())
        except (ProviderDown, NoGroup) as error:
            return self._refuse_at_form(request, error, page, name)
        except Busy:
            return self._form(request, 429, "Too many wrong attempts. Try again in a few seconds.", page, name)
        if login is None:
            text = "The user or the password is wrong." if name else "This is not a key. A password needs a user."
            return self._form(request, 401, text, page, name)
        return await self._begin_session(request, login, page)

    def _refuse_at_form(self, request: web.Request, error: Busy | NoGroup, page: str, name: str = "") -> web.Response:
        if isinstance(error, NoGroup):
            request[CLAIMED_USER] = error.user
            request[PAGE_REFUSAL] = str(error)
            return self._form(request, 403, f"{error} ({error.code}).", page, name)
        return self._form(request, 503, _to_sentence(error), page, name)

    async def _begin_session(self, request: web.Request, login: Login, page: str) -> web.Response:
        who = f"{login.account}, by a link" if login.account else login.user or "the admin key"
        log.info("admin login from %s as %s", _address(request), who)
        if self._journal is not None:
            await self._journal.record(login, "link" if login.account else "page", _address(request))
        self._sessions.end(session_token(request))
        response = _redirect(page)
        response.set_cookie(
            cookie_name(request),
            self._sessions.begin(login),
            httponly=True,
            samesite="Lax",
            secure=is_secure(request),
        )
        return response

    def _form(
        self, request: web.Request, status: int, error: str = "", page: str = "/", name: str = ""
    ) -> web.Response:
        if RENDER_FORM not in request.app:
            return web.Response(status=status, text=error or "This bus has no web page. Call its API with a key.")
        form = SignInForm(error, page, name, self._openid.list_providers())
        return web.Response(status=status, text=request.app[RENDER_FORM](form), content_type="text/html")

    async def _sign_out(self, request: web.Request) -> web.Response:
        self._sessions.end(session_token(request))
        response = _redirect("/login")
        response.del_cookie(cookie_name(request))
        response.headers["Clear-Site-Data"] = '"storage"'  # the samples of the workbench
        return response


def wants_page(request: web.Request) -> bool:
    """Whether a browser will show the response to a person."""
    return "text/html" in request.headers.get("Accept", "")


def is_page_address(address: str) -> bool:
    """Whether an address is that of a page of this site."""
    return _PAGE_ADDRESS.fullmatch(address) is not None


def session_token(request: web.Request) -> str:
    """The token that a browser has sent; "" without one."""
    return request.cookies.get(cookie_name(request), "")


async def _refuse_forgery(request: web.Request, principal: Principal) -> None:
    """Refuses forged requests. A browser sends its cookie with requests that other sites cause; such a request may only
    open a page."""
    if request.method in ("GET", "HEAD"):
        if is_from_other_site(request) and not (_PAGE_ADDRESS.fullmatch(request.raw_path) and _is_link(request)):
            raise Forbidden("another site may only link to a page")
        return
    try:
        sent = request.headers.get(CSRF_HEADER) or (await request.post()).get(CSRF_FIELD)
    except ValueError, LookupError:
        sent = None
    is_right = isinstance(sent, str) and hmac.compare_digest(hash_key(sent), hash_key(principal.csrf_token))
    if sent and not is_right and wants_page(request) and not is_from_other_site(request):
        if request.path == "/logout":  # from a tab of an earlier session
            return
        request[STALE_FORM] = True
    if not is_right or is_from_other_site(request):
        raise Forbidden("the request lacks the token of this session. Load the page again")


def _is_link(request: web.Request) -> bool:
    return request.headers.get("Sec-Fetch-Dest") == "document" and "unmask" not in request.query


def _address(request: web.Request) -> str:
    return request.remote or "the socket"


def _redirect(page: str) -> web.Response:
    return web.Response(status=303, headers={"Location": page})


def _read_credentials(request: web.Request) -> Credentials:
    """Returns the credentials of a request without its cookies, so that no provider gets the cookie of a session."""
    headers = {name.lower(): value for name, value in request.headers.items() if name.lower() != "cookie"}
    return Credentials(headers=headers, address=_address(request), method=request.method, path=request.path)


def _to_sentence(error: EsbError) -> str:
    return f"{str(error)[:1].upper()}{str(error)[1:]}."
