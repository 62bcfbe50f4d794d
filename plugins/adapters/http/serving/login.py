"""Checks the login of a request to a listener, for the sources `http` and `soap`."""

import asyncio
import math
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, cast

from aiohttp import web
from esb_plugins.adapters.http.serving.problems import RequestRefused
from esb_plugins.adapters.http.serving.server import ServerConnection

from esb import Busy, Caller, Context, Credentials, NoCredentials, Problem, ScopeMissing, TooManyRefusals, Unauthorized

_BASIC_CHALLENGE: Final = 'Basic realm="esb", charset="UTF-8"'


class Login:
    """Checks callers against the `auth` and the `scopes` of one source."""

    def __init__(self, context: Context, scopes: Sequence[str]) -> None:
        self._context = context
        self._scopes = scopes

    @property
    def is_demanded(self) -> bool:
        return self._context.auth is not None

    async def caller(self, credentials: Credentials, *, is_tentative: bool = False) -> Caller:
        """Returns the caller to whom the credentials belong.

        Raises RequestRefused, and Busy when the login cannot be checked now."""
        try:
            return await self._context.authenticate(credentials, self._scopes, is_tentative=is_tentative)
        except Unauthorized as error:
            headers = {"WWW-Authenticate": self._challenge(credentials, error)}
            raise RequestRefused("A312", str(error), headers=headers) from error
        except ScopeMissing as error:
            challenge = f'Bearer error="insufficient_scope", scope="{" ".join(self._scopes)}"'
            headers = {"WWW-Authenticate": challenge} if credentials.bearer else {}
            raise RequestRefused(error.code, str(error), headers=headers) from error
        except TooManyRefusals as error:
            raise _too_many_refusals(error) from error

    async def report(
        self, address: str, refusal: Problem | None, user: str | None = None, *, is_partner: bool = False
    ) -> None:
        """Reports a login that the source has checked itself. Raises RequestRefused after too many refusals."""
        try:
            await self._context.report_login(address, refusal, user, is_partner=is_partner)
        except TooManyRefusals as error:
            raise _too_many_refusals(error) from error

    def _challenge(self, credentials: Credentials, error: Unauthorized) -> str:
        """Returns the header WWW-Authenticate for a refused login.

        Clients of OAuth 2 fetch a new token when they read `invalid_token` (RFC 6750, 3.1)."""
        auth = self._context.auth
        schemes: Mapping[str, object] = {} if auth is None else auth.security_schemes()
        if "basic" in schemes:
            return _BASIC_CHALLENGE
        is_token = credentials.bearer and schemes and "key" not in schemes and not isinstance(error, NoCredentials)
        return 'Bearer error="invalid_token"' if is_token else "Bearer"


def _too_many_refusals(error: TooManyRefusals) -> RequestRefused:
    return RequestRefused(error.code, str(error), headers={"Retry-After": str(math.ceil(error.retry_after))})


def credentials_of(request: web.BaseRequest, headers: Mapping[str, str]) -> Credentials:
    """Returns all parts of a request that can identify its caller. The names in `headers` must be in lower case."""
    connection = cast("ServerConnection", request.protocol)
    return Credentials(
        headers=headers,
        address=connection.peer,
        certificate=connection.certificate,
        method=request.method,
        path=request.rel_url.raw_path,
    )


async def find_admitting(logins: Sequence[Login], credentials: Credentials) -> tuple[dict[Login, Caller], Busy | None]:
    """Tries credentials at several sources.

    Returns the caller at each source that admits them, and the error of a source that cannot check them now. A login
    that no source knows counts as one refusal."""
    outcomes = await asyncio.gather(*(_try_login(login, credentials) for login in logins))
    results = dict(zip(logins, outcomes, strict=True))
    callers = {login: result for login, result in results.items() if isinstance(result, Caller)}
    failure = next((result for result in results.values() if isinstance(result, Busy)), None)
    causes = {login: result.__cause__ for login, result in results.items() if isinstance(result, RequestRefused)}
    is_known = any(login.is_demanded for login in callers) or any(
        isinstance(cause, ScopeMissing) for cause in causes.values()
    )
    refusing = [login for login, cause in causes.items() if not isinstance(cause, NoCredentials)]
    if refusing and not is_known and failure is None:
        with suppress(RequestRefused, Busy):
            await refusing[0].caller(credentials)
    return callers, failure


async def _try_login(login: Login, credentials: Credentials) -> Caller | RequestRefused | Busy:
    """Returns the caller or the error of a login, without counting a refusal."""
    try:
        return await login.caller(credentials, is_tentative=True)
    except (RequestRefused, Busy) as error:
        return error
