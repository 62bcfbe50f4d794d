"""The step `repair`: checks a message against a contract, repairs the invalid fields and checks it again."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from esb_plugins.steps.check import Contract
from msgspec import Struct, field

from esb import (
    Component,
    Context,
    Expression,
    Inner,
    Invalid,
    Message,
    MessageError,
    OptionError,
    Problem,
    Program,
    Run,
    StepEffect,
    TreePath,
    hook,
)


class RepairOptions(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The options of the step `repair`.

    `fields` has the expressions that correct fields of the body which break `contract`. Then the steps of `do` run for
    a message that still breaks it.
    """

    contract: str
    fields: Mapping[str, Expression] = field(name="set", default_factory=dict)
    do: tuple[Mapping[str, Any], ...] = ()


class Repair:
    """Corrects the fields of a message that break a contract. Raises Invalid with the remaining findings, and with a
    note for each repaired one.
    """

    def __init__(self, contract: Contract, fields: Mapping[TreePath, Program], *, steps: bool) -> None:
        self.contract = contract
        self._fields = fields
        self._has_steps = steps

    def around(self, message: Message, run: Run) -> Sequence[Message]:
        errors = self._find_errors(message)
        if not errors:
            return (message,)
        after = self._repair_fields(message, {problem.place for problem in errors})
        remaining = self._find_errors(after)
        if remaining and self._has_steps:
            (after,) = run(0, after)
            remaining = self._find_errors(after)
        remaining_places = {problem.place for problem in remaining}
        repaired = [
            Problem("M665", f"repaired: {problem.message}", place=problem.place, severity="note")
            for problem in errors
            if problem.place not in remaining_places
        ]
        first = remaining[0] if remaining else repaired[0]
        text = f"{first.place}: {first.message}"
        text = f"breaks contract {self.contract.name}: {text}" if remaining else text
        raise Invalid(text, code=first.code, errors=[*remaining, *repaired], place=first.place, after=after)

    def _find_errors(self, message: Message) -> list[Problem]:
        """Returns the findings of the contract that are errors."""
        return [item for item in self.contract.check(message, False) if item.severity not in ("note", "warn")]

    def _repair_fields(self, message: Message, places: set[str]) -> Message:
        """Repairs the fields at these places. Each expression sees the original message."""
        repaired = []
        rules = message.tree_rules
        broken = {_first_of(place) for place in places} if rules.numbered else set()
        for path, program in self._fields.items():
            if path.text in places or rules.resolved(path)[0].steps in broken:
                try:
                    repaired.append((path, program.evaluate(message)))
                except MessageError:
                    continue  # the field stays invalid, and the second check reports it
        return message.with_fields(repaired, "repair") if repaired else message


def _first_of(place: str) -> tuple[Any, ...]:
    """Normalizes the path of an invalid field by dropping each index `[0]`, to compare it with the paths of `repair`.

    Returns its steps. A path of numbers, as in HL7, reaches the first item without an index.
    """
    try:
        steps = TreePath.parse(place, ("body",), choices=True).steps
    except ValueError:
        return ()
    return tuple(step for step in steps if isinstance(step, str) or step.index != 0)


def _check(options: RepairOptions) -> None:
    if not options.fields and not options.do:
        hint = """write set = { "body.country" = 'body.country.trim()' }, or do = [{ map = "..." }]"""
        raise OptionError("contract", "repair needs set or do", hint, code="E663")


def _open(options: RepairOptions, context: Context) -> AbstractAsyncContextManager[Repair]:
    fields = {TreePath.field(path, "set"): context.expression(text) for path, text in options.fields.items()}
    return nullcontext(Repair(context.contract(options.contract), fields, steps=bool(options.do)))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="repair",
            about="Checks a message against a contract, corrects invalid fields, and checks it again",
            options=RepairOptions,
            main="contract",
            path_options={"set": "into"},
            open=_open,
            trusted=True,
            effect=lambda options: StepEffect(body="changed", contract=options.contract),
            example="""do = [
  { read = "json" },
  { repair = "partner-order@1", set = { "body.country" = 'body.country.trim()' } },
]""",
            check=_check,
            inner=lambda options: [Inner(("do",), options.do)],
        )
    ]
