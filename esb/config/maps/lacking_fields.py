"""Finds the defaults for all fields that a map lacks in one message, so that one correction is enough."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from esb.config.maps.mapping import CompiledMap, MappedField
from esb.errors import ExpressionError, MessageError, MissingField
from esb.expressions import ExpressionProgram
from esb.expressions.default_lines import DefaultLine, find_defaults
from esb.message.guesses import without_guesses


def defaults_of_map(mapping: CompiledMap, scope: Mapping[str, Any], cause: ExpressionError) -> list[DefaultLine]:
    """Returns the lines for a map that has failed with `cause`, including those for the items of its lists."""
    if cause.code != MissingField.code:
        return []
    return without_guesses(lambda: list(dict.fromkeys(_search(mapping, scope, cause, ()))))


def _search(
    mapping: CompiledMap, scope: Mapping[str, Any], cause: ExpressionError, named: tuple[ExpressionProgram, ...]
) -> Iterator[DefaultLine]:
    """`named` has the programs of the named values. They count only where a field uses them."""
    scope = mapping.with_named_values(scope)
    named += tuple([field.program for field in mapping.entries if field.role == "let" and field.program])
    for field in mapping.entries:
        if field.program is None or (field.role == "let" and field.inner is None):
            continue
        error = _find_lack(field, scope)
        if error is None:
            continue
        is_cause = error.text == cause.text
        if not is_cause and field.nullable is not None and field.nullable.gives_null(error, scope):
            continue
        if field.inner is not None:
            with suppress(MessageError):
                for item in field.each.scopes(scope):
                    yield from _search(field.inner(), item, cause, named)
        elif lines := find_defaults(field.program, scope, "field" if field.role == "field" else "value", cause):
            yield from lines
        else:
            for program in named:
                if error.place and error.place in program.text:
                    yield from find_defaults(program, scope, "value")


def _find_lack(field: MappedField, scope: Mapping[str, Any]) -> MissingField | None:
    with suppress(MessageError):
        try:
            field.evaluate(scope, by_field=True)
        except MissingField as error:
            return error.with_traceback(None)
    return None
