"""The step `set`: sets fields and headers."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from decimal import Decimal
from typing import Any

from msgspec import Struct

from esb import (
    Component,
    Context,
    Expression,
    Headers,
    Message,
    MessageError,
    Optional,
    OptionError,
    Program,
    StepEffect,
    TreePath,
    element_text,
    hook,
    spell_number,
)

_BYTES_EXPRESSIONS = ("bytes(", "base64.decode(", 'b"', "b'")
"""Beginnings of expressions whose value is bytes."""


class SetOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """Path to CEL: `{ "body.total" = 'CEL', "header.x-run" = 'CEL' }`."""

    fields: dict[str, Expression]


class Set:
    """Evaluates all expressions on the original message, then sets the values. Their order does not matter."""

    def __init__(self, fields: Sequence[tuple[TreePath, Program]]) -> None:
        self._body = [(path, program) for path, program in fields if path.root == "body"]
        self._headers = [(path.keys[0].lower(), program) for path, program in fields if path.root == "header"]

    def apply(self, message: Message) -> Sequence[Message]:
        values = [(path, value) for path, program in self._body for value in values_to_set(program.evaluate(message))]
        named = [
            (name, header_text(name, element_text(value)))
            for name, program in self._headers
            for value in values_to_set(program.evaluate(message))
        ]
        if values:
            message = message.with_fields(values, "set")
        if named:
            message = message.with_(headers=Headers({**message.headers, **dict(named)}))
        return (message,)


def values_to_set(value: Any) -> Sequence[Any]:
    """Returns the value to set, unwrapped from an optional. An empty optional sets nothing."""
    if not isinstance(value, Optional):
        return (value,)
    return (value.value,) if value.has_value else ()


def header_text(name: str, value: Any) -> str:
    """Formats a text, number or boolean as a header. Raises MessageError for other types and line breaks."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (int, Decimal)):
        try:
            return spell_number(value)
        except ValueError as error:
            raise MessageError(str(error), code="M285", place=f"header.{name}") from None
    place = f"header.{name}"
    if not isinstance(value, str):
        type_name = "null" if value is None else f"a {type(value).__name__}"
        raise MessageError(
            f"{place} must be a text, and this is {type_name}; write string(...)", code="M285", place=place
        )
    if any(mark in value for mark in "\r\n\0"):  # it would inject another header
        raise MessageError(f"{place} may not hold a line break or NUL", code="M285", place=place)
    return value


def _parse_path(text: str) -> TreePath:
    try:
        path = TreePath.parse(text, ("body", "header"))
    except ValueError as error:
        raise OptionError("fields", str(error), code="E231") from error
    if path.root == "header" and len(path.keys) != 1:
        raise OptionError("fields", f'"{text}" is not a header', 'write "header.x-run"', code="E231")
    if path.root == "header" and path.keys[0].lower().startswith("esb-"):
        raise OptionError("fields", "headers that begin with esb- are reserved", "use another name", code="E231")
    return path


def _effect(options: SetOptions) -> StepEffect:
    sets_bytes = options.fields.get("body", "").lstrip().startswith(_BYTES_EXPRESSIONS)
    return StepEffect(body="unknown" if sets_bytes else "same", sets=tuple(options.fields), reads_only_options=True)


def _open(options: SetOptions, context: Context) -> AbstractAsyncContextManager[Set]:
    return nullcontext(Set([(_parse_path(path), context.expression(text)) for path, text in options.fields.items()]))


@hook
def esb_steps() -> Iterable[Component[Any]]:
    return [
        Component(
            kind="step",
            name="set",
            about="Sets fields of the body and headers to the values of expressions.",
            options=SetOptions,
            main="fields",
            open=_open,
            trusted=True,
            effect=_effect,
            example="""do = [
  { read = "json" },
  { set = { "body.total" = 'body.net + body.tax', "header.x-run" = 'message.id' } },
]""",
        )
    ]
