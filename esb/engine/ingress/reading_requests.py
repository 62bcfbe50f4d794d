"""Requests that only read, or are passed on: their callers get 503 or 504 in place of a promise, and their work ends
with their wait."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from esb.config.reading_routes import ReadingRoute
from esb.engine.delivery.outage import NOT_CONNECTED
from esb.engine.ingress.ingress_context import IngressCounters
from esb.engine.ingress.request_problems import FailedRead, RequestProblems
from esb.engine.outbound import Outbound
from esb.engine.routing.component_services import BusServices
from esb.engine.routing.log_extras import about_message
from esb.engine.routing.plan_registry import PlanRegistry
from esb.engine.routing.reply_correlation import (
    PendingReplies,
    as_expired,
    gateway_timeout_reply,
    open_reply,
    unanswered_reply,
)
from esb.engine.staged.resume import decisions_of
from esb.engine.store.outbox.accounting import WAITING_STATES
from esb.engine.store.outbox.facts import step_of_request
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import NewMessage, Stored, StoredDelivery
from esb.engine.store.staged import unfinished_work
from esb.engine.store.staged.open_messages import stored_messages
from esb.engine.store.staged.stages import OpenMessage
from esb.engine.store.store import Store
from esb.errors import Problem, StoreError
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
STOPPED: Final = "the bus was stopped while its caller waited"


class ReadingRequests:
    """Accompanies the requests that belong to their callers. `problems` are for the status."""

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
        self._store = store
        self._clock = store.clock
        self._outbound = outbound
        self._planners = planners
        self._pending_replies = pending_replies
        self._counters = counters
        self._healths = services.healths
        self._withdrawn: set[int] = set()

    async def answer(
        self, message: NewMessage, commit: Awaitable[tuple[Stored, Reply]], is_abandoned: Callable[[], bool] | None
    ) -> tuple[Stored, Reply]:
        """Awaits the commit and the reply of any message. Of a request that only reads nothing is left afterwards."""
        reading = await self._find_reading(message.route, message.config_hash)
        if not reading.applies_to(message.source):
            return await commit
        watcher = asyncio.ensure_future(self._watch(message, reading, is_abandoned))
        try:
            stored, reply = await commit
        except asyncio.CancelledError:
            await self._fail(message, reading, 503, GONE)
            raise
        finally:
            watcher.cancel()
        if watcher.done():
            return stored, await self._fail(message, reading, 503, watcher.result())
        return stored, await self._conclude(message, reading, reply)

    async def await_passed(
        self, message: NewMessage, future: asyncio.Future[Reply], is_abandoned: Callable[[], bool] | None
    ) -> Reply:
        """Waits for the reply. A write that is passed on, and was not sent, ends with the wait of its last caller."""
        uid, reading = message.uid, await self._find_reading(message.route, message.config_hash)
        if is_abandoned is None or not reading.passed_to or reading.applies_to(message.source):
            return await self._pending_replies.wait(future, uid, reading.timeout_s)
        ends = self._clock.now() + reading.timeout_s
        while not future.done() and not is_abandoned() and self._clock.now() < ends:
            await self._pending_replies.wait(future, uid, CHECK_INTERVAL_S)
        if future.done():
            self.problems.add_result(message, future.result().status)
            return future.result()
        future.cancel()
        why = ("D461", GONE) if is_abandoned() else ("D462", f"no result within {reading.timeout_s:g} s")
        with suppress(StoreError):  # the request expires with its timeout
            while not (reply := await self._end_unsent(message, reading, *why)) and self._clock.now() < ends:
                await self._clock.sleep(CHECK_INTERVAL_S)
            return reply or open_reply(uid)
        return open_reply(uid)

    async def _end_unsent(
        self, message: NewMessage | OpenMessage, reading: ReadingRoute, code: str, reason: str
    ) -> Reply | None:
        """Ends a request that is passed on, unless its target may have it. Returns the reply for its caller, or None
        if an attempt must end first."""
        uid, target = message.uid, reading.passed_to
        rows = await self._store.read(unfinished_work.read_undelivered, uid, ())
        own = [row for row in rows if row.target == target]
        unsent = {row.id for row in own if unfinished_work.is_unsent(row)}
        if reading.delivers_late or self._pending_replies.is_awaited(uid):
            return open_reply(uid)
        if (lane := self._outbound.lanes.get(target)) is not None:
            if not unsent.isdisjoint(lane.outcomes.under_way) or any(row.state == "forwarded" for row in own):
                return None
            # A row may be on its way to the broker, or have reached it just before a crash.
            if self.problems.uses_broker(lane) and (
                isinstance(message, OpenMessage) or not all(self._take_back(target, it) for it in unsent)
            ):
                return None
        expire = partial(unfinished_work.expire_unsent, uid=uid, target=target, routes=reading.routes, reason=reason)
        self._store.erased_deliveries |= unsent  # before the write, during which a lane could begin
        try:
            ended, promoted = await self._store.write(partial(expire, stopped=unsent))
        finally:
            self._store.erased_deliveries -= unsent
        self._store.erased_deliveries.update(ended)
        self._withdraw(ended, promoted)
        if ended:
            self.report(message, reading, code, reason, targets=ended.values())
            self._pending_replies.resolve(uid, unanswered_reply(uid, 503))  # for a repeat that has come meanwhile
        return gateway_timeout_reply(uid, is_unsent=True) if ended else open_reply(uid)

    async def _find_reading(self, route: str, config_hash: str) -> ReadingRoute:
        planner = await self._planners.planner(route, config_hash)
        return ReadingRoute() if planner is None else planner.route.reading

    async def _watch(self, message: NewMessage, reading: ReadingRoute, is_abandoned: Callable[[], bool] | None) -> str:
        """Ends the wait when it has no purpose any more, and returns the reason. A delivery must be stuck at two checks
        in a row, since it may just be on its way to its lane or back."""
        reason, stuck = "", dict[int, str]()
        while not reason:
            await self._clock.sleep(CHECK_INTERVAL_S)
            before, stuck = stuck, await self._read_stuck(message, reading)
            if is_abandoned is not None and is_abandoned():
                reason = GONE
            elif stuck and stuck == before:
                reason = f"{', '.join(sorted(set(stuck.values())))} is not available"
        self._pending_replies.resolve(message.uid, open_reply(message.uid))
        return reason

    async def _read_stuck(self, message: NewMessage, reading: ReadingRoute) -> dict[int, str]:
        """The targets of the waiting deliveries by row, if all of them are stuck: one that is not may be enough."""
        lanes = self._outbound.lanes
        if not any(lane.outcomes.outage.has_failed or self._is_down(name) for name, lane in lanes.items()):
            return {}  # a bus that is only slow needs no further reads
        with suppress(StoreError):  # the timeout still ends the wait
            rows = await self._store.read(unfinished_work.read_undelivered, message.uid, reading.routes)
            return self.find_stuck(rows, message, reading)
        return {}

    def find_stuck(self, rows: Sequence[Any], message: NewMessage, reading: ReadingRoute) -> dict[int, str]:
        """`_read_stuck` for undelivered rows that are known."""
        waiting = [row for row in rows if row.state in WAITING_STATES and row.target in self._outbound.lanes]
        are_stuck = all(self._is_stuck(row, message, reading) for row in waiting)
        return {row.id: row.target for row in waiting if are_stuck}

    def find_outage(self, rows: Sequence[Any]) -> tuple[int, str] | None:
        """The status and the reason, if a request has failed because a target of these rows has not responded."""
        for row in rows:
            if row.target in self._outbound.lanes and row.state != "dropped" and row.kind != "permanent":
                return 504 if row.kind is None else 503, f"{row.target} has not responded"
        return None

    def _is_stuck(self, row: Any, message: NewMessage, reading: ReadingRoute) -> bool:
        """A request to a target that is down is sent all the same where the lane allows it: else nobody would notice
        that the target works again."""
        if row.expires is not None and row.expires < message.accepted_at + reading.timeout_s and self._may_miss(row):
            return False
        if row.id in self._outbound.lanes[row.target].outcomes.under_way:
            return self._is_down(row.target) and self._clock.now() >= message.accepted_at + PROBE_WAIT_S
        is_hopeless = row.code in NOT_CONNECTED or row.kind == "throttled" or row.state == "parked"
        return is_hopeless or self._is_down(row.target)

    def _may_miss(self, row: Any) -> bool:
        """Whether the step that has sent this request can go on without the response."""
        planner, at = self._planners.current(row.route), step_of_request(row.nr)
        steps = () if planner is None else planner.spec.do[at : at + 1]
        return any(step.effect.responses == "used" for step in steps)

    def _is_down(self, target: str) -> bool:
        lane, health = self._outbound.lanes.get(target), self._healths.get(f"target.{target}")
        if lane is None or self._store.is_draining or lane.flow.current_pause is not None:
            return True
        if lane.spec.members:
            return all(map(self._is_down, lane.spec.members))
        return bool(lane.flow.failure_summary) or (not lane.is_connected and getattr(health, "state", "") == "down")

    async def _conclude(self, message: NewMessage, reading: ReadingRoute, reply: Reply) -> Reply:
        """The reply for the caller. One that comes after the timeout may be made of an expired request."""
        uid, routes = message.uid, reading.routes
        if self._clock.now() >= message.accepted_at + reading.timeout_s or reply == open_reply(uid):
            return await self._fail(message, reading, 504, f"no result within {reading.timeout_s:g} s")
        with suppress(StoreError):  # the caller gets the result all the same
            rows = await self._store.read(unfinished_work.read_undelivered, uid, routes) if reply.status == 502 else []
            if outage := self.find_outage(rows):
                return await self._fail(message, reading, *outage)
            left = await self._store.read(unfinished_work.read_unfinished, uid, routes)
            held = [item for item in left if item.state in HELD_STATES]
            if held:
                await self._end_held(message, reading, held)
                return as_expired(reply)
            if left:
                await self._expire(uid, reading, ANSWERED)
        self.problems.add_result(message, reply.status)
        return reply

    async def _end_held(self, message: NewMessage, reading: ReadingRoute, held: Sequence[Any]) -> None:
        """Raises StoreError."""
        try:
            rows = await self._store.read(stored_messages, [item.id for item in held], self._store.bodies.file)
            sent = await self._store.read(unfinished_work.read_targets, message.uid, reading.routes)
        finally:
            await self._expire(message.uid, reading, ANSWERED)
        errors = [error for row in rows for error in decisions_of(row).errors]
        self.report_held(message, held[0].reason, errors, sent)

    async def _fail(self, message: NewMessage | OpenMessage, reading: ReadingRoute, status: int, reason: str) -> Reply:
        targets = await self._expire(message.uid, reading, reason)
        self.report(message, reading, "D461" if status == 503 else "D462", reason, targets=targets)
        return unanswered_reply(message.uid, status)

    def report(
        self,
        message: NewMessage | OpenMessage,
        reading: ReadingRoute,
        code: str,
        reason: str,
        *,
        targets: Iterable[str],
    ) -> None:
        """Counts a request that has waited for these targets in vain."""
        failure = self._count(message, code, reason)
        names = sorted(self._outbound.lanes.keys() & targets)
        if reason is GONE:
            self.problems.add_abandoned(message.route, failure, names, message.accepted_at + reading.timeout_s)
        else:
            self.problems.add_failure(message.route, failure, names)

    def report_held(self, message: NewMessage, reason: str, errors: Sequence[Problem], sent: Mapping[int, str]) -> None:
        """Counts a request that a step or a target has refused. `sent` has the targets of its deliveries by row."""
        failure = self._count(message, "D460", reason[:300] or "its target has refused it")
        last = max(((row, target) for row, target in sent.items() if target in self._outbound.lanes), default=None)
        is_unplannable = last is None and message.state == "dead"
        self.problems.count_errors(message, errors)
        if is_unplannable or not self.problems.is_wrong_value(message, errors, last):
            self.problems.add_failure(message.route, failure, () if last is None else last[1:])

    def _count(self, message: NewMessage | OpenMessage, code: str, reason: str) -> FailedRead:
        route = message.route
        self._counters.refused(route, code)
        extra = about_message(message, "request.unanswered", code)
        text = "request %s of route %s got no result: %s; it has expired, and nothing waits for an operator"
        log.warning(text, message.uid, route, reason, extra=extra)
        planner = self._planners.current(route)
        uid = "" if planner is None or planner.route.is_unstored else message.uid
        return FailedRead(at=self._clock.now(), uid=uid, code=code, reason=f"{code} {reason}")

    async def _expire(self, uid: str, reading: ReadingRoute, reason: str) -> Iterable[str]:
        """Ends the work in the store and in the lanes. Returns the targets of that work."""
        expire = partial(unfinished_work.expire_unfinished, uid=uid, routes=reading.routes, reason=reason)
        try:
            ended, promoted = await self._store.write(expire)
        except StoreError as error:
            log.warning("request %s cannot be ended now, and expires with its timeout: %s", uid, error)
            return ()
        self._withdraw(ended, promoted)
        return ended.values()

    def _withdraw(self, ended: Mapping[int, str], promoted: Sequence[StoredDelivery]) -> None:
        """Takes ended deliveries out of their lanes, and gives these the deliveries that were blocked."""
        self._outbound.relay.enqueue(promoted)
        for row, target in ended.items():  # in a paused lane each of them would use up a probe
            self._take_back(target, row)
        self._forget_withdrawn(list(ended))

    def _take_back(self, target: str, row: int) -> bool:
        """Takes a row out of its window. False: a worker or the broker has it."""
        window = self._outbound.relay.windows.get(target)
        if window is not None and row in window.rows and window.withdraw(row):
            window.put_back(row)
        return window is None or row not in window.rows

    def _forget_withdrawn(self, new: Sequence[int]) -> None:
        """Removes the marks that keep ended deliveries from being sent, as soon as no lane has these."""
        windows = self._outbound.relay.windows.values()
        if not any(window.reading for window in windows):
            gone = {row for row in self._withdrawn if not any(row in window.rows for window in windows)}
            self._withdrawn -= gone
            self._store.erased_deliveries -= gone
        self._withdrawn.update(new)

    async def expire_interrupted(self, routes: Sequence[str]) -> None:
        """Ends the requests whose callers were waiting when the last run ended. Call it before the lanes start."""
        for route in routes:
            if not (current := await self._find_reading(route, "")).has_callers:
                continue
            rows = await self._store.read(unfinished_work.read_last_requests, route, current.timeout_s + CRASH_MARGIN_S)
            for row in await self._store.read(stored_messages, rows, self._store.bodies.file):
                reading = await self._find_reading(route, row.config_hash)
                left = await self._store.read(unfinished_work.read_unfinished, row.uid, reading.routes)
                if left and reading.applies_to(row.source):
                    await self._fail(row, reading, 503, STOPPED)
                elif left and reading.passed_to:
                    await self._end_unsent(row, reading, "D461", STOPPED)
