"""Plans received messages on the event loop, in a thread or in the pool of planner processes.

`esb.engine.routing.placement` chooses among these places.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from esb.engine.ingress.ingress_context import IngressContext
from esb.engine.planner_pool.demand import weigh_plans
from esb.engine.planner_pool.questions import PlanRequest
from esb.engine.routing.placement import TREE_BYTES_PER_BYTE
from esb.engine.routing.plan_threads import rerun
from esb.engine.routing.planner import Plan, Planner
from esb.engine.store.records import NewBody
from esb.errors import NotReady
from esb.message.message import Message
from esb.plugin.loop_affinity import AFFINITY, GivenUp, run_moved
from esb.plugin.loop_budget import BUDGET_S
from esb.plugin.sources import Incoming
from esb.plugin.thread_shares import threads_of

MAX_WAITS = 8
"""How often the planning of one message waits for a pending request, and begins again."""


class Planning(Struct, eq=False):
    """A received message during its planning, with its planner and the result so far."""

    incoming: Incoming
    """The message as the source has received it."""
    message: Message
    """The message as the steps see it."""
    body: NewBody
    payload: bytes
    """The SHA-256 of the body."""
    journal_entry: bytes
    """Is in the journal while the message is planned, so that the next start knows if the process has died of it."""
    planner: Planner
    may_refuse: bool
    """An invalid message may be left with its sender."""
    admitted: tuple[Planner, Incoming]
    """The running planner and the unchanged message, as they were at the admission."""
    renew: Callable[[Planning], None]
    """Gives the running configuration to a message that has waited."""
    result: Plan | BaseException | None = None
    """The result, for a message of a batch."""
    used_s: float = 0.0
    """The processor time that the bus has spent on its steps."""
    adopt: Callable[[], Plan | None] | None = None
    """Adopts the answer of the pool, if that was asked."""

    def take_pooled(self) -> Plan | None:
        """Returns the plan that the planner pool has made, or None if there is no usable one. Only the first call can
        return a plan.
        """
        adopt = self.adopt
        self.adopt = None
        return None if adopt is None else adopt()

    def to_request(self) -> PlanRequest:
        return PlanRequest.of(self.message, self.body, self.may_refuse, self.incoming.once)


class PlanRunner:
    """Plans the messages of one source: on the event loop, in a thread or in the planner pool."""

    def __init__(self, route: str, context: IngressContext) -> None:
        self._owner = f"route {route}"
        self._context = context
        self._journal = context.store.inflight
        self._pool = context.pool
        self._order = context.pool.orders[route]

    async def plan(self, planning: Planning) -> Plan:
        """Plans a message. Raises the errors of `Planner.plan`."""
        if not (self._order.in_flight or self._pool.is_candidate(planning.planner, planning.body.size)):
            return await self._plan_in_bus(planning)
        candidates = self._enter([planning])
        try:
            await self._offer([planning], candidates)
            return await self._adopt_or_plan(planning)
        finally:
            self._leave(candidates)

    async def plan_all(self, plannings: Sequence[Planning]) -> None:
        """Plans small messages, and sets the `result` of each up to the first one that is not ready."""
        candidates = self._enter(plannings)
        try:
            await self._offer(plannings, candidates)
            await self._finish_in_order(plannings)
        finally:
            self._leave(candidates)

    async def _finish_in_order(self, plannings: Sequence[Planning]) -> None:
        """Plans the messages of a batch one by one, and sets their `result`."""
        pause_at = time.monotonic() + BUDGET_S
        for planning in plannings:
            if time.monotonic() > pause_at:
                await asyncio.sleep(0)
                pause_at = time.monotonic() + BUDGET_S
            try:
                planning.result = await self._adopt_or_plan(planning)
            except Exception as error:
                planning.result = error
                if isinstance(error, NotReady):
                    return

    # In the pool

    def _enter(self, plannings: Sequence[Planning]) -> list[Planning]:
        """Returns the messages that are worth planning in the process pool, and counts them as its load until
        `_leave`.
        """
        count = len(plannings)
        candidates = [one for one in plannings if self._pool.is_candidate(one.planner, one.body.size, count)]
        if candidates:
            self._pool.demand.enter(len(candidates), time.monotonic())
        return candidates

    def _leave(self, candidates: Sequence[Planning]) -> None:
        """Stops counting planned messages as load of the process pool, and records the processor time that they have
        used.
        """
        if not candidates:
            return
        if any(planning.adopt for planning in candidates):
            self._pool.reopen()
        demand = self._pool.demand
        times_s = [one.planner.placement.without_pause(one.body.size, one.used_s) for one in candidates if one.used_s]
        demand.add_work(weigh_plans(times_s), time.monotonic())
        # A plan on the event loop ends before the next begins. Messages of the same turn have waited for it.
        asyncio.get_running_loop().call_soon(demand.leave, len(candidates))

    async def _offer(self, plannings: Sequence[Planning], candidates: Sequence[Planning]) -> None:
        """Sends the `candidates` to the process pool for planning if the load needs it. Returns when all earlier
        messages of the route are back from the pool.
        """
        if self._order.in_flight or (candidates and self._pool.is_needed):
            await self._context.watchdog.wait_for(self._order.keep(self._ask_pool(candidates)))
            for planning in plannings:
                planning.renew(planning)

    async def _ask_pool(self, candidates: Sequence[Planning]) -> None:
        """Sends messages to the planner pool, and sets `adopt` of each to a function that returns the pool's plan.

        The pool can be ready only for the planner of the running configuration.
        """
        for planner in {planning.planner for planning in candidates}:
            pooled = self._pool.find_ready(planner)
            if pooled is None or self._context.mark is not None:
                continue
            taken = [planning for planning in candidates if planning.planner is planner]
            for planning in taken:
                planning.adopt = lambda: None  # the answer is outstanding
            cost_s = planner.placement.cost_of(max([planning.body.size for planning in taken]))
            answers = await pooled.ask(planner, [planning.to_request() for planning in taken], cost_s)
            for planning, answer in zip(taken, answers, strict=True):
                planning.adopt = partial(pooled.adopt, planner, planning.message, planning.body, answer)

    async def _adopt_or_plan(self, planning: Planning) -> Plan:
        """Returns the pool's plan for a message if there is one, and otherwise plans it in this process."""
        if planning.planner.placement.has_line_for_threads(planning.body.size):
            return await self._plan_in_bus(planning)  # `_run_in_thread` adopts the plan when its turn has come
        return planning.take_pooled() or await self._plan_in_bus(planning)

    # On the event loop and in threads

    async def _plan_in_bus(self, planning: Planning) -> Plan:
        """Plans a message in this process.

        When a step lacks the answer to a pending request, waits for it and begins again.
        """
        for _ in range(MAX_WAITS):
            try:
                return await self._run_steps(planning)
            except NotReady as error:
                if error.pending is None:
                    raise
                await self._context.watchdog.wait_for_thread(error.pending, error.MAX_WAIT_S)
                if not error.pending.done():
                    raise
        return await self._run_steps(planning)

    async def _run_steps(self, planning: Planning) -> Plan:
        """Runs the steps of the route.

        A small body moves into a thread when it turns out to be slow, and back when it meets a plugin that must stay on
        the event loop.
        """
        placement = planning.planner.placement
        once = planning.incoming.once
        plan = partial(planning.planner.plan, planning.message, planning.body, "source", planning.may_refuse, once)
        if placement.needs_thread(planning.body.size):
            return await self._run_in_thread(planning, partial(_run_measured, planning, plan, is_second_run=False))
        is_given_up = False
        if placement.begins_on_loop(planning.body.size):
            try:
                return self._run_on_loop(planning, plan)
            except GivenUp:
                is_given_up = True
        measured = partial(_run_measured, planning, plan, is_second_run=is_given_up)
        try:
            return await self._run_in_thread(planning, partial(run_moved, placement.affinity, measured))
        except GivenUp:
            placement.warn_of_blocked_loop()
            return self._run_on_loop(planning, partial(rerun, plan))

    def _run_on_loop(self, planning: Planning, plan: Callable[[], Plan]) -> Plan:
        """Calls `plan` on the event loop, within the time limit and with an entry in the journal.

        Raises GivenUp for a slow body that can be planned in a thread.
        """
        watchdog = self._context.watchdog
        placement = planning.planner.placement
        guard: Callable[..., Plan] = watchdog.guard if placement.affinity.is_bound else watchdog.guard_briefly
        slot = self._journal.enter_encoded(planning.journal_entry)
        token = AFFINITY.set(placement.affinity)
        clock = placement.choose_clock(planning.body.size)
        began = clock()
        try:
            return guard(self._owner, plan)
        finally:
            AFFINITY.reset(token)
            self._journal.leave(slot)
            used_s = clock() - began
            planning.used_s += used_s
            placement.note_cost(planning.body.size, used_s)
            if watchdog.was_slow:
                placement.note_slow(planning.body.size)

    async def _run_in_thread(self, planning: Planning, plan: Callable[[], Plan]) -> Plan:
        """Calls `plan` in a thread when one is free, within the time limit and with an entry in the journal."""
        placement = planning.planner.placement
        async with placement.take_thread(planning.body.size):
            pooled = planning.take_pooled()
            if pooled is not None:
                return pooled
            self._pool.processes.make_room(planning.body.size * TREE_BYTES_PER_BYTE)
            slot = self._journal.enter_encoded(planning.journal_entry)
            try:
                with threads_of(placement.thread_owner):
                    return await self._context.watchdog.run_in_thread(self._owner, planning.body.size, plan)
            finally:
                self._journal.leave(slot)


def _run_measured(planning: Planning, plan: Callable[[], Plan], *, is_second_run: bool) -> Plan:
    """Calls `plan` in this thread, and reports its processor time to the route's `Placement`, which chooses where later
    plans run.
    """
    began = time.thread_time()
    try:
        return rerun(plan) if is_second_run else plan()
    finally:
        used_s = time.thread_time() - began
        planning.used_s += used_s
        planning.planner.placement.note_thread_time(planning.body.size, used_s, is_second_run=is_second_run)
