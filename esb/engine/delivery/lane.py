"""The workers of one target. Each takes a delivery from the queue, sends it and records the outcome.

A lane is put together from parts that do one thing each: `flow_control` (pauses, opening hours, rate), `grouping`
(which deliveries go out together), `admission` (whether they may go), `sender` (where they go), `outcomes` (their new
states), `outage` (retries during and after an outage), `hold_back` (a pause that the target asks for).

Begin with `Lane._work`, the loop of a worker, and `Lane._attempt`.
"""

import asyncio
import logging
import weakref
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial
from itertools import repeat
from typing import Any, Protocol

from esb.config.policies.retry import RetryPolicy
from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.admission import Admission
from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.failure_policy import LaneSettings
from esb.engine.delivery.flow_control import FlowControl
from esb.engine.delivery.grouping import Batch, Grouping
from esb.engine.delivery.lane_context import DeliveryQueue, LaneContext
from esb.engine.delivery.lane_load import LaneLoad
from esb.engine.delivery.outcomes import OutcomeWriter
from esb.engine.delivery.sender import SendWrapper
from esb.engine.delivery.server_health import ServerHealth
from esb.engine.delivery.target_limits import UnlimitedSlots
from esb.engine.delivery.token_bucket import TokenBucket
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.inflight_journal import MAX_CRASHES
from esb.engine.tasks import release_frames
from esb.errors import PLUGIN_ERRORS, EsbError, MaybeSent, Unauthorized, Unavailable, cause_code, describe
from esb.message.guesses import WORK
from esb.plugin.renames import describe_with_rename
from esb.plugin.targets import NotAttempted, Receipt
from esb.plugin.thread_shares import threads_of

log = logging.getLogger("esb.delivery")

YIELD_AFTER = 32
"""Deliveries in a row after which a worker lets other tasks run, when the target never waits."""

SUSPENDED_RETRIES_PER_S = 10.0
"""Retries of one target while a jump of the clock waits for an operator: all of them may be due at once."""


class ArrivalCheck(Protocol):
    """Finds out whether deliveries with an unknown outcome have arrived, before the lane repeats them."""

    def applies_to(self, delivery: StoredDelivery, /) -> bool:
        """Whether the target must be asked before this delivery is sent."""

    async def ask(self, rows: Sequence[StoredDelivery], task: asyncio.Task[Any], /) -> Callable[[], None]:
        """Asks whether the deliveries have arrived. Returns a function that hands their outcomes to the store."""


def _call_weakly(method: Callable[[], None]) -> Callable[[], None]:
    """A callback that does not keep its object alive, so that a stopped lane is freed without the garbage collector."""
    reference = weakref.WeakMethod(method)

    def call() -> None:
        alive = reference()
        if alive is not None:
            alive()

    return call


class Lane:
    """Sends the deliveries of one target with `concurrency` workers, within its rate limit and its pauses."""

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
        takes_part: Callable[[StoredDelivery], bool],
    ) -> None:
        spec = settings.spec
        self.name = spec.name
        self.settings = settings
        self.connection = connection
        self.flow = flow
        self.wrapper = wrapper
        self.outcomes = outcomes
        self.question: ArrivalCheck | None = None
        """Set for a target with `ask_first`."""
        self._grouping = grouping
        self._context = context
        self._rate_limit = context.limits.token_bucket(spec)
        self._slots = context.limits.slots(spec)
        self._is_unlimited = spec.limit is None and isinstance(self._slots, UnlimitedSlots)
        """Whether only the number of workers limits the attempts."""
        self._suspended_retries = TokenBucket(SUSPENDED_RETRIES_PER_S, None, context.clock)
        self._crash_suspect_lock = asyncio.Lock()
        self.load = LaneLoad(grouping.queue)
        self._admission = Admission(settings, grouping, outcomes, context, self.load, flow, connection, takes_part)
        self._draining = False
        """True after `close`: running attempts end, and no new one starts."""
        self._idle = asyncio.Event()
        outcomes.commits.on_idle = _call_weakly(self._notify_if_idle)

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
        self.settings.spec = spec
        self.settings.policy = policy

    async def run(self) -> None:
        """Opens the target and works until cancelled. When the target fails, it is opened again after a while."""
        with self._context.logins.joined(self.flow, self.flow.login):
            self.flow.begin_use()
            await asyncio.sleep(0)  # the other uses of the login join first
            await self._keep_open()

    async def _keep_open(self) -> None:
        """Runs the workers, and starts them again with a new adapter after a fault."""
        while True:
            try:
                async with self.connection.closing():
                    await self._connect()
                    await self._run_workers()
            except PLUGIN_ERRORS as error:
                await self._back_off(error)

    async def _connect(self) -> None:
        """Opens the adapter, and tries again until that succeeds."""
        login = self.flow.login
        probe_s = float(self.settings.policy.auth.probe)
        may_log_in = not self.spec.component.trusted  # a plugin may log in when it is opened
        while True:
            if may_log_in:
                await self._wait_for_login()
            await self._wait_for_connection()
            try:
                async with login.guard(self.flow, probe_s=probe_s) if may_log_in else nullcontext():
                    await self.connection.connect()
            except PLUGIN_ERRORS as error:
                if isinstance(error, Unauthorized) and error.is_about_login:
                    reason = f"login refused: {cause_code(error)} at target.{self.name}"
                    login.record_refusal(self.flow, reason, probe_s)
                login.release_permit(self.flow)
                await self._back_off(error)
            else:
                login.release_permit(self.flow)
                self._context.health(f"target.{self.name}", "up", "")
                return

    async def _back_off(self, error: BaseException) -> None:
        """Reports the target as down, and waits before the next try to open it."""
        self._context.health(f"target.{self.name}", "down", describe_with_rename(error), cause_code(error))
        if not isinstance(error, (EsbError, OSError)):
            log.error("target %s: error in its code. esb connects again", self.name, exc_info=error)
        await self._context.clock.sleep(float(self.settings.policy.transient.first))

    async def _wait_for_login(self) -> None:
        """Waits for a permit to try the login, which other sources and targets may share."""
        has_permit = await self.flow.login.acquire_permit(use=self.flow, attempt=self.flow)
        if not has_permit:
            self.connection.was_opened.set()  # a group of targets must not wait for it
            await self.flow.login.wait_for_permit(self.flow, self._context.clock)

    async def _run_workers(self) -> None:
        """Runs the workers and the side tasks of the open target, until one of them fails."""
        worker_count = self._grouping.open()
        self.load.workers = max(1, worker_count)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.queue.run(), name=f"window {self.name}")
            tasks.create_task(self._apply_opening_hours(), name=f"hours {self.name}")
            tasks.create_task(self.outcomes.outage.run(), name=f"outage {self.name}")
            tasks.create_task(self.outcomes.outage.release_untried(), name=f"deferred {self.name}")
            for number in range(self.load.workers):
                worker = tasks.create_task(self._work(), name=f"lane {self.name} {number}")
                worker.add_done_callback(release_frames)
            await self._close_during_pauses()

    async def _close_during_pauses(self) -> None:
        """Closes the adapter whenever its connection is paused, and opens it again afterwards.

        The workers and the queue go on, because they may hold deliveries of other nodes.
        """
        while True:
            await self.flow.switch.wait_for_pause()
            with self.flow.switch.closed():
                with self.connection.pool_waits.paused():
                    await self._wait_until_idle()
                try:
                    await self.connection.disconnect()
                except PLUGIN_ERRORS as error:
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
        while True:
            seconds = self.flow.apply_opening_hours()
            if seconds is None:
                return
            await self._context.clock.sleep(seconds)

    async def _work(self) -> None:
        """Runs one worker: takes a batch and tries it, until cancelled. Most batches have one delivery."""
        task = asyncio.current_task()
        assert task is not None
        rows_since_yield = 0
        flow = self.flow
        while True:
            if self._draining or flow.pause is not None or flow.switch.is_off or flow.hold_back.is_active:
                await self._wait_until_open()
            batch = await self._grouping.next()
            if self.settings.spec.overwrites is not None:
                batch = await self._without_doubted(batch)
                if not batch.rows:
                    continue
            if self._draining:
                self._requeue(batch)
                continue
            is_admitted = flow.admit()
            if not is_admitted:
                self._requeue(batch)
                continue
            to_ask = () if self.question is None else list(filter(self.question.applies_to, batch.rows))
            if self.question is not None and to_ask:
                others = [row for row in batch.rows if not self.question.applies_to(row)]
                self._requeue(Batch(id="", rows=others))
                flow.return_probe()  # the question goes to another target
                await self._ask_first(self.question, to_ask, task)
            elif batch.rows[0].crashes >= MAX_CRASHES - 1:
                await self._try_alone(batch, task)
            elif flow.servers is not None:
                await self._try_in_turn(flow.servers, batch, task)
            elif (
                self._is_unlimited
                and flow.pause is None
                and not (self.settings.expiry_suspended or flow.login.needs_permit)
            ):
                await self._attempt(batch, task)
            else:
                await self._try_within_limits(batch, task)
            rows_since_yield += len(batch.rows)
            if rows_since_yield >= YIELD_AFTER:
                rows_since_yield = 0
                await asyncio.sleep(0)

    async def _without_doubted(self, batch: Batch) -> Batch:
        """Parks the deliveries of a batch that might wrongly overwrite a value at the target. Returns a batch of the
        others.
        """
        try:
            held = await self._context.doubts.find_held(batch.rows)
        except BaseException:
            self._release(batch)
            raise
        if not held or self._draining:
            return batch
        for row, error in held:
            self._park_doubted(row, error)
        parked = {row.id for row, _ in held}
        return self._grouping.regroup([row for row in batch.rows if row.id not in parked])

    def _park_doubted(self, delivery: StoredDelivery, error: Exception) -> None:
        """Parks a delivery that might wrongly overwrite a value at the target.

        A part with many rows is taken apart instead, so that only its doubtful rows are parked.
        """
        now = self._context.clock.now()
        if delivery.joined is None:
            self.outcomes.failures.failed(delivery, error, now)
        else:
            self.outcomes.commits.take_apart(delivery, now)

    async def _wait_until_open(self) -> None:
        """Blocks while the target is held back or paused. One worker is let through to probe a paused one.

        Blocks permanently while the lane drains.
        """
        if self._draining:
            await asyncio.get_running_loop().create_future()
        await self.flow.switch.wait_until_on()
        await self.flow.hold_back.wait()
        if self.flow.pause is not None:
            await self.flow.wait_until_open()

    async def _ask_first(self, question: ArrivalCheck, rows: Sequence[StoredDelivery], task: asyncio.Task[Any]) -> None:
        """Asks whether deliveries have arrived, instead of sending them.

        A delivery that has not arrived comes back from the store.
        """
        self.load.in_flight += 1
        try:
            record_outcomes = await question.ask(rows, task)
        except BaseException:
            self._release(Batch(id="", rows=rows))
            raise
        else:
            record_outcomes()
        finally:
            self.load.in_flight -= 1
            self._notify_if_idle()

    async def _try_alone(self, batch: Batch, task: asyncio.Task[Any]) -> None:
        """Tries a delivery that was under way in two crashes, while no other such delivery is under way.

        A third crash then parks the delivery that caused it, not its neighbours.
        """
        try:
            await self._crash_suspect_lock.acquire()
        except asyncio.CancelledError:
            self._release(batch)
            raise
        try:
            await self._try_within_limits(batch, task)
        finally:
            last_write = self.outcomes.commits.flush()
            if last_write is None or last_write.done():
                self._crash_suspect_lock.release()
            else:  # it is under way until its outcome is on disk
                last_write.add_done_callback(lambda _: self._crash_suspect_lock.release())

    async def _try_in_turn(self, servers: ServerHealth, batch: Batch, task: asyncio.Task[Any]) -> None:
        """Tries a batch unless its server has its share of the workers already."""
        first = batch.rows[0]
        places = (self.load.workers - 1) // self._slots.processes
        with servers.occupying(first):
            try:
                has_turn = await self._admission.wait_for_server(servers, batch, places)
            except asyncio.CancelledError:
                self._release(batch)
                raise
            if has_turn:
                started = self._context.clock.now()
                await self._try_within_limits(batch, task)
                servers.record_attempt(first, self._context.clock.now() - started)

    async def _try_within_limits(self, batch: Batch, task: asyncio.Task[Any]) -> None:
        """Waits for a slot, the rate limit and a permit of the login, then makes one attempt.

        The batch returns to the queue when the target was paused, held back or closed meanwhile.
        """
        is_probe = self.flow.next_probe is not None
        slot: int | None = None
        self.load.wanting_slot += 1
        try:
            try:
                slot = await self._slots.acquire()
                self.load.holding_slot += 1
                await self._rate_limit.acquire()
                if self.settings.expiry_suspended and batch.rows[0].attempts:
                    await self._suspended_retries.acquire()
                has_permit = True
                if self.flow.login.needs_permit:
                    has_permit = await self._acquire_login_permit(batch.rows[0], task)
            except asyncio.CancelledError:
                self._release(batch)
                raise
            self.flow.end_expired_pause()
            if self._draining or self.flow.is_paused or self.flow.hold_back.is_active or not has_permit:
                self._requeue(batch)
                return
            await self._attempt(batch, task, is_probe=is_probe)
        finally:
            self.flow.login.release_permit(task)
            self.load.wanting_slot -= 1
            if slot is not None:
                self.load.holding_slot -= 1
                self._slots.release(slot)

    async def _acquire_login_permit(self, delivery: StoredDelivery, task: asyncio.Task[Any]) -> bool:
        """Waits for a permit to try the shared login. Returns False without one, or when a pause began meanwhile."""
        was_open = self.flow.pause is None
        is_awaited = delivery.is_request or delivery.route in self._context.replies
        has_permit = await self.flow.login.acquire_permit(use=self.flow, attempt=task, is_urgent=is_awaited)
        return has_permit and (self.flow.pause is None or not was_open)

    async def _attempt(self, batch: Batch, task: asyncio.Task[Any], *, is_probe: bool = False) -> None:
        """Asks whether a batch may go, sends it, and records the outcome of each of its deliveries."""
        started = self._context.clock.now()
        attempt = self._admission.admit(batch, started)
        if attempt is None:
            if is_probe:
                self.flow.return_probe()
            return
        batch = attempt.batch
        self.load.in_flight += 1
        try:
            results = await attempt.send(batch, task)
        except asyncio.CancelledError:
            if task.cancelling():  # the lane ends or is opened anew
                self._interrupt(batch, started)
                raise
            cancelled = MaybeSent("the target was cancelled by its own library")
            self._grouping.failed(batch, cancelled, started, self.outcomes)
        except PLUGIN_ERRORS as error:
            await self._record_error(batch, error, started)
        else:
            await self.outcomes.record(batch.rows, results, started)
        finally:
            self.load.in_flight -= 1
            if self._draining or self.flow.switch.is_off:
                self._notify_if_idle()

    async def _record_error(self, batch: Batch, error: BaseException, started: float) -> None:
        """Records an error that all deliveries of a batch have in common, without their hidden values."""
        record = partial(self._grouping.failed, batch, error, started, self.outcomes)
        await self.outcomes.failures.record_masked(batch.rows, repeat(error), record)

    def _interrupt(self, batch: Batch, started: float) -> None:
        """Records an interrupted attempt. Deliveries with a result keep it; the target may have received the others."""
        if batch.rows[0].left_rows is not None:
            batch.results[0] = Receipt()  # the rows that it has not written leave the part
        answered = sorted(batch.results)
        rows = [batch.rows[position] for position in answered]
        results = [batch.results[position] for position in answered]
        self.outcomes.answered(rows, results, started)
        for position, row in enumerate(batch.rows):
            if position not in batch.results:
                self.outcomes.failures.interrupted(row)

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

    def admit_for_group(self) -> bool:
        """Admits a delivery of a group, and returns whether it may be tried here now.

        A paused target admits one when a probe is due, and that uses up the probe.
        """
        if not self.is_connected:
            return False
        return self.flow.admit_for_group()

    async def send_for_group(self, delivery: StoredDelivery, task: asyncio.Task[Any]) -> Receipt | None:
        """Sends a delivery on behalf of a group of targets, or another target's `ask_first` request, within the rate
        limit of this target.
        """
        self.load.in_flight += 1
        outer_work = WORK.get()
        try:
            WORK.set(self.connection.work)
            await self._rate_limit.acquire()
            if self.connection.target is None:
                raise Unavailable("the connection was closed in the meantime")
            with threads_of(f"target.{self.name}"):
                return await self._grouping.sender.send(delivery, task)
        finally:
            WORK.set(outer_work)
            self.load.in_flight -= 1
            self._notify_if_idle()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is under way and every outcome is on disk."""
        return self.load.in_flight == 0 and self.outcomes.commits.is_idle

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
        """Closes the lane, and waits until all running attempts have ended and are committed.

        Other deliveries stay in the store.
        """
        self.close()
        await self._wait_until_idle()
        await self.queue.stop()

    async def _wait_until_idle(self) -> None:
        while not self.is_idle:
            self._idle.clear()
            await self._idle.wait()
