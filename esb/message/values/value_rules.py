"""The rules that make a value independent of its spelling: "no value", numbers in texts, and keys."""

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import repeat
from typing import Any, Final

from esb.message.guesses import is_noting_guesses, note_guess
from esb.message.values.days import as_day_or_time
from esb.message.values.readings import read_number
from esb.message.values.scalar_format import spell_moment
from esb.message.values.typed_values import DeclaredText, ImpliedName, SchemaText, TimeText, decimal_mark_of, plain_text
from esb.message.xml.element_text import TEXT_KEY, element_text, is_attribute

_NUMBER_KEY: Final = re.compile(r"-?(?:(?:0|[1-9][0-9]*)(?:\.[0-9]+)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,2})?")
"""A number without a leading zero or plus. These belong to a code: `007`, `+4930123`."""
_COLUMN_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,2})?")
"""Each spelling that a column of numbers takes."""
_MAY_BE_THOUSANDS: Final = re.compile(r"-?[1-9][0-9]{0,2}\.[0-9]{3}")
_NANOSECONDS: Final = re.compile(r"[.,][0-9]{7}")
"""Python would drop these digits, and two times would get one key."""
TRUTH_KEYS: Final = frozendict({"True": "true", "TRUE": "true", "False": "false", "FALSE": "false"})
_DECLARE_KEY: Final = "write string(x) for a code, or decimal(x) for a number"
_GIVE_KEY: Final = 'refuse or filter such data first, or write default(x, "") if it belongs together'
_MAX_KEY_EXPONENT: Final = 1000
_MAX_USUAL_DECIMALS: Final = 6


def has_no_value(value: Any) -> bool:
    """Whether a value is null, nil, empty or blank. An XML element that has its data in attributes has a value,
    also when its end tag is on the next line."""
    if isinstance(value, str):
        return not value.strip()
    if type(value) is dict:
        if TEXT_KEY in value:
            value = _without_layout(value)
            if TEXT_KEY in value:
                return element_text(value) is not value and has_no_value(value[TEXT_KEY])
        first = next(iter(value), "@xml")
        if type(first) is ImpliedName:
            return all(item == [] for item in value.values())
        return str(first)[:2] == "@x" and all(is_attribute(key) and key.startswith(("@xml", "@xsi:")) for key in value)
    return value is None or (type(value) is list and not value)


def note_empty_key(value: Any, place: str = "", remedy: str = _GIVE_KEY, *, overwrites: bool = False) -> None:
    """Tells `esb explain` that a key, or one of a list of keys, has no value, so that unrelated items share it.

    Call it where such a key is not refused. It holds the message if one such item `overwrites` the other.
    """
    if (overwrites or is_noting_guesses()) and _lacks_value(value):
        note_guess("a key without a value is the same key for all that have none", remedy, place, is_notice=overwrites)


def _lacks_value(value: Any) -> bool:
    return any(map(_lacks_value, value)) if type(value) in (list, tuple) and value else has_no_value(value)


def _without_layout(element: Any) -> Any:
    """An XML element without a text that is only the line break before its end tag."""
    text = element.get(TEXT_KEY) if type(element) is dict else None
    if not isinstance(text, str) or "\n" not in text or not text.isspace() or "#mixed" in element:
        return element
    return {key: value for key, value in element.items() if key != TEXT_KEY}


def key_of(value: Any, decimal_mark: str = "") -> str:
    """The key of a value: 100, 100.0, 1e2 and " 100" all give "100", and "007" stays. No value gives "". A
    declared string is unchanged. `decimal_mark` is that of the file that the value was read from."""
    if type(value) is str:
        return _key_of_text(value.strip(), decimal_mark)
    if isinstance(value, str):
        if isinstance(value, DeclaredText):
            return value.strip()
        if has_thousands(value):
            return key_of(read_number(value))
        return _key_of_text(value.strip(), decimal_mark_of(value) or decimal_mark)
    if type(value) is bool:
        return "true" if value else "false"
    if isinstance(value, int):
        return str(int(value))
    if isinstance(value, (Decimal, float)):
        return _key_of_number(Decimal(repr(float(value))) if isinstance(value, float) else value)
    if has_no_value(value):
        return ""
    if isinstance(value, datetime) and value.tzinfo is not None:
        return _key_of_moment(value)
    if isinstance(value, (date, timedelta)):
        return spell_moment(value)
    return _key_of_tree(value, decimal_mark)


def column_key(value: Any) -> str:
    """The key of a value in a column that may be one of numbers: like `key_of`, but "+5" and "05" give "5" too."""
    key = key_of(value)
    if key.isdigit():
        return key.lstrip("0") or "0"
    return _key_of_number(Decimal(key)) if _COLUMN_NUMBER.fullmatch(key) else key


def has_thousands(value: Any) -> bool:
    """Whether a text separates thousands by the decimal mark that it carries: `1.250` with a comma."""
    separator = {",": ".", ".": ","}.get(decimal_mark_of(value))
    return separator is not None and separator in value and read_number(value) is not None


def letters_of(value: Any) -> str:
    """Returns a string without the blanks around it, and any other value in its normal form (`key_of`)."""
    return value.strip() if isinstance(value, str) else key_of(value)


def guessed_key(value: Any, decimal_mark: str = "", place: str = "") -> str:
    """Normalises a value for use as a key like `key_of`, and records for `esb explain` when that takes a string for a
    number or a time.

    An example is the text `1.10` as 1.1. It is for keys that decide something.
    """
    key = key_of(value, decimal_mark)
    if isinstance(value, str) and key != value and key != value.strip() and not isinstance(value, TimeText):
        note_guess("a string has the key of a number or a time, such as 1.1 for 1.10", _DECLARE_KEY, place)
    return key


def keys_of(values: Sequence[Any], decimal_mark: str = "") -> list[str]:
    """Returns the normal forms (`key_of`) of values that are compared with each other.

    If one of them is declared as a string, all strings count by their characters.
    """
    if not {DeclaredText, SchemaText}.isdisjoint(map(type, values)):
        return [letters_of(element_text(value)) for value in values]
    return list(map(guessed_key if is_noting_guesses() else key_of, values, repeat(decimal_mark)))


def is_number_key(key: str) -> bool:
    """Whether a normal form of `key_of` is that of a number, and not of a code such as `007`."""
    return _NUMBER_KEY.fullmatch(key) is not None


def usual_spellings(text: str) -> list[str]:
    """Returns a search text with the spellings in which its value is likely to be stored: `100.0` is also `100` and
    `100.00`.
    """
    key = key_of(text)
    others = [key.capitalize()] if key in ("true", "false") else []
    if is_number_key(key):
        whole, _, fraction = key.partition(".")
        others = [f"{whole}.{fraction:0<{width}}" for width in range(len(fraction) + 1, _MAX_USUAL_DECIMALS + 1)]
    return list(dict.fromkeys((text, key or text, *others)))


def with_keys(tree: Any, decimal_mark: str = "", is_typed: bool = False) -> Any:
    """Prepares a tree for a digest: each value is replaced by its normal form (`key_of`), and fields without a value
    are left out.

    The store has such digests, so the types of texts do not count. With `is_typed` a declared text keeps its
    characters, behind a quote.
    """
    if isinstance(tree, dict):
        return {str(name): key for name, item in tree.items() if (key := with_keys(item, decimal_mark, is_typed))}
    if isinstance(tree, (list, tuple)):
        return [with_keys(item, decimal_mark, is_typed) or "" for item in tree]
    if is_typed and isinstance(tree, DeclaredText):
        letters = tree.strip()
        if letters:
            return f"'{letters}"
    return key_of(plain_text(tree), decimal_mark)


def _key_of_text(text: str, decimal_mark: str) -> str:
    if text.isdigit() or text[:1].isalpha():
        return TRUTH_KEYS.get(text, text)
    moment = as_day_or_time(text) if len(text) > 10 else None
    if moment is not None and not _NANOSECONDS.search(text):
        if not isinstance(moment, datetime):
            return moment.isoformat()
        return _key_of_moment(moment) if moment.tzinfo else text
    has_comma = decimal_mark in (",", "?")
    if has_comma and _MAY_BE_THOUSANDS.fullmatch(text):
        return text  # 1.000 may be a thousand here
    number = text.replace(",", ".") if has_comma else text
    return _key_of_number(Decimal(number)) if _NUMBER_KEY.fullmatch(number) else text


def _key_of_moment(moment: datetime) -> str:
    with suppress(OverflowError):  # the first and the last day of the calendar
        moment = moment.astimezone(UTC)
    return spell_moment(moment)


def _key_of_number(number: Decimal) -> str:
    if not number:
        return "0"
    if not number.is_finite() or abs(number.adjusted()) > _MAX_KEY_EXPONENT:
        return str(number)
    digits = f"{number:f}"
    return digits.rstrip("0").removesuffix(".") if "." in digits else digits


def _key_of_tree(value: Any, decimal_mark: str) -> str:
    if not isinstance(value, (dict, list, tuple)):
        return str(value)
    keys = _keys_in(value, decimal_mark)
    return keys if isinstance(keys, str) else json.dumps(keys, ensure_ascii=False, sort_keys=True)


def _keys_in(value: Any, decimal_mark: str) -> Any:
    """Returns a tree with each value replaced by its normal form for comparison (`key_of`).

    A list of one item has the form of that item, since XML cannot tell them apart. Attributes of a text do not count.
    """
    value = element_text(_without_layout(value))
    if isinstance(value, (list, tuple)):
        keys = [_keys_in(item, decimal_mark) for item in value]
        return keys[0] if len(keys) == 1 else keys if any(keys) else ""
    if isinstance(value, dict) and not has_no_value(value):
        return {str(name): key for name, item in value.items() if (key := _keys_in(item, decimal_mark))} or ""
    return key_of(value, decimal_mark)
