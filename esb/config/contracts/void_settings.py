"""Finds the settings and rules of a field list that can never apply, or that no value can keep."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from esb.config.contracts.field_list import FieldList, FieldSpec
from esb.config.model import Place
from esb.config.toml.diagnostics import closest_name, suggest_name
from esb.errors import ExpressionError
from esb.expressions.date_functions import DateFunctions

Finding = tuple[Place, str, str]
"""The place, the message and the hint."""


def find_void_settings(field_list: FieldList, places: Sequence[Place]) -> Iterator[Finding]:
    """`places` are those of the lines."""
    seen: dict[str, FieldSpec] = {}
    for line, place in zip(field_list.lines, places, strict=True):
        spec = line.field.spec
        if seen.setdefault(line.path.text, spec) != spec and not line.chooses:
            yield place, f"{line.path.text} has two lines, and only one would apply", "join them into one"
        yield from _void_in_line(spec, place)
    if not field_list.allows_others and not field_list.has_body_prefix():
        yield from _rules_about_forbidden_fields(field_list)


def _void_in_line(spec: FieldSpec, place: Place) -> Iterator[Finding]:
    if spec.enum and spec.lookup:
        yield (*place, "enum"), "enum does not apply beside lookup", "put its values into the code list"
    if spec.format and spec.type not in ("date", "timestamp"):
        yield (*place, "format"), "format applies only to dates", 'add type = "date" or "timestamp", or use pattern'
    for form in [spec.format] if isinstance(spec.format, str) else spec.format:
        if form and not _reads_what_it_writes(form):
            yield (*place, "format"), f'no date has the form "{form}"', 'write it as for date(): "%d.%m.%Y"'


def _reads_what_it_writes(form: str) -> bool:
    dates = DateFunctions(UTC)
    try:
        dates.parse_timestamp(dates.format_date(datetime(2027, 11, 28, 13, 14, 15, tzinfo=UTC), form), form)
    except ExpressionError:
        return False
    return "%" in form


def _rules_about_forbidden_fields(field_list: FieldList) -> Iterator[Finding]:
    """The rules that misspell a field. With `others = false` a valid message has only the fields of the lines."""
    names = {*field_list.root.subfields, *field_list.whole_names()}
    for rule in field_list.rules:
        fields = [field.split(".")[1] for field in sorted(rule.program.fields) if field.startswith("body.")]
        unknown = [name for name in fields if name.isidentifier() and name not in names and closest_name(name, names)]
        if unknown and "has(" not in rule.spec.holds and "?" not in rule.spec.holds:
            message = f'the rule can never apply: with others = false no message has the field "{unknown[0]}"'
            yield ("rule", field_list.rule_specs.index(rule.spec), "holds"), message, suggest_name(unknown[0], names)
