"""The step `tap`: a wire tap, which sends a copy of the message to another target."""

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from esb_plugins.steps.sample import is_sampled
from msgspec import Struct

from esb import Component, Context, Copy, Message, Percent, StepEffect, hook


class TapOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `tap`.

    The copy is a separate message: its outcome does not affect the route or its sender.
    """

    target: str
    sample: Percent = Percent(1.0)
    mask: bool = False


class Tap:
    """Passes the message on. If it is in the sample, also makes a copy for the tap's target."""

    def __init__(self, options: TapOptions, context: Context) -> None:
        self._seed = f"tap {context.stored_names.get(options.target, options.target)}"
        self._sample = options.sample
        self._copy = Copy(options.target, options.mask)

    def apply(self, message: Message) -> Sequence[Message]:
        if not is_sampled(message, self._sample, self._seed):
            return (message,)
        return (message, message.with_(aside=self._copy))


def _open(options: TapOptions, context: Context) -> AbstractAsyncContextManager[Tap]:
    return nullcontext(Tap(options, context))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="tap",
            about="Sends a copy of the message to another target",
            options=TapOptions,
            main="target",
            open=_open,
            trusted=True,
            effect=lambda options: StepEffect(
                body="same", needs_fields_for="mask" if options.mask else "", masks_copies=options.mask
            ),
            example="""[target.lab]
file = "lab"

[route.orders]
from = { http = "POST /orders" }
do = [{ tap = "lab", sample = "1%", mask = true }]
to = ["erp"]""",
            targets=lambda options: (options.target,),
        )
    ]
