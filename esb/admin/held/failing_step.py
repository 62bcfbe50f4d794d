"""Finds the body of a message at the step that failed. The message is planned again, which changes nothing."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from esb.admin.messages.next_steps import error_class_of
from esb.admin.store.dead_letter_queries import DeadLetterRecord
from esb.engine.bus import Bus
from esb.engine.routing.compiled_route import CompiledStep
from esb.engine.routing.plan_context import PlanListener
from esb.engine.routing.planner import Planner
from esb.engine.routing.purpose import planning_with
from esb.engine.staged.resume import NextPlan, decisions_of, replan, restore, stored_message
from esb.engine.store.outbox.facts import Stage
from esb.engine.store.outbox.rows import HELD_STATES, unpack_values
from esb.engine.store.records import NewBody, NewMessage
from esb.engine.store.staged.open_messages import message_with_answers
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import ExpressionError, MessageError, NotReady, StoreCorrupt
from esb.message.message import Message
from esb.message.values.written_values import tree_for

UNSAFE_CLASSES = ("fault", "timeout", "poison")
"""Error classes of messages that may harm the process and are not planned again only to be shown."""


class FailurePoint(Struct, frozen=True):
    """The body of a message at the step that failed, if it is known, and the text of the expression that failed."""

    body: bytes | None = None
    expression: str = ""


class FailureListener(PlanListener):
    """Keeps the message as the last successful step left it, or as the failing step got it."""

    def __init__(self, message: Message) -> None:
        self.message = message
        self.expression = ""
        self._failed = False

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        if isinstance(after, BaseException):
            self.message = before
            self.expression = _find_expression(after)
            self._failed = True
        elif after and not self._failed:
            self.message = after[-1]


def _find_expression(error: BaseException | None) -> str:
    """The text of the expression that has caused an error, or ""."""
    while error is not None and not isinstance(error, ExpressionError):
        error = error.__cause__ or error.__context__
    return "" if error is None else error.text


async def replay_to_failure(bus: Bus, record: DeadLetterRecord, data: bytes) -> FailurePoint:
    """The point where the planning of a message failed. It is empty when the message may harm the process, or when its
    configuration can no longer be built, or a response is missing."""
    return await _plan_again(bus, record, data, _plan_to_failure) or FailurePoint()


async def try_edit(bus: Bus, record: DeadLetterRecord, edited: bytes) -> DeadLetterRecord | None:
    """Returns the record of a held message with the fault of its edited body. Returns None if the steps up to the first
    request find none, and for a delivery.
    """
    new = await _plan_again(bus, record, edited, _plan_first_steps) if record.letter.kind == "message" else None
    if new is None or new.state not in HELD_STATES:
        return None
    decisions = unpack_values(new.trace)
    errors = tuple(decisions.get("errors", ()))
    return replace(
        record,
        letter=replace(record.letter, reason=new.reason, cause=new.cause),
        journey=replace(record.journey, trace=new.trace),
        step=decisions.get("step", ""),
        code=errors[0]["code"] if errors else "",
        place=errors[0].get("place", "") if errors else "",
        errors=errors,
    )


async def _plan_again[T](
    bus: Bus, record: DeadLetterRecord, data: bytes, plan: Callable[[Planner, Message, OpenMessage, Any], T]
) -> T | None:
    """Calls `plan` in a thread, for a held message with this body. Returns None if it cannot be planned again."""
    journey = record.journey
    if error_class_of(record) in UNSAFE_CLASSES:
        return None
    planner = await bus.planners.planner(journey.message.route, journey.config_hash)
    if planner is None:
        return None
    json = bus.services.codec("json", {})
    try:
        row = await bus.store.query(message_with_answers, journey.message.uid, bus.store.bodies.file)
    except StoreCorrupt:  # the message is held because of that damage, and must still be shown
        return None
    if row is None:
        return None
    message = stored_message(row, data)
    try:
        return await bus.watchdog.run_in_thread(f"route {message.route}", len(data), plan, planner, message, row, json)
    except MessageError, NotReady, msgspec.DecodeError:  # the last one is from a damaged decision log
        return None


def _plan_first_steps(
    planner: Planner, message: Message, row: OpenMessage, json: Any, listener: PlanListener | None = None
) -> NewMessage:
    """Runs the steps of a message again, up to the first one that stops it. A split part or an aggregated message
    begins behind the step that made it.
    """
    with planning_with(counts=False, logs=False):
        if row.made in ("part", "gathered"):
            return replan(planner, row, message.raw, json, listener)
        return planner.plan(message, NewBody(data=message.raw), may_refuse=False, listener=listener).message


def _plan_to_failure(planner: Planner, message: Message, row: OpenMessage, json: Any) -> FailurePoint | None:
    """Runs the steps of a message again, up to the one that fails."""
    listener = FailureListener(message)
    new = _plan_first_steps(planner, message, row, json, listener)
    with planning_with(counts=False, logs=False):
        is_at_failure = _pass_requests(planner, new, replace(row, body=message.raw, body_file=None), json, listener)
    return FailurePoint(_encode_body(listener.message, json), listener.expression) if is_at_failure else None


def _pass_requests(planner: Planner, new: NewMessage, row: OpenMessage, json: Any, listener: PlanListener) -> bool:
    """Reruns the steps that call other systems, with their stored responses, up to the step that failed. Returns False
    if a response is not stored.
    """
    failing = decisions_of(row).step
    while Stage.parse(new.stage).kind == "remote":
        waiting = restore(planner, replace(row, stage=new.stage, trace=new.trace), json)
        if isinstance(waiting, NextPlan):
            return False
        answers = row.answers.get(waiting.stop)
        is_last = all(index <= waiting.stop for index in row.answers)
        is_skipped = not answers and waiting.attempt(partial(waiting.call, lambda _: True)) is None
        if is_last and not is_skipped and failing in (waiting.step.name, planner.route.step_name(waiting.stop)):
            return True
        if not (answers or is_skipped):
            return False
        new = waiting.go_on(answers, listener).new
    return True


def _encode_body(message: Message, json: Any) -> bytes:
    """The body in the message's own format where that can encode it, else as JSON."""
    if isinstance(message.body, bytes):
        return message.body
    if not message.changed:
        return message.raw
    for codec in (message.codec, json):
        if codec is not None:
            with suppress(MessageError):
                tree = tree_for(codec, message.untyped_body())
                data: bytes = codec.encode(tree, message.memory if codec is message.codec else None)
                return data
    return message.raw
