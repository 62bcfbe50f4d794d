"""The step `delay`: postpones the deliveries of a message."""

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct

from esb import Component, Context, Duration, Message, StepEffect, hook


class DelayOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `delay`. The delay is counted from the acceptance of the message."""

    after: Duration


class Delay:
    """Sets the time before which a message is not sent. It is planned at once, and its deliveries wait in the store."""

    def __init__(self, after: float) -> None:
        self._after = after

    def apply(self, message: Message) -> Sequence[Message]:
        due = message.accepted_at + self._after
        return (message.with_(due=due if message.due is None else max(due, message.due)),)


def _open(options: DelayOptions, context: Context) -> AbstractAsyncContextManager[Delay]:
    return nullcontext(Delay(options.after))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="delay",
            about="Sends the message some time after its acceptance",
            options=DelayOptions,
            main="after",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            effect=lambda options: StepEffect(body="same", timing="delays", reads_only_options=True),
            example='do = [{ delay = "10m" }]',
        )
    ]
