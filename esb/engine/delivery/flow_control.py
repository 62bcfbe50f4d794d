"""Decides whether and how fast a target is used: pauses, probes, circuit breaker, opening hours and rate limit."""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from datetime import UTC, tzinfo

from msgspec import Struct
from msgspec.structs import replace

from esb.clock import Clock, sleep_or_event
from esb.config.policies.circuit_breaker import CircuitBreaker
from esb.config.policies.retry import Failure, RetryPolicy
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.connection_switch import ConnectionSwitch
from esb.engine.delivery.hold_back import HoldBack
from esb.engine.delivery.server_health import UNKNOWN_BEFORE_PROBES, ServerHealth
from esb.engine.delivery.time_spans import Spans, intersection, total_seconds, union
from esb.engine.logins.login import REFUSED_LOGINS_LIMIT, Login
from esb.engine.peers import PauseStore
from esb.message.causes import Cause

log = logging.getLogger("esb.delivery")

MAX_SUSPECTS = 100
"""Remembered messages whose login was refused before a success."""

FAILURES_BEFORE_WARNING = 3
"""After this many failures in a row, status and log say that the target fails."""

BY_TIME = "time"
"""The actor of a pause that ends at its time. Each node ends it by itself."""

BY_OPENING_HOURS = "window"
"""The actor of a pause outside the opening hours."""

MAX_PAUSES = 100
"""Remembered pauses of a target. Their time does not count towards the age of a delivery."""


class Pause(Struct, frozen=True):
    """A pause of a target: why it began, who began it, and when it ends or is probed."""

    reason: str
    until: float | None = None
    """The end of the pause, or the time of its next probe. None: it lasts until an operator ends it."""
    probe: float | None = None
    """The seconds between two probes with a real delivery; None for a pause without probes."""
    by: str = "bus"
    since: float | None = None
    """The begin, where the pause began before it was applied."""
    cause: Cause = ""
    connection: str = ""
    """The name of the connection, where that is paused."""

    @property
    def is_for_login(self) -> bool:
        """Whether refused logins have caused the pause."""
        return self.probe is not None and self.cause != "circuit-open"


class FlowControl:
    """Pauses and resumes one target, and counts the failures that lead to a pause."""

    def __init__(
        self,
        spec: TargetSpec,
        clock: Clock,
        pause_store: PauseStore,
        health: Callable[[str, str, str], None],
        zone: tzinfo = UTC,
        *,
        login: Login,
        hold_back: HoldBack,
    ) -> None:
        self.login = login
        self.hold_back = hold_back
        self.servers: ServerHealth | None = None
        """Set if the host comes from the message. Then failures hold back their server, and pause no other."""
        self.component = f"target.{spec.name}"
        self.pause: Pause | None = None
        """The target's own pause. `switch` has the pause of its connection."""
        self.on_resume: Callable[[], None] = lambda: None
        """Is called when that pause ends."""
        self._opening_hours = spec.window
        self._zone = zone
        self.switch = ConnectionSwitch()
        self._name = spec.name
        self._breaker_rule = spec.open_after
        self._own_probe_interval = spec.timeout if spec.open_after is None else spec.probe_every
        """Without `open_after` a probe must end before the next begins, because each of them may be parked."""
        self._circuit = CircuitBreaker(spec.open_after)
        self._clock = clock
        self._started_at = clock.now()
        self._pause_store = pause_store
        self._health = health
        self._resumed = asyncio.Event()
        self._probe_ready = False
        """Whether `admit` lets one delivery through during the pause."""
        self._refused_logins: deque[str] = deque(maxlen=REFUSED_LOGINS_LIMIT)
        """The uids of the messages whose login was refused since the last success."""
        self._refused_before_success: deque[str] = deque(maxlen=MAX_SUSPECTS)
        self._rejected_in_a_row = 0
        self._failed_in_a_row = 0
        self._unknown_in_a_row = 0
        self._owes_recovery_line = False
        """Whether the log has said that the target fails, and not yet that it works again."""
        self._last_failure = ""
        self.failure_code = ""
        self._pauses: list[tuple[float, float | None]] = []
        """The begin and end of the latest pauses. A running pause has no end."""

    async def wait_until_open(self) -> None:
        """Returns when a delivery may be tried: the pause is over, or a probe is due."""
        while self.pause is not None:
            pause = self.pause
            if pause.probe is None and pause.until is None:
                await self._resumed.wait()
            elif pause.until is None or self._clock.now() < pause.until:
                await sleep_or_event(self._clock, (pause.until or 0) - self._clock.now(), self._resumed)
            elif pause.probe is None:
                self.end_expired_pause()
            else:
                opens_at = self._closed_until()
                if opens_at is None:
                    self.pause = replace(pause, until=self._clock.now() + pause.probe)
                    self._probe_ready = True
                    return
                self.pause = replace(pause, until=opens_at)

    async def wait_until_resumed(self) -> None:
        """Returns when no operator has the target paused."""
        await self.switch.wait_until_on()
        while True:
            self.end_expired_pause()
            if self.pause is None or self.pause.probe is not None:
                return
            if self.pause.until is None:
                await self._resumed.wait()
            else:
                await sleep_or_event(self._clock, self.pause.until - self._clock.now(), self._resumed)

    def end_expired_pause(self) -> None:
        """Ends a pause whose time is over.

        Call it before an attempt, because a lane without deliveries does not wait for that time.
        """
        pause = self.pause
        if pause is None or pause.probe is not None or pause.until is None or self._clock.now() < pause.until:
            return
        self.resume()
        if pause.by != BY_OPENING_HOURS:
            self._pause_store.clear_pause("target", self._name, by=BY_TIME)

    def admit(self) -> bool:
        """Admits the next delivery, and returns whether it may be tried.

        A paused target admits one delivery for each probe.
        """
        if self.switch.is_off or self.hold_back.is_active:
            return False
        if self.pause is None:
            return True
        is_probe = self._probe_ready
        self._probe_ready = False
        return is_probe

    def return_probe(self) -> None:
        """Lets the next delivery probe at once, because the one that was admitted for it has sent nothing."""
        if self.next_probe is not None:
            self._probe_at(self._clock.now())

    def admit_for_group(self) -> bool:
        """Admits a delivery of a group of targets, and returns whether it may be tried.

        Unlike `admit`, it also starts the time until the next probe, because no worker waits here for it.
        """
        if self.hold_back.is_active:
            return False
        self.end_expired_pause()
        pause = self.pause
        now = self._clock.now()
        if pause is None or pause.probe is None or pause.until is None or now < pause.until:
            return pause is None
        if self._closed_until() is not None or self.login.is_holding(self):
            return False
        self.pause = replace(pause, until=now + pause.probe)
        return True

    @property
    def is_paused(self) -> bool:
        """Whether the target or its connection is paused without probes."""
        if self.switch.is_off:
            return True
        pause = self.pause
        if pause is None or pause.probe is not None:
            return False
        return pause.until is None or self._clock.now() < pause.until

    @property
    def current_pause(self) -> Pause | None:
        """The pause of the target or of its connection. Of two, it is the one that an operator must end first."""
        shared = self.switch.pause
        if shared is None or (self.pause is not None and self.pause.until is None):
            return self.pause
        return Pause(reason=shared.reason_of_use, until=shared.until, by=shared.by, connection=shared.name)

    def stop(self, pause: Pause) -> None:
        """Pauses the target until `resume`, until its time, or until a probe succeeds."""
        self._resumed.clear()
        if self.pause is None:
            self._pauses = [*self._pauses[-MAX_PAUSES:], (pause.since or self._clock.now(), None)]
        elif pause.since is not None:
            self._pauses[-1] = (min(self._pauses[-1][0], pause.since), None)
        self.pause = pause
        if self in self.login.uses:
            self._share_pause()

    def _share_pause(self) -> None:
        """Passes a pause for refused logins on to the shared `Login`, which watches its secrets and may pause the other
        components that use it.
        """
        pause = self.pause
        if pause is not None and pause.is_for_login:
            self.login.watch_secrets()
            if pause.cause == "shared-login":
                self.login.hold_all(pause.reason, pause.probe or 0.0, pause.until or 0.0)

    def begin_use(self) -> None:
        """Continues a pause for refused logins when the lane starts, if the target has one.

        A secret may have changed since the refusal, so the target probes at once.
        """
        if self.pause is not None and self.pause.is_for_login and self.login.has_secrets:
            self._probe_at(self._clock.now())
        self._share_pause()

    def _probe_at(self, time: float) -> None:
        """Moves the next probe to this time."""
        assert self.pause is not None
        self.pause = replace(self.pause, until=time)
        self._probe_ready = False
        self._resumed.set()  # the workers that wait read the new time
        self._resumed = asyncio.Event()

    def hold(self) -> None:
        """Pauses the target because a login that it shares was refused, until it is this target's turn to try that
        login.
        """
        login = self.login
        cause: Cause = "shared-login" if login.holds_all else ""
        self._pause_and_store(
            reason=login.reason, summary="its login was refused several times", probe=login.probe_s, cause=cause
        )
        if self.pause is not None and self.pause.probe is not None:
            self._probe_at(login.due_at(self))

    def proceed(self, *, is_renewed: bool) -> None:
        """Ends a pause for refused logins, because the shared login works again or has a new secret (`is_renewed`).
        Without a new secret, a target that was itself refused repeatedly only probes, as it may lack a right.
        """
        if self.pause is None or not self.pause.is_for_login:
            return
        if is_renewed or len(self._refused_logins) < REFUSED_LOGINS_LIMIT:
            log.info("target %s tries its login again: resumed", self._name, extra={"event": "target.recovered"})
            self.resume()
            self._pause_store.clear_pause("target", self._name, by="bus")
        else:
            self._probe_at(self._clock.now())

    def resume(self, *, releases_login: bool = True) -> None:
        """Ends the pause, and resets the failure counts."""
        was_refused = self.pause is not None and self.pause.is_for_login
        if self.pause is not None:
            self._pauses[-1] = (self._pauses[-1][0], self._clock.now())
            self.on_resume()
            if self.pause.by == "bus":
                self._health(f"target.{self._name}", "up", "")
        self.pause = None
        self._reset_counts()
        self._circuit.reset()
        self.apply_opening_hours()
        if self.pause is None:
            self._resumed.set()
        if was_refused and releases_login:
            self.login.release()

    def probe_interval(self, cause: Cause, policy: RetryPolicy) -> float:
        """The seconds between two probes for a pause with this cause."""
        own = self._own_probe_interval if cause == "circuit-open" else None
        return float(policy.auth.probe if own is None else own)

    @property
    def next_probe(self) -> float | None:
        """The time of the next probe while the circuit breaker is open, else None."""
        pause = self.pause
        return pause.until if pause is not None and pause.probe and pause.cause == "circuit-open" else None

    def apply_opening_hours(self) -> float | None:
        """Pauses the target outside its opening hours, also when an operator has resumed it.

        Returns the seconds until the next change, None without opening hours.
        """
        if self._opening_hours is None:
            return None
        now = self._clock.now()
        if self.pause is None:
            opens_at = self._closed_until()
            if opens_at is not None:
                self.stop(Pause(reason=self._opening_hours.closed_reason, until=opens_at, by=BY_OPENING_HOURS))
        change = self._opening_hours.next_change(now, self._zone)
        return None if change is None else change - now

    def _closed_until(self) -> float | None:
        """The time at which the target opens, None while it is open."""
        return None if self._opening_hours is None else self._opening_hours.closed_until(self._clock.now(), self._zone)

    def restore_pauses(self, pauses: Sequence[tuple[float, float]]) -> None:
        """Adds the pauses of earlier runs, each with begin and end. Their time does not count towards the age of a
        delivery."""
        self._pauses[:0] = pauses[-MAX_PAUSES:]

    def take_over(self, previous: FlowControl) -> None:
        """Continues the pause of the lane that this one replaces. A pause with probes probes at once."""
        self._pauses = list(previous._pauses)
        self.switch.past = previous.switch.spans(self._clock.now())
        self._owes_recovery_line = previous._owes_recovery_line
        pause = previous.pause
        if pause is not None and pause.by == BY_OPENING_HOURS:
            self._pauses[-1] = (self._pauses[-1][0], self._clock.now())  # the new lane may have other opening hours
        elif pause is not None:
            self.pause = pause if pause.probe is None else replace(pause, until=self._clock.now())

    def release_waiters(self) -> None:
        """Ends all waits, because another lane has replaced this one."""
        self.switch.release_waiters()
        self.pause = None
        self._resumed.set()

    def _reset_counts(self) -> None:
        self._refused_logins.clear()
        self._rejected_in_a_row = 0
        self._failed_in_a_row = 0
        self._unknown_in_a_row = 0

    def pauses_between(self, since: float, now: float) -> Spans:
        """The periods in this time in which the target was paused."""
        own = [(begin, end or now) for begin, end in self._pauses]
        all_pauses = [*own, *self.switch.spans(now)]
        return union(intersection(all_pauses, [(since, now)]))

    def age(self, accepted_at: float, now: float) -> float:
        """The seconds since acceptance in which the target was not paused."""
        return now - accepted_at - total_seconds(self.pauses_between(accepted_at, now))

    def record_success(self) -> None:
        """Counts a successful delivery. One that was a probe ends the pause."""
        self.hold_back.record_success()
        if self._refused_logins:
            self._refused_before_success.extend(set(self._refused_logins).difference(self._refused_before_success))
        if self.pause is not None and self.pause.probe is not None:
            log.info("target %s works again: resumed", self._name, extra={"event": "target.recovered"})
            self.resume(releases_login=not self.login.refuses_sessions)
            self._pause_store.clear_pause("target", self._name, by="bus")
        else:
            if self._owes_recovery_line:  # not the count of failures: a resume resets that
                log.warning("target %s works again", self._name, extra={"event": "target.recovered"})
            if self._refused_logins or self._rejected_in_a_row or self._failed_in_a_row:
                self._circuit.record_success()
                self._reset_counts()
        self._owes_recovery_line = False
        self.login.record_success(self)

    @property
    def failure_summary(self) -> str:
        """The latest of repeated failures, as text for status. "" while the target works."""
        if self._failed_in_a_row < FAILURES_BEFORE_WARNING:
            return ""
        return f"{self._failed_in_a_row} failures in a row: {self._last_failure}"

    def record_refused_login(self, uid: str, probe: float, reason: str, *, is_shared: bool) -> None:
        """Counts a refused login, and pauses the target after several. `probe` is the interval of probes in seconds.

        A message that was refused before the last success counts once: the login works for others. A refusal that
        `is_shared` also counts for the other uses of the login.
        """
        if uid not in self._refused_before_success or uid not in self._refused_logins:
            self._refused_logins.append(uid)
        if is_shared and (uid not in self._refused_before_success or self.pause is not None):
            self.login.record_refusal(self, f"login refused: {reason}", probe)
        if len(self._refused_logins) >= REFUSED_LOGINS_LIMIT:
            self._pause_and_store(
                reason=f"login refused: {reason}", summary=f"login refused {REFUSED_LOGINS_LIMIT} times", probe=probe
            )

    def record_failure(self, failure: Failure, policy: RetryPolicy, *, forbids_repeat: bool = False) -> None:
        """Counts a failure that the target may have caused, and pauses the target after too many.

        With `forbids_repeat` an unknown outcome parks its delivery, or needs a question.
        """
        if failure.kind == "permanent":
            self._record_rejection(failure, policy)
        elif failure.kind in ("transient", "unknown"):
            self._record_temporary_failure(failure, policy)
            if forbids_repeat and failure.kind == "unknown":
                self._unknown_in_a_row += 1
            if self._breaker_rule is None:
                self._probe_singly(failure, policy)

    def _probe_singly(self, failure: Failure, policy: RetryPolicy) -> None:
        """Pauses the target after several unknown outcomes, and sets the time of its next probe.

        Each probe may be parked, so the wait grows with the outage.
        """
        if self.next_probe is not None:
            now = self._clock.now()
            paused_s = now - max(self._pauses[-1][0], self._started_at)  # a stored pause may lack its begin
            self._probe_at(now + min(max(paused_s, policy.transient.first), policy.transient.cap))
        elif self._unknown_in_a_row >= UNKNOWN_BEFORE_PROBES:
            summary = f"{UNKNOWN_BEFORE_PROBES} unknown outcomes in a row"
            reason = f"circuit open after {summary}: {failure.summary[:200]}"
            probe = self.probe_interval("circuit-open", policy)
            wait_s = min(policy.transient.first, policy.transient.cap)
            self._pause_and_store(reason=reason, summary=summary, probe=probe, cause="circuit-open", wait_s=wait_s)

    def _record_rejection(self, failure: Failure, policy: RetryPolicy) -> None:
        """Counts a rejection. `in_a_row` of them pause the target until an operator resumes it."""
        if self.pause is not None and self.pause.probe is not None:
            self.record_success()  # a rejection shows that the target works again
        self._failed_in_a_row = 0
        self._unknown_in_a_row = 0
        self._circuit.record_success()  # a rejection ends a row of failures too
        if not failure.is_about_values:
            self._rejected_in_a_row += 1
        limit = policy.permanent.in_a_row
        if limit is not None and self._rejected_in_a_row >= limit:
            summary = f"{limit} messages rejected in a row"
            reason = f"{summary}: {failure.code} {failure.summary[:200]}"
            self._pause_and_store(reason=reason, summary=summary, probe=None, cause="rejections")

    def _record_temporary_failure(self, failure: Failure, policy: RetryPolicy) -> None:
        """Counts a failure for the circuit breaker of `open_after`, which pauses the target with probes."""
        self.report_failure(failure)
        opens_circuit = self._circuit.record_failure(self._clock.now())
        if opens_circuit:
            reason = f"circuit open after {self._breaker_rule}: {failure.summary[:200]}"
            probe = self.probe_interval("circuit-open", policy)
            self._pause_and_store(reason=reason, summary=str(self._breaker_rule), probe=probe, cause="circuit-open")

    def report_failure(self, failure: Failure) -> None:
        """Counts a temporary failure for the status and the log."""
        self._failed_in_a_row += 1
        self.failure_code = failure.code
        self._last_failure = f"{failure.code} {failure.summary[:200]}"
        if self._failed_in_a_row == FAILURES_BEFORE_WARNING:
            self._owes_recovery_line = True
            log.warning(
                "target %s fails: %s. Its deliveries wait and are retried",
                self._name,
                self._last_failure,
                extra={"event": "target.failing", "code": failure.code},
            )

    def _pause_and_store(
        self, reason: str, summary: str, probe: float | None, cause: Cause = "", wait_s: float | None = None
    ) -> None:
        """Pauses the target, and saves the pause for the next start and for the other workers or nodes.

        The status shows `reason`, and the log `summary`. The first probe follows after `wait_s`, by default after
        `probe`. A target that is paused already keeps its pause.
        """
        if self.pause is not None:
            return
        log.error("target %s: %s: paused", self._name, summary, extra={"event": "target.paused"})
        first_probe_at = None if probe is None else self._clock.now() + (probe if wait_s is None else wait_s)
        pause = Pause(reason=reason, until=first_probe_at, probe=probe, cause=cause)
        self.stop(pause)
        self._pause_store.set_pause("target", self._name, reason=reason, until=pause.until, by=pause.by, cause=cause)
        self._health(f"target.{self._name}", "down", reason)
