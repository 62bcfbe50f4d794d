"""Admits the callers of sources. Each refused login is logged and counted, and slows down its client."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Hashable
from typing import Final

from esb.clock import Clock
from esb.errors import NoCredentials, ScopeMissing, TooManyRefusals, Unauthorized
from esb.network.callers.slowdown import MAX_WAIT_S, REFUSAL_DELAY_S, Slowdown
from esb.plugin.callers import Caller, Credentials
from esb.plugin.context import Auth
from esb.redaction import one_line

log = logging.getLogger("esb.auth")

MAX_LOG_LINES: Final = 20
"""Refusals that are logged for one route within `LOG_PERIOD_S`. The others are only counted."""
LOG_PERIOD_S: Final = 10.0


class Gate:
    """One for all sources of a process. `refusals` are counted for each route since the start; `count_refusal` gets
    the route and the code of each."""

    def __init__(self, clock: Clock) -> None:
        self.refusals: Counter[str] = Counter()
        self.count_refusal: Callable[[str, str], None] = lambda route, code: None
        self._clock = clock
        self._slowdown = Slowdown(clock, REFUSAL_DELAY_S)
        self._logged: dict[str, tuple[float, int]] = {}

    async def admit(
        self, component: str, auth: Auth, credentials: Credentials, scopes: Collection[str], is_tentative: bool
    ) -> Caller:
        """Implements `Context.authenticate`.

        A valid key, token or certificate never waits: many callers may have the address of one proxy. A password can
        be guessed, so the answer to a right one waits as long as that to a wrong one, for this user at this address."""
        login = credentials.basic
        client = credentials.address if login is None else (id(auth), credentials.address, hash(login[0]))
        try:
            caller = await _authenticate(auth, credentials)
        except NoCredentials as error:
            if not is_tentative and not error.is_usual:
                self._record(component, credentials, "A312", str(error))
            raise
        except Unauthorized as error:
            if not is_tentative:
                await self._slow_down(component, credentials, client, str(error))
            elif login is not None and self._slowdown.wait_of(client) < MAX_WAIT_S:
                self._slowdown.charge(client)
            raise
        if login is not None and (wait := self._slowdown.wait_of(client)):
            self._refuse_long_wait(component, credentials, wait)
            await self._clock.sleep(wait)
        if missing := [scope for scope in scopes if scope not in caller.scopes]:
            refusal = ScopeMissing(caller.id, missing)
            if not is_tentative:
                self._record(component, credentials, refusal.code, str(refusal))
            raise refusal
        return caller

    async def _slow_down(self, component: str, credentials: Credentials, client: Hashable, reason: str) -> None:
        wait = self._slowdown.wait_of(client)
        self._refuse_long_wait(component, credentials, wait)
        self._slowdown.charge(client)
        self._record(component, credentials, "A312", reason)
        await self._clock.sleep(wait + REFUSAL_DELAY_S)

    def _refuse_long_wait(self, component: str, credentials: Credentials, wait: float) -> None:
        if wait >= MAX_WAIT_S:
            refusal = TooManyRefusals("too many refused logins from this address", retry_after=wait)
            self._record(component, credentials, refusal.code, str(refusal))
            raise refusal from None

    def _record(self, component: str, credentials: Credentials, code: str, reason: str) -> None:
        route, now = component.removeprefix("route.").partition(".")[0], self._clock.now()
        self.refusals[route] += 1
        self.count_refusal(route, code)
        since, lines = self._logged.get(route, (now, 0))
        self._logged[route] = since, lines = (since, lines + 1) if now - since < LOG_PERIOD_S else (now, 1)
        if lines <= MAX_LOG_LINES:
            more = "; more refusals within these seconds are only counted" if lines == MAX_LOG_LINES else ""
            log.warning(
                "route %s: login from %s refused: %s %s%s", route, credentials.address or "the socket", code,
                one_line(reason), more, extra={"component": component},
            )  # fmt: skip


async def _authenticate(auth: Auth, credentials: Credentials) -> Caller:
    """The stand-in for a login in a plugin's tests may have only `caller`."""
    if hasattr(auth, "authenticate"):
        return await auth.authenticate(credentials)
    return Caller(auth.caller(credentials.headers))
