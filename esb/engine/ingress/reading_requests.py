"""Judges and reports the requests that only read or are passed on, and ends a stored one whose caller stops waiting.

Such a caller has no use for a later delivery, and so gets 503 or 504 instead of 202. `esb.engine.unstored` answers the
requests that only read.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.config.reading_routes import ReadingRoute
from esb.engine.delivery.hold_back import MAX_CALLER_WAIT_S
from esb.engine.delivery.outage import NOT_CONNECTED
from esb.engine.ingress.ingress_context import IngressCounters
from esb.engine.ingress.invalid_writes import InvalidWrites
from esb.engine.ingress.request_problems import FailedRead, RequestProblems
from esb.engine.outbound import Outbound
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.log_extras import about_message
from esb.engine.routing.plan_registry import PlanRegistry
from esb.engine.routing.reply_correlation import (
    PendingReplies,
    gateway_timeout_reply,
    open_reply,
    unanswered_reply,
)
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.facts import step_of_request
from esb.engine.store.records import NewMessage, StoredDelivery
from esb.engine.store.staged import unfinished_work
from esb.engine.store.staged.open_messages import stored_messages
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.store import Store
from esb.errors import Problem, StoreError
from esb.message.caller_rules import CALLER_HEADER, ONLY_READS
from esb.message.refusal_words import without_words
from esb.plugin.targets import Reply

log = logging.getLogger("esb.delivery")

CHECK_INTERVAL_S: Final = 0.05
"""Interval in which a waiting request looks at its caller and its targets."""
PROBE_WAIT_S: Final = 1.0
"""Time for a request that tests whether a target which is down works again."""
CRASH_MARGIN_S: Final = 60.0
"""Added to the timeout in the search for the requests that the end of a run has interrupted."""
GONE: Final = "its caller has gone"
ANSWERED: Final = "its caller has its reply"
PARKED: Final = "its delivery was parked"
STOPPED: Final = "the bus was stopped while its caller waited"


class Undelivered(Struct, frozen=True):
    """A delivery of a request in memory that has not succeeded. `kind` and `code` are those of its last failure."""

    id: int
    target: str
    nr: int
    state: str
    expires: float | None
    route: str
    kind: str | None
    code: str | None


class ReadingRequests:
    """Decides whether the caller of a request waits in vain, reports requests without a result, and watches the writes
    that are passed on.
    """

    def __init__(
        self,
        store: Store,
        outbound: Outbound,
        planners: PlanRegistry,
        pending_replies: PendingReplies,
        counters: IngressCounters,
        services: BusServices,
    ) -> None:
        self.problems = RequestProblems(outbound, store.clock, self._is_down)
        """The failures that the status shows."""
        self.invalid_writes = InvalidWrites(store, outbound, planners, services)
        self._store = store
        self._clock = store.clock
        self._outbound = outbound
        self._planners = planners
        self._pending_replies = pending_replies
        self._counters = counters
        self._healths = services.healths
        self._withdrawn: set[int] = set()
        """The rows of ended deliveries that a lane may still have."""

    async def await_passed(
        self, message: NewMessage, future: asyncio.Future[Reply], is_abandoned: Callable[[], bool] | None
    ) -> Reply:
        """Waits for the reply to a request that is passed on to a target.

        A writing request that was not sent yet is expired when its last caller stops waiting.
        """
        uid = message.uid
        reading = await self.find_reading(message.route, message.config_hash)
        if is_abandoned is None or not reading.passed_to:
            return await self._pending_replies.wait(future, uid, reading.timeout_s)
        deadline = self._clock.now() + reading.timeout_s
        while not future.done() and not is_abandoned() and self._clock.now() < deadline:
            await self._pending_replies.wait(future, uid, CHECK_INTERVAL_S)
        if future.done() and future.result() != open_reply(uid):
            self.problems.add_result(message, future.result().status)
            return future.result()
        future.cancel()
        is_gone = is_abandoned()
        code = "D461" if is_gone else "D462"
        no_result = f"no result within {reading.timeout_s:g} s" if future.cancelled() else PARKED
        reason = GONE if is_gone else no_result
        with suppress(StoreError):  # the request expires with its timeout
            reply = await self._end_unsent(message, reading, code, reason)
            while not reply and self._clock.now() < deadline:
                await self._clock.sleep(CHECK_INTERVAL_S)
                reply = await self._end_unsent(message, reading, code, reason)
            return reply or open_reply(uid)
        return open_reply(uid)

    async def _end_unsent(
        self, message: NewMessage | OpenMessage, reading: ReadingRoute, code: str, reason: str
    ) -> Reply | None:
        """Ends a request that is passed on, unless its target may have it.

        Returns the reply for its caller, or None if an attempt must end first.
        """
        uid = message.uid
        target = reading.passed_to
        rows = await self._store.read(unfinished_work.read_undelivered, uid, ())
        to_target = [row for row in rows if row.target == target]
        unsent = {row.id for row in to_target if unfinished_work.is_unsent(row)}
        if reading.delivers_late or self._pending_replies.is_awaited(uid):
            return open_reply(uid)
        lane = self._outbound.lanes.get(target)
        if lane is not None:
            if not unsent.isdisjoint(lane.outcomes.commits.in_flight) or any(
                row.state == "forwarded" for row in to_target
            ):
                return None
            if self._outbound.uses_broker(lane):
                if isinstance(message, OpenMessage):
                    return None  # a row may have reached the broker just before a crash
                for row_id in unsent:
                    is_taken_back = self._take_back(target, row_id)
                    if not is_taken_back:
                        return None  # it is on its way to the broker
        expire = partial(unfinished_work.expire_unsent, uid=uid, target=target, routes=reading.routes, reason=reason)
        self._store.erased_deliveries |= unsent  # before the write, during which a lane could begin
        try:
            ended, promoted = await self._store.write(partial(expire, stopped=unsent))
        finally:
            self._store.erased_deliveries -= unsent
        self._store.erased_deliveries.update(ended)
        self._withdraw(ended, promoted)
        if not ended:
            return open_reply(uid)
        self.report(message, reading, code, reason, targets=ended.values())
        self._pending_replies.resolve(uid, unanswered_reply(uid, status=503))  # for a repeat that has come meanwhile
        return gateway_timeout_reply(uid, is_unsent=True)

    async def find_reading(self, route: str, config_hash: str) -> ReadingRoute:
        """Returns a route's rules for read-only and passed-on requests, in the configuration with this hash. The hash
        "" means the running one.
        """
        planner = await self._planners.planner(route, config_hash)
        return ReadingRoute() if planner is None else planner.route.reading

    def find_stuck(self, rows: Sequence[Undelivered], message: NewMessage, reading: ReadingRoute) -> dict[int, str]:
        """Returns the targets of the waiting deliveries by row, if all of them are stuck.

        Otherwise it returns nothing: one delivery that goes on may be enough for the reply.
        """
        waiting = [row for row in rows if row.state in WAITING_STATES and row.target in self._outbound.lanes]
        if all(self._is_stuck(row, message, reading) for row in waiting):
            return {row.id: row.target for row in waiting}
        return {}

    def find_outage(self, rows: Sequence[Undelivered]) -> tuple[int, str] | None:
        """Returns the status and the reason for a failed request, if a target of these rows has not responded."""
        for row in rows:
            if row.target in self._outbound.lanes and row.state != "dropped" and row.kind != "permanent":
                status = 504 if row.kind is None else 503
                return status, f"{row.target} has not responded"
        return None

    def _is_stuck(self, row: Undelivered, message: NewMessage, reading: ReadingRoute) -> bool:
        """Whether the caller would wait for this delivery in vain.

        A request to a target that is down is sent all the same where the lane allows it: else nobody would notice that
        the target works again.
        """
        expires_first = row.expires is not None and row.expires < message.accepted_at + reading.timeout_s
        if expires_first and self._may_miss(row):
            return False
        if row.id in self._outbound.lanes[row.target].outcomes.commits.in_flight:
            return self._is_down(row.target) and self._clock.now() >= message.accepted_at + PROBE_WAIT_S
        is_hopeless = row.code in NOT_CONNECTED or row.kind == "throttled" or row.state == "parked"
        is_held_back = self._outbound.lanes[row.target].flow.hold_back.lasts_beyond(
            self._clock.now() + MAX_CALLER_WAIT_S
        )
        return is_hopeless or is_held_back or self._is_down(row.target)

    def _may_miss(self, row: Undelivered) -> bool:
        """Whether the step that has sent this request can go on without the response."""
        planner = self._planners.current(row.route)
        index = step_of_request(row.nr)
        steps = () if planner is None else planner.spec.do[index : index + 1]
        return any(step.effect.responses == "used" for step in steps)

    def _is_down(self, target: str) -> bool:
        """Whether a target is missing, paused or failing, or the bus drains. A group is down if all its members are."""
        lane = self._outbound.lanes.get(target)
        health = self._healths.get(f"target.{target}")
        if lane is None or self._store.is_draining or lane.flow.current_pause is not None:
            return True
        if lane.spec.members:
            return all(map(self._is_down, lane.spec.members))
        return bool(lane.flow.failure_summary) or (not lane.is_connected and getattr(health, "state", "") == "down")

    def report(
        self,
        message: NewMessage | OpenMessage,
        reading: ReadingRoute,
        code: str,
        reason: str,
        *,
        targets: Iterable[str],
    ) -> None:
        """Counts and logs a request that got no result from these targets, and records the failure for the status."""
        failure = self._count(message, code, reason, logged=reason)
        names = sorted(self._outbound.lanes.keys() & targets)
        if reason is GONE:
            deadline = message.accepted_at + reading.timeout_s
            self.problems.add_abandoned(message.route, failure, names, deadline)
        else:
            self.problems.add_failure(message.route, failure, names)

    def report_held(self, message: NewMessage, reason: str, errors: Sequence[Problem], sent: Mapping[int, str]) -> str:
        """Counts a request that a step or a target has refused. Returns the name of its invalid part, or "".

        `sent` has the targets of its deliveries by row.
        """
        reason = without_words(reason)[:300] or "its target has refused it"
        logged = "a target or a step has refused it" if sent else reason  # a target's error may quote the message
        failure = self._count(message, "D460", reason, logged=logged)
        in_lanes = [(row, target) for row, target in sent.items() if target in self._outbound.lanes]
        last = max(in_lanes, default=None)
        invalid = self.problems.name_invalid(message, errors, last)
        if invalid and last is not None:
            return invalid
        is_unplannable = last is None and message.state == "dead"
        self.problems.count_errors(message, errors)
        if is_unplannable or not self.problems.is_wrong_value(message, errors, last):
            targets = () if last is None else (last[1],)
            self.problems.add_failure(message.route, failure, targets)
        return invalid

    def _count(self, message: NewMessage | OpenMessage, code: str, reason: str, *, logged: str) -> FailedRead:
        """Counts and logs a request without a result. Returns its failure for the status."""
        route = message.route
        self._counters.refused(route, code)
        extra = about_message(message, "request.unanswered", code)
        text = "request %s of route %s got no result: %s. It has expired, and nothing waits for an operator"
        log.warning(text, message.uid, route, logged, extra=extra)
        planner = self._planners.current(route)
        uid = "" if planner is None or planner.route.is_unstored else message.uid
        return FailedRead(at=self._clock.now(), uid=uid, code=code, reason=f"{code} {reason}")

    def _withdraw(self, ended: Mapping[int, str], promoted: Sequence[StoredDelivery]) -> None:
        """Takes expired deliveries out of the send queues of their targets, and enqueues the `promoted` deliveries that
        had waited behind them.
        """
        self._outbound.relay.enqueue(promoted)
        for row, target in ended.items():  # in a paused lane each of them would use up a probe
            self._take_back(target, row)
        self._forget_withdrawn(list(ended))

    def _take_back(self, target: str, row: int) -> bool:
        """Removes a delivery from its target's queue in memory.

        Returns False if a worker or the broker already has it.
        """
        window = self._outbound.relay.windows.get(target)
        if window is None or row not in window.rows:
            return True
        is_withdrawn = window.withdraw(row)
        if is_withdrawn:
            window.put_back(row)
        return row not in window.rows

    def _forget_withdrawn(self, newly_withdrawn: Sequence[int]) -> None:
        """Prunes the set of expired deliveries that must not be sent: drops those that no target has in memory any
        more, and then adds the `newly_withdrawn` ones.
        """
        windows = self._outbound.relay.windows.values()
        if not any(window.reading for window in windows):
            gone = {row for row in self._withdrawn if not any(row in window.rows for window in windows)}
            self._withdrawn -= gone
            self._store.erased_deliveries -= gone
        self._withdrawn.update(newly_withdrawn)

    async def expire_interrupted(self, routes: Sequence[str]) -> None:
        """Ends the requests whose callers were waiting when the last run ended. Call it before the lanes start.

        Only an earlier release has stored a request that only reads before its end.
        """
        for route in routes:
            current = await self.find_reading(route, config_hash="")
            if not current.has_callers:
                continue
            rows = await self._store.read(unfinished_work.read_last_requests, route, current.timeout_s + CRASH_MARGIN_S)
            for row in await self._store.read(stored_messages, rows, self._store.bodies.file):
                reading = await self.find_reading(route, row.config_hash)
                if not reading.has_callers:  # this release may be unable to plan by its configuration
                    reading = replace(reading, routes=current.routes)
                unfinished = await self._store.read(unfinished_work.read_unfinished, row.uid, reading.routes)
                if unfinished and (reading.applies_to(row.source) or row.headers.get(CALLER_HEADER) == ONLY_READS):
                    await self._expire_read(row, reading)
                elif unfinished and reading.passed_to:
                    await self._end_unsent(row, reading, code="D461", reason=STOPPED)

    async def _expire_read(self, message: OpenMessage, reading: ReadingRoute) -> None:
        """Expires and reports the unfinished messages and deliveries of a stored request that only reads."""
        expire = partial(unfinished_work.expire_unfinished, uid=message.uid, routes=reading.routes, reason=STOPPED)
        try:
            ended, promoted = await self._store.write(expire)
        except StoreError as error:
            log.warning("request %s cannot be ended now, and expires with its timeout: %s", message.uid, error)
            return
        self._withdraw(ended, promoted)
        self.report(message, reading, "D461", STOPPED, targets=ended.values())
