"""Translates between the engine and a step that asks a renamed target. The step knows the written names only."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from esb.message.message import Message
from esb.message.part_names import Names
from esb.plugin.remote_steps import UNDO_PREFIX, Answer, Question


def with_stored_names(step: Any, names: Names, request_names: Collection[str]) -> Any:
    """Wraps a RemoteStep or SerialStep that asks a renamed target, so that the engine sees the stored names. Any other
    step is returned as it is.
    """
    is_renamed = any(names.stored("target", name) != name for name in step.targets)
    return RenamedRequests(step, names, request_names) if is_renamed else step


class RenamedRequests:
    """Wraps a step that sends requests, and translates target names between their written and stored form. It has the
    methods of RemoteStep and of SerialStep. The engine calls those that `step` has.
    """

    def __init__(self, step: Any, names: Names, request_names: Collection[str]) -> None:
        self._step = step
        self._names = names
        self.targets = [names.stored("target", name) for name in step.targets]
        self.timeout = step.timeout
        pairs = [pair for pair in zip(step.targets, self.targets, strict=True) if set(pair).isdisjoint(request_names)]
        self._to_stored = _as_exchange(dict(pairs))
        self._to_written = {stored: written for written, stored in self._to_stored.items()}

    def asks(self, message: Message) -> Sequence[Question]:
        return [self._for_engine(request) for request in self._step.asks(message)]

    def following(self, message: Message, answers: Mapping[str, Answer]) -> Question | None:
        request = self._step.following(message, self._for_step(answers))
        return None if request is None else self._for_engine(request)

    def enough(self, answers: Mapping[str, Answer], left: int) -> Any:
        return self._step.enough(self._for_step(answers), left)

    def answered(self, message: Message, answers: Mapping[str, Answer]) -> Any:
        return self._step.answered(message, self._for_step(answers))

    def reuse_seconds(self, answer: Answer) -> Any:
        return self._step.reuse_seconds(answer)

    def _for_engine(self, request: Question) -> Question:
        target = self._names.stored("target", request.target)
        name = _translate(request.name, self._to_stored)
        stored = replace(request, target=target, name=name, undoes=_translate(request.undoes, self._to_stored))
        called = _translate(request.called, self._to_stored)
        return stored if stored.called == called else replace(stored, name=called)

    def _for_step(self, answers: Mapping[str, Answer]) -> dict[str, Answer]:
        return {_translate(called, self._to_written): answer for called, answer in answers.items()}


def _as_exchange(to_stored: Mapping[str, str]) -> dict[str, str]:
    """Makes the map from the configured names of renamed targets to their names in the store one-to-one.

    That also covers a request which a step has named like a stored name.
    """
    taken = sorted(set(to_stored.values()) - set(to_stored))
    free = sorted(set(to_stored) - set(to_stored.values()))
    return {**to_stored, **dict(zip(taken, free, strict=True))}


def _translate(called: str, names: Mapping[str, str]) -> str:
    """Replaces the target in the name of a request: `erp`, `erp 2` or `undo erp`."""
    if called.startswith(UNDO_PREFIX):
        return Question.undoing(_translate(called.removeprefix(UNDO_PREFIX), names))
    target, space, number = called.partition(" ")
    return names.get(target, target) + space + number
