"""The step `sample`: passes on a share of the messages."""

import hashlib
from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct

from esb import Component, Context, Dropped, Message, Percent, StepEffect, hook


class SampleOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `sample`. The message id decides, so the same message always has the same result."""

    share: Percent


class SampleStep:
    """Passes on a share of the messages, and drops the others."""

    def __init__(self, share: Percent) -> None:
        self._share = share

    def apply(self, message: Message) -> Sequence[Message]:
        if is_sampled(message, self._share, "sample"):
            return (message,)
        raise Dropped(f"not in the sample of {self._share}")


def is_sampled(message: Message, share: float, purpose: str) -> bool:
    """Whether a message belongs to the sampled share, by a hash of its id.

    Each `purpose` selects different messages.
    """
    if share >= 1:
        return True
    digest = hashlib.blake2b(f"{purpose} {message.uid}".encode(), digest_size=8).digest()
    return int.from_bytes(digest) < share * 2**64


def _open(options: SampleOptions, context: Context) -> AbstractAsyncContextManager[SampleStep]:
    return nullcontext(SampleStep(options.share))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="sample",
            about="Continues with a share of the messages and drops the others",
            options=SampleOptions,
            main="share",
            open=_open,
            trusted=True,
            effect=lambda options: StepEffect(body="same", filters=True, varies_by_id=True, reads_only_options=True),
            example='do = [{ sample = "10%" }]',
        )
    ]
