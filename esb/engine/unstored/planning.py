"""Continues the planning of a message in memory, as the tasks of `esb.engine.staged` do for a stored one."""

import logging
import time
from collections.abc import Callable
from contextlib import nullcontext
from contextvars import copy_context
from functools import partial
from typing import Final

from msgspec.structs import replace

from esb.engine.ingress.reading_requests import CHECK_INTERVAL_S
from esb.engine.routing.log_extras import about_message
from esb.engine.routing.planner import Planner
from esb.engine.staged.request_reply import MAX_SHARED_S
from esb.engine.staged.resume import plan_released, read_body, step_index, to_progress
from esb.engine.staged.stage_context import config_lost, failure_reason, is_temporary
from esb.engine.staged.stage_loop import RETRY_DELAY_S
from esb.engine.staged.staged_work import StagedWork
from esb.engine.store.outbox import turns
from esb.engine.store.outbox.facts import PLAN_AGAIN, TURN_PREFIX, may_have_asked
from esb.engine.store.staged.continuation import with_deciding_config
from esb.engine.store.staged.sequential_requests import SequenceState
from esb.engine.store.staged.stages import OpenMessage, StageProgress, as_stored
from esb.engine.store.staged.step_requests import NOT_RELEASED, RequestState, RequestTurn
from esb.engine.unstored.message import UnstoredMessage
from esb.engine.unstored.request import UnstoredRequest
from esb.plugin.thread_shares import threads_of

log = logging.getLogger("esb.routing")

MAX_LOOP_BYTES: Final = 32_768
"""A message that is larger, with its replies, is planned in a thread."""

Plan = Callable[[], RequestTurn | None]


class UnstoredPlanning:
    """Takes messages in memory from one stage to the next."""

    def __init__(self, staged: StagedWork) -> None:
        self._context = staged.context
        self._clock = staged.context.clock
        self._request_reply = staged.request_reply

    async def advance(self, request: UnstoredRequest, message: UnstoredMessage) -> None:
        """Plans a message once more, and carries out the result. A message that must wait gets its `plan_at`."""
        message.plan_at = None
        row = as_stored(message.planned, None)
        if message.answers:
            row = replace(row, answers=dict(message.answers))
        try:
            if row.stage.startswith(TURN_PREFIX):
                await self._take_turn(message)
            else:
                await self._plan(request, message, row)
        except Exception as error:
            if is_temporary(error):
                message.plan_at = self._clock.now() + RETRY_DELAY_S
                return
            log.error("planning %s failed", row.uid, exc_info=error, extra=about_message(row, "planning.failed"))
            failed = StageProgress(message=row, state="quarantined", reason=failure_reason(error))
            request.apply_turn(message, RequestTurn(failed), {})

    async def _take_turn(self, message: UnstoredMessage) -> None:
        """Lets a message of an ordered route begin if no earlier one of its key is left in the store.

        It takes no place in that line: a later message that passes it only makes its result newer.
        """
        planned = message.planned
        assert planned.turn is not None
        if await self._context.store.read(turns.has_earlier, planned.turn, planned.accepted_at):
            message.plan_at = self._clock.now() + CHECK_INTERVAL_S
        else:
            message.planned = replace(planned, stage=planned.stage.removeprefix(TURN_PREFIX), turn=None)
            message.plan_at = 0.0

    async def _plan(self, request: UnstoredRequest, message: UnstoredMessage, row: OpenMessage) -> None:
        planner = request.planners.get(row.route)
        if planner is None:
            request.apply_turn(message, RequestTurn(config_lost(row)), {})
            return
        state = self._find_state(planner, message)
        size = row.size + _count_answered_bytes(row, state)
        plan: Plan
        if row.stage == PLAN_AGAIN:
            plan = partial(self._plan_response, planner, row)
        else:
            found = (state, NOT_RELEASED)
            plan = partial(self._request_reply.plan_turn, planner, row, found, message.restored, message.planned.kept)
        wrap_stage = self._context.wrap_stage
        with nullcontext() if wrap_stage is None else wrap_stage(nullcontext(), row):
            if _fits_loop(request, planner, row.stage, size):
                turn = self._run_on_loop(planner, size, plan)
            else:
                with threads_of(planner.placement.thread_owner):
                    turn = await self._context.watchdog.run_in_thread(f"route {row.route}", size, plan)
        if turn is not None:
            request.apply_turn(message, turn, state.answers)

    def _find_state(self, planner: Planner, message: UnstoredMessage) -> RequestState | SequenceState:
        stage = message.planned.stage
        if not may_have_asked(stage):
            return RequestState({}, {}, {}, {}, {})
        stop = step_index(stage)
        return message.step_state(stop, self._clock.now(), is_serial=planner.route.steps[stop].serial)

    def _plan_response(self, planner: Planner, row: OpenMessage) -> RequestTurn:
        """Plans a target's response in the route that takes it."""
        planned = plan_released(planner, row, read_body(row), self._context.json).before_turn()
        if planned.trace and not planned.stage:
            planned = replace(planned, trace=with_deciding_config(planned.trace, planned.config_hash))
        return RequestTurn(to_progress(row, planned))

    def _run_on_loop(self, planner: Planner, size: int, plan: Plan) -> RequestTurn | None:
        started = time.monotonic()
        turn = self._context.watchdog.guard(f"route {planner.spec.name}", copy_context().run, plan)
        if time.monotonic() - started > MAX_SHARED_S:
            planner.placement.note_slow(size)
        return turn


def _count_answered_bytes(row: OpenMessage, state: RequestState | SequenceState) -> int:
    size = 0
    for answers in (*row.answers.values(), state.answers):
        for answer in answers.values():
            size += len(answer.body)
    return size


def _fits_loop(request: UnstoredRequest, planner: Planner, stage: str, size: int) -> bool:
    """Whether a plan may run on the event loop. It includes the first steps of the routes that it calls."""
    if size > MAX_LOOP_BYTES:
        return False
    if may_have_asked(stage) and planner.route.steps[step_index(stage)].effect.after_commit:
        return False  # such a step reads the store
    return all(other.placement.begins_on_loop(size) for other in request.planners.values())
