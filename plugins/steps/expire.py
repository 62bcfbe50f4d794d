"""The step `expire`: ends deliveries that have not succeeded after some time."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct

from esb import Component, Context, Duration, Message, StepEffect, hook


class ExpireOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The time is counted from the acceptance of the message."""

    after: Duration


class Expire:
    """Sets the expiry time. Deliveries that are open then end as expired."""

    def __init__(self, after: float) -> None:
        self._after = after

    def apply(self, message: Message) -> Sequence[Message]:
        expires = message.accepted_at + self._after
        return (message.with_(expires=expires if message.expires is None else min(expires, message.expires)),)


def _open(options: ExpireOptions, context: Context) -> AbstractAsyncContextManager[Expire]:
    return nullcontext(Expire(options.after))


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
            effect=lambda options: StepEffect(body="same", timing="expires", reads_only_options=True),
            example='do = [{ expire = "2h" }]',
        )
    ]
