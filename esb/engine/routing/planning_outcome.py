"""Decides the state of a message from the results of its cases and its recipients. Pure."""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.store.outbox.rows import HELD_STATES
from esb.engine.store.records import MessageState
from esb.errors import Problem
from esb.message.causes import Cause


class PlanningOutcome(Struct, frozen=True):
    """The outcome of planning for a message or for one recipient: its state, with the reason and the errors."""

    state: MessageState
    reason: str = ""
    cause: Cause = ""
    errors: tuple[Problem, ...] = ()
    step: str | None = None
    """The step that has failed or filtered; None after any other end."""
    has_values: bool = False
    """Whether the reason may quote the message, and so must be masked."""
    own_reason: str = ""
    """The reason that the configuration gives for this end, which has no value of the message."""

    @property
    def is_held(self) -> bool:
        """Whether the message waits for an operator."""
        return self.state in HELD_STATES


OPEN: Final = PlanningOutcome("open")
DONE: Final = PlanningOutcome("done")


def decide_outcome(
    case_outcomes: Sequence[PlanningOutcome],
    recipient_outcomes: Mapping[str, PlanningOutcome],
    sent: PlanningOutcome | None,
) -> PlanningOutcome:
    """The planning outcome of a message: a hold wins over a delivery, and a delivery over a drop.

    `case_outcomes` come from cases without `to`, and `recipient_outcomes` from recipients that get nothing. `sent` is
    OPEN with deliveries, DONE with only messages for other routes, and None with neither.
    """
    if any(outcome.is_held for outcome in (*case_outcomes, *recipient_outcomes.values())):
        case_outcomes = [outcome for outcome in case_outcomes if outcome.is_held]
        recipient_outcomes = {name: outcome for name, outcome in recipient_outcomes.items() if outcome.is_held}
    if sent is None:
        outcomes = [*recipient_outcomes.values(), *case_outcomes]
        return outcomes[0] if outcomes else DONE
    outcome = case_outcomes[0] if case_outcomes else sent
    if recipient_outcomes:
        joined = _join_recipients(recipient_outcomes)
        outcome = replace(outcome, errors=joined.errors, step=joined.step) if case_outcomes else joined
    return outcome if outcome.is_held else replace(outcome, state=sent.state, cause="")


def _join_recipients(outcomes: Mapping[str, PlanningOutcome]) -> PlanningOutcome:
    """Merges the outcomes of several recipients into that of the first, with the reasons and errors of all."""
    reason = "; ".join(f"to {name}: {outcome.reason}" for name, outcome in outcomes.items())
    errors = tuple(error for outcome in outcomes.values() for error in outcome.errors)
    return replace(next(iter(outcomes.values())), reason=reason, errors=errors)
