"""Admits the callers of sources. Each refused login is logged and counted, and slows down its client."""

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Hashable
from contextlib import asynccontextmanager
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from esb.clock import Clock
from esb.errors import (
    Busy,
    EsbError,
    NoCredentials,
    Problem,
    ProviderUnavailable,
    ScopeMissing,
    TooManyRefusals,
    Unauthorized,
)
from esb.network.callers.directory import MAX_LOGINS, TIMEOUT_S
from esb.network.callers.ldap_names import account_key
from esb.network.callers.provider import reason_of
from esb.plugin.callers import Caller, Credentials
from esb.plugin.context import Auth
from esb.redaction import one_line

REFUSAL_DELAY_S: Final = 0.5
MAX_WAIT_S: Final = 5.0
"""A client whose refusals have added up to this wait is refused at once."""
MAX_PROVEN_USERS: Final = 10_000
"""The last users of a directory that have logged in are remembered, each with its address."""
_PRUNE_INTERVAL_S: Final = 1.0
_RESOLUTION_S: Final = 0.001

log = logging.getLogger("esb.auth")

MAX_LOG_LINES: Final = 20
"""Refusals that are logged for one route within `LOG_PERIOD_S`. The others are only counted."""
LOG_PERIOD_S: Final = 10.0
OUTAGE_SHOWN_S: Final = 600.0
"""Only a request finds out that a provider is back, so a failure is shown for this time at most."""
_TOO_MANY: Final = "too many refused logins from this address"


class RefusedCall(NamedTuple):
    """A request that a source has refused."""

    at: float
    address: str
    code: str
    reason: str


class Slowdown:
    """Slows down guessing: each refused login delays the later answers to the same client. The waits add up, so that
    guessing in parallel is no faster. A client is forgotten when its wait is over."""

    def __init__(self, clock: Clock, delay_s: float) -> None:
        self._clock = clock
        self._delay_s = delay_s
        self._answer_at: dict[Hashable, float] = {}
        self._pruned_at = 0.0

    def wait_of(self, client: Hashable) -> float:
        """The seconds for which the earlier refusals of a client delay its next answer."""
        wait = self._answer_at.get(client, 0.0) - self._clock.now()
        return wait if wait > _RESOLUTION_S else 0.0

    def charge(self, client: Hashable) -> None:
        """Adds the delay of one refusal."""
        now = self._clock.now()
        if now - self._pruned_at >= _PRUNE_INTERVAL_S:
            self._answer_at, self._pruned_at = {key: at for key, at in self._answer_at.items() if at > now}, now
        self._answer_at[client] = max(self._answer_at.get(client, now), now) + self._delay_s

    def refund(self, client: Hashable) -> None:
        """Takes back a charge for an attempt that has turned out to be right."""
        if client in self._answer_at:
            self._answer_at[client] -= self._delay_s


class Gate:
    """Admits the callers of all sources of a process, and logs, counts and delays refused logins.

    `refusals` are counted for each route since the start; `count_refusal` gets the route and the code of each,
    `journal_refusal` also the address and the reason. Without `delays` a refusal is answered at once: the clock of a
    test stands still.
    """

    def __init__(self, clock: Clock, *, delays: bool = True) -> None:
        self.refusals: Counter[str] = Counter()
        self.last_refusals: dict[str, RefusedCall] = {}
        """By the name of the source."""
        self.partner_refusals: dict[str, RefusedCall] = {}
        """The last one that is known to be of the source's partner. It is kept apart, so that no stranger hides it."""
        self.count_refusal: Callable[[str, str], None] = lambda route, code: None
        self.journal_refusal: Callable[[str, str, str, str], None] = lambda route, code, address, reason: None
        self._clock = clock
        self._delay_s = REFUSAL_DELAY_S if delays else 0.0
        self._slowdown = Slowdown(clock, self._delay_s)
        self._proven: dict[Hashable, None] = {}
        self._last_origins: dict[str, tuple[str, str] | None] = {}
        """For each source, where its last admitted request came from."""
        self._turns: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._outages: dict[str, tuple[str, float]] = {}
        self._logged: dict[str, tuple[float, int]] = {}

    def report_outage(self, auth: str, reason: str) -> None:
        """Notes that a login cannot be checked, or with "" that it can again."""
        self._outages[auth] = (reason, self._clock.now() + OUTAGE_SHOWN_S)

    def outages(self) -> dict[str, str]:
        """Returns, by its name, why each `[auth.NAME]` cannot check logins at present.

        This is no health of a component: a load balancer sends no request to a bus that is not ready, so the outage
        would never end.
        """
        now = self._clock.now()
        return {auth: reason for auth, (reason, until) in self._outages.items() if reason and now < until}

    async def admit(
        self, component: str, auth: Auth, credentials: Credentials, scopes: Collection[str], is_tentative: bool
    ) -> Caller:
        """Authenticates a request, checks its scopes, and returns its caller. This implements `Context.authenticate`.

        A refusal is recorded and delayed, unless `is_tentative`. A valid key, token or certificate never waits: many
        callers may have the address of one proxy.
        """
        try:
            caller = await self._withhold_guesses(auth, credentials)
            if missing := [scope for scope in scopes if scope not in caller.scopes]:
                raise ScopeMissing(caller.id, missing)
        except (Unauthorized, ScopeMissing, TooManyRefusals) as refusal:
            if not is_tentative:
                self._note_wrong_login(component, credentials, refusal)
                await self._refuse(component, credentials.address, refusal, was_tried=_asks_directory(auth))
            raise
        except Busy as error:
            if not is_tentative:
                self.count_refusal(_route_of(component), error.code)
            raise
        self._last_origins[component] = credentials.public_origin
        return caller

    def _note_wrong_login(self, component: str, credentials: Credentials, refusal: EsbError) -> None:
        """Records a wrong login as the partner's if it comes from the public address of the last admitted request."""
        if not isinstance(refusal, Unauthorized) or isinstance(refusal, NoCredentials):
            return
        origin = credentials.public_origin
        if origin is not None and origin == self._last_origins.get(component):
            self._record_for_partner(component, credentials.address, "A312", reason_of(refusal))

    def _record_for_partner(self, component: str, address: str, code: str, reason: str) -> None:
        self.partner_refusals[component] = RefusedCall(self._clock.now(), address, code, one_line(reason, 400))

    async def report_login(
        self, component: str, address: str, refusal: Problem | None, user: str | None, is_partner: bool = False
    ) -> None:
        """Records and delays a login that an adapter has checked itself. This implements `Context.report_login`.

        With `user` it was a password, which is slowed down as one of HTTP Basic is.
        """
        if user is not None:
            guessed = (component, address, hash(user))
            try:
                wait = self._require_short_wait(guessed)
            except TooManyRefusals as error:
                self._record(component, address, error.code, str(error))
                raise
            if refusal is not None:
                self._slowdown.charge(guessed)
            elif wait:
                await self._clock.sleep(wait)
        if refusal is None:
            return
        if is_partner:
            self._record_for_partner(component, address, refusal.code, refusal.message)
        await self._delay(component, address, refusal.code, refusal.message)

    async def _withhold_guesses(self, auth: Auth, credentials: Credentials) -> Caller:
        """Authenticates a request, and slows down the guessing of passwords.

        After wrong passwords for a user at an address the right one waits too, and beyond the longest wait both get the
        same answer.
        """
        if (login := credentials.basic) is None:
            return await auth.authenticate(credentials)
        if _asks_directory(auth):
            return await self._ask_directory(auth, credentials, login[0])
        user = (id(auth), credentials.address, hash(login[0]))
        self._require_short_wait(user)
        try:
            caller = await auth.authenticate(credentials)
        except NoCredentials:
            raise
        except Unauthorized:
            self._require_short_wait(user)
            self._slowdown.charge(user)
            raise
        if wait := self._require_short_wait(user):
            await self._clock.sleep(wait)
        return caller

    async def _ask_directory(self, auth: Auth, credentials: Credentials, name: str) -> Caller:
        """Authenticates a password at an LDAP directory, and keeps too many wrong guesses from reaching it.

        A directory counts each wrong password towards a lock, so that the delays are checked before it is asked, for
        a few requests of an address at a time. An address that tries many names goes on only with its proven users.
        """
        address = credentials.address
        user = (id(auth), address, hash(account_key(name)))
        async with self._take_turn(address):
            self._require_short_wait(user)
            if user not in self._proven:
                self._require_short_wait(address)
            try:
                caller = await auth.authenticate(credentials)
            except Unauthorized:
                self._slowdown.charge(user)
                raise
        self._proven.pop(user, None)
        self._proven[user] = None
        if len(self._proven) > MAX_PROVEN_USERS:
            del self._proven[next(iter(self._proven))]
        if wait := max(map(self._slowdown.wait_of, (user, (id(auth), address, hash(account_key(caller.id)))))):
            await self._clock.sleep(wait)
        return caller

    @asynccontextmanager
    async def _take_turn(self, address: str) -> AsyncIterator[None]:
        """Limits the concurrent directory logins of one address. Raises ProviderUnavailable after too long a wait."""
        turns = self._turns.setdefault(address, asyncio.Semaphore(MAX_LOGINS))
        try:
            await asyncio.wait_for(turns.acquire(), TIMEOUT_S)
        except TimeoutError:
            raise ProviderUnavailable from None
        try:
            yield
        finally:
            turns.release()

    async def _refuse(self, component: str, address: str, refusal: EsbError, *, was_tried: bool) -> None:
        """Records a refusal, and delays that of a wrong login. Raises TooManyRefusals in place of a long delay, unless
        the password `was_tried` at a directory."""
        if isinstance(refusal, NoCredentials):
            if not refusal.is_usual:
                self._record(component, address, "A312", str(refusal))
        elif not isinstance(refusal, Unauthorized):
            self._record(component, address, refusal.code, str(refusal))
        elif was_tried and self._slowdown.wait_of(address) >= MAX_WAIT_S:
            self._record(component, address, "A312", reason_of(refusal))
            await self._clock.sleep(MAX_WAIT_S)
        else:
            await self._delay(component, address, "A312", reason_of(refusal))

    async def _delay(self, component: str, address: str, code: str, reason: str) -> None:
        """Records a refused login, and waits for the address's growing delay. Raises TooManyRefusals if that is too
        long.
        """
        if (wait := self._slowdown.wait_of(address)) >= MAX_WAIT_S:
            self._record(component, address, TooManyRefusals.code, f"too many refused logins. This one: {reason}")
            raise TooManyRefusals(_TOO_MANY, retry_after=MAX_WAIT_S) from None
        self._slowdown.charge(address)
        self._record(component, address, code, reason)
        await self._clock.sleep(wait + self._delay_s)

    def _require_short_wait(self, user: Hashable) -> float:
        """Returns the delay that a user or an address has earned.

        Raises TooManyRefusals if it has reached the maximum.
        """
        if (wait := self._slowdown.wait_of(user)) >= MAX_WAIT_S:
            raise TooManyRefusals(_TOO_MANY, retry_after=MAX_WAIT_S) from None
        return wait

    def _record(self, component: str, address: str, code: str, reason: str) -> None:
        route = _route_of(component)
        now = self._clock.now()
        self.refusals[route] += 1
        self.last_refusals[component] = RefusedCall(now, address or "the socket", code, one_line(reason, 400))
        self.count_refusal(route, code)
        self.journal_refusal(route, code, address or "the socket", reason)
        since, lines = self._logged.get(route, (now, 0))
        self._logged[route] = since, lines = (since, lines + 1) if now - since < LOG_PERIOD_S else (now, 1)
        if lines <= MAX_LOG_LINES:
            more = ". Further refusals in this period are only counted" if lines == MAX_LOG_LINES else ""
            log.warning(
                "route %s: login from %s refused: %s %s%s",
                route,
                address or "the socket",
                code,
                one_line(reason, 400),
                more,
                extra={"component": component},
            )


def _route_of(component: str) -> str:
    return component.removeprefix("route.").partition(".")[0]


def _asks_directory(auth: Auth) -> bool:
    return getattr(auth, "asks_directory", False)
