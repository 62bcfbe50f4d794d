"""The default circuit breaker of a target, and the release of its retries when it works again.

This circuit breaker puts off retries. A new delivery gets its first attempt, so that neither bad messages nor the
outage of one tenant stop a target that works. The retries of a large backlog are paced. Only when the one server of a
target takes no connections are deliveries deferred without an attempt.
`open_after` replaces it by the one in `flow_control`, which pauses the target. `hold_back` has the failures
that are known to concern all deliveries.
"""

import asyncio
import logging
import math
from collections.abc import Sequence
from functools import partial
from typing import Final

from esb.clock import sleep_or_event
from esb.config.policies.retry import Failure
from esb.engine.delivery.failure_policy import LaneSettings
from esb.engine.delivery.flow_control import FAILURES_BEFORE_WARNING
from esb.engine.delivery.lane_context import DeliveryQueue, LaneContext
from esb.engine.delivery.server_health import ServerHealth
from esb.engine.delivery.servers import has_one_server
from esb.engine.store.outbox import early_retries
from esb.engine.store.outbox.facts import is_file_line
from esb.engine.store.records import Settlement, StoredDelivery
from esb.errors import StoreError, Throttled

log = logging.getLogger("esb.delivery")

OPEN_AFTER_DELIVERIES: Final = 10
"""Different deliveries that fail, without a success between them, before the circuit opens."""
PROBE_INTERVAL_S: Final = 10.0
"""Seconds between two probes. The interval is shorter at first, and grows by a second with each minute of a long
outage."""
MAX_DEFERRAL_S: Final = 300.0
"""The longest time by which a retry is put off."""
MIN_OUTAGE_S: Final = 10.0
"""Failures within a shorter time are no outage: their retries are near, and an overloaded target needs the backoff."""
RELEASE_INTERVAL_S: Final = 0.25
"""Seconds between two steps of a release."""
FIRST_RELEASE_ROWS = 10
"""Rows that become due in the first step after an outage. The number doubles with each step."""
MAX_RELEASE_ROWS = 2000
FAILING_RELEASE_ROWS: Final = 200
"""The most rows of a step while released rows fail."""
NOT_CONNECTED: Final = ("D411", "D412", "D413", "D414", "D415")
"""Codes of failures that no message can cause."""
UNAVAILABLE: Final = (*NOT_CONNECTED, Throttled.code)
"""Codes of an outage, which may be that of one tenant. Only the target knows what makes a tenant."""
UNREACHABLE: Final = ("D411", "D412", "D413", "D415")
"""Codes that hold for all tenants of a server. A timeout does not: a database may have locked the rows of one."""
UNREACHABLE_AFTER_FAILURES: Final = 100
"""Failures in a row with such codes, after which retries are paced, or deliveries are deferred without an attempt.
Fewer cost little."""
PACED_RETRY_INTERVAL_S: Final = 0.5
"""Seconds between two paced retries."""
UNREACHABLE_ATTEMPT_INTERVAL_S: Final = 1.0
"""A due delivery is still tried after this time, so that new messages notice a recovery before the next probe does."""
MAX_UNTRIED_S: Final = 3600.0
"""The longest deferral without an attempt. Each costs a write, and a changed retry policy applies only after it."""


class OutageMonitor:
    """Detects an outage in the outcomes of one lane, puts off its retries, and releases them afterwards.

    `may_defer` is false where the deliveries wait in the stores of other nodes, from which this one cannot release
    them.
    """

    def __init__(
        self,
        settings: LaneSettings,
        queue: DeliveryQueue,
        context: LaneContext,
        *,
        may_defer: bool,
        servers: ServerHealth | None,
    ) -> None:
        self._servers = servers
        self.is_open = False
        """Whether the circuit is open: the target is down, and retries are put off."""
        self.answers = 0
        """How often the target has accepted or rejected deliveries."""
        self.failed_at = 0.0
        self._settings = settings
        self._target = settings.spec.name
        self._queue = queue
        self._store = context.store
        self._clock = context.clock
        self._may_defer = may_defer and settings.spec.open_after is None
        self._failed_ids: set[str] = set()
        """The deliveries and batches that count towards opening the circuit."""
        self._failures = 0
        """The counted failures since the last answer."""
        self._began_at = 0.0
        """The time of the first of these failures."""
        self.answered_at = 0.0
        self._recovered_at = 0.0
        """The end of the last outage."""
        self._owes_release = False
        """Whether retries from before that end may still wait."""
        self._changed = asyncio.Event()
        self._has_one_server = has_one_server(settings.spec)
        self._unavailable_failures = 0
        """Failures in a row with a code of UNAVAILABLE."""
        self._unreachable_failures = 0
        """Failures in a row with a code of UNREACHABLE."""
        self._probes = 0
        self._tried_at = 0.0
        """The time of the last attempt at the unreachable target."""
        self._paced_until = 0.0
        """The due time of the last paced retry."""
        self._release_due = asyncio.Event()
        """Wakes `release_untried`."""

    @property
    def has_failed(self) -> bool:
        """Whether an attempt has failed since the target has last accepted or rejected a delivery."""
        return self._failures > 0

    @property
    def is_unreachable(self) -> bool:
        """Whether an attempt would fail, whatever its message is."""
        return self.is_open and self._unreachable_failures >= UNREACHABLE_AFTER_FAILURES

    def record_answer(self, now: float, *, is_retry: bool = False) -> None:
        """Notes that the target has accepted or rejected a delivery, which ends an outage.

        Retries that were paced while other tenants worked are released only by a retry.
        """
        self.answered_at = now
        self.answers += 1
        if not (self._failures or self._unavailable_failures or is_retry):
            return
        was_down = self._failures >= FAILURES_BEFORE_WARNING and now - self._began_at >= MIN_OUTAGE_S
        if self.is_open or was_down or (is_retry and self._paced_until > now):
            self._recovered_at = self._clock.now()  # failures of the same call may have been recorded after `now`
            self._paced_until = 0.0
            self._owes_release = True
            self._changed.set()
        self._unavailable_failures = 0
        self._end_unreachable()
        self.is_open = False
        self._failures = 0
        self._failed_ids.clear()

    def record_failure(self, delivery: StoredDelivery, id: str, failure: Failure, now: float) -> None:
        """Counts a failure of the delivery or batch `id`, and opens the circuit after enough of them.

        A retry of a message that is older than the last answer does not count, because the message may be the cause.
        """
        if failure.kind == "permanent":
            self.record_answer(now, is_retry=delivery.attempts > 0)
            return
        self.failed_at = now
        is_unavailable = failure.code in UNAVAILABLE and failure.after is None
        self._unavailable_failures = self._unavailable_failures + 1 if is_unavailable else 0
        if is_unavailable and self._has_one_server and failure.code in UNREACHABLE:
            self._unreachable_failures += 1
            self._tried_at = now
        else:
            self._end_unreachable()
        if delivery.attempts and delivery.accepted_at <= self.answered_at and failure.code not in NOT_CONNECTED:
            return
        if not self._failures:
            self._began_at = now
        self._failures += 1
        if not self.is_open and self._applies_to(delivery, failure):
            self._failed_ids.add(id)
            # Only the first row of an appended file is retried, so no further deliveries would fail.
            stops_file = is_file_line(delivery.order_key) and len(delivery.numbers) >= OPEN_AFTER_DELIVERIES
            if stops_file or len(self._failed_ids) >= OPEN_AFTER_DELIVERIES:
                log.warning(
                    "target %s: circuit open. Only one retry at a time is sent, until the target works again",
                    self._target,
                    extra={"event": "target.circuit_open"},
                )
                self.is_open = True
                self._changed.set()

    def _end_unreachable(self) -> None:
        """Lets deliveries be tried again, including those that were deferred without an attempt."""
        if self.is_unreachable:
            self._release_due.set()
        self._unreachable_failures = 0

    def record_saved(self, outcome: Settlement) -> None:
        """Notes that the new due time of a delivery is on disk.

        The release after a recovery may have come before that write, and is then repeated.
        """
        if outcome.cause == "circuit-open" and not self.is_unreachable:
            self._release_due.set()
        attempt = outcome.attempt
        if self.is_open or attempt is None or attempt.at > self._recovered_at:
            return
        if early_retries.CIRCUIT_OPEN in attempt.params:
            self._owes_release = True
            self._changed.set()

    def untried_until(self, rows: Sequence[StoredDelivery], ages: Sequence[float], now: float) -> float | None:
        """Decides until when deliveries of an unreachable target wait without an attempt.

        Returns None when they are tried now.
        """
        if not self._may_defer or abs(now - self._tried_at) >= UNREACHABLE_ATTEMPT_INTERVAL_S:
            self._tried_at = now
            return None
        deadlines = map(partial(self._latest_attempt, now=now), rows, ages)
        until = min(now + MAX_UNTRIED_S, *deadlines)
        return until if until > now else None

    def _latest_attempt(self, delivery: StoredDelivery, age: float, now: float) -> float:
        """The latest time at which the lane must see a delivery again.

        Then the delivery expires, becomes a dead letter, or gets its first attempt.
        """
        policy = self._settings.policy_of(delivery)
        if policy.transient.attempts != "forever":
            return now
        max_age = min(
            policy.transient.max_age, policy.throttled.max_age, math.inf if delivery.attempts else MAX_UNTRIED_S
        )
        return min(now + max_age - age, delivery.expires or math.inf)

    def defer_retry(self, delivery: StoredDelivery, failure: Failure, age: float, now: float) -> float | None:
        """Puts off a retry while the circuit is open or retries are paced, and returns its new time.

        Returns None when the retry keeps its time, as it does near the end of a delivery's life.
        """
        is_paced = self._unavailable_failures >= UNREACHABLE_AFTER_FAILURES and not self.is_unreachable
        is_backlog = delivery.attempts > 0 and delivery.accepted_at <= self.answered_at
        if not (self.is_open or (is_paced and is_backlog)) or not self._applies_to(delivery, failure):
            return None
        if self._servers is not None and self._servers.count_failures(delivery) < FAILURES_BEFORE_WARNING:
            return None  # the outage is that of another server
        policy = self._settings.policy_of(delivery)
        until = now + min(float(policy.transient.cap), MAX_DEFERRAL_S) if self.is_open else now
        max_age = (policy.throttled if failure.kind == "throttled" else policy.transient).max_age
        end_of_life = min(now + max_age - age, delivery.expires or math.inf)
        if until > end_of_life:
            return None
        if not is_paced:
            return until
        self._paced_until = max(self._paced_until + PACED_RETRY_INTERVAL_S, until)
        return min(self._paced_until, now + max(MAX_UNTRIED_S, age), end_of_life)

    def _applies_to(self, delivery: StoredDelivery, failure: Failure) -> bool:
        """Whether a retry may be deferred. Not with a limited number of attempts: probes would use them up."""
        is_temporary = failure.kind in ("transient", "unknown", "throttled") and failure.after is None
        return self._may_defer and is_temporary and self._settings.policy_of(delivery).transient.attempts == "forever"

    async def run(self) -> None:
        """Probes while the circuit is open, and releases the retries after an outage. Runs until cancelled."""
        while True:
            try:
                await self._restore()
                while True:
                    await self._probe_or_release()
            except StoreError as error:
                log.warning("target %s: retries cannot be brought forward now: %s", self._target, error)
                await self._clock.sleep(PROBE_INTERVAL_S)

    async def _restore(self) -> None:
        """Resumes an outage from before this lane started: opens the circuit breaker if the store has deferred retries
        for the target.
        """
        if not self._store.backlog.has_waiting(self._target):
            return
        now = self._clock.now()
        if await self._store.read(early_retries.next_deferred, self._target, now) is not None:
            self.is_open = True
            self._failures = 1
            self._began_at = now

    async def _probe_or_release(self) -> None:
        """Makes the next probe due while the circuit is open, releases the retries after a recovery, or waits."""
        self._changed.clear()
        if self.is_open:
            await sleep_or_event(self._clock, self._probe_interval(), self._changed)
            if not self._store.backlog.has_waiting(self._target):
                self.record_answer(self.answered_at)  # an operator has removed the deliveries, or they have ended
            elif not self._changed.is_set():
                await self._store.write(
                    partial(early_retries.release_probe, target=self._target, probe_number=self._probes)
                )
                self._probes += 1
                self._queue.refresh()
        elif self._owes_release:
            self._owes_release = False
            await self._release_retries(self._recovered_at)
        else:
            await self._changed.wait()

    def _probe_interval(self) -> float:
        """The seconds until the next probe, which grow with the length of the outage."""
        policy = self._settings.policy.transient
        outage_s = self._clock.now() - self._began_at
        seconds = max(float(policy.first), min(outage_s, PROBE_INTERVAL_S), outage_s / 60)
        return max(min(seconds, float(policy.cap)), RELEASE_INTERVAL_S)

    async def _release_retries(self, until: float) -> None:
        """Makes the retries due in growing steps, the oldest first. Stops when the circuit opens again."""
        last_row = 0
        limit = FIRST_RELEASE_ROWS
        while not self.is_open:
            rows = await self._store.write(
                partial(early_retries.release_failed, target=self._target, until=until, after=last_row, limit=limit)
            )
            if not rows:
                return
            self._queue.refresh()
            last_row = rows[-1]
            limit = await self._wait_for_next_step(limit)

    async def _wait_for_next_step(self, limit: int) -> int:
        """Waits for the next step of a release, and returns its number of rows.

        While released rows fail, the step is small and waits for them: the new messages of other tenants would queue
        behind them.
        """
        await self._clock.sleep(RELEASE_INTERVAL_S)
        while self._unavailable_failures and self._queue.in_memory > FIRST_RELEASE_ROWS:
            await self._clock.sleep(RELEASE_INTERVAL_S)
        return min(2 * limit, FAILING_RELEASE_ROWS if self._unavailable_failures else MAX_RELEASE_ROWS)

    async def release_untried(self) -> None:
        """Releases the deliveries that were deferred without an attempt, whenever the target may be reachable.

        The target need not work: their failures are the only way to tell bad messages from an outage. Runs until
        cancelled.
        """
        if self._store.backlog.has_waiting(self._target):
            self._release_due.set()  # an earlier lane may have deferred them, for another address or policy
        while True:
            await self._release_due.wait()
            self._release_due.clear()
            try:
                await self._release_untried()
            except StoreError as error:
                log.warning("target %s: deliveries cannot be brought forward now: %s", self._target, error)
                self._release_due.set()
                await self._clock.sleep(PROBE_INTERVAL_S)

    async def _release_untried(self) -> None:
        """Makes untried deliveries due in growing steps. Stops when the target is unreachable again."""
        limit = FIRST_RELEASE_ROWS
        while not self.is_unreachable:
            rows = await self._store.read(early_retries.list_untried, self._target, self._clock.now(), limit)
            if not rows:
                return
            await self._store.write(partial(early_retries.release_untried, rows=rows))
            self._queue.refresh()
            limit = min(2 * limit, MAX_RELEASE_ROWS)
            await self._clock.sleep(RELEASE_INTERVAL_S)
