"""Functions that cut and fill texts. None of them fails for a text that is too short, but an empty one is not filled
with digits or letters.
"""

import re
from typing import Any, Final

from esb.errors import ExpressionError
from esb.expressions.library.argument_values import NUMBER_OR_TEXT, count_argument, text_argument
from esb.expressions.library.functions import Function
from esb.expressions.library.text_functions import text_too_long
from esb.expressions.no_value import NoValue
from esb.expressions.operators import MAX_LENGTH
from esb.message.values.value_rules import has_no_value

_NEGATIVE_NUMBER: Final = re.compile(r"-[0-9][0-9.,]*")


def pad_left(value: Any, width: Any, filler: Any = " ") -> str:
    """`padLeft(text, 6, "0")`: a longer text stays as it is. Zeros go behind the minus of a number."""
    text = text_argument(value, "padLeft")
    text = text.strip() if filler == "0" else text
    padding = _padding(text, width, filler, "padLeft")
    if not padding.strip("0") and _NEGATIVE_NUMBER.fullmatch(text):
        return f"-{padding}{text[1:]}"
    return padding + text


def pad_right(value: Any, width: Any, filler: Any = " ") -> str:
    """`padRight(text, 6, " ")`: a longer text stays as it is."""
    text = text_argument(value, "padRight")
    return text + _padding(text, width, filler, "padRight")


def _padding(text: str, width: Any, filler: Any, function: str) -> str:
    wanted = count_argument(width, function)
    letters = text_argument(filler, function, 2)
    if not letters:
        raise ExpressionError(f"{function}() cannot fill with an empty string", code="M258")
    if not text.strip() and any(map(str.isalnum, letters)):
        raise NoValue  # `0000` would look like a value
    if wanted > MAX_LENGTH:
        raise text_too_long(f"{function}()")
    lacking = max(wanted - len(text), 0)
    return (letters * (lacking // len(letters) + 1))[:lacking]


def length(value: Any) -> int:
    """`length(text)`: the number of characters. Raises TypeMismatch for a list."""
    return len(text_argument(value, "length"))


def left(value: Any, count: Any) -> str:
    """`left(text, 35)`: the first characters, or all of a shorter text."""
    return text_argument(value, "left")[: count_argument(count, "left")]


def right(value: Any, count: Any) -> str:
    """`right(text, 4)`: the last characters, or all of a shorter text."""
    text = text_argument(value, "right")
    return text[max(len(text) - count_argument(count, "right"), 0) :]


def before(value: Any, separator: Any) -> str:
    """`before(text, "@")`: the part before the first separator; without one the whole text."""
    return _cut(value, separator, "before")[0]


def after(value: Any, separator: Any) -> str:
    """`after(text, "@")`: the part behind the first separator; without one an empty text."""
    return _cut(value, separator, "after")[2]


def _cut(value: Any, separator: Any, function: str) -> tuple[str, str, str]:
    text = text_argument(value, function)
    mark = text_argument(separator, function, 1)
    return text.partition(mark) if mark else ("", "", text)


def trim_prefix(value: Any, prefix: Any) -> str:
    """`trimPrefix(text, "PO-")`: removes the prefix once, if the text has it."""
    return text_argument(value, "trimPrefix").removeprefix(text_argument(prefix, "trimPrefix", 1))


def trim_suffix(value: Any, suffix: Any) -> str:
    """`trimSuffix(text, ".xml")`: removes the suffix once, if the text has it."""
    return text_argument(value, "trimSuffix").removesuffix(text_argument(suffix, "trimSuffix", 1))


def repeat(value: Any, count: Any) -> str:
    """`repeat(text, 3)`."""
    text = text_argument(value, "repeat")
    times = count_argument(count, "repeat")
    if len(text) * times > MAX_LENGTH:
        raise text_too_long("repeat()")
    return text * times


def is_blank(value: Any) -> bool:
    """`isBlank(x)`: whether a value is absent, null, nil, empty or only white space."""
    return has_no_value(value)


_TEXT: Final = NUMBER_OR_TEXT
FUNCTIONS: Final = (
    Function("padLeft", pad_left, (_TEXT, "int", _TEXT), "string", 2, counts_size=True),
    Function("padRight", pad_right, (_TEXT, "int", _TEXT), "string", 2, counts_size=True),
    Function("length", length, (_TEXT,), "int"),
    Function("left", left, (_TEXT, "int"), "string", counts_size=True),
    Function("right", right, (_TEXT, "int"), "string", counts_size=True),
    Function("before", before, (_TEXT, "string"), "string", counts_size=True),
    Function("after", after, (_TEXT, "string"), "string", counts_size=True),
    Function("trimPrefix", trim_prefix, (_TEXT, "string"), "string", counts_size=True),
    Function("trimSuffix", trim_suffix, (_TEXT, "string"), "string", counts_size=True),
    Function("repeat", repeat, (_TEXT, "int"), "string", counts_size=True),
    Function("isBlank", is_blank, ("dyn",), "bool"),
)
