"""Counts the refusals of one login, and decides which of its uses may try it.

Three refusals without a success hold the uses that were refused. They may only lack a right, so other uses may still
try. When these are refused too, all are held. Then one attempt in each interval is the probe for all.

A protocol with sessions logs in within `Login.guard`. After a refusal there, only a login proves the password. Uses
with an open session go on working, and the guard refuses the others in place of the server."""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from time import monotonic
from typing import Final, Protocol

from esb.clock import Clock, sleep_or_event, wait_for_event
from esb.engine.logins.news import LoginPeers
from esb.errors import Unauthorized

log = logging.getLogger("esb.auth")

REFUSED_LOGINS_LIMIT: Final = 3
"""More refusals without a success between them could lock the account."""
REFUSED_USES_LIMIT: Final = 3
"""If fewer uses had their requests refused, they may only lack a right to their paths."""
TIMEOUT_SHARE: Final = 0.15
"""The part of its timeout that a login may wait for other logins. Adapters take most of the rest to connect."""
PROOF_S: Final = 1.0
"""For this time after a success, any number of attempts may begin."""
REFUSAL_WITHIN_S: Final = 4.0
"""An attempt that takes longer has probably logged in, and holds up no other."""
PROBE_STAGGER: Final = 0.01
"""The part of the interval by which a use lets those probe first that were refused before it, or never."""
MEMBER_STAGGER_S: Final = 0.25
"""After a refusal the workers and nodes try this far apart, so that each knows the refusals of the others."""

_OUTER_LOGIN: Final[ContextVar[object]] = ContextVar("outer_login", default=None)
"""A login within another one, such as the request for its token, is a part of that."""


class LoginClient(Protocol):
    """A source, target or lookup that logs in, as its `Login` sees it: it can be paused and continued. It is also
    called a use of that login.
    """

    component: str

    def hold(self) -> None:
        """Pauses this source, target or lookup, which must make no attempt before `Login.due_at`."""

    def proceed(self, *, is_renewed: bool) -> None:
        """Resumes this source, target or lookup, because the shared login may work again. With `is_renewed` this also
        ends a pause that only its own refused logins have caused.
        """


class Login:
    """Counts the refusals of one account at one server, and holds its sources, targets and lookups before it is locked.

    `read_secrets` returns a value that changes with its secrets. A key has no account that could be locked, so with
    `is_key` a use is held only after a refusal of its own.
    """

    def __init__(
        self, clock: Clock, peers: LoginPeers, read_secrets: Callable[[], object] | None = None, *, is_key: bool = False
    ) -> None:
        self.uses: list[LoginClient] = []
        self.has_secrets = read_secrets is not None
        self.reason = ""
        self.holds_all = False
        self.probe_s = math.inf
        self._is_key = is_key
        self._clock = clock
        self._peers = peers
        self._read_secrets = read_secrets or tuple
        self._refused_secrets: object = None
        self._refusals = 0
        self._refused: list[LoginClient] = []
        self._lacking_rights: set[LoginClient] = set()
        self._probe_at = 0.0
        self._proven_until = 0.0
        self._quiet_until = 0.0
        self._permits: dict[object, float] = {}
        self._logins: dict[object, float] = {}
        self._logged_in_at = 0.0
        self._session_refusal: Unauthorized | None = None
        """The last refusal within `guard`, until a login succeeds."""
        self._without_session: set[LoginClient] = set()
        self._changed = asyncio.Event()

    def leave(self, use: LoginClient) -> None:
        self.uses.remove(use)
        self._lacking_rights.discard(use)

    @property
    def has_refusals(self) -> bool:
        return self._refusals > 0

    @property
    def refuses_sessions(self) -> bool:
        """Whether the server has refused to open a session, and no login has succeeded since."""
        return self._session_refusal is not None

    @property
    def needs_permit(self) -> bool:
        """Whether an attempt must call `acquire_permit` first."""
        return len(self.uses) > 1 and monotonic() >= self._proven_until and self._session_refusal is None

    def due_at(self, use: LoginClient) -> float:
        """The time from which this source, target or lookup may try the login."""
        if self._session_refusal is None:
            return self._login_due_at(use) if len(self.uses) > 1 else 0.0
        may_be_open = self._logged_in_at > 0 or self._peers.count > 1
        return 0.0 if may_be_open and use not in self._without_session else self._login_due_at(use)

    def _login_due_at(self, use: LoginClient) -> float:
        """Returns the time from which the use may send the password again, or 0 if it need not wait."""
        if self._refusals < REFUSED_LOGINS_LIMIT:
            return 0.0
        if use in self._refused:
            return self._probe_at + (self._refused.index(use) + 1) * PROBE_STAGGER * self.probe_s
        return self._probe_at if self.holds_all else 0.0

    def is_holding(self, use: LoginClient) -> bool:
        """Whether this source, target or lookup must still wait before it tries the login again."""
        return self._clock.now() < self.due_at(use)

    async def acquire_permit(self, use: LoginClient, attempt: object, *, is_urgent: bool = False) -> bool:
        """Gets the permission for one attempt, and returns False if the use is held instead.

        It waits while the attempts in flight could use up the remaining refusals. An urgent attempt waits only after a
        refusal. Call `release_permit` when the outcome is recorded.
        """
        patient_until = monotonic() + (0.0 if is_urgent else REFUSAL_WITHIN_S)
        while not self.is_holding(use):
            now = monotonic()
            wait_s = self._seconds_until_room(self._permits)
            if not wait_s or not self.needs_permit or (now >= patient_until and not self._refusals):
                self._permits[attempt] = now + REFUSAL_WITHIN_S
                return True
            await wait_for_event(self._changed, wait_s)
        use.hold()
        return False

    def _seconds_until_room(self, in_flight: dict[object, float]) -> float:
        """Returns how long a further login attempt must wait, so that it and those `in_flight` cannot exceed the limit
        of refused logins together. It is 0 if the attempt may start now.
        """
        now = monotonic()
        if self._refusals and now < self._quiet_until:
            return self._quiet_until - now
        ends = [end for end in in_flight.values() if end > now]
        room = max(1, (REFUSED_LOGINS_LIMIT - self._refusals) // self._peers.count)
        return 0.0 if len(ends) < room else min(ends) - now

    async def wait_for_permit(self, use: LoginClient, clock: Clock) -> None:
        """Waits until the use is no longer held, and may make an attempt. It is `acquire_permit` for a use with one
        attempt at a time.
        """
        while (self.needs_permit or self.is_holding(use)) and not await self.acquire_permit(use, use):
            await sleep_or_event(clock, self.due_at(use) - clock.now(), self._changed)

    def release_permit(self, attempt: object) -> None:
        if self._permits.pop(attempt, None) is not None:
            self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    @asynccontextmanager
    async def guard(self, use: LoginClient, *, probe_s: float, timeout_s: float = math.inf) -> AsyncIterator[None]:
        """Wraps the opening of a session: limits simultaneous logins, and records their success or refusal. Raises
        Unauthorized while the password must not be sent.
        """
        if not self.has_secrets or _OUTER_LOGIN.get() in self._logins:
            yield
            return
        self.check_secrets()
        await self._wait_for_turn(use, min(REFUSAL_WITHIN_S, timeout_s * TIMEOUT_SHARE))
        attempt = object()
        self._logins[attempt] = monotonic() + REFUSAL_WITHIN_S
        outer = _OUTER_LOGIN.set(attempt)
        try:
            yield
        except Unauthorized as error:
            if error.is_about_login:
                self._record_refused_session(use, error, probe_s)
            raise
        else:
            self._logged_in_at = monotonic()
            if self._session_refusal is not None:
                self._share_proof(use)
        finally:
            _OUTER_LOGIN.reset(outer)
            del self._logins[attempt]
            self._notify()

    async def _wait_for_turn(self, use: LoginClient, patience_s: float) -> None:
        """Delays a login while the logins under way could reach the limit of refusals and so lock the account, or until
        one of them has succeeded.
        """
        since = monotonic()
        while True:
            wait_s = self._seconds_until_room(self._logins)
            left_s = since + patience_s - monotonic()
            refusal = self._session_refusal
            if refusal is None:
                if left_s <= 0 or self._logged_in_at > since:
                    return
            elif left_s <= 0 or self._clock.now() < self._login_due_at(use):
                raise _copy_refusal(refusal)
            if not wait_s:
                return
            await wait_for_event(self._changed, min(wait_s, left_s))

    def _record_refused_session(self, use: LoginClient, error: Unauthorized, probe_s: float) -> None:
        if self._lacks_right(use):
            return
        if self._logged_in_at and self._session_refusal is None:
            text = "%s: a new login is refused (%s). Sessions that are open go on working"
            log.warning(text, use.component, error.code, extra={"component": use.component, "code": error.code})
        reason = f"login refused: {error.code} at {use.component}"
        self._peers.send(use.component, reason, probe_s, session_code=error.code)
        self.count_refusal(use, reason, probe_s, of_session=_copy_refusal(error))

    def record_success(self, use: LoginClient) -> None:
        """Records a successful delivery or poll, which clears the refusals. After a refused session it clears none,
        because it may have used an older session.
        """
        if self._session_refusal is None:
            self._share_proof(use)
        else:
            self._without_session.discard(use)
            self._lacking_rights.discard(use)

    def _share_proof(self, use: LoginClient) -> None:
        """Records that the login works, and tells the other workers and nodes if they may know of refusals."""
        if self._refusals and (len(self.uses) > 1 or self._session_refusal is not None):
            self._peers.send(use.component)
        self.accept_proof(use)

    def accept_proof(self, use: LoginClient) -> None:
        """Records that a source, target or lookup (`use`) has logged in successfully, and clears the count of refusals.
        Others that were refused only lack a permission then, so their refusals do not count until they have succeeded.
        """
        self._proven_until = monotonic() + PROOF_S
        if self._refusals:
            failed = self._refused if self._session_refusal is None else self._without_session
            self._lacking_rights.update(other for other in self._refused if other in failed)
            self.release()
        if self._lacking_rights:
            self._lacking_rights.discard(use)

    def record_refusal(self, use: LoginClient, reason: str, probe_s: float) -> None:
        """Records a delivery or a poll whose login was refused, and tells the other workers and nodes."""
        if self._session_refusal is not None:
            self._without_session.add(use)
            if self.is_holding(use):
                use.hold()
                return
            if self._refusals < REFUSED_LOGINS_LIMIT:
                return  # the guard has counted it
        if self._lacks_right(use):
            return
        if len(self.uses) > 1:
            self._peers.send(use.component, reason, probe_s)
        self.count_refusal(use, reason, probe_s)

    def _lacks_right(self, use: LoginClient) -> bool:
        """Whether the use is refused although the login works for others, so that its refusals do not count."""
        return use in self._lacking_rights and not self.holds_all

    def count_refusal(
        self, use: LoginClient, reason: str, probe_s: float, *, of_session: Unauthorized | None = None
    ) -> None:
        """Counts a refused login, here or at another worker or node. At the limit it pauses sources, targets and
        lookups that use the account, so that it is not locked.
        """
        if self._lacks_right(use):
            return
        self._session_refusal = of_session or self._session_refusal
        is_first_of_use = use not in self._refused
        self._refused = [other for other in self._refused if other is not use] + [use]
        self._refusals += 1
        if is_first_of_use and self._refusals > REFUSED_LOGINS_LIMIT and self._is_account_at_risk():
            self.holds_all = True
        self._hold_uses(reason, probe_s, self._clock.now() + min(self.probe_s, probe_s))

    def _is_account_at_risk(self) -> bool:
        if self._session_refusal is not None:
            return True
        return not self._is_key and len(self._refused) >= REFUSED_USES_LIMIT

    def hold_all(self, reason: str, probe_s: float, until: float) -> None:
        """Pauses all sources, targets and lookups with this login until the time `until`, to take over the state of an
        earlier run, or of another worker or node.
        """
        if not self.holds_all:
            self.holds_all = True
            self._refusals = REFUSED_LOGINS_LIMIT
            self._hold_uses(reason, probe_s, until)

    def _hold_uses(self, reason: str, probe_s: float, until: float) -> None:
        """Pauses each source, target and lookup that must wait after refused logins. Sets the reason, and the time of
        the next trial login.
        """
        self.reason = reason
        self.probe_s = min(self.probe_s, probe_s)
        stagger_s = self._peers.rank * MEMBER_STAGGER_S
        self._quiet_until = monotonic() + stagger_s
        self._probe_at = until + stagger_s
        self._proven_until = 0.0
        self.watch_secrets()
        for use in filter(self.is_holding, self.uses):
            use.hold()

    def release(self) -> None:
        """Forgets the refused logins, and lets the components continue that were paused for them."""
        failed = self._without_session.union(self._refused)
        held = [use for use in self.uses if self.holds_all or use in failed]
        self._reset()
        for use in held:
            use.proceed(is_renewed=False)

    def renew(self) -> None:
        """Lets all components with this login continue, because a secret has changed or an operator's probe has
        succeeded.
        """
        self._reset()
        self._lacking_rights.clear()
        self._refused_secrets = None
        for use in self.uses:
            use.proceed(is_renewed=True)

    def _reset(self) -> None:
        self._refusals = 0
        self._refused = []
        self._session_refusal = None
        self._without_session.clear()
        self.holds_all = False
        self.probe_s = math.inf
        self._notify()

    def watch_secrets(self) -> None:
        """Remembers the current secrets, so that `check_secrets` can notice when they change."""
        if self._refused_secrets is None:
            self._refused_secrets = self._read_secrets()

    def check_secrets(self) -> None:
        """Resumes the sources, targets and lookups that are paused for refused logins, if a secret has changed since
        `watch_secrets`.
        """
        if self._refused_secrets is not None and self._read_secrets() != self._refused_secrets:
            self.renew()


def _copy_refusal(error: Unauthorized) -> Unauthorized:
    """Returns a copy of the error without its traceback, which would keep the refused client alive."""
    return Unauthorized(str(error), code=error.code, evidence=error.evidence)
