"""The step `keep`: filters messages by a condition."""

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct, field

from esb import (
    Component,
    Context,
    Dropped,
    Expression,
    Invalid,
    Message,
    MessageError,
    OptionError,
    Program,
    StepEffect,
    hook,
)


class KeepOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `keep`. `reason` is required, because it is shown with every message that ends here.

    `otherwise` is the outcome of such a message.
    """

    condition: Expression
    reason: str
    otherwise: str | dict[str, str] = field(name="else", default="drop")

    @property
    def drops(self) -> bool:
        return self.otherwise == "drop" or (isinstance(self.otherwise, dict) and "drop" in self.otherwise)


class Keep:
    """Passes the message on when the condition is true. Otherwise ends it with the reason."""

    only_edits = True

    def __init__(self, condition: Program, reason: str, outcome: str | dict[str, str]) -> None:
        self._condition = condition
        self._reason = reason
        self._outcome = outcome

    def apply(self, message: Message) -> Sequence[Message]:
        result = self._condition.keeps(message)
        if result is True:
            return (message,)
        if result is False and self._outcome == "drop":
            raise Dropped(self._reason)
        if result is False:
            error = MessageError(self._reason, code="M666", place="keep")
            error.outcome = self._outcome
            raise error
        raise Invalid(
            f"keep gave a {type(result).__name__}, not true or false. Write a condition, such as a comparison",
            code="M253",
            place="keep",
        )


def _open(options: KeepOptions, context: Context) -> AbstractAsyncContextManager[Keep]:
    if not options.reason.strip():
        raise OptionError(
            "reason", "keep needs a reason for the messages that it drops", 'write reason = "closed customer"'
        )
    return nullcontext(Keep(context.expression(options.condition), options.reason.strip(), options.otherwise))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="keep",
            about="Continues when an expression is true; otherwise drops or holds the message with a reason.",
            options=KeepOptions,
            main="condition",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            effect=lambda options: StepEffect(body="same", filters=options.drops, reads_only_options=True),
            outcomes={"else": ()},
            example="""do = [{ read = "json" }, { keep = 'body.state != "closed"', reason = "closed customer" }]""",
        )
    ]
