"""Applies the state of a login to a source, without code in its adapter.

A source reports a failure as its health while it handles the error, and sleeps before it tries again. So the report
counts the refusal, and the sleep lasts until the source may try the login."""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager

from esb.clock import Clock, sleep_or_event
from esb.config.policies.retry import AuthPolicy
from esb.engine.logins.login import Login
from esb.engine.logins.registry import Logins
from esb.errors import Unauthorized


class SourceLogin:
    """Keeps a source from logging in while its shared account is paused after refused logins. It serves as the source's
    clock, whose sleeps last until the source may log in.

    Only a source that `polls` is paused without a refusal of its own, because any other may have a session that works.
    """

    def __init__(
        self, name: str, login: Login, clock: Clock, health: Callable[[str, str, str, str], None], *, polls: bool
    ) -> None:
        self._is_running = False
        self.component = name
        self._login = login
        self._clock = clock
        self._health = health
        self._polls = polls
        self._loop = asyncio.get_running_loop()
        self._thread = threading.get_ident()
        self._is_refused = False
        self._is_waiting = False
        self._shows_hold = False
        self._may_proceed = asyncio.Event()

    @contextmanager
    def joined(self, logins: Logins) -> Iterator[None]:
        """Registers the source with its login, and listens to its health reports, during the block."""
        logins.listeners[self.component] = self._on_health
        try:
            with logins.joined(self, self._login):
                yield
        finally:
            self._login.release_permit(self)
            if logins.listeners.get(self.component) == self._on_health:
                del logins.listeners[self.component]

    @contextmanager
    def running(self) -> Iterator[None]:
        """Marks the block in which the source runs, so that a healthy report counts as a successful login. Outside the
        block it does not, because an adapter may be open without a login.
        """
        self._is_running = True
        try:
            yield
        finally:
            self._is_running = False

    def guard(self) -> AbstractAsyncContextManager[None]:
        return self._login.guard(self, probe_s=float(AuthPolicy().probe))

    def _on_health(self, state: str) -> None:
        if threading.get_ident() == self._thread:
            self._record_health(state, sys.exception())
        else:
            self._loop.call_soon_threadsafe(self._record_health, state, sys.exception())

    def _record_health(self, state: str, error: BaseException | None) -> None:
        """Counts a health report of the source as a refused or a successful login, and releases its permit."""
        if self._is_waiting:
            return
        if state != "up" and isinstance(error, Unauthorized):
            self._is_refused = True
            self._may_proceed.clear()
            self._login.watch_secrets()
            if error.is_about_login:
                reason = f"login refused: {error.code} at {self.component}"
                self._login.record_refusal(self, reason, float(AuthPolicy().probe))
        elif state != "down" and error is None:
            if not self._is_running:
                return
            self._is_refused = False
            self._login.record_success(self)
        self._login.release_permit(self)

    @property
    def is_held(self) -> bool:
        """Whether the source is held for refused logins, so that nothing, not even a query of its lag, may log in for
        it.
        """
        return (self._is_refused and self._login.has_refusals) or self._login.is_holding(self)

    def hold(self) -> None:
        """Reports the source as down if it waits only because other components with the same account had their logins
        refused.
        """
        if self._is_waiting and not self._is_refused:
            self._shows_hold = True
            self._health(self.component, "down", self._login.reason, Unauthorized.code)

    def proceed(self, *, is_renewed: bool) -> None:
        self._may_proceed.set()

    def now(self) -> float:
        return self._clock.now()

    async def sleep(self, seconds: float) -> None:
        """Sleeps, and then waits until the source may try the login, if it polls or was refused."""
        await self.back_off(seconds)
        if self._is_refused or self._polls:
            await self.wait_for_permit()

    async def back_off(self, seconds: float) -> None:
        """Sleeps. After a refusal it returns as soon as the login may work again."""
        self._login.release_permit(self)
        if self._is_refused:
            await sleep_or_event(self._clock, seconds, self._may_proceed)
        else:
            await self._clock.sleep(seconds)

    async def wait_for_permit(self) -> None:
        """Returns when the source may try the login."""
        self._login.release_permit(self)
        self._is_waiting = True
        try:
            await self._login.wait_for_permit(self, self._clock)
            if self._shows_hold:
                self._health(self.component, "up", "", "")
        finally:
            self._is_waiting = False
            self._is_refused = False
            self._shows_hold = False
