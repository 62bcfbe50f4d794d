"""Describes the error handling of a route in words. Pure functions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from esb.config.model import OutcomeSpec, RouteSpec, TargetSpec
from esb.config.policies.retry import RetryPolicy

Rule = tuple[str, str]
"""An event, and the reaction of esb."""

_OUTCOMES: Final = {
    "quarantine": "It is quarantined until an operator mends or discards it.",
    "park": "It is parked until an operator decides.",
    "dead": "It becomes a dead letter.",
    "drop": "It is dropped, and counted.",
    "note": "It goes on, with a note.",
}
_DUPLICATES: Final = {
    "answer": "It is not sent again; the sender gets the answer of the first.",
    "drop": "It is dropped, and counted.",
    "park": _OUTCOMES["park"],
}
_WHEN_STUCK: Final = {
    "block": "Later messages with its key wait for it.",
    "skip": "Later messages with its key go on.",
    "park-key": "Later messages with its key are parked.",
}


def describe_outcome(outcome: OutcomeSpec) -> str:
    """Describes the outcome of a message that goes to no target."""
    if outcome.kind == "reply":
        return f"It is refused with status {outcome.status}, or quarantined where no sender waits."
    return _OUTCOMES[outcome.kind]


def list_route_rules(route: RouteSpec) -> Iterator[Rule]:
    """The rules that apply before a message has deliveries."""
    yield "A message is invalid", describe_outcome(route.bad)
    for step in route.do:
        if step.bad is not None:
            yield f"It fails the step {step.component.name}", describe_outcome(step.bad)
    if route.cases and all(case.when is not None for case in route.cases):
        yield "No case is true", describe_outcome(route.unmatched)
    keys = [str(key) for key in (route.once, *(source.once for source in route.sources)) if key is not None]
    if keys:
        yield f"The same {' or '.join(keys)} comes again within {route.once_for}", _DUPLICATES[route.duplicate]
    if route.expires is not None:
        yield f"It is not delivered within {route.expires}", "It expires, and is not sent any more."


def list_target_rules(target: TargetSpec, policy: RetryPolicy) -> Iterator[Rule]:
    """The rules for the deliveries to a target."""
    transient, again = policy.transient, "It is retried as when the target is down"
    limit = f"{transient.max_age}" + ("" if transient.attempts == "forever" else f" or {transient.attempts} attempts")
    yield (
        "The target is down",
        f"The delivery is retried after {transient.first}; each wait is {transient.factor:g} times the last, up to "
        f"{transient.cap}. After {limit} it becomes a dead letter.",
    )
    if target.open_after is not None and target.open_after.failures:
        yield f"It has {target.open_after}", "The target is paused until a test delivery succeeds."
    yield "It asks for a pause", f"The delivery waits as long as asked, at most {policy.throttled.cap} each time."
    unknown = _OUTCOMES["park"] if policy.unknown.as_ == "park" else f"{again}, with the same id."
    yield f"It does not answer within {target.timeout}", f"The target may have the delivery. {unknown}"
    paused = f"The target is paused, and one delivery is tried every {policy.auth.probe}."
    yield "It refuses the login", paused if policy.auth.pause == "target" else f"{again}."
    yield "It refuses the message", _describe_refusal(policy)
    if target.order_by is not None:
        yield "A delivery is dead or parked", _WHEN_STUCK[target.when_stuck]
    if target.expires is not None:
        yield f"A delivery is older than {target.expires}", "It expires, and is not sent any more."


def _describe_refusal(policy: RetryPolicy) -> str:
    attempts, in_a_row = policy.permanent.attempts, policy.permanent.in_a_row
    text = f"The delivery becomes a dead letter {'at once' if attempts == 1 else f'after {attempts} attempts'}."
    return text if in_a_row is None else f"{text} After {in_a_row} in a row the target is paused."
