"""Whether the requests of a message may have changed another system. Then `reply N` must not drop the message."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from esb.engine.routing.compiled_route import CompiledRoute, CompiledStep
from esb.plugin.remote_steps import UNDO_PREFIX, Answer, Question, requested_route

StepAnswers = Mapping[int, Mapping[str, Answer]]
"""The answers that a message has had, by the index of their step and the name of their request."""
_NOT_AWAITED: Final = Answer(unsure=True)


def may_have_written(route: CompiledRoute, answers: StepAnswers) -> bool:
    """Whether a request of any step may have changed another system. A skipped step has no answers."""
    return any(_has_step_written(route.steps[stop], answers[stop]) for stop in route.stops if answers.get(stop))


def _has_step_written(step: CompiledStep, answers: Mapping[str, Answer]) -> bool:
    """Whether a request of this step may have made a change that was not undone.

    A request with a name of its own may have gone to any target of the step."""
    targets = step.request_targets
    requests = answers if step.serial else targets
    for name in requests:
        undo = answers.get(Question.undoing(name))
        if name.startswith(UNDO_PREFIX) or (undo is not None and undo.done):
            continue
        asked = [targets[name]] if name in targets else targets.values()
        answer = answers.get(name, _NOT_AWAITED)
        if any(target.may_change and _may_have_acted(target.name, answer) for target in asked):
            return True
    return False


def _may_have_acted(target: str, answer: Answer) -> bool:
    """Whether a target with this answer may have carried out the request.

    A route may write whatever it replies. A conflict may be one with an earlier attempt."""
    is_declined = 400 <= answer.status < 500 and answer.status != HTTPStatus.CONFLICT
    return requested_route(target) is not None or answer.unsure or (answer.done and not is_declined)
