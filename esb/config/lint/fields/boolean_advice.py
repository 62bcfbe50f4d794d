"""The warning for declared booleans that leave as strings, with the setting that converts them."""

from collections.abc import Sequence
from typing import Final

from esb.config.lint.fields.text_values import TextValue
from esb.errors import Problem, build_problem, join_first
from esb.expressions.syntax.syntax_tree import field_text
from esb.message.xml.element_text import TEXT_KEY

MAX_NAMED_FIELDS: Final = 3


def boolean_warning(route: str, values: Sequence[TextValue], format: str) -> Problem:
    """Returns the warning W446 for the declared booleans that one line of the configuration sends as strings."""
    declared_by = values[0].declared_by
    names = list(dict.fromkeys(map(_dotted_path, values)))
    kind = "a boolean, but it leaves as a string" if len(names) == 1 else "booleans, but they leave as strings"
    message = (
        f'route "{route}": {declared_by} declares {join_first(names, MAX_NAMED_FIELDS)} as {kind} in {format}. '
        'A receiver may take "false" for true'
    )
    return build_problem("W446", message, _cure(values), waive_if="the receiver wants a string")


def _cure(values: Sequence[TextValue]) -> str:
    """Returns the hint on how to convert these strings to booleans: at the expression that copies them where that is
    enough, or else at the step that has made the strings.
    """
    first = values[0]
    if len(values) == 1 and first.copy is not None and first.copy.path and _is_always_one_string(first):
        return f"write bool({first.copy.path}), or string({first.copy.path}) to keep the string"
    named = [value for value in values if value.source == first.source][:MAX_NAMED_FIELDS]
    if first.source is not None and first.source.into:
        fields = ", ".join(dict.fromkeys(_conversion(value, first.source.into) for value in named))
        return f"add {{ set = {{ {fields} }} }} after the request, with string() in place of bool() to keep a string"
    types = ", ".join(dict.fromkeys(f'"{_dotted_path(value)}" = "bool"' for value in named))
    hint = f'write types = {{ {types} }} at the read, with "text" in place of "bool" to keep a string'
    return hint if len(named) == len(values) else f"{hint}. A shape at the read converts all values at once"


def _is_always_one_string(value: TextValue) -> bool:
    repeats = any(field.most > 1 for field in value.path[-1:])
    return not (repeats or value.shape.nullable or value.shape.fields())


def _dotted_path(value: TextValue) -> str:
    """The path as `types` spells it."""
    has_rows = value.source is not None and value.source.has_rows
    return ".".join(field.name for field in value.path[int(has_rows) :])


def _conversion(value: TextValue, into: str) -> str:
    """The entry of a `set` that converts one boolean of a response. It leaves an absent or nil element as it is."""
    path = into
    read = into
    may_be_absent = False
    for field in value.path:
        path += field_text(field.name)
        read += field_text(field.name)
        may_be_absent = may_be_absent or not field.least or field.shape.nullable
        if field.most > 1:
            path += "[*]"
            read = "item"
            may_be_absent = field.shape.nullable
    converted = f"bool({read})"
    if value.path and value.path[-1].shape.fields():  # an element with attributes is a map, and must keep them
        with_attributes = f'{read}.transformMap(k, v, k == "{TEXT_KEY}" ? bool(v) : v)'
        converted = f"type({read}) == map ? {with_attributes} : {converted}"
    if may_be_absent:
        is_present = "item != null" if read == "item" else f"has({read})"
        converted = f"{is_present} ? optional.of({converted}) : optional.none()"
    key = f"'{path}'" if '"' in path else f'"{path}"'
    return f"{key} = '{converted}'"
