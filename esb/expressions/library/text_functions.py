"""Text functions: the standard ones and the strings extension of cel-spec. Positions count code points."""

import base64
import binascii
from collections.abc import Mapping
from typing import Any, Final

lazy import re2

from esb.errors import BudgetExceeded, ExpressionError
from esb.expressions.library.conversions import to_string
from esb.expressions.operators import MAX_LENGTH, TypeMismatch, UnreadableValue
from esb.expressions.values import Optional, TypeName, describe_value
from esb.message.caches import sized_cache
from esb.message.xml.element_text import element_text

_TO_LOWER: Final = {letter: letter + 32 for letter in range(ord("A"), ord("Z") + 1)}
_TO_UPPER: Final = {letter: letter - 32 for letter in range(ord("a"), ord("z") + 1)}
_QUOTE_ESCAPES: Final = str.maketrans(
    {"\a": r"\a", "\b": r"\b", "\f": r"\f", "\n": r"\n", "\r": r"\r", "\t": r"\t", "\v": r"\v", "\\": r"\\", '"': r"\""}
)
SPACES: Final = "\t\n\v\f\r \x85\xa0\u1680\u2000\u2001\u2002\u2003\u2004\u2005\u2006\u2007\u2008\u2009\u200a\u2028\u2029\u202f\u205f\u3000"  # noqa: E501


def require_int(value: Any, function: str) -> int:
    """Returns an argument that is a whole number. Raises ExpressionError."""
    if type(value) is int:
        return value
    raise ExpressionError(f"{function} takes an integer, not {describe_value(value)}", code="M254")


def _require_position(text: str, value: Any, function: str) -> int:
    """Returns a position in a text; its end is allowed. Raises ExpressionError."""
    at = require_int(value, function)
    if 0 <= at <= len(text):
        return at
    raise ExpressionError(f"{function}: there is no position {at}, the string has {len(text)} characters", code="M258")


def _text_mismatch(function: str, *values: Any) -> TypeMismatch:
    at = next(place for place, value in enumerate(values) if not isinstance(value, str))
    return TypeMismatch(function, values[at], argument=at)


def require_texts(function: str, *values: Any) -> None:
    """Raises TypeMismatch for the first argument that is not a text."""
    for value in values:
        if not isinstance(value, str):
            raise _text_mismatch(f"{function}()", *values)


def contains(value: Any, part: Any) -> bool:
    """`text.contains(part)`."""
    if not isinstance(value, str) or not isinstance(part, str):
        raise _text_mismatch("contains()", value, part)
    return part in value


def starts_with(value: Any, part: Any) -> bool:
    """`text.startsWith(part)`."""
    if not isinstance(value, str) or not isinstance(part, str):
        raise _text_mismatch("startsWith()", value, part)
    return value.startswith(part)


def ends_with(value: Any, part: Any) -> bool:
    """`text.endsWith(part)`."""
    if not isinstance(value, str) or not isinstance(part, str):
        raise _text_mismatch("endsWith()", value, part)
    return value.endswith(part)


def char_at(value: Any, at: Any) -> str:
    """`text.charAt(at)`: the character at a position, `""` at the end."""
    require_texts("charAt", value)
    place = _require_position(value, at, "charAt()")
    return str(value[place : place + 1])


def index_of(value: Any, part: Any, start: Any = 0) -> int:
    """`text.indexOf(part)`: the first position of `part`, from `start` on; -1 when there is none."""
    require_texts("indexOf", value, part)
    return int(value.find(part, _require_position(value, start, "indexOf()")))


def last_index_of(value: Any, part: Any, start: Any = None) -> int:
    """`text.lastIndexOf(part)`: the last position of `part`, not after `start`; -1 when there is none."""
    require_texts("lastIndexOf", value, part)
    if start is None:
        return int(value.rfind(part))
    return int(value.rfind(part, 0, _require_position(value, start, "lastIndexOf()") + len(part)))


def substring(value: Any, start: Any, end: Any = None) -> str:
    """`text.substring(start, end)`: from `start` up to, but without, `end`."""
    require_texts("substring", value)
    first = _require_position(value, start, "substring()")
    last = len(value) if end is None else _require_position(value, end, "substring()")
    if first > last:
        raise ExpressionError(f"substring(): it would start at {first} and end before that, at {last}", code="M258")
    return str(value[first:last])


def join(value: Any, separator: Any = "") -> str:
    """`list.join(", ")`: numbers and times are written as `string()` writes them, null as an empty text."""
    if not isinstance(value, (list, tuple)):
        raise TypeMismatch("join()", value)
    if not isinstance(separator, str):
        raise TypeMismatch("join()", separator, argument=1)
    value = [item if isinstance(item, str) else _joined_text(element_text(item)) for item in value]
    if sum(map(len, value)) + len(separator) * len(value) > MAX_LENGTH:
        raise text_too_long("join()")
    return str(separator).join(value)


def _joined_text(item: Any) -> str:
    if item is None:
        return ""
    if isinstance(item, (bytes, list, tuple, Mapping, Optional, TypeName)):
        raise ExpressionError(
            f"join() takes strings and numbers, and the list holds {describe_value(item)}", code="M254"
        )
    return to_string(item)


def text_too_long(function: str) -> BudgetExceeded:
    """Returns the error for a text that would fill the memory."""
    return BudgetExceeded(f"{function} would make a string of over {MAX_LENGTH} characters")


def split(value: Any, separator: Any, limit: Any = -1) -> list[str]:
    """`text.split(",")`, into at most `limit` parts."""
    require_texts("split", value, separator)
    max_parts = require_int(limit, "split()")
    if max_parts == 0:
        return []
    if separator == "":
        letters = list(value)
        if max_parts < 0 or len(letters) <= max_parts:
            return letters
        return [*letters[: max_parts - 1], "".join(letters[max_parts - 1 :])]
    return list(value.split(separator, max_parts - 1 if max_parts > 0 else -1))


def replace(value: Any, part: Any, other: Any, limit: Any = -1) -> str:
    """`text.replace("a", "b")`, at most `limit` times."""
    require_texts("replace", value, part, other)
    max_count = require_int(limit, "replace()")
    found = value.count(part) if max_count < 0 else min(max_count, value.count(part))
    if len(value) + found * len(other) > MAX_LENGTH:
        raise text_too_long("replace()")
    return str(value.replace(part, other, max_count))


def lower_ascii(value: Any) -> str:
    """`text.lowerAscii()`: A to Z only."""
    require_texts("lowerAscii", value)
    return str(value.lower() if value.isascii() else value.translate(_TO_LOWER))


def upper_ascii(value: Any) -> str:
    """`text.upperAscii()`: a to z only."""
    require_texts("upperAscii", value)
    return str(value.upper() if value.isascii() else value.translate(_TO_UPPER))


def trim(value: Any) -> str:
    """`text.trim()`: without white space (Unicode) at both ends."""
    require_texts("trim", value)
    return str(value.strip(SPACES))


def quote(value: Any) -> str:
    """`strings.quote(text)`: as a literal in double quotes."""
    require_texts("strings.quote", value)
    return f'"{value.translate(_QUOTE_ESCAPES)}"'


def _measure_pattern(pattern: Any) -> int:
    """Estimates the bytes of a compiled pattern, for the size limit of the cache.

    RE2 allocates its programs itself: one for each direction, with about 16 bytes for an instruction.
    """
    return 32 * int(pattern.programsize)


@sized_cache(1000, max_bytes=64_000_000, measure=_measure_pattern)
def compile_pattern(text: str) -> Any:
    """Compiles an RE2 pattern. Raises ExpressionError."""
    options = re2.Options()
    options.log_errors = False
    try:
        return re2.compile(text, options)
    except re2.error as error:
        message = error.args[0].decode("utf-8", "replace") if isinstance(error.args[0], bytes) else str(error)
        raise UnreadableValue(
            text, f"is no regular expression (RE2): {message.rpartition(': ')[0] or message}"
        ) from None


def matches(value: Any, pattern: Any) -> bool:
    """`text.matches("^[A-Z]+$")`: RE2, so the time grows only with the length of the text, whatever the pattern."""
    if not isinstance(value, str) or not isinstance(pattern, str):
        raise _text_mismatch("matches()", value, pattern)
    return compile_pattern(pattern).search(value.encode()) is not None  # bytes need no conversion of positions


def decode_base64(value: Any) -> bytes:
    """`base64.decode(text)`, with or without padding. It may be broken into lines, which may be indented."""
    require_texts("base64.decode", value)
    letters = value
    if "\n" in value or "\r" in value:  # a space elsewhere can be a + that was lost in a form
        letters = "".join(line.strip(" \t") for line in value.replace("\r", "\n").split("\n"))
    try:
        return base64.b64decode(letters.rstrip("="), validate=True, padded=False)
    except binascii.Error, ValueError:
        raise UnreadableValue(value, "is no Base64") from None
