"""The step `decide`: sets fields by the rows of a decision table."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from typing import Any, Protocol

from esb_plugins.steps.misses import check_miss, resolve_miss
from msgspec import Struct

from esb import Component, Context, Message, MissingField, StepEffect, TreePath, hook


class Row(Protocol):
    """A row of the decision table, with its outputs by column."""

    @property
    def gives(self) -> Mapping[str, Any]: ...

    @property
    def number(self) -> int: ...


class Decision(Protocol):
    """The decision table that `context.decision` returns. `every`: all fitting rows count, not only the first."""

    name: str
    every: bool
    columns: tuple[str, ...]

    def matching_rules(self, message: Message, /) -> Iterator[Row]: ...


class DecideOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the step `decide`.

    `into` is the field of the body for the row, or for the list of rows with `match = "all"`. `miss` says what happens
    when no row matches, or `default` is the result then.
    """

    table: str
    into: str
    miss: Any = "error"
    default: Any = None


@dataclass(eq=False, repr=False)
class Decide:
    """Adds the outputs of the matching rows of a decision table to the body. It is pure, because the rows are part of
    the configuration.
    """

    only_edits = True

    _decision: Decision
    _into: TreePath
    _options: DecideOptions

    def apply(self, message: Message) -> Sequence[Message]:
        rows = self._decision.matching_rules(message)
        found: Any = [row.gives for row in rows] if self._decision.every else next((row.gives for row in rows), None)
        if not found:
            name = self._decision.name
            error = MissingField(f"no row of decision table {name} fits", code="M352", place=f"decision.{name}")
            found = resolve_miss(self._options, error, self._decision.columns)
        return (message.with_fields([(self._into, found)], "decide"),)

    def explain_result(self, message: Message) -> str:
        """Names the rows that apply, for `esb explain`."""
        numbers = [str(row.number) for row in self._decision.matching_rules(message)]
        applied = numbers if self._decision.every else numbers[:1]
        return f"{self._decision.name}, row {', '.join(applied)}" if applied else "no row fits: miss applies"


def _open(options: DecideOptions, context: Context) -> AbstractAsyncContextManager[Decide]:
    into = TreePath.field(options.into, "into")
    return nullcontext(Decide(context.decision(options.table), into, options))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="decide",
            about="Adds the result of a decision table, [decision.NAME], to the body.",
            options=DecideOptions,
            main="table",
            open=_open,
            trusted=True,
            traits=lambda options: ["pure"],
            check=check_miss,
            effect=lambda options: StepEffect(body="same", sets=(options.into,), decision=options.table),
            example='do = [{ read = "json" }, { decide = "terms", into = "body.terms" }]',
        )
    ]
