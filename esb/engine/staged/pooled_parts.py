"""Plans the costly parts of a split in the pool of planner processes, while the thread of the split reads the next
ones.

A process reads each part again from its bytes, as the bus does with a stored part.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from esb.engine.planner_pool.plan_pool import PlanPool
from esb.engine.planner_pool.questions import PartRequest
from esb.engine.routing.placement import MAX_POOLED_BYTES
from esb.engine.routing.plan_record import Unplanned
from esb.engine.routing.planner import Plan, Planner
from esb.engine.store.records import NewMessage
from esb.plugin.watchdog import Watchdog

PARTS_IN_OFFER: Final = 6
MAX_WAIT_S: Final = 30.0
"""The pool ends a process that hangs much sooner. This limit is for a bus that stops without a response."""

PlanParts = Callable[[Sequence[Unplanned]], list[NewMessage]]
Adopters = dict[str, Callable[[], Plan | None]]
"""By the id of a part."""


class LocalParts:
    """Plans all parts in the thread that reads them."""

    def begin_batch(self) -> None:
        pass

    def add(self, part: Unplanned) -> None:
        pass

    def plan(self, parts: Sequence[Unplanned], plan_here: PlanParts) -> list[NewMessage]:
        return plan_here(parts)


class PooledParts:
    """Plans the parts of one split in the process pool when that is worth it, and otherwise in the reading thread. It
    is made on the event loop, and used in the thread of the split.
    """

    def __init__(self, planner: Planner, pool: PlanPool, watchdog: Watchdog) -> None:
        self._planner = planner
        self._placement = planner.placement
        self._pool = pool
        self._watchdog = watchdog
        self._loop = asyncio.get_running_loop()
        self._is_offering = False
        self._began = 0.0
        self._collected: list[PartRequest] = []
        self._offers: deque[Future[Adopters]] = deque()

    def begin_batch(self) -> None:
        """Decides whether the next batch of parts goes to the pool.

        Call it before the first part of the batch is read.
        """
        self._is_offering = self._pool.processes.is_forced or self._placement.are_parts_worth_pool()
        self._began = time.thread_time()

    def add(self, part: Unplanned) -> None:
        """Collects a part that was just read, and sends the collected parts to the pool when there are enough."""
        if self._is_offering and _is_usual(part):
            self._collected.append(_to_request(part))
            if len(self._collected) == PARTS_IN_OFFER:
                self._offer()

    def plan(self, parts: Sequence[Unplanned], plan_here: PlanParts) -> list[NewMessage]:
        """Returns the plans of the batch. `plan_here` makes those that the pool has not made."""
        if self._collected:
            self._offer()
        try:
            adopters = self._wait_for_answers()
            if not adopters:
                return self._plan_measured(parts, plan_here)
            self._placement.note_pooled_parts(len(parts))
            return [_adopt_or_plan(part, adopters, plan_here) for part in parts]
        except BaseException:
            self._give_up_answers()
            raise

    def _plan_measured(self, parts: Sequence[Unplanned], plan_here: PlanParts) -> list[NewMessage]:
        """Plans the parts in this thread, and records how long reading and planning took."""
        read_at = time.thread_time()
        plans = plan_here(parts)
        if parts:
            self._placement.note_parts(len(parts), read_s=read_at - self._began, plan_s=time.thread_time() - read_at)
        return plans

    def _offer(self) -> None:
        """Submits the collected parts of a split to the process pool for planning, without waiting for the results."""
        asking = self._ask(self._collected)
        self._collected = []
        try:
            # The context of this thread has its time limit, which must not apply to the event loop.
            self._offers.append(Context().run(asyncio.run_coroutine_threadsafe, asking, self._loop))
        except RuntimeError:  # the bus has stopped
            asking.close()

    async def _ask(self, requests: Sequence[PartRequest]) -> Adopters:
        """Has a process of the pool plan these parts, and returns for each part's id a function that adopts its plan.
        Runs on the event loop. The result is empty while no process is ready.
        """
        demand = self._pool.demand
        demand.enter(len(requests), time.monotonic())
        try:
            pooled = self._pool.find_ready(self._planner)
            if pooled is None:
                demand.add_work(len(requests) * self._placement.part_cost_s, time.monotonic())
                return {}
            answers = await pooled.ask(self._planner, requests)
        finally:
            demand.leave(len(requests))
        return {
            request.message.uid: partial(pooled.adopt, self._planner, request.message, request.body, answer)
            for request, answer in zip(requests, answers, strict=True)
        }

    def _wait_for_answers(self) -> Adopters:
        """Blocks until the pool has answered for all parts that were sent to it, or has taken too long."""
        adopters: Adopters = {}
        call = self._watchdog.thread_call
        while self._offers:
            call.extend(MAX_WAIT_S)
            try:
                adopters |= self._offers.popleft().result(MAX_WAIT_S)
            except CancelledError, TimeoutError:
                self._give_up_answers()
            call.renew(0)
        return adopters

    def _give_up_answers(self) -> None:
        """Forgets the open requests to the pool, and has the pool reopened."""
        self._offers.clear()
        if self._is_offering:
            with suppress(RuntimeError):  # the bus has stopped
                self._loop.call_soon_threadsafe(self._pool.reopen, context=Context())


def choose_part_planning(planner: Planner, pool: PlanPool, watchdog: Watchdog) -> PooledParts | LocalParts:
    """Returns the planning in the process pool if there is one and the route's parts can use it, else the local one.

    An aggregating step needs the trees of the parts, which the pool does not return.
    """
    if planner.placement.parts_fit_pool and pool.processes.size and planner.route.fold_of_parts is None:
        return PooledParts(planner, pool, watchdog)
    return LocalParts()


def _is_usual(part: Unplanned) -> bool:
    """Whether the pool can plan this part: it is small, has no error or doubt, and can be read again from its bytes."""
    decisions = part.context.decisions
    if part.error is not None or decisions.doubts or decisions.raw_json or decisions.xml_losses:
        return False
    if part.message.key_mark:  # its numbers are compared with those of the other parts
        return False
    return part.context.listener is None and part.body.size <= MAX_POOLED_BYTES


def _to_request(part: Unplanned) -> PartRequest:
    """Returns the request to the pool for a part, which has its bytes instead of its parsed body."""
    message = part.message
    unread = replace(message, body=message.raw, codec=None, memory=None, origin=None, types=None, documents=())
    return PartRequest(unread, part.body, part.context.position, msgspec.msgpack.encode(part.context.decisions))


def _adopt_or_plan(part: Unplanned, adopters: Adopters, plan_here: PlanParts) -> NewMessage:
    """Returns the pool's plan of a part, or plans the part here if the pool has none."""
    adopt = adopters.get(part.message.uid)
    adopted = None if adopt is None else adopt()
    return plan_here([part])[0] if adopted is None else adopted.message
