"""Evaluates the conditions of steps: a filter, an `if`, or a decision table.

A renamed field must not decide such a condition.
"""

from typing import Any

from esb.config.specs.routes import RouteSpec
from esb.errors import MissingField
from esb.expressions import ExpressionProgram
from esb.expressions.default_lines import find_defaults, join_lines
from esb.expressions.empty_values import EmptyInOrder, leaves_undecided
from esb.expressions.missing_fields import refuse_misspelt
from esb.message.guesses import note_guess, without_guesses
from esb.message.message import MessageScope
from esb.message.trees.missing_names import find_new_spelling


def evaluate_condition(
    program: ExpressionProgram, scope: MessageScope, route: RouteSpec, *, allows_absent: bool
) -> Any:
    """Returns the truth of a condition. Raises ExpressionError.

    If a field without a value decides it, the message is held, or gets the outcome that the route has written in
    `missing`. With `allows_absent`, an absent name counts only beside a similar one.
    """
    if route.missing is not None:
        strict = program.for_step(allows_absent=allows_absent)
        try:
            return strict.truth(scope)
        except MissingField as error:
            refuse_misspelt(error)
            if leaves_undecided(error, scope, allows_absent):
                lines = [item.line for item in find_defaults(strict, scope, "condition")]
                _hold(error, program, route, lines, is_filter=not allows_absent)
    return program.truth(scope)


def check_empty_column(program: ExpressionProgram, scope: MessageScope, route: RouteSpec) -> None:
    """Holds a message if a column of a decision table has no value because a field is absent beside a similar name."""
    try:
        without_guesses(program.evaluate, scope)
    except MissingField as error:
        if route.missing is not None and leaves_undecided(error, scope, allows_absent=True):
            lines = [item.line for item in find_defaults(program, scope, "value")]
            _hold(error, program, route, lines, is_filter=False)


def _hold(
    error: MissingField, program: ExpressionProgram, route: RouteSpec, lines: list[str], *, is_filter: bool
) -> None:
    """Notes a doubt because a field without a value has decided a condition. `lines` supply the lacking values.

    Raises MissingField if the route has its own outcome for it. An outcome that drops is only for a filter, because the
    other conditions do not choose which messages go on.
    """
    assert route.missing is not None
    if not route.allows_empty and (is_filter or route.missing.kind != "drop"):
        lack = MissingField(f"a condition needs {error.place}, which has no value", place=error.place)
        lack.outcome = route.missing
        raise lack from error
    guard = f"has({error.place}) && before the comparison"
    if isinstance(error, EmptyInOrder):
        meaning = f"{error.place} is empty, which makes < and > false, but 0 would give another result"
        remedy = f"write {join_lines(lines)} if it means 0, or else {guard}" if lines else f"write {guard}"
        note_guess(meaning, remedy, program.text, is_notice=True)
        return
    similar = find_new_spelling(getattr(error, "owner", None), str(getattr(error, "field", "")))
    new_name = f' to "{similar:.80}"' if similar and similar.isprintable() else ""
    meaning = f"{error.place} is missing, and that decides a condition"
    remedy = (
        f"if the sender has renamed it{new_name}, correct the name. "
        f"If it is optional, write {join_lines(lines or [guard])}"
    )
    note_guess(meaning, remedy, program.text, is_notice=True)
