"""Warns of a write that has no form for an ordinary value: null in XML, or a foreign letter in an 8-bit encoding."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from esb.config.lint.option_texts import expressions_in
from esb.config.map_fields import Computed
from esb.config.model import Config
from esb.config.sections.expressions import ExpressionChecker
from esb.config.sections.unavailable import used_maps
from esb.config.specs.components import StepSpec
from esb.config.specs.routes import RouteSpec
from esb.config.toml.diagnostics import Diagnostics
from esb.config.ways import ways_of
from esb.expressions import ExpressionProgram
from esb.expressions.null_fields import find_subject
from esb.expressions.syntax.syntax_tree import Constant, Macro

_FOREIGN_LETTERS: Final = "Łß€ж漢😀"
_FORMATTING: Final = ("formatDate", "formatNumber")
_COUNTING: Final = ("size", "length", "indexOf", "lastIndexOf")
_CONVERTED_TYPES: Final = ("int", "uint", "double", "decimal", "timestamp", "day", "duration")


def check_unwritable_values(config: Config, diagnostics: Diagnostics, expressions: ExpressionChecker) -> None:
    """Reports W327 once for each such write."""
    found = {}
    for route in config.routes.values():
        for _, _, steps in ways_of(route, config.targets):
            for at, step in enumerate(steps):
                if "no null" in step.codec_traits and step.effect.body == "written" and not _omits_empty(step):
                    if origin := _find_null(route, steps[:at], config, expressions):
                        message = f"{origin} may be null, which has no form of its own in {step.main_value}"
                        hint = 'write nulls = "omit", "nil" or "empty", or required(...) around the value'
                        found[step.place] = route, step, message, hint
                elif _loses_letters(step, steps[:at]):
                    message = f"{_encoding_of(step)} lacks letters such as Ł, so a message with one is held"
                    hint = (
                        'write encoding = "utf-8", unmappable = "replace" for a ?, or unmappable = "error" to hold it'
                    )
                    found[step.place] = route, step, message, hint
    for route, step, message, hint in found.values():
        diagnostics.warn((*step.place, step.component.name), "W327", f'route "{route.name}": {message}', hint)


def _omits_empty(write: StepSpec) -> bool:
    return bool(getattr(write.options, "omit_empty", False))


def _find_null(route: RouteSpec, steps: Sequence[StepSpec], config: Config, expressions: ExpressionChecker) -> str:
    """Names a value that may be null after these steps, or returns ""."""
    has_nulls = any("null values" in source.traits for source in route.sources)
    origin = "a column of the source" if has_nulls else ""
    for step in steps:
        if step.effect.body in ("mapped", "unknown") or "body" in step.effect.sets:
            origin = ""
        for text in _list_field_texts(step, config):
            program = expressions.parse_expression(text, "item")
            if not origin and program is not None and _may_be_null(program, copies_null=has_nulls):
                origin = f"{text:.80}"
    return origin


def _list_field_texts(step: StepSpec, config: Config) -> Iterator[str]:
    """Yields the expressions of the fields that a step makes in the body."""
    yield from (text for text, place in expressions_in(step) if str(place[-1]).startswith("body."))
    for place in used_maps(step.effect.map or "", config.maps, set()):
        entries = config.maps[str(place[1])].entries
        yield from (one.value.text for one in entries if one.role == "field" and isinstance(one.value, Computed))


def _may_be_null(program: ExpressionProgram, *, copies_null: bool) -> bool:
    """Whether a field converts a value that may be empty. With `copies_null` a plain copy counts too."""
    subject = find_subject(program)
    if subject is None or (isinstance(subject, Macro) and not _is_null(subject.arguments[-1])):
        return False
    node = program.tree
    while node is not subject:
        if node.name in _FORMATTING or (node.type in _CONVERTED_TYPES and node.name not in _COUNTING):
            return True
        node = node.arguments[0]
    return copies_null and subject is program.tree


def _is_null(node: Any) -> bool:
    return isinstance(node, Constant) and node.value is None


def _loses_letters(step: StepSpec, before: Sequence[StepSpec]) -> bool:
    """Whether a step writes delimited text in an 8-bit encoding, although the body was read in a wider one."""
    if step.effect.body != "written" or "delimited" not in step.codec_traits or _has_all_letters(_encoding_of(step)):
        return False
    encodings = [_encoding_of(read) for read in before if read.effect.body == "read"]
    return "unmappable" not in step.options.codec_options and all(map(_has_all_letters, encodings[-1:]))


def _encoding_of(step: StepSpec) -> str:
    return str(getattr(step.options, "codec_options", {}).get("encoding") or "utf-8")


def _has_all_letters(encoding: str) -> bool:
    try:
        _FOREIGN_LETTERS.encode(encoding)
    except UnicodeError:
        return False
    return True
