"""Checks the lines of a field list in a format with paths of its own, such as `"NAD[BY].2.1"` in EDI."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from esb.config.contracts.field_list import FieldLine, ListedField, Severity
from esb.config.contracts.value_check import Fault, find_fault
from esb.config.contracts.value_types import TypedReading
from esb.message.trees.found_value import FoundValue, SegmentPlace, SegmentProblem
from esb.message.trees.tree_rules import TreeRules
from esb.redaction import shown

_MISSING: Final = Fault("missing", "is missing")
_UNEXPECTED: Final = Fault("unexpected", "is not allowed")


def check_segments(
    field: ListedField, owners: Sequence[Sequence[FoundValue]], place: str, reading: TypedReading, *, is_hidden: bool
) -> Iterator[SegmentProblem]:
    """Yields the problems of one line. `owners` has the values that it applies to, for each segment or loop."""
    severity = field.spec.severity
    for items in owners:
        present = [item for item in items if item.value is not None]
        if not present and field.spec.required:
            yield _problem(_MISSING, place, items[0].position, severity)
        if present and field.spec.type == "list":
            present = [present[-1]._replace(value=[item.value for item in present])]
        for item in present:
            fault = find_fault(field, item.value, reading)
            if fault is None:
                continue
            value = ""
            if isinstance(item.value, str):
                value = "***" if is_hidden else shown(item.value)
            yield _problem(fault, place, item.position, severity, value)


def check_others(tree: Any, lines: Sequence[FieldLine], above: str, rules: TreeRules) -> Iterator[SegmentProblem]:
    """Yields a problem for each segment and value of a message that no line names."""
    assert rules.find_others is not None
    for position in rules.find_others(tree, [line.path for line in lines]):
        numbers = [str(number) for number in (position.element, position.component) if number]
        yield _problem(_UNEXPECTED, ".".join([above, position.tag, *numbers]), position, None)


def _problem(
    fault: Fault, place: str, position: SegmentPlace | None, severity: Severity | None, value: str = ""
) -> SegmentProblem:
    assert position is not None
    message = fault.text + _describe_position(fault, position) + (f"; it is {value}" if value else "")
    return SegmentProblem(
        "M370", message, place=place, severity=severity or "error", position=position, breach=fault.breach
    )


def _describe_position(fault: Fault, position: SegmentPlace) -> str:
    if fault.breach != "missing" or position.element:
        return f" (in segment {position.segment})"
    if position.is_exact:
        return f" (after segment {position.segment})"
    return f" (in the loop of segment {position.segment})" if position.segment > 1 else ""
