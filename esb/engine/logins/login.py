"""Counts the refusals of one login, and decides which of its uses may try it.

Three refusals without a success hold the uses that were refused. They may only lack a right, so one other use may still
try. Its refusal holds all uses. Then one attempt in each interval is the probe for all."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from time import monotonic
from typing import Final, Protocol

from esb.clock import Clock, sleep_or_event, wait_for_event
from esb.engine.logins.news import LoginPeers

REFUSED_LOGINS_LIMIT: Final = 3
"""More refusals without a success between them could lock the account."""
PROOF_S: Final = 1.0
"""For this time after a success, any number of attempts may begin."""
REFUSAL_WITHIN_S: Final = 4.0
"""An attempt that takes longer has probably logged in, and holds up no other."""
PROBE_STAGGER: Final = 0.01
"""The part of the interval by which a use lets those probe first that were refused before it, or never."""
MEMBER_STAGGER_S: Final = 0.25
"""After a refusal the workers and nodes try this far apart, so that each knows the refusals of the others."""


class Use(Protocol):
    """A source, target or lookup."""

    component: str

    def hold(self) -> None:
        """The use must wait for `Login.due_at`."""

    def proceed(self, *, is_renewed: bool) -> None:
        """The login may work again. With `is_renewed` this also ends a pause for the refusals of this use alone."""


class Login:
    """One account at one server. `read_secrets` returns a value that changes with its secrets."""

    def __init__(self, clock: Clock, peers: LoginPeers, read_secrets: Callable[[], object] | None = None) -> None:
        self.uses: list[Use] = []
        self.has_secrets = read_secrets is not None
        self.reason = ""
        self.holds_all = False
        self.probe_s = math.inf
        self._clock = clock
        self._peers = peers
        self._read_secrets = read_secrets or tuple
        self._refused_secrets: object = None
        self._refusals = 0
        self._refused: list[Use] = []
        self._lacking_rights: set[Use] = set()
        self._probe_at = 0.0
        self._proven_until = 0.0
        self._quiet_until = 0.0
        self._permits: dict[object, float] = {}
        self._changed = asyncio.Event()

    def leave(self, use: Use) -> None:
        self.uses.remove(use)
        self._lacking_rights.discard(use)

    @property
    def has_refusals(self) -> bool:
        return self._refusals > 0

    @property
    def needs_permit(self) -> bool:
        """Whether an attempt must call `acquire_permit` first."""
        return len(self.uses) > 1 and monotonic() >= self._proven_until

    def due_at(self, use: Use) -> float:
        """The time from which the use may try the login."""
        if self._refusals < REFUSED_LOGINS_LIMIT or len(self.uses) < 2:
            return 0.0
        if use in self._refused:
            return self._probe_at + (self._refused.index(use) + 1) * PROBE_STAGGER * self.probe_s
        return self._probe_at if self.holds_all else 0.0

    def is_holding(self, use: Use) -> bool:
        return self._clock.now() < self.due_at(use)

    async def acquire_permit(self, use: Use, attempt: object, *, is_urgent: bool = False) -> bool:
        """Waits while the attempts under way could use up the remaining refusals. Returns false when the use is held.
        An urgent attempt waits only after a refusal. Call `release_permit` when the outcome is recorded."""
        patient_until = monotonic() + (0.0 if is_urgent else REFUSAL_WITHIN_S)
        while not self.is_holding(use):
            now = monotonic()
            ends = [end for end in self._permits.values() if end > now]
            has_room = len(ends) < max(1, (REFUSED_LOGINS_LIMIT - self._refusals) // self._peers.count)
            if self._refusals and now < self._quiet_until:
                has_room = False
                ends = [self._quiet_until]
            if has_room or not self.needs_permit or (now >= patient_until and not self._refusals):
                self._permits[attempt] = now + REFUSAL_WITHIN_S
                return True
            await wait_for_event(self._changed, min(ends) - now)
        use.hold()
        return False

    async def wait_for_permit(self, use: Use, clock: Clock) -> None:
        """Like `acquire_permit` for a use with one attempt at a time, but also waits while it is held."""
        while self.needs_permit and not await self.acquire_permit(use, use):
            await sleep_or_event(clock, self.due_at(use) - clock.now(), self._changed)

    def release_permit(self, attempt: object) -> None:
        if self._permits.pop(attempt, None) is not None:
            self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def record_success(self, use: Use, *, is_local: bool = True) -> None:
        """The refusals of other uses were not about the login then, and do not count until these have succeeded."""
        self._proven_until = monotonic() + PROOF_S
        if self._refusals:
            if is_local and len(self.uses) > 1:
                self._peers.send(use.component)
            self._lacking_rights.update(self._refused)
            self.release()
        if self._lacking_rights:
            self._lacking_rights.discard(use)

    def record_refusal(self, use: Use, reason: str, probe_s: float, *, is_local: bool = True) -> None:
        if use in self._lacking_rights and not self.holds_all:
            return
        if is_local and len(self.uses) > 1:
            self._peers.send(use.component, reason, probe_s)
        if use in self._refused:
            self._refused.remove(use)
        elif self._refusals >= REFUSED_LOGINS_LIMIT:
            self.holds_all = True
        self._refused.append(use)
        self._refusals += 1
        self._hold_uses(reason, probe_s, self._clock.now() + min(self.probe_s, probe_s))

    def hold_all(self, reason: str, probe_s: float, until: float) -> None:
        """Takes over the state of an earlier run, or of another worker or node."""
        if not self.holds_all:
            self.holds_all = True
            self._refusals = REFUSED_LOGINS_LIMIT
            self._hold_uses(reason, probe_s, until)

    def _hold_uses(self, reason: str, probe_s: float, until: float) -> None:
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
        """Forgets the refusals, and lets the uses continue that were held for them."""
        held = self.uses if self.holds_all else [use for use in self.uses if use in self._refused]
        self._reset()
        for use in held:
            use.proceed(is_renewed=False)

    def renew(self) -> None:
        """Lets all uses continue, because a secret has changed or an operator's probe has succeeded."""
        self._reset()
        self._lacking_rights.clear()
        self._refused_secrets = None
        for use in self.uses:
            use.proceed(is_renewed=True)

    def _reset(self) -> None:
        self._refusals = 0
        self._refused = []
        self.holds_all = False
        self.probe_s = math.inf
        self._notify()

    def watch_secrets(self) -> None:
        """From now on `check_secrets` looks for a change."""
        if self._refused_secrets is None:
            self._refused_secrets = self._read_secrets()

    def check_secrets(self) -> None:
        if self._refused_secrets is not None and self._read_secrets() != self._refused_secrets:
            self.renew()
