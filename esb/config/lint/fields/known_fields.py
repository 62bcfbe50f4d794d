"""Follows the known fields of a body through steps, and holds constants against their codes."""

from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from typing import Any, Final

from msgspec.structs import replace

from esb.config.contracts.known_fields import KnownFields
from esb.config.lint.fields.edited_paths import body_path
from esb.config.specs.components import StepSpec
from esb.errors import join_first
from esb.message.shapes.shape import UNKNOWN_SHAPE, Shape, ShapeField

MAX_NAMED_CODES: Final = 12


def fields_after_step(known: KnownFields, step: StepSpec) -> KnownFields | None:
    """The fields that are still certain after a step."""
    effect = step.effect
    if effect.body == "parts":
        path = str(step.main_value)
        keys = ("rows",) if path == "rows" and "rows" in known.shape.fields() else path_keys(path)
        found = known.shape.at(keys) if keys or path in ("body", "rows") else UNKNOWN_SHAPE
        return replace(known, shape=found) if found.known else None
    if effect.body == "read":
        return None if "own names" in step.codec_traits else known
    if effect.body not in ("same", "written"):
        return None
    retyped = [path for path in (*effect.protects, *effect.reveals) if _is_single_value(known, path)]
    changed = [path for path in (*effect.sets, *retyped) if path.startswith("body")]
    return _with_fields(known, changed) if effect.edits else known


def _is_single_value(known: KnownFields, path: str) -> bool:
    found = known.shape.at(path_keys(path))
    return bool(found.type or found.codes)


def _with_fields(known: KnownFields, paths: Sequence[str]) -> KnownFields | None:
    """Adds fields that a step sets. Removed fields stay, since a read of one is only reported at run time."""
    shape = known.shape
    for path in paths:
        shape = with_field(shape, path_keys(path), UNKNOWN_SHAPE)
    return replace(known, shape=shape, changed=True) if shape.known else None


def path_keys(path: str) -> tuple[str, ...]:
    return () if (parsed := body_path(path)) is None else parsed.keys


def with_field(shape: Shape, keys: Sequence[str], value: Shape, *, least: int = 0) -> Shape:
    """The same shape with one more field at a path."""
    if not keys or not shape.known:
        return value if not keys else UNKNOWN_SHAPE
    old = shape.field(keys[0]) or ShapeField(keys[0], lambda: Shape(closed=True) if shape.closed else UNKNOWN_SHAPE)
    inner = with_field(old.shape, keys[1:], value, least=least)
    fields = {**shape.fields(), keys[0]: replace(old, find_shape=lambda: inner, least=max(old.least, least))}
    return replace(shape, fields=lambda: fields)


def is_outside_codes(value: Any, shape: Shape) -> bool:
    """Whether a constant is none of the codes in any spelling: a format may turn a number into a text, and back."""
    if not shape.codes or shape.type in ("boolean", "date", "timestamp") or value in (None, ""):
        return False
    return _spelling(value) not in map(_spelling, shape.codes)


def _spelling(value: Any) -> Any:
    text = str(value).lower() if isinstance(value, bool) else " ".join(str(value).split())
    try:
        number = Decimal(text)
        return number if number.is_finite() else text
    except InvalidOperation:
        return text


def list_codes(shape: Shape) -> str:
    return f"its codes are {join_first([str(code) for code in shape.codes], MAX_NAMED_CODES)}"
