"""The step `answers`: uses a message as the reply to the sender of another message."""

from collections.abc import Iterable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Annotated, Any

from esb_plugins.steps.reply import ReplyStep
from msgspec import Meta, Struct, field

from esb import Component, Context, HeaderTemplate, ReplyHeaders, StepEffect, Template, hook


class AnswersOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `answers`.

    `key` is the id of the earlier message, the id of its delivery, or a business key of its route. `value` is the reply
    to its sender.
    """

    key: Template
    value: Template = field(name="with", default=Template("{body}"))
    status: Annotated[int, Meta(ge=200, le=599)] = 200
    headers: dict[str, HeaderTemplate] = {}


def _open(options: AnswersOptions, context: Context) -> AbstractAsyncContextManager[ReplyStep]:
    value = context.template(options.value)
    key = context.template(options.key)
    return nullcontext(ReplyStep(value, options.status, options.headers, context, key))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="answers",
            about="Uses this message as the reply to an earlier message whose sender still waits.",
            options=AnswersOptions,
            main="key",
            open=_open,
            check=lambda options: ReplyHeaders.check(options.headers),
            trusted=True,
            effect=lambda options: StepEffect(body="same", replies_to="other"),
            example="""[route.orders]
from = { http = "POST /orders", reply = { from = "route:confirmed", timeout = "20s" } }
to = ["erp"]

[route.confirmed]
from = { file = "confirmed" }
do = [{ read = "json" }, { answers = "{body.correlation}" }]""",
        )
    ]
