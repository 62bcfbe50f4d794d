"""The values that a poll remembers, such as the time of the latest item. Pure functions."""

import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Final

from esb_plugins.steps.paging import evaluate_items

from esb import ExpressionError, MissingField, Program, element_text, has_no_value, reports_errors

_USES_ITEM: Final = re.compile(r"(?<![\w.])item\b")


def uses_item(program: Program) -> bool:
    """Whether the expression reads the items of a page."""
    return _USES_ITEM.search(program.text) is not None


def state_after(
    programs: Mapping[str, Program], scope: Mapping[str, Any], items: Sequence[Any], begun: Mapping[str, Any]
) -> dict[str, Any]:
    """Evaluates the `state` expressions after a page with these items, and returns the values that the poll remembers.

    `begun` is the state at the beginning of the poll. An expression with `item` is evaluated for each item, and the
    latest value wins: an API may give the newest item first. Raises ExpressionError.
    """
    state = dict(scope["state"])
    for name, program in programs.items():
        if uses_item(program):
            state[name] = _latest_value(_values_of_items(program, scope, items), state.get(name), begun.get(name))
        else:
            state[name] = program.evaluate({**scope, "item": items[-1]})
    return state


def state_after_empty_page(
    programs: Mapping[str, Program], scope: Mapping[str, Any], items: Program | None, *, has_had_items: bool
) -> dict[str, Any]:
    """Returns the state with the values that a page without items gives, such as a change token. A counter stays: it
    would pass over the items that this page gets later."""
    state = dict(scope["state"])
    variables = _reliable_variables(scope, items, has_had_items=has_had_items)
    for name, program in programs.items():
        if uses_item(program) or not any(map(program.reads, variables)):
            continue
        try:
            value = program.evaluate(scope)
        except ExpressionError:
            continue  # it needs an item, or a field that only a page with items has
        rank = _rank(value)
        is_counter = kind_of(value) == "number" and "+" in program.text
        if not (has_no_value(value) or is_counter or (rank and _is_lower(rank, _rank(state.get(name))))):
            state[name] = value
    return state


def _reliable_variables(scope: Mapping[str, Any], items: Program | None, *, has_had_items: bool) -> tuple[str, ...]:
    """Returns which parts of a response without items (`body`, `header`, `Link`) are trusted to update the poll's
    `state`.

    A response without the list is trusted less: it may be an error with the usual headers, or `items` may be misspelt.
    """
    if reports_errors(scope["body"]):
        return ()
    try:
        if items is not None and scope["body"] is not None:
            evaluate_items(items, scope)
    except MissingField:
        return ("body",) if has_had_items else ()
    return ("header", "Link") if scope["body"] is None else ("body", "header", "Link")


def went_back(state: Mapping[str, Any], begun: Mapping[str, Any]) -> list[str]:
    """Returns the names of the variables in `state`, such as a latest time, that have fallen during the poll."""
    ranks = {name: _rank(value) for name, value in state.items()}
    return [name for name, rank in ranks.items() if rank and _is_lower(rank, _rank(begun.get(name)))]


def kind_of(value: Any) -> str:
    """Returns how a value is ordered: as a "number", as a "time", or "" if it has no order."""
    rank = _rank(value)
    return "" if rank is None else rank[0]


def _values_of_items(program: Program, scope: Mapping[str, Any], items: Sequence[Any]) -> list[Any]:
    """Evaluates a `state` expression for each item of a page, and returns the values.

    An item that lacks the field is skipped. Raises MissingField if none has it.
    """
    values = []
    missing: MissingField | None = None
    for item in items:
        try:
            values.append(element_text(program.evaluate({**scope, "item": item})))
        except MissingField as error:
            missing = error
    if missing is not None and not values:
        raise missing
    return values


def _latest_value(values: Sequence[Any], current: Any, begun: Any) -> Any:
    """Returns the new value of a state variable: the highest of the items' values and the current one.

    It is the last value if they have no order, and if all are lower than at the beginning: then the API is read from
    new to old.
    """
    ranks = [rank for rank in map(_rank, values) if rank is not None]
    if len(ranks) < len(values) or len({kind for kind, _ in ranks}) > 1:
        return values[-1]
    highest = max(range(len(values)), key=lambda index: (ranks[index], index))
    if _is_lower(ranks[highest], _rank(begun)):
        return values[-1]
    return current if _is_lower(ranks[highest], _rank(current)) else values[highest]


def _is_lower(rank: tuple[str, Any], other: tuple[str, Any] | None) -> bool:
    """Whether two sort keys from `_rank` are both numbers or both times, and the first is lower."""
    return other is not None and rank[0] == other[0] and rank[1] < other[1]


def _rank(value: Any) -> tuple[str, Any] | None:
    """Returns the kind and the order of a value: a number, or a time as a timestamp or in ISO 8601. Returns None for
    any other."""
    if isinstance(value, (int, float, Decimal)) and not isinstance(value, bool):
        return "number", value
    if isinstance(value, str):
        if value.isascii() and value.isdigit():
            return "number", int(value)
        try:
            value = datetime.fromisoformat(value)
        except ValueError:
            return None
    if isinstance(value, datetime):
        return "time", value if value.tzinfo is not None else value.replace(tzinfo=UTC)
    return None
