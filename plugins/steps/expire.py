"""The step `expire`: ends deliveries that have not succeeded after some time."""

import re
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Final

from msgspec import Struct

from esb import Component, Context, Duration, DurationTemplate, Message, StepEffect, expiry_of, hook

_SOURCE_FIELD: Final = re.compile(r"\{\s*source\.(\w+)\s*\}")


class ExpireOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `expire`.

    A duration is counted from the acceptance of the message. A template may also give a time.
    """

    after: DurationTemplate


class Expire:
    """Sets the expiry time of a message. Deliveries that are still open at that time end as expired."""

    def __init__(self, after: str, context: Context) -> None:
        self._fixed_s = None if "{" in after else Duration.parse(after)
        self._field = _SOURCE_FIELD.fullmatch(after)
        self._template = context.template(after)

    def apply(self, message: Message) -> Sequence[Message]:
        if (expires := self._find_expiry(message)) is None:
            return (message,)
        return (message.with_(expires=expires if message.expires is None else min(expires, message.expires)),)

    def _find_expiry(self, message: Message) -> float | None:
        """Returns the time at which the message expires, or None.

        A field of the source may be missing, and its number means seconds. Any other number needs a unit.
        """
        if self._fixed_s is not None:
            return message.accepted_at + self._fixed_s
        if self._field is not None:
            return expiry_of(message.source.get(self._field[1]), message)
        value = self._template.fill(message)
        return expiry_of(str(value) if isinstance(value, int) else value, message)


def _open(options: ExpireOptions, context: Context) -> AbstractAsyncContextManager[Expire]:
    return nullcontext(Expire(options.after, context))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="expire",
            about="Sets how long after acceptance the deliveries of a message expire",
            options=ExpireOptions,
            main="after",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            effect=lambda options: StepEffect(body="same", timing="expires", reads_only_options=True),
            example='do = [{ expire = "2h" }]',
        )
    ]
