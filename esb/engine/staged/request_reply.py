"""The task of steps that send requests to other systems. Requests are sent as deliveries, with the retries and limits
of their targets; a message continues when it has its replies."""

import asyncio
import logging
import sqlite3
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from esb.config.specs.components import ReplySpec
from esb.engine.routing.log_extras import about_message
from esb.engine.routing.planner import Planner
from esb.engine.routing.reply_correlation import (
    PendingReplies,
    immediate_reply,
    limit_deliveries,
    limit_made_messages,
    open_reply,
)
from esb.engine.routing.work_keeper import inputs_of
from esb.engine.staged.kept_plans import KeptPlans
from esb.engine.staged.parallel_requests import ParallelRequests
from esb.engine.staged.read_pages import Read, ReadPage, ReadPages, can_go_in_page
from esb.engine.staged.request_protocol import StepRequests
from esb.engine.staged.resume import (
    NextPlan,
    Resumed,
    decisions_of,
    is_slow,
    plan_in_turn,
    read_body,
    restore,
    step_index,
    to_progress,
)
from esb.engine.staged.sequential_requests import SequentialRequests
from esb.engine.staged.stage_context import StageContext, failure_reason, is_poison, is_temporary
from esb.engine.staged.stage_loop import StageLoop, process_isolated
from esb.engine.store.kept_work import Kept
from esb.engine.store.outbox.accounting import ENDED_STATES
from esb.engine.store.outbox.facts import PLAN_AGAIN, PLAN_IN_TURN, Stage
from esb.engine.store.records import NewMessage, StoredDelivery, has_unplanned
from esb.engine.store.staged import step_requests
from esb.engine.store.staged.open_messages import asking_messages
from esb.engine.store.staged.sequential_requests import KnownSequence, SequenceState
from esb.engine.store.staged.stages import OpenMessage, StageProgress, stages_of
from esb.engine.store.staged.step_requests import NOT_RELEASED, RequestTurn, StepPlace, StepState
from esb.engine.store.staged.unfinished_work import waits_for_operator
from esb.errors import StoreError
from esb.message.causes import Cause
from esb.message.guesses import WORK
from esb.message.message import Message

log = logging.getLogger("esb.routing")

PAGE_MESSAGES = 64
"""Messages that are planned and committed together."""
MAX_SHARED_S = 0.1
"""A message that takes longer to plan ends its batch, so that the others do not wait for it."""
CLOCK_CHECK_S = 60.0
"""Interval of checks whether an operator has confirmed a jump of the clock."""
MIN_ANSWERS: Final = 4
MAX_BYTES: Final = 64_000_000
_BYTES_PER_ANSWER: Final = 2000
"""An estimate for all but the body."""


class KnownSequences:
    """A cache, limited in size, of the replies that each message has had so far in a step with sequential requests.

    The oldest entries make room for new ones. A message without an entry reads all its answers again.
    """

    def __init__(self) -> None:
        self._entries: dict[str, tuple[StepPlace, KnownSequence, int]] = {}
        self._size = 0

    def forget(self, uid: str) -> None:
        if (entry := self._entries.pop(uid, None)) is not None:
            self._size -= entry[2]

    def get(self, uid: str, place: StepPlace) -> KnownSequence | None:
        entry = self._entries.get(uid)
        return entry[1] if entry is not None and entry[0] == place else None

    def keep(self, place: StepPlace, found: StepState, turn: RequestTurn) -> None:
        """Caches the replies that a message has had in a step with sequential requests, so that the next round need not
        read them from the store.

        It does so only if they are many, and this round does nothing but send the only open request.
        """
        self.forget(turn.progress.message.uid)
        state, release = found
        number = turn.number
        if not isinstance(state, SequenceState) or release is not NOT_RELEASED:
            return
        if number is None or turn.answers or state.waiting or len(state.answers) < MIN_ANSWERS:
            return
        (called,) = turn.requests
        size = sum(len(answer.body) + _BYTES_PER_ANSWER for answer in state.answers.values())
        self._entries[turn.progress.message.uid] = (place, KnownSequence(state, called, number), size)
        self._size += size
        while self._size > MAX_BYTES:
            self.forget(next(iter(self._entries)))


class Page(NamedTuple):
    """One page of messages in steps with requests that can continue. `overdue` are the rows whose time is over, and
    `ready` those that wait for no reply. Only an empty page has the `next_deadline` of a request.
    """

    overdue: set[int]
    ready: Sequence[int]
    messages: Sequence[OpenMessage] = ()
    next_deadline: float | None = None


class RequestReply:
    """Processes all messages in front of a step with requests, in one task. `on_progress` gets the id of each message
    that continued, `on_answered` route and id of each one that needs no more replies. `reply_specs` are the routes
    whose senders wait for an outcome."""

    def __init__(
        self,
        context: StageContext,
        on_progress: Callable[[str], None],
        on_answered: Callable[[str, str], None],
        pending_replies: PendingReplies,
        reply_specs: Mapping[str, ReplySpec],
    ) -> None:
        self._context = context
        self._store = context.store
        self._on_progress = on_progress
        self._on_answered = on_answered
        self._pending_replies = pending_replies
        self._reply_specs = reply_specs
        self._loop = StageLoop(context.clock, context.request_wakeup, "messages that ask")
        self._parallel = ParallelRequests(lambda: not self._store.maintenance.is_clock_unconfirmed)
        self._sequential = SequentialRequests()
        self._known = KnownSequences()
        self._answered_rows: set[int] = set()
        self._failed_rows: set[int] = set()  # the store or a disk could not take their progress
        self._is_resumed = False
        self._pages = ReadPages(context)
        self._passed_to = 0
        """The row up to which the messages of other routes have passed those of a route with too many open reads."""
        self.cache = self._parallel.cache
        self.kept_plans = KeptPlans(context, reply_specs, self._notify)

    def on_outcome(self, delivery: StoredDelivery) -> None:
        """Wakes the message of a request whose outcome has been committed, unless it has continued with its page."""
        if not delivery.is_unsaved:
            self.wake(delivery.message)

    def wake(self, message: int) -> None:
        """Schedules a message for planning, because it has a new reply on disk or will get none."""
        self._answered_rows.add(message)
        self._context.request_wakeup.set()

    @property
    def is_idle(self) -> bool:
        """Whether every remaining message waits for a reply or for its time."""
        return self._loop.is_idle and not self._pages.reads

    async def run(self) -> None:
        """Processes the waiting messages, then waits for more. Runs until cancelled."""
        try:
            await self._loop.run(self._process)
        finally:
            self._pages.close_all()

    async def _process(self) -> float | None:
        """Processes the messages that can continue. Returns the time of the next run."""
        self._answered_rows |= self._failed_rows
        self._failed_rows.clear()
        try:
            if not self._is_resumed:
                await self._resume()
                self._is_resumed = True
            return await self._process_all()
        except StoreError, OSError:
            self._is_resumed = False  # the rows that were taken from `_answered_rows` are lost
            self._pages.close_all()
            raise

    async def _resume(self) -> None:
        """Processes all stored messages once, since replies may have come just before the last shutdown. Later replies
        are reported by `on_outcome` and `wake`.

        Their reads are stored before they are sent, so that the crashes of a request that ends the process are counted.
        """
        last = await self._store.read(step_requests.last_message_row)
        await self._context.process_staged("remote", last, PAGE_MESSAGES, self._process_page)

    async def _process_all(self) -> float | None:
        """Processes the messages that have a new reply, whose time is over, or that have sent no request yet. It takes
        a page of each in turn, since new messages may come without end. Returns the time of the next run."""
        after = 0
        seen = set[int]()
        while True:
            for decided in self._pages.list_decided():
                await self._end_page(decided)
            full_routes = self._pages.find_full_routes()
            # Read once: an operator may confirm the clock during the queries below.
            now = self._context.clock.now()
            is_unconfirmed = self._store.maintenance.is_clock_unconfirmed
            answered = sorted(self._answered_rows)[:PAGE_MESSAGES]
            self._answered_rows.difference_update(answered)
            read_page = partial(
                self._read_page,
                answered=answered,
                after=self._passed_to if full_routes else after,
                seen=seen,
                full_routes=full_routes,
                now=None if is_unconfirmed else now,
            )
            page = await self._store.read(read_page)
            if not (answered or page.overdue or page.ready):
                return now + CLOCK_CHECK_S if is_unconfirmed else page.next_deadline
            if page.ready and full_routes:
                self._passed_to = page.ready[-1]
            elif page.ready:
                after = page.ready[-1]
            seen |= page.overdue  # a message whose route this machine cannot run stays overdue
            await self._process_page(page.messages)

    def _read_page(
        self,
        db: sqlite3.Connection,
        *,
        answered: Sequence[int],
        after: int,
        seen: set[int],
        full_routes: set[str],
        now: float | None,
    ) -> Page:
        """Reads the next messages in one call of the store's thread. Without `now` none is overdue. The ready messages
        of `full_routes` are left for later, and so are all whose reads are under way.
        """
        late = [] if now is None else step_requests.read_overdue(db, now, PAGE_MESSAGES + len(seen))
        overdue = set(late) - seen
        reading = self._pages.reads
        found = step_requests.read_ready(db, after, PAGE_MESSAGES + len(reading))
        found = [(row, route) for row, route in found if row not in reading][:PAGE_MESSAGES]
        ready = [row for row, _ in found]
        admitted = [row for row, route in found if route not in full_routes]
        rows = [row for row in {*answered, *overdue, *admitted} if row not in reading]
        if rows:
            return Page(overdue, ready, messages=asking_messages(db, rows, self._store.bodies.file))
        return Page(overdue, ready, next_deadline=None if now is None else step_requests.next_overdue(db, now))

    async def _process_page(self, rows: Sequence[OpenMessage]) -> None:
        """Processes one page. A message that was being processed at a crash is processed alone, so that it cannot
        affect others; after several crashes it is quarantined."""
        crashes = {row.row: self._context.count_crashes(row) for row in rows}
        await self._plan_isolated([row for row in rows if not crashes[row.row]], may_read_first=self._is_resumed)
        for row in rows:
            if is_poison(crashes[row.row]):
                await self._quarantine(row, await self._context.forget_crashes(row, crashes[row.row]), "poison")
            elif crashes[row.row]:
                await self._plan_isolated([row])

    async def _plan_isolated(self, rows: Sequence[OpenMessage], *, may_read_first: bool = False) -> None:
        """Plans and commits the messages together, and one by one after a failure. With `may_read_first` their reads
        may be sent before they are stored.
        """
        await process_isolated(rows, partial(self._plan_and_commit, may_read_first=may_read_first), self._on_failure)

    async def _on_failure(self, row: OpenMessage, error: Exception) -> None:
        """Handles a message that cannot be planned. After an error of the store or the disk it is tried again, else it
        is quarantined."""
        if is_temporary(error):
            self._failed_rows.add(row.row)
            self._loop.retry_message(row, error)
            return
        log.error("planning %s failed", row.uid, exc_info=error, extra=about_message(row, "planning.failed"))
        await self._quarantine(row, failure_reason(error))

    async def _quarantine(self, row: OpenMessage, reason: str, cause: Cause = "") -> None:
        await self._commit([RequestTurn(StageProgress(message=row, state="quarantined", reason=reason, cause=cause))])

    async def _plan_and_commit(self, rows: Sequence[OpenMessage], *, may_read_first: bool) -> Sequence[OpenMessage]:
        """Plans the messages one after the other in one thread, and commits them together. Returns the messages that
        were not planned because an earlier one took long."""
        rows = [row for row in rows if row.row not in self._pages.reads]  # a failed commit leaves pages open
        found, lost = await self._context.find_planners(rows)
        found.sort(key=lambda item: is_slow(*item))
        now = (
            0.0 if self._store.maintenance.is_clock_unconfirmed else self._context.clock.now()
        )  # at 0 no request is overdue
        places = [position_of(planner, row) for planner, row in found]
        known = [self._known.get(row.uid, place) for (_, row), place in zip(found, places, strict=True)]
        states = await self._store.read(step_requests.read_request_states, places, known, now)
        planned = await self._plan_in_thread(found, states)
        reads = []
        for (planner, _), place, state, turn in zip(found, places, states, planned, strict=False):
            if turn is None:
                continue
            self._known.keep(place, state, turn)
            if can_go_in_page(planner, turn, self._context.clock.now()):
                reads.append(Read(planner, state, turn))
        if may_read_first:
            self._pages.send(reads)
        reading = self._pages.reads
        for read in reads:
            if read.row.row not in reading:
                read.keep_message(self._store.kept)
        turns = [turn for turn in planned if turn is not None and turn.progress.message.row not in reading]
        await self._commit([*map(RequestTurn, lost), *turns])
        await self._answer_stuck([row.uid for (_, row), turn in zip(found, planned, strict=False) if turn is None])
        return [row for _, row in found[len(planned) :]]

    async def _end_page(self, page: ReadPage) -> None:
        """Continues the messages of a page that have their replies, and stores the requests of the others.

        After a failure all begin again with stored requests, which finds the faulty message.
        """
        answered = page.list_answered()
        found = [(item.read.planner, item.read.row) for item in answered]
        try:
            with self._pages.ending(page):
                planned = await self._plan_in_thread(found, [item.state for item in answered])
                pairs = zip(answered, planned, strict=False)
                continued = [replace(turn, read=item.past) for item, turn in pairs if turn is not None]
                others = page.list_others(continued)
                for read in others:
                    read.keep_message(self._store.kept)
                await self._commit([*continued, *(read.turn for read in others)])
        except Exception as error:
            log.warning("a page of %d reads has failed, and is repeated: %s", len(page.reads), type(error).__name__)
            await self._plan_isolated([read.turn.progress.message for read in page.reads.values()])

    async def _plan_in_thread(
        self, found: Sequence[tuple[Planner, OpenMessage]], states: Sequence[StepState]
    ) -> list[RequestTurn | None]:
        """Plans the next turn of each message, while the journal records them as in progress."""
        with ExitStack() as tracked:
            for _, row in found:
                tracked.enter_context(self._context.track(row))
            return await asyncio.to_thread(self._plan_turns, found, states)

    async def _answer_stuck(self, uids: Sequence[str]) -> None:
        """Replies to the senders of messages that wait for a parked request, as their timeout would."""
        for uid in filter(self._pending_replies.is_awaited, uids):
            if await self._store.read(waits_for_operator, uid):
                self._pending_replies.resolve(uid, open_reply(uid))

    def _plan_turns(
        self, found: Sequence[tuple[Planner, OpenMessage]], states: Sequence[StepState]
    ) -> list[RequestTurn | None]:
        """Computes in order each message's next requests or continuation, up to the first one that takes long."""
        planned: list[RequestTurn | None] = []
        guard = self._context.watchdog.guard_in_thread
        for (planner, row), state in zip(found, states, strict=True):
            started = time.monotonic()
            planned.append(guard(f"route {row.route}", row.size, self._plan_stored, planner, row, state))
            if is_slow(planner, row) or time.monotonic() - started > MAX_SHARED_S:
                break
        return planned

    def _plan_stored(self, planner: Planner, row: OpenMessage, state: StepState) -> RequestTurn | None:
        """Plans the next round of a stored message, and reuses its cached plan or restored state if that is valid. A
        message that stays at its step is cached for its next round.
        """
        cache = self._store.kept
        kept = cache.take(row.row)
        if kept is not None and not cache.is_valid(kept, inputs_of(row)):
            kept = None
        read = self._pages.reads.get(row.row)
        if read is not None:
            return self.plan_turn(planner, row, state, {}, kept or read.turn.progress.kept)
        restored: dict[str, Resumed] = {}
        turn = self.plan_turn(planner, row, state, restored, kept)
        if planner.keeper is None or (turn is not None and turn.progress.stage != row.stage):
            return turn
        message = restored[row.stage].message
        if turn is not None and kept is None and can_go_in_page(planner, turn, self._context.clock.now()):
            kept = planner.keeper.keep_message(row, message, is_in_page=True)
            return replace(turn, progress=replace(turn.progress, kept=kept))
        cache.update({row.row: kept or planner.keeper.keep_message(row, message)})
        return turn

    def plan_turn(
        self, planner: Planner, row: OpenMessage, found: StepState, restored: dict[str, Resumed], kept: Kept | None
    ) -> RequestTurn | None:
        """Plans the next requests, or continues the message with its replies. Returns None if the message keeps
        waiting.

        `restored` keeps the message of each stage, so that the earlier steps need not run for each turn. `kept` is the
        work from before the stage.
        """
        match kept and kept.result:
            case NewMessage() as plan:
                return RequestTurn(to_progress(row, plan))
            case Message() as message:
                stop = step_index(row.stage)
                restored[row.stage] = Resumed(planner, row, message, stop, decisions_of(row), json=self._context.json)
        WORK.set(planner.work_on(row.uid))
        state, release = found
        if row.stage == PLAN_IN_TURN:
            return RequestTurn(plan_in_turn(planner, row, read_body(row), self._context.json))
        waiting = restored.get(row.stage) or restore(planner, row, self._context.json, replies=state.answers)
        if isinstance(waiting, NextPlan):
            return RequestTurn(waiting.progress)
        restored[row.stage] = waiting = replace(waiting, row=row, release=release, decisions=decisions_of(row))
        requests: StepRequests[Any] = self._sequential if isinstance(state, SequenceState) else self._parallel
        plan_turn = partial(requests.plan_turn, waiting, state, self._context.clock.now())
        turn = waiting.attempt(plan_turn, state.answers)
        if isinstance(turn, NextPlan):
            return RequestTurn(turn.progress)
        return None if turn is None else replace(turn, progress=waiting.with_used_rows(turn.progress))

    async def _commit(self, turns: Sequence[RequestTurn]) -> None:
        """Saves the planned rounds in one transaction, passes their deliveries to the lanes, and wakes waiting
        tasks.
        """
        if not turns:
            return
        turns = [self._with_reply_deadline(self._hold_unawaited_refusal(turn)) for turn in turns]
        if deliveries := await asyncio.shield(self._store.staged.save_requests(turns)):
            self._store.unsaved.adopt(deliveries)
            self._context.enqueue(deliveries)
        for turn in turns:
            self._notify(turn.progress)
            if turn.calls:
                self._context.wake_for([PLAN_AGAIN])

    def _hold_unawaited_refusal(self, turn: RequestTurn) -> RequestTurn:
        """Quarantines a refused message whose sender has gone or has its 202: nobody would learn of the refusal."""
        progress = turn.progress
        is_refused = progress.answer is not None and progress.answer.is_refusal
        if not is_refused or self._pending_replies.is_awaited(progress.message.uid):
            return turn
        reason = f"{progress.reason}. Its sender no longer waits"
        return replace(turn, progress=replace(progress, state="quarantined", reason=reason, answer=None))

    def _with_reply_deadline(self, turn: RequestTurn) -> RequestTurn:
        """Returns the turn changed so that the delivery whose outcome a sender awaits expires with that sender's
        timeout.
        """
        progress = turn.progress
        spec = self._reply_specs.get(progress.message.route)
        if spec is None or turn.requests:
            return turn
        at = progress.message.accepted_at
        deliveries = limit_deliveries(spec, at, progress.deliveries)
        made = limit_made_messages(spec, at, progress.made)
        return replace(turn, progress=replace(progress, deliveries=deliveries, made=made))

    def _notify(self, progress: StageProgress) -> None:
        """Wakes other tasks and waiting senders after a message's progress is on disk."""
        message = progress.message
        self._context.wake_for(stages_of(progress.made))
        if progress.stage == message.stage:
            if any(request.state in ENDED_STATES for request in progress.deliveries):
                self.wake(message.row)  # a test message's request is not sent, so no outcome will wake it
            return
        spec = self._reply_specs.get(message.route) or ReplySpec()
        if progress.stage or has_unplanned(progress.made):
            self._context.wake_for([progress.stage])
        elif reply := immediate_reply(spec, message.uid, progress, progress.made):
            self._pending_replies.resolve(message.uid, reply)
        self._on_progress(message.uid)
        self._context.wake_group_of(message)
        if Stage.parse(progress.stage).kind != "remote":
            self._on_answered(message.route, message.uid)
        elif message.row <= self._passed_to and self._pages.reads and message.made != "part":
            self.wake(message.row)  # it passes the rows that wait for their pages at its next step too


def position_of(planner: Planner, row: OpenMessage) -> StepPlace:
    """The position of a message: its row and its staged step."""
    stop = step_index(row.stage)
    route = planner.route
    return StepPlace(row.row, stop, route.step_name(stop) if stop >= 0 and route.steps[stop].serial else None)
