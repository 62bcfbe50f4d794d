"""Recognises a recipient that several true cases name with the same steps, so that it gets the message once."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from esb.config.specs.components import describe_steps
from esb.engine.routing.compiled_route import CompiledCase, CompiledChoice, CompiledRecipients


class Served(NamedTuple):
    """Identifies what a case sends to one recipient, or to the stops of one slip.

    Equal values stand for the same deliveries. Only a slip has several `names`.
    """

    names: tuple[str, ...]
    steps: Sequence[Any]
    responses: tuple[str | None, ...]


def describe_serving(case: CompiledCase, recipients: Sequence[CompiledRecipients]) -> Served:
    """Describes what a case sends to one recipient, or to the stops of one slip."""
    steps = [*case.steps, *(step for to in recipients for step in to.steps)]
    return Served(
        names=tuple(to.name for to in recipients),
        steps=describe_steps(step.spec for step in steps),
        responses=tuple(to.response for to in recipients),
    )


def is_served(case: CompiledCase, served: Sequence[Served]) -> bool:
    """Whether earlier cases have sent all that this one would send, so that its steps need not run."""
    return all(not isinstance(to, CompiledChoice) and describe_serving(case, [to]) in served for to in case.to)
