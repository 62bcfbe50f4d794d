"""Keeps apart the servers of a target whose host comes from the message, so that none delays another.

A server that would pause an ordinary target is held back alone, and then tested with one delivery at a time. No server
gets all workers, so one that hangs or has a flood leaves room for the others.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from esb.clock import Clock, sleep_or_event
from esb.config.policies.circuit_breaker import CircuitBreaker
from esb.config.policies.retry import Failure, RetryPolicy
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.hold_back import ALL_SERVERS, HoldBack, Period
from esb.engine.logins.login import REFUSED_LOGINS_LIMIT
from esb.engine.store.records import StoredDelivery

log = logging.getLogger("esb.delivery")

UNKNOWN_BEFORE_PROBES: Final = 3
"""After this many unknown outcomes in a row, a target that must get no duplicate is only probed."""
MAX_SERVERS: Final = 10_000
"""Remembered servers. Messages may name any number, so the one that was not used for the longest time is forgotten."""
MAX_LATENESS_S: Final = 1.0
"""A delivery whose server is busy leaves the queue when it is this late. It is also the shortest time for which it is
put off."""
MAX_PUT_OFF_S: Final = 300.0
PROBE_STAGGER_S: Final = 0.01


def probe_time(period: Period, attempts: int) -> float:
    """Returns when a delivery for a halted server is due. The least tried one probes, so a bad one stops no other."""
    return period.until + attempts * PROBE_STAGGER_S


@dataclass
class _Server:
    """The failures of one server since its last answer, and its load."""

    circuit: CircuitBreaker
    failures: int = 0
    refused_logins: list[str] = field(default_factory=list)
    """The uids of the last refused messages."""
    rejections: int = 0
    unknown_outcomes: int = 0
    answered_at: float = 0.0
    halted_at: float | None = None
    workers: int = 0
    attempt_s: float = MAX_LATENESS_S
    """The duration of its last attempt."""
    booked_until: float = 0.0
    """The time by which it can have taken the deliveries that were put off."""

    def count_refused_login(self, delivery: StoredDelivery) -> None:
        """Counts a login that this server has refused.

        A message from before the last answer counts once, because the login works for others.
        """
        if delivery.accepted_at > self.answered_at or delivery.uid not in self.refused_logins:
            self.refused_logins = [*self.refused_logins, delivery.uid][-REFUSED_LOGINS_LIMIT:]


class ServerHealth:
    """Counts the failures and the attempts of each server of one target."""

    def __init__(self, spec: TargetSpec, hold_back: HoldBack, clock: Clock) -> None:
        self._spec = spec
        self._hold_back = hold_back
        self._clock = clock
        self._servers: dict[str, _Server] = {}
        self._busy_workers = 0
        self._attempt_ended = asyncio.Event()

    def _find(self, delivery: StoredDelivery) -> _Server:
        name = self._hold_back.server_of(delivery.values)
        server = self._servers.pop(name, None) or _Server(CircuitBreaker(self._spec.open_after))
        self._servers[name] = server
        if len(self._servers) > MAX_SERVERS:
            del self._servers[next(iter(self._servers))]
        return server

    @property
    def has_halted(self) -> bool:
        """Whether a server is held back where an ordinary target would be paused."""
        servers = filter(None, map(self._servers.get, filter(self._hold_back.current, self._hold_back.periods)))
        return any(server.halted_at is not None for server in servers)

    def is_halted(self, delivery: StoredDelivery) -> bool:
        """Whether the server of a delivery is halted after failures, so that it gets only probes."""
        return self._find(delivery).halted_at is not None

    def count_failures(self, delivery: StoredDelivery) -> int:
        """Returns the number of attempts that have failed in a row at the server of a delivery."""
        return self._find(delivery).failures

    def keeps_up(self, values: Mapping[str, str]) -> bool:
        """Whether the server for the values of a delivery works, and nothing was put off for it."""
        name = self._hold_back.server_of(values)
        server = self._servers.get(name)
        is_behind = server is not None and (server.failures > 0 or server.booked_until > self._clock.now())
        return not is_behind and self._hold_back.current(name) is None

    def record_success(self, delivery: StoredDelivery) -> None:
        server = self._find(delivery)
        self._record_answer(server)
        server.rejections = 0

    def _record_answer(self, server: _Server) -> None:
        if server.halted_at is None:
            server.circuit.record_success()
        else:
            server.circuit.reset()
        server.failures = 0
        server.refused_logins.clear()
        server.answered_at = self._clock.now()
        server.unknown_outcomes = 0
        server.halted_at = None

    def record_failure(
        self, delivery: StoredDelivery, failure: Failure, policy: RetryPolicy, *, forbids_repeat: bool
    ) -> None:
        """Counts a failure, and holds its server back where an ordinary target would be paused."""
        name = self._hold_back.server_of(delivery.values)
        server = self._find(delivery)
        if failure.kind == "permanent":
            self._record_answer(server)
            server.rejections += not failure.is_about_values
        else:
            server.failures += 1
            server.unknown_outcomes += failure.kind == "unknown" and forbids_repeat
        if failure.kind == "auth" and policy.auth.pause == "target":
            server.count_refused_login(delivery)
        opens_circuit = failure.kind in ("transient", "unknown") and server.circuit.record_failure(self._clock.now())
        seconds = self._seconds_until_probe(server, policy, opens_circuit=opens_circuit)
        if seconds is None or name == ALL_SERVERS:
            return
        if self._hold_back.current(name) is None:
            text = "target %s: the server of %s is held back after %s. Its other servers go on"
            extra = {"event": "target.failing", "code": failure.code}
            log.warning(text, self._spec.name, delivery.id, failure.code, extra=extra)
        if server.halted_at is None:
            server.halted_at = self._clock.now()
        self._hold_back.begin(name, seconds, failure.code)

    def _seconds_until_probe(self, server: _Server, policy: RetryPolicy, *, opens_circuit: bool) -> float | None:
        """Decides for how long a server that has failed gets nothing. None: it has not failed often enough."""
        most_rejections = policy.permanent.in_a_row
        is_rejecting = most_rejections is not None and server.rejections >= most_rejections
        if is_rejecting or len(server.refused_logins) >= REFUSED_LOGINS_LIMIT:
            return float(policy.auth.probe)
        if self._spec.open_after is not None:
            is_open = opens_circuit or server.halted_at is not None
            return float(self._spec.probe_every or policy.auth.probe) if is_open else None
        if server.unknown_outcomes < UNKNOWN_BEFORE_PROBES:
            return None
        halted_s = 0.0 if server.halted_at is None else self._clock.now() - server.halted_at
        return float(min(max(halted_s, policy.transient.first), policy.transient.cap))

    @contextmanager
    def occupying(self, delivery: StoredDelivery) -> Iterator[None]:
        """Counts a worker as busy with the server of a delivery."""
        server = self._find(delivery)
        server.workers += 1
        self._busy_workers += 1
        try:
            yield
        finally:
            server.workers -= 1
            self._busy_workers -= 1

    def record_attempt(self, delivery: StoredDelivery, seconds: float) -> None:
        """Notes the duration of an attempt, and passes its place on to the worker that waits."""
        self._find(delivery).attempt_s = seconds
        self._attempt_ended.set()
        self._attempt_ended = asyncio.Event()

    async def wait_for_turn(self, delivery: StoredDelivery, places: int) -> float | None:
        """Returns None when a delivery may be tried, or the time to which it is put off. Call it within `occupying`.

        A server that is busy gets no worker beyond the first `places` of this process. One that is only probed, or that
        has failed slowly, gets a single worker.
        """
        server = self._find(delivery)
        if server.workers <= 1:
            return None
        hangs = server.failures > 0 and server.attempt_s > MAX_LATENESS_S
        if server.halted_at is None and not hangs:
            if self._busy_workers <= places:
                return None
            ended = self._attempt_ended
            lateness_s = max(self._clock.now() - max(delivery.due, delivery.accepted_at), 0.0)
            if lateness_s < MAX_LATENESS_S:
                await sleep_or_event(self._clock, MAX_LATENESS_S - lateness_s, ended)
            if ended.is_set():
                return None
        return self._book(server, delivery)

    def _book(self, server: _Server, delivery: StoredDelivery) -> float:
        """Returns the time at which a server will have room for one more delivery, at its present speed.

        The server may become faster, so a delivery waits at most for as long as it has waited already.
        """
        now = self._clock.now()
        booked_until = max(server.booked_until, now) + server.attempt_s / max(server.workers - 1, 1)
        server.booked_until = min(booked_until, now + MAX_PUT_OFF_S)
        return now + max(min(server.booked_until - now, now - delivery.accepted_at), MAX_LATENESS_S)
