"""Names the fields whose empty value has held stored messages, and gives null in this version."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from esb.config.map_fields import Computed
from esb.config.model import Config
from esb.dry_run.replan import ReplanResult
from esb.errors import MissingField, counted
from esb.expressions import ExpressionProblems
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Call, Name, children

_LIBRARIES: Final = ("math", "regex", "base64", "strings")
Holds = Counter[tuple[str, str]]
"""Numbers of held messages, by their route and the place of the error."""


def count_ended_holds(old: ReplanResult, new: ReplanResult) -> Holds:
    """Counts the holds of a map or `set` for a field without a value that only the old plan has."""
    return _count_holds(old) - _count_holds(new)


def _count_holds(result: ReplanResult) -> Holds:
    decisions = ((plan.route, plan.decision) for plan in result.with_inner())
    return Counter(
        (route, error.place)
        for route, decision in decisions
        for error in decision.errors
        if error.code == MissingField.code and decision.step in ("map", "set")
    )


def describe_ended_holds(holds: Holds, config: Config) -> Iterator[str]:
    """Yields a line for each field, with the expression that keeps holding its messages."""
    texts = {
        f"map.{spec.name}.{entry.label}": entry.value.text
        for spec in config.maps.values()
        for entry in spec.entries
        if isinstance(entry.value, Computed)
    }
    for (route, place), count in sorted(holds.items()):
        yield (
            f"route {route}: {place} is now null without a value, which has held {counted(count, 'message')}. "
            f"To keep holding them, write {_with_required(texts.get(place, place))}"
        )


def _with_required(text: str) -> str:
    """Returns an expression with `required` around the value that it converts."""
    with suppress(ExpressionProblems):
        node = parse(text)
        while isinstance(node, Call) and children(node):
            is_qualified = isinstance(node.operand, Name) and node.operand.name in _LIBRARIES
            node = children(node)[int(is_qualified)]
        return f"{text[: node.start]}required({text[node.start : node.end]}){text[node.end :]}"
    return "required(...) around it"
