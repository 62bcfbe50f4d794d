"""Finds the responses of other systems that the failing expression of a held message has read. Pure functions."""

import re
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec import Struct

from esb.admin.held.wrong_values import list_named_paths, list_quoted_values
from esb.config.specs.components import StepSpec
from esb.engine.routing.plan_context import DecisionLog
from esb.message.masking import searchable_text
from esb.plugin.remote_steps import Answer

Answers = Mapping[int, Mapping[str, Answer]]
"""The answers of a message, by the index of their step and the name of their request."""

_UNUSABLE_CODES: Final = ("M354", "M355", "M540", "M541")
"""The errors of a step that cannot use its own responses."""
_KEEPING_EFFECTS: Final = ("same", "read", "written")
_SEARCHED_BYTES: Final = 200_000


class Suspects(Struct, frozen=True):
    """The indexes of the steps whose responses may have caused a failure. Without `is_certain` the failure has only
    come after them."""

    steps: tuple[int, ...] = ()
    is_certain: bool = False


def find_suspects(steps: Sequence[StepSpec], answers: Answers, decisions: DecisionLog, body: bytes) -> Suspects:
    """Traces the failure in the `decisions` back to responses, by the paths and the values that its errors name.

    There are no suspects if these belong to `body`, with which the message has entered the `steps`."""
    asked = tuple(sorted(index for index in answers if index >= 0))  # lower ones belong to earlier runs
    if not asked:
        return Suspects()
    if any(error.code in _UNUSABLE_CODES for error in decisions.errors):
        return Suspects(asked[-1:], is_certain=True)
    texts = [f"{error.place} {error.message}" for error in decisions.errors] or list(decisions.missing.values())
    paths = [path for text in texts for path in list_named_paths(text)]
    known = [index for index in asked if _has_asked(steps, index, answers[index])]
    setting = tuple(index for index in known if _sets_any(steps[index], paths))
    if setting:
        return Suspects(setting, is_certain=True)
    if paths and len(known) == len(asked) and _keeps_paths(steps[asked[0] :], decisions.step, paths):
        return Suspects()
    values = [value for text in texts for value in list_quoted_values(text)]
    is_in_body = _has_any(body, values)
    quoted = tuple(index for index in asked if any(_has_any(one.body, values) for one in answers[index].values()))
    if quoted:
        return Suspects(quoted, is_certain=not is_in_body)
    return Suspects() if is_in_body else Suspects(asked)


def _has_asked(steps: Sequence[StepSpec], index: int, answers: Mapping[str, Answer]) -> bool:
    """Whether the step at this index still calls a target that gave these stored responses."""
    return index < len(steps) and any(name in steps[index].callees for name in answers)


def _sets_any(step: StepSpec, paths: Sequence[str]) -> bool:
    return any(_overlap(field, path) for field in step.effect.sets for path in paths)


def _overlap(one: str, other: str) -> bool:
    """Whether two paths are equal, or one leads into the other."""
    names = (re.findall(r"[\w@#:-]+", path.removeprefix("body.")) for path in (one, other))
    return all(first == second for first, second in zip(*names, strict=False))


def _keeps_paths(steps: Sequence[StepSpec], failing: str, paths: Sequence[str]) -> bool:
    """Whether the body fields at these paths are certainly free of other systems' responses: no step before the failing
    one can have copied a response there.
    """
    end = max((at for at, step in enumerate(steps) if step.component.name == failing), default=len(steps))
    return all(step.effect.body in _KEEPING_EFFECTS and not _sets_any(step, paths) for step in steps[:end])


def _has_any(body: bytes, values: Sequence[str]) -> bool:
    text = searchable_text(body[:_SEARCHED_BYTES])
    return any(re.search(rf"(?<!\w){re.escape(value)}(?!\w)", text) for value in values)
