"""Builds the record that is stored for a planned message. Its reason and its errors have no hidden values."""

from collections.abc import Callable, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from esb.config.sections.part_keys import has_order
from esb.engine.routing.compiled_route import (
    CompiledRoute,
    all_steps,
)
from esb.engine.routing.copy_planner import CopyPlanner
from esb.engine.routing.masked_text import mask_for
from esb.engine.routing.plan_context import DecisionEncoder, PlanContext
from esb.engine.routing.planning_outcome import PlanningOutcome
from esb.engine.routing.reply_correlation import refusal_answer
from esb.engine.routing.step_runner import PlanEnded, StepRunner
from esb.engine.routing.target_turns import TargetTurns
from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import (
    MessageKind,
    NewBody,
    NewMessage,
)
from esb.engine.store.staged.stages import OpenMessage
from esb.errors import Invalid
from esb.message.message import Message, MessageScope
from esb.message.values.filled_key import FilledKey


class Unplanned(Struct):
    """The working state of one message while the planner runs its steps and chooses its targets. `plan` is set when
    that is finished.
    """

    message: Message
    """The message that is stored."""
    body: NewBody
    made: MessageKind
    """The kind of the message, such as a source or a split."""
    context: PlanContext
    messages: Sequence[Message] = ()
    """The result of the steps so far. It is empty until the message has entered its route."""
    next_step: int = 0
    """The index of the next step."""
    stop: int | None = None
    """The index of the staged step in front of which planning ends; None: it ends with the deliveries."""
    key: FilledKey | None = None
    """The idempotency key."""
    received: tuple[Message, FilledKey | None] | None = None
    """`message` and `key` as the source gave them, for a message that ends before its first stop. It leaves no key of
    `once`: a filtered draft would make the final order a conflict."""
    plan: NewMessage | None = None
    error: Exception | None = None
    """The reason why a part cannot be read."""
    key_fields: dict[str, Any] | None = None
    """The keys of a part, as fields of its record."""
    ending: BaseException | None = None
    """The error with which the step at `next_step` has already ended a row of a split."""
    used_s: float = 0.0
    """The time that has counted against the limit of a part."""
    restore: Callable[[], Message] | None = None
    """Computes `message` again, for one that continues behind a staged step."""
    row: OpenMessage | None = None
    """The row of a message that continues behind a step with requests, with all its answers."""


def _as_arrived(pending: Unplanned) -> Message:
    """Returns a held message as it was read, with the source fields that its steps have decoded since."""
    if not pending.messages:
        return pending.context.failed_message or pending.message
    return pending.message.with_(source=pending.messages[0].source)


class PlanRecorder:
    """Builds the records that the store keeps for the planned messages of one route."""

    def __init__(
        self, route: CompiledRoute, steps: StepRunner, copies: CopyPlanner, scope: Callable[[Message], MessageScope]
    ) -> None:
        self._route = route
        self._spec = route.spec
        self._steps = steps
        self._copies = copies
        self._encoder = DecisionEncoder()
        has_responses = any(to.response is not None for to in route.spec.recipients)
        stores_bodies = any(step.members.stores_bodies for step in all_steps(route))
        self._must_store = has_responses or stores_bodies or has_order(route.spec)
        order = route.target_order
        self._target_turns = None if order is None else TargetTurns(route, order, scope)

    def record(self, pending: Unplanned, outcome: PlanningOutcome, stage: str = "") -> NewMessage:
        """Builds the record of a message, with its deliveries and all messages that were made of it.

        With a `stage` the message waits there for the rest of its planning."""
        message = pending.message
        context = pending.context
        state = outcome.state
        reason = outcome.reason if outcome.step is None else self._note_reason(pending, outcome)
        context.decisions.own_reason = outcome.own_reason
        made_messages = context.handed_over
        if context.copies:
            made_messages = [*made_messages, *self._copies.plan_all(context, is_held=state in HELD_STATES)]
        parent, part, last = context.position
        # Python passes more than 15 keywords in a dict, which takes three times as long.
        new = NewMessage(
            uid=message.uid,
            made=pending.made,
            route=self._spec.name,
            accepted_at=message.accepted_at,
            body=pending.body,
            headers=message.headers,
            source=message.source,
            caller=message.caller,
            state=state,
            parent=parent,
            part=part,
            last=last,
            trace=self._encoder.encode(context, state, stage),
            config_hash=self._route.config_hash,
            deliveries=context.deliveries,
        )
        if reason or outcome.cause or made_messages or stage or context.keys:
            new = replace(
                new, reason=reason, cause=outcome.cause, made_messages=made_messages, stage=stage, keys=context.keys
            )
        if self._target_turns is not None:
            is_held = state in HELD_STATES
            arrived = _as_arrived(pending) if is_held else message
            turn = self._target_turns.find(arrived, pending.made, context, stage=stage, is_held=is_held)
            new = replace(new, free_turn=turn)
        lifetime_s = self._spec.expires
        if lifetime_s is None and context.reply is None and not self._must_store:
            return new
        return replace(
            new,
            expires=None if lifetime_s is None else message.accepted_at + lifetime_s,
            answer=None if state in HELD_STATES else context.reply,
            must_be_stored=self._must_store,
            turn=context.turn,
        )

    def record_failure(self, pending: Unplanned, error: BaseException) -> NewMessage:
        """Builds the record of a message whose planning has raised this error.

        A rejection that no sender gets quarantines the message."""
        if isinstance(error, Invalid) and pending.context.can_reject:
            return self.record_refusal(pending, error)
        return self.record_end(pending, self._steps.ending_of(pending.message, error))

    def record_refusal(self, pending: Unplanned, refusal: Invalid) -> NewMessage:
        """Builds the record of a stored message whose sender gets the rejection. Nothing is left for an operator."""
        pending.context.copies.clear()
        new = self.record_end(
            pending, PlanEnded("dropped", f"refused with {refusal.status}: {refusal}", refusal.errors)
        )
        self.mask_refusal(pending, refusal)
        return replace(new, answer=refusal_answer(refusal))

    def record_end(self, pending: Unplanned, ending: PlanEnded) -> NewMessage:
        """Builds the record of a message that goes to none of its recipients."""
        pending.context.deliveries.clear()
        pending.context.handed_over.clear()
        return self.record(pending, ending.at_step(pending.context.decisions.step))

    def mask_refusal(self, pending: Unplanned, refusal: Invalid) -> None:
        """Removes the hidden values from a refusal: its source may log or store it."""
        # A hidden secret would confirm the guess of a sender.
        mask = mask_for(self._route, pending.message, pending.context.failed_message).with_secrets(None)
        refusal.args = (mask.values(str(refusal)),)
        refusal.errors = tuple(replace(error, message=mask.values(error.message)) for error in refusal.errors)

    def _note_reason(self, pending: Unplanned, outcome: PlanningOutcome) -> str:
        """Adds the step and the errors of a planning outcome to the decision log, and returns its reason. Hidden values
        are masked.
        """
        mask = mask_for(self._route, pending.message, pending.context.failed_message)
        decisions = pending.context.decisions
        decisions.step = outcome.step or ""
        decisions.errors = tuple(replace(error, message=mask.values(error.message)) for error in outcome.errors)
        return mask.values(outcome.reason) if outcome.has_values else outcome.reason
