"""Finds the key of a table for a value whose type has removed its spelling: the row `0100` for the number 100."""

import re
from collections.abc import Container, Mapping
from decimal import Decimal
from typing import Any, Final, Literal

from esb.errors import ExpressionError, with_hint
from esb.message.guesses import note_guess
from esb.message.values.typed_values import TimeText, decimal_mark_of
from esb.message.values.value_rules import is_number_key, key_of

TypedFrom = Literal["", "texts", "any"]
"""The values of which a read may have made the numbers of a message: none, texts, or texts and numbers."""
_TYPES: Final = frozenset((int, Decimal, bool, TimeText))
_MAX_WIDTH: Final = 20
may_be_respelled: Final = re.compile(r"\+|-?0|.$|[0-9]{8}|[0-9]{2}\.").match
"""True for each text that `sent_spellings` can give."""
_is_code_with_e: Final = re.compile(r"[0-9]+E[0-9]+").fullmatch
"""An article such as `12E3` is also a number with an exponent."""
_TRUTHS: Final = frozendict({True: ("1", 1, "X", "Y", "J"), False: ("0", 0, "N")})


def is_typed_key(value: Any) -> bool:
    """Whether a value is a number, a boolean or a time, which a read may have made of a text with another spelling."""
    return type(value) in _TYPES


def sent_spellings(value: Any, keys: Container[Any]) -> list[Any]:
    """Returns those `keys` that are other spellings of a typed value, such as `0100` and `+100` for the number 100."""
    text = str(value)
    if type(value) is bool:
        return [spelling for spelling in _TRUTHS[value] if spelling in keys]
    if type(value) is TimeText:
        spellings = [text.translate(dict.fromkeys(b"-:T")), ".".join(reversed(text.split("-")))]
    else:
        spellings = [f"+{text}", *map(text.zfill, range(len(text) + 1, _MAX_WIDTH + 1))]
    return [spelling for spelling in spellings if spelling in keys]


def choose_key[K](own: K, others: list[K], rows: Mapping[K, Any], typed_from: TypedFrom, field: str = "x") -> K:
    """Chooses the key of a lookup table for a typed value that fits several spellings, such as `100` and `0100`.

    It takes the key of `rows` that the sender has probably written: the value's `own` key, or one of the `others`.
    Raises ExpressionError if these keys have different rows. A number of JSON takes its own key, if the table has it.
    """
    if not others or (own in rows and typed_from != "texts"):
        return own
    if not typed_from:
        meaning = "a number, a boolean or a date does not find the key with another spelling, such as 0100 for 100"
        note_guess(meaning, _advise_spelling(own, others[0], field), is_notice=True)
        return own
    if twins := [key for key in (own, *others) if key in rows and rows[key] != rows[others[0]]]:
        one, other = (", ".join(key) if isinstance(key, tuple) else key for key in (twins[0], others[0]))
        hint = 'give the field the type "text" in types of the read, or write string(x) for a computed value'
        fault = f'a value with a type can be the key "{one}" or "{other}"'
        raise ExpressionError(with_hint(fault, hint), code="M351")
    return own if own in rows else others[0]


def _advise_spelling(own: Any, other: Any, field: str) -> str:
    """Says how a value gets the spelling of the `other` key. A key may be a tuple of columns."""
    pairs = zip(own, other, strict=True) if isinstance(other, tuple) else [(own, other)]
    spelling = next((str(cell) for part, cell in pairs if part != cell), "")
    if spelling.isdigit() and spelling.startswith("0") and len(spelling) > 1:
        return f'write padLeft(string({field}), {len(spelling)}, "0") if it has lost its zeros, or else string({field})'
    return f"write string({field}), or give it the spelling of the key"


def sent_key(value: Any, rows: Mapping[Any, Any], typed_from: TypedFrom, field: str = "x") -> Any:
    """Returns the key of a table that the sender has written before the read converted it, such as `0100` for the
    number 100.

    Returns the value itself if `rows` has no such key.
    """
    if typed_from != "texts" and str(value) in rows:
        return value  # the usual case, which needs no search
    is_truth = type(value) is bool  # Python takes true for 1
    others = sent_spellings(value, rows)
    if not others or (is_truth and any(key is value for key in rows)):
        return value
    own = value if not is_truth and value in rows else key_of(value)
    return value if (key := choose_key(own, others, rows, typed_from, field)) is own else key


def may_be_other_code(value: Any, key: Any) -> bool:
    """Whether a string that equals a key as a number may be another code, as the article `1.10` is beside `1.1`.

    Zeros behind a whole number make no other code, so `19.00` is the key `19`. Neither does another decimal mark.
    """
    if not isinstance(value, str):
        return False
    number = key_of(value if decimal_mark_of(value) else value.replace(",", "."))
    spellings = {_with_only_a_point(str(text).strip()) for text in (value, key)}
    return len(spellings) > 1 and is_number_key(number) and ("." in number or any(map(_is_code_with_e, spellings)))


def _with_only_a_point(number: str) -> str:
    """Respells a number with a decimal point, and without separators of thousands: `1.250,5` becomes `1250.5`."""
    whole, point, fraction = number.replace(",", ".").rpartition(".")
    return whole.replace(".", "") + point + fraction


def note_found_key(value: Any, key: Any, remedy: str = "write decimal(x) or string(x)", place: str = "") -> None:
    """Holds a message whose string has found a `key` of the same number that may be another code."""
    if may_be_other_code(value, key):
        note_guess("a string finds the key of the same number, such as 1.1 for 1.10", remedy, place, is_notice=True)


def note_missed_key(remedy: str = "write decimal(x) or string(x)", place: str = "") -> None:
    """Holds a message whose value has matched no key only because it is declared as a string.

    As a number, `1.10` would match the key `1.1`.
    """
    meaning = "a declared string does not find the key of the same number, such as 1.1 for 1.10"
    note_guess(meaning, remedy, place, is_notice=True)
