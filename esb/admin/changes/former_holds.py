"""Names the fields whose empty value has held stored messages, and gives null in this version."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from esb.config.map_fields import Computed
from esb.config.model import Config
from esb.config.specs.components import StepSpec
from esb.config.ways import steps_of_config
from esb.dry_run.replan import ReplanResult
from esb.errors import MissingField, counted
from esb.expressions import ExpressionProblems
from esb.expressions.syntax.parser import parse
from esb.expressions.syntax.syntax_tree import Call, Name, children

_LIBRARIES: Final = ("math", "regex", "base64", "strings")
Holds = Counter[tuple[str, str, str]]
"""Numbers of held messages, by their route, the place of the error and the name of the step."""


def count_ended_holds(old: ReplanResult, new: ReplanResult) -> Holds:
    """Counts the holds for a field without a value that only the old plan has."""
    return _count_holds(old) - _count_holds(new)


def _count_holds(result: ReplanResult) -> Holds:
    decisions = ((plan.route, plan.decision) for plan in result.with_inner())
    return Counter(
        (route, error.place, decision.step)
        for route, decision in decisions
        for error in decision.errors
        if error.code == MissingField.code
    )


def describe_ended_holds(holds: Holds, config: Config) -> Iterator[str]:
    """Yields a line for each field, with the expression that keeps holding its messages."""
    texts = {
        f"map.{spec.name}.{entry.label}": entry.value.text
        for spec in config.maps.values()
        for entry in spec.entries
        if isinstance(entry.value, Computed)
    }
    making = {step.component.name for step in steps_of_config(config) if _computes_fields(step)}
    for (route, place, name), count in sorted(holds.items()):
        if name not in making:
            continue
        yield (
            f"route {route}: {place} is now null without a value, which has held {counted(count, 'message')}. "
            f"To keep holding them, write {_with_required(texts.get(place, place))}"
        )


def _computes_fields(step: StepSpec) -> bool:
    """Whether a step makes fields from its own expressions, and asks no table or target for them."""
    effect = step.effect
    return bool(effect.map or effect.sets) and not (effect.lookup or effect.decision or step.callees)


def _with_required(text: str) -> str:
    """Returns an expression with `required` around the value that it converts."""
    with suppress(ExpressionProblems):
        node = parse(text)
        while isinstance(node, Call) and children(node):
            is_qualified = isinstance(node.operand, Name) and node.operand.name in _LIBRARIES
            node = children(node)[int(is_qualified)]
        return f"{text[: node.start]}required({text[node.start : node.end]}){text[node.end :]}"
    return "required(...) around it"
