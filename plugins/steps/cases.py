"""The step `cases`: runs different steps for messages of different shapes."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from msgspec import Struct

from esb import (
    Component,
    Context,
    Expression,
    Inner,
    Message,
    MessageError,
    OptionError,
    Program,
    Run,
    StepEffect,
    hook,
)


class Shape(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One case of the step `cases`.

    The steps of `do` run for messages for which `when` is true, or for all remaining messages.
    """

    name: str = ""
    when: Expression | None = None
    otherwise: bool = False
    do: tuple[Mapping[str, Any], ...]


class CasesOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """The options of the step `cases`. Only the first matching item applies to a message."""

    shapes: tuple[Shape, ...]


class Cases:
    """Runs the steps of the first case whose condition is true. Raises MessageError when no case fits."""

    def __init__(self, shapes: Sequence[Shape], programs: Sequence[Program | None]) -> None:
        self._names = [shape.name or f"case-{number}" for number, shape in enumerate(shapes, 1)]
        self._programs = programs

    def around(self, message: Message, run: Run) -> Sequence[Message]:
        place = self._matching_index(message)
        if place is None:
            raise MessageError(f"no case fits: {', '.join(self._names)}", code="M663", place="cases")
        return run(place, message)

    def explain_result(self, message: Message) -> str:
        """Names the case, for `esb explain`."""
        place = self._matching_index(message)
        return "no case fits" if place is None else f"case {self._names[place]}"

    def _matching_index(self, message: Message) -> int | None:
        indexes = (at for at, program in enumerate(self._programs) if program is None or program.matches(message))
        return next(indexes, None)


def _check(options: CasesOptions) -> None:
    for number, shape in enumerate(options.shapes):
        if shape.otherwise == (shape.when is not None):
            hint = "write a condition such as when = 'body.total > 100', or otherwise = true for all other messages"
            raise OptionError(f"shapes.{number}", "a case needs either when or otherwise", hint, code="E166")


def _inner(options: CasesOptions) -> Sequence[Inner]:
    return [Inner(("cases", number, "do"), shape.do) for number, shape in enumerate(options.shapes)]


def _open(options: CasesOptions, context: Context) -> AbstractAsyncContextManager[Cases]:
    programs = [None if shape.when is None else context.expression(shape.when) for shape in options.shapes]
    return nullcontext(Cases(options.shapes, programs))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="cases",
            about="Runs different steps for different kinds of messages",
            options=CasesOptions,
            main="shapes",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            effect=lambda options: StepEffect(body="inner"),
            example="""do = [
  { read = "json" },
  { cases = [
    { when = 'has(body.order_id)', do = [{ set = { "body.id" = 'body.order_id' } }] },
    { otherwise = true, do = [] },
  ] },
]""",
            check=_check,
            inner=_inner,
        )
    ]
