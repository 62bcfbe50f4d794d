"""Collects the versions of a message during its planning, to find its hidden values.

Only the steps can open every body and lookup.
"""

from collections.abc import Iterable, Sequence

from esb.engine.routing.compiled_route import CompiledStep
from esb.engine.routing.masked_text import with_message
from esb.engine.routing.plan_context import PlanListener
from esb.message.masking import Mask
from esb.message.message import Message


class SeenMessages(PlanListener):
    """Collects a message before and after each step, so that its hidden values can be masked."""

    def __init__(self) -> None:
        self._messages: list[Message] = []

    def on_step(self, step: CompiledStep, before: Message, after: Sequence[Message] | BaseException | None) -> None:
        self._messages += [before, *after] if isinstance(after, Sequence) else [before]

    def add(self, messages: Iterable[Message]) -> None:
        """Adds messages of other routes to those that are searched for hidden values, since their steps have no
        listener.
        """
        self._messages += messages

    def hidden_by(self, mask: Mask) -> Mask:
        """The mask with the hidden values of these messages."""
        return with_message(mask, *self._messages)
