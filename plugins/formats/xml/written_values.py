"""The texts of values in written XML."""

import re
from collections.abc import Sequence
from datetime import date
from decimal import Decimal
from typing import Any, Final

from esb_plugins.formats.scalars import Scalar, scalar_text
from msgspec import to_builtins

from esb import EncodeError

_SPELLED_BY_STR: Final = frozenset((int, Decimal))
_PLAIN_NUMBERS: Final = re.compile("[0-9. -]*")
_MAX_PLAIN_DIGITS: Final = 40
_MAX_PLAIN_INTEGER: Final = 10**_MAX_PLAIN_DIGITS
_SPECIAL_IN_TEXT: Final = re.compile("[&<>\r\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")
SPECIAL_IN_ATTRIBUTE: Final = re.compile('[&<>"\t\n\r\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]')
_ENTITIES: Final = {
    "&": "&amp;",
    "<": "&lt;",
    ">": "&gt;",
    '"': "&quot;",
    "\t": "&#9;",
    "\n": "&#10;",
    "\r": "&#13;",
}


def plain_text(value: Any) -> str:
    """Returns the text of a value that can be written without escaping or further checks.

    Returns "" for any other value. The caller then takes the slower way, which knows the path for an error.
    """
    kind = type(value)
    if kind is Decimal:
        text = str(value)
        has_exponent = "E" in text or "e" in text
        return text if value and value.is_finite() and not has_exponent and len(text) < _MAX_PLAIN_DIGITS else ""
    if kind is int:
        return f"{value}" if abs(value) < _MAX_PLAIN_INTEGER else ""
    if kind is date:
        return date.isoformat(value)
    return value if isinstance(value, str) and (value.isalnum() or not SPECIAL_IN_ATTRIBUTE.search(value)) else ""


def column_texts(values: Sequence[Any], special: re.Pattern[str] = _SPECIAL_IN_TEXT) -> Sequence[str] | None:
    """Returns the escaped texts of many values, or None unless all are strings with content, or all are other single
    values.

    Raises EncodeError without a place, and ValueError.
    """
    kinds = set(map(type, values))
    if all(issubclass(kind, str) for kind in kinds):
        if not all(values):
            return None
        return [escape(value, "", special) for value in values] if _has_special("".join(values), special) else values
    if kinds == {date}:
        return list(to_builtins(values))  # ten times as fast as `isoformat`
    if kinds <= _SPELLED_BY_STR:
        texts = list(map(str, values))
        joined = " " + " ".join(texts)
        if _PLAIN_NUMBERS.fullmatch(joined) and " -0" not in joined and max(map(len, texts)) < _MAX_PLAIN_DIGITS:
            return texts
    return [scalar_text(value, "") for value in values] if all(issubclass(kind, Scalar) for kind in kinds) else None


def _has_special(text: str, special: re.Pattern[str]) -> bool:
    """Returns whether the text has a character that `special` matches.

    The pattern is slow on a long text, so a quicker test comes first: every special character has an entity or is
    unprintable.
    """
    may_have = any(letter in text for letter in _ENTITIES) or not text.isprintable()
    return may_have and special.search(text) is not None


def escape(text: str, place: str, special: re.Pattern[str] = _SPECIAL_IN_TEXT) -> str:
    """Returns the text with entities for special characters.

    Raises EncodeError for characters that XML does not allow.
    """
    if special.search(text) is None:
        return text

    def entity(match: re.Match[str]) -> str:
        letter = match[0]
        if letter not in _ENTITIES:
            raise EncodeError(f"U+{ord(letter):04X} is a character that no XML may hold", code="M225", place=place)
        return _ENTITIES[letter]

    return special.sub(entity, text)
