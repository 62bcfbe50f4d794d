"""The workers of one target. Each takes a delivery from the queue, sends it and records the outcome.

A lane is put together from parts that do one thing each: `grouping` (which deliveries go out together), `sender` (where
they go), `failure_policy` (the consequence of a failure), `outcomes` (the writes to the store), `flow_control`
(pauses, opening hours, rate), `outage` (retries during and after an outage).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from typing import Any, Protocol

from esb.config.model import TargetSpec
from esb.config.policies.retry import RetryPolicy
from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.failure_policy import LaneSettings
from esb.engine.delivery.flow_control import FlowControl, TokenBucket
from esb.engine.delivery.grouping import Batch, Grouping
from esb.engine.delivery.lane_context import DeliveryQueue, LaneContext
from esb.engine.delivery.lane_load import LaneLoad
from esb.engine.delivery.outcomes import OutcomeWriter
from esb.engine.delivery.sender import Result, SendWrapper
from esb.engine.delivery.target_limits import UnlimitedSlots
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES
from esb.errors import DeliveryError, MaybeSent, Rejected, StoreError, Unauthorized, Unavailable, cause_code, describe
from esb.message.delivery_marks import STALE_KEY, UNREADABLE_KEY
from esb.message.guesses import WORK
from esb.message.joined_rows import DeliveryRows
from esb.plugin.targets import NotAttempted, Receipt
from esb.plugin.thread_shares import threads_of
from esb.plugin.unsent_attempts import POOLED_ATTEMPT, PooledAttempt

log = logging.getLogger("esb.delivery")

YIELD_AFTER = 32
"""Deliveries in a row after which a worker lets other tasks run, when the target never waits."""

SUSPENDED_RETRIES_PER_S = 10.0
"""Retries of one target while a jump of the clock waits for an operator: all of them may be due at once."""

FAULTS = (Exception, SystemExit, KeyboardInterrupt, GeneratorExit)


class Question(Protocol):
    """Finds out whether deliveries with an unknown outcome have arrived, before the lane repeats them."""

    def applies_to(self, row: StoredDelivery, /) -> bool: ...

    async def ask(self, rows: Sequence[StoredDelivery], task: asyncio.Task[Any], /) -> Callable[[], None]:
        """Returns a function that hands an outcome for each delivery to the store."""


class Lane:
    """The deliveries of one target: `concurrency` workers, a rate limit and a pause."""

    def __init__(
        self,
        settings: LaneSettings,
        connection: TargetConnection,
        flow: FlowControl,
        grouping: Grouping,
        outcomes: OutcomeWriter,
        context: LaneContext,
        *,
        wrapper: SendWrapper,
    ) -> None:
        spec = settings.spec
        self.name = spec.name
        self.settings = settings
        self.connection = connection
        self.flow = flow
        self.wrapper = wrapper
        self.outcomes = outcomes
        self.question: Question | None = None
        self._grouping = grouping
        self._context = context
        self._rate_limit = context.limits.token_bucket(spec)
        self._slots = context.limits.slots(spec)
        self._is_unlimited = spec.limit is None and isinstance(self._slots, UnlimitedSlots)
        self._is_pooled = spec.component.pooled
        self._suspended_retries = TokenBucket(SUSPENDED_RETRIES_PER_S, None, context.clock)
        self._suspects = asyncio.Lock()
        self.load = LaneLoad(grouping.queue)
        self._draining = False
        self._idle = asyncio.Event()
        outcomes.on_idle = self._notify_if_idle

    @property
    def spec(self) -> TargetSpec:
        """The target as the running configuration has it."""
        return self.settings.spec

    @property
    def queue(self) -> DeliveryQueue:
        """The queue of this lane's deliveries."""
        return self._grouping.queue

    @property
    def waiting_for_batch(self) -> int:
        """Deliveries in memory that wait for others to fill their batch."""
        return self._grouping.waiting

    def apply(self, spec: TargetSpec, policy: RetryPolicy) -> None:
        """Takes over settings that need no new lane."""
        self.settings.spec, self.settings.policy = spec, policy

    async def run(self) -> None:
        """Opens the target and works until cancelled. When the target fails, it is opened again after a while."""
        with self._context.logins.joined(self.flow, self.flow.login):
            self.flow.begin_use()
            await asyncio.sleep(0)  # the other uses of the login join first
            await self._keep_open()

    async def _keep_open(self) -> None:
        while True:
            try:
                async with self.connection.closing():
                    await self._connect()
                    await self._run_workers()
            except FAULTS as error:
                await self._back_off(error)

    async def _connect(self) -> None:
        """Returns when the adapter is open."""
        login = self.flow.login
        was_refused = False
        while True:
            if not self.spec.component.trusted:  # a plugin may log in when it is opened
                await self._wait_for_login()
            await self._wait_for_connection()
            try:
                await self.connection.connect()
            except FAULTS as error:
                was_refused = isinstance(error, Unauthorized) and error.is_about_login
                if was_refused:
                    reason = f"login refused: {cause_code(error)} at target.{self.name}"
                    login.record_refusal(self.flow, reason, float(self.settings.policy.auth.probe))
                login.release_permit(self.flow)
                await self._back_off(error)
            else:
                login.release_permit(self.flow)
                if was_refused:
                    login.record_success(self.flow)
                self._context.health(f"target.{self.name}", "up", "")
                return

    async def _back_off(self, error: BaseException) -> None:
        self._context.health(f"target.{self.name}", "down", describe(error), cause_code(error))
        if not isinstance(error, (DeliveryError, OSError)):
            log.error("target %s: error in its code; esb connects again", self.name, exc_info=error)
        await self._context.clock.sleep(float(self.settings.policy.transient.first))

    async def _wait_for_login(self) -> None:
        if not await self.flow.login.acquire_permit(self.flow, self.flow):
            self.connection.was_opened.set()  # a group of targets must not wait for it
            await self.flow.login.wait_for_permit(self.flow, self._context.clock)

    async def _run_workers(self) -> None:
        self.load.workers = max(1, self._grouping.open())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.queue.run(), name=f"window {self.name}")
            tasks.create_task(self._apply_opening_hours(), name=f"hours {self.name}")
            tasks.create_task(self.outcomes.outage.run(), name=f"outage {self.name}")
            tasks.create_task(self.outcomes.outage.release_untried(), name=f"deferred {self.name}")
            for number in range(self.load.workers):
                tasks.create_task(self._work(), name=f"lane {self.name} {number}")
            await self._close_during_pauses()

    async def _close_during_pauses(self) -> None:
        """Closes the adapter whenever its connection is paused. The workers and the queue go on, because they may hold
        deliveries of other nodes."""
        while True:
            await self.flow.switch.wait_for_pause()
            with self.flow.switch.closed():
                with self.connection.pool_waits.paused():
                    await self._wait_until_idle()
                try:
                    await self.connection.disconnect()
                except FAULTS as error:
                    log.warning("target %s was not closed properly: %s", self.name, describe(error))
                await self._connect()
                self._grouping.open()

    async def _wait_for_connection(self) -> None:
        """Blocks while the connection is paused. An earlier failure is no problem during that time."""
        if self.flow.switch.pause is None:
            return
        self.connection.was_opened.set()
        if self.flow.current_pause is not self.flow.pause:
            self._context.health(f"target.{self.name}", "up", "")
        await self.flow.switch.wait_for_resume()

    async def _apply_opening_hours(self) -> None:
        """Pauses the target when its opening hours end. The pause ends by itself."""
        while (seconds := self.flow.apply_opening_hours()) is not None:
            await self._context.clock.sleep(seconds)

    async def _work(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        count, flow = 0, self.flow
        while True:
            if self._draining or flow.pause is not None or flow.switch.is_off:
                await self._wait_until_open()
            batch = await self._grouping.next()
            if self.settings.spec.overwrites is not None:
                batch = await self._without_doubted(batch)
                if not batch.rows:
                    continue
            if self._draining or not flow.admit():
                self._requeue(batch)
                continue
            if self.question is not None and (doubtful := list(filter(self.question.applies_to, batch.rows))):
                self._requeue(Batch("", [row for row in batch.rows if not self.question.applies_to(row)]))
                await self._ask_first(self.question, doubtful, task)
            elif batch.rows[0].crashes >= MAX_CRASHES - 1:
                await self._try_alone(batch, task)
            elif (
                self._is_unlimited
                and flow.pause is None
                and not (self.settings.expiry_suspended or flow.login.needs_permit)
            ):
                await self._attempt(batch, task)
            else:
                await self._try_in_turn(batch, task)
            count += len(batch.rows)
            if count >= YIELD_AFTER:
                count = 0
                await asyncio.sleep(0)

    async def _without_doubted(self, batch: Batch) -> Batch:
        """Parks the deliveries that `strict` keeps from overwriting a value. Returns the others."""
        try:
            held = await self._context.doubts.find_held(batch.rows)
        except BaseException:
            self._release(batch)
            raise
        if not held or self._draining:
            return batch
        for row, error in held:
            self._hold(row, error)
        parked = {row.id for row, _ in held}
        return self._grouping.regroup([row for row in batch.rows if row.id not in parked])

    def _hold(self, row: StoredDelivery, error: Rejected) -> None:
        """The rows of a part of many go on alone, so that only the doubtful ones are parked."""
        rows = DeliveryRows.of(row.values)
        now = self._context.clock.now()
        if rows is None or rows.layout is None:
            self.outcomes.failed(row, error, now)
            return
        row.left_rows = dict.fromkeys(rows.sent_places(), row.maybe_sent)
        self.outcomes.answered([row], [Receipt(note="nothing was sent; its rows went on alone")], now)

    async def _wait_until_open(self) -> None:
        """Blocks while the target is paused. One worker is let through to probe it. Blocks permanently
        while draining."""
        if self._draining:
            await asyncio.get_running_loop().create_future()
        await self.flow.switch.wait_until_on()
        if self.flow.pause is not None:
            await self.flow.wait_until_open()

    async def _ask_first(self, question: Question, rows: Sequence[StoredDelivery], task: asyncio.Task[Any]) -> None:
        """Sends nothing. A delivery that has not arrived comes back from the store."""
        self.load.under_way += 1
        try:
            record = await question.ask(rows, task)
        except BaseException:
            self._release(Batch("", rows))
            raise
        else:
            record()
        finally:
            self.load.under_way -= 1
            self._notify_if_idle()

    async def _try_alone(self, batch: Batch, task: asyncio.Task[Any]) -> None:
        """Tries a delivery that was under way in two crashes while no other suspect is: a third crash then parks the
        one that caused it, not its neighbours."""
        try:
            await self._suspects.acquire()
        except asyncio.CancelledError:
            self._release(batch)
            raise
        try:
            await self._try_in_turn(batch, task)
        finally:
            last = self.outcomes.flush()
            if last is None or last.done():
                self._suspects.release()
            else:  # it is under way until its outcome is on disk
                last.add_done_callback(lambda _: self._suspects.release())

    async def _try_in_turn(self, batch: Batch, task: asyncio.Task[Any]) -> None:
        """One attempt, when the target's concurrency, rate limit and login let it through."""
        slot: int | None = None
        self.load.wanting_slot += 1
        try:
            try:
                slot = await self._slots.acquire()
                self.load.holding_slot += 1
                await self._rate_limit.acquire()
                if self.settings.expiry_suspended and batch.rows[0].attempts:
                    await self._suspended_retries.acquire()
                has_turn = not self.flow.login.needs_permit or await self._take_login_turn(batch.rows[0], task)
            except asyncio.CancelledError:
                self._release(batch)
                raise
            if self._draining or self.flow.is_paused or not has_turn:
                self._requeue(batch)
                return
            await self._attempt(batch, task)
        finally:
            self.flow.login.release_permit(task)
            self.load.wanting_slot -= 1
            if slot is not None:
                self.load.holding_slot -= 1
                self._slots.release(slot)

    async def _take_login_turn(self, row: StoredDelivery, task: asyncio.Task[Any]) -> bool:
        was_open = self.flow.pause is None
        is_awaited = row.is_request or row.route in self._context.replies
        has_turn = await self.flow.login.acquire_permit(self.flow, task, is_urgent=is_awaited)
        return has_turn and (self.flow.pause is None or not was_open)

    async def _attempt(self, batch: Batch, task: asyncio.Task[Any]) -> None:
        """Sends a batch, and hands the outcome of each of its deliveries to the store."""
        outcomes, started = self.outcomes, self._context.clock.now()
        erased = self._context.store.erased_deliveries
        send = self._send_pooled if self._is_pooled else self._grouping.send
        for row in batch.rows:
            is_lost = UNREADABLE_KEY in row.values or UNREADABLE_KEY in row.headers or (erased and row.row in erased)
            can_expire = row.expires is not None or STALE_KEY in row.values
            if is_lost or row.is_withdrawn or can_expire or row.crashes or row.maybe_received:
                batch = self._without_ended(batch, started)
                if not batch.rows:
                    return
                if any(row.crashes >= MAX_CRASHES - 1 for row in batch.rows):
                    send = self._send_watched
                break
        if outcomes.outage.is_unreachable and outcomes.defer(batch.rows, started):
            return
        try:
            outcomes.begin(batch.rows)
            if send == self._send_watched:
                self._context.store.inflight.reserve(len(batch.rows))
        except StoreError as error:
            self._grouping.failed(batch, NotAttempted(describe(error)), started, outcomes)
            return
        self.load.under_way += 1
        try:
            results = await send(batch, task)
        except asyncio.CancelledError:
            if task.cancelling():  # the lane ends or is opened anew
                self._interrupt(batch, started)
                raise
            cancelled = MaybeSent("the target was cancelled by its own library")
            self._grouping.failed(batch, cancelled, started, outcomes)
        except FAULTS as error:
            record = partial(self._grouping.failed, batch, error, started, outcomes)
            await outcomes.record_masked(batch.rows, repeat(error), record)
        else:
            if self._context.hidden_values.mask() is None:
                outcomes.answered(batch.rows, results, started)
            else:
                await outcomes.record_masked(
                    batch.rows, results, partial(outcomes.answered, batch.rows, results, started)
                )
        finally:
            self.load.under_way -= 1
            if self._draining or self.flow.switch.is_off:
                self._notify_if_idle()

    async def _send_pooled(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        """Sends a batch that does not count as under way while it waits for the pool."""
        attempt = PooledAttempt(
            task=task,
            record=partial(self.outcomes.begin, batch.rows),
            withdraw=partial(self.outcomes.withdraw, batch.rows),
        )
        token = POOLED_ATTEMPT.set(attempt)
        self.load.pooled[task] = attempt
        try:
            return await self._grouping.send(batch, task)
        finally:
            del self.load.pooled[task]
            POOLED_ATTEMPT.reset(token)

    async def _send_watched(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        """Sends deliveries that another crash may park. A delivery from the broker has no row."""
        keys = [row.row if row.row > 0 else row.id for row in batch.rows]
        return await self._context.store.inflight.watch(keys, partial(self._grouping.send, batch, task))

    def _interrupt(self, batch: Batch, started: float) -> None:
        """Records an interrupted attempt. Deliveries with a result keep it; the target may have received the others."""
        if batch.rows[0].left_rows is not None:
            batch.results[0] = Receipt(note="interrupted; the rows that were not written went on alone")
        known = sorted(batch.results)
        self.outcomes.answered([batch.rows[at] for at in known], [batch.results[at] for at in known], started)
        for at, row in enumerate(batch.rows):
            if at not in batch.results:
                self.outcomes.interrupted(row)

    def _without_ended(self, batch: Batch, now: float) -> Batch:
        """The deliveries that may be sent. A batch that its target may have already does not expire, and a repeat
        without its erased members keeps its id."""
        may_expire = not batch.id or not any(row.maybe_sent or row.crashes or row.maybe_received for row in batch.rows)
        rows = [row for row in batch.rows if self.outcomes.may_send(row, now, may_expire=may_expire)]
        if len(rows) == len(batch.rows):
            return batch
        erased = sum(row.row in self._context.store.erased_deliveries for row in batch.rows)
        is_repeat = batch.id == batch.rows[0].batch and len(rows) + erased == len(batch.rows)
        return Batch(batch.id, rows) if is_repeat else self._grouping.regroup(rows)

    def _requeue(self, batch: Batch) -> None:
        """Puts a batch that was not tried back at the front of the queue."""
        for row in reversed(batch.rows):
            self.queue.requeue(row)

    def _release(self, batch: Batch) -> None:
        """Drops the deliveries from memory, so that they are read again from the store."""
        for row in batch.rows:
            self.queue.release(row)
        self.queue.refresh()

    @property
    def is_connected(self) -> bool:
        """Whether the target is open and the lane takes new deliveries."""
        return self.connection.target is not None and not self._draining and not self.flow.switch.is_off

    def admits_for_group(self) -> bool:
        """Whether a delivery of a group may be tried here now. True while paused when it is time for a probe."""
        return self.is_connected and self.flow.admit_for_group()

    async def send_for_group(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Receipt | None:
        """Sends a delivery of a group, or the question of another target, within the rate limit of this target."""
        self.load.under_way += 1
        before = WORK.get()
        try:
            WORK.set(self.connection.work)
            await self._rate_limit.acquire()
            if self.connection.target is None:
                raise Unavailable("it was closed in the meantime")
            with threads_of(f"target.{self.name}"):
                return await self._grouping.sender.send(row, task)
        finally:
            WORK.set(before)
            self.load.under_way -= 1
            self._notify_if_idle()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is under way and every outcome is on disk."""
        return self.load.under_way == 0 and self.outcomes.is_idle

    def _notify_if_idle(self) -> None:
        if (self._draining or self.flow.switch.is_off) and self.is_idle:
            self._idle.set()

    def close(self) -> None:
        """Takes no new deliveries from now on."""
        self._draining = True
        self._grouping.close()
        self.connection.pool_waits.close()
        if self.connection.self_timed is not None:
            self.connection.self_timed.wind_down(NotAttempted("the target was closed before this transaction"))

    async def drain(self) -> None:
        """Closes the lane and returns when all running attempts have ended and are committed. Other deliveries stay in
        the store."""
        self.close()
        await self._wait_until_idle()
        await self.queue.stop()

    async def _wait_until_idle(self) -> None:
        while not self.is_idle:
            self._idle.clear()
            await self._idle.wait()
