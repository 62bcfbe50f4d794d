"""Reads a value as a number, a day, a time of day or a boolean where it has a single reading, and knows the texts that
only resemble one. `value_equality.py` and `value_order.py` compare by these readings. Pure."""

import re
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import cache
from typing import Any, Final

from esb.message.dates.names import LANGUAGES, month_numbers
from esb.message.values.days import as_day_or_time, read_day_or_time
from esb.message.values.typed_values import decimal_mark_of

_MAX_CHARS: Final = 100
"""A longer text is no single value."""
_TRUTHS: Final = frozendict({"true": True, "false": False, "1": True, "0": False})
_TRUE_WORDS: Final = (
    "x y j t yes on ja si sí sì sim oui tak ano wahr vrai vero verdadero verdadeiro waar prawda sant -1"
)
_FALSE_WORDS: Final = "n f no off nein nee nej nei non não nie ne falsch faux falso onwaar fałsz falskt"
_LIKE_TRUTH: Final = dict.fromkeys(_TRUE_WORDS.split(), True) | dict.fromkeys(_FALSE_WORDS.split(), False)

_NUMBER_CHARS: Final = re.compile(r"[-+]?[\d.,'’\s]+([eE][+-]?\d+)?[-+]?")
_PLAIN_NUMBER: Final = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d{1,3})?|\d+\.\d+-", re.ASCII)
_NUMBER: Final = {
    mark: re.compile(
        rf"""(?P<sign>[+-]?)
        (?P<whole>\d+ | (?=[{mark}]\d) | [1-9]\d{{0,2}} (?P<gap>[{other} \u00a0\u202f'’]) \d{{3}} (?:(?P=gap)\d{{3}})*)
        (?:[{mark}](?P<fraction>\d*))? (?P<power>[eE][+-]?\d{{1,3}})? (?P<end>- | (?<=[{mark}]\d\d)\+)?""",
        re.ASCII | re.VERBOSE,
    )
    for mark, other in ((".", ","), (",", "."))
}
_DIGITS: Final = r"(?:[1-9]\d{0,2}(?:,\d\d(?=,))*(?:[.,'’\s]\d{3})+|\d+)(?:[.,]\d*)?"
_CURRENCY: Final = r"(?:[$€£¥₹%]|EUR|USD|GBP|CHF|CR|DR)"
_LIKE_AMOUNT: Final = re.compile(rf"[-+\u2212(<>=' ]*+{_CURRENCY}?[-\s]*+{_DIGITS}\s*+{_CURRENCY}?[-+){{}} ]*")
_WITH_UNIT: Final = re.compile(
    rf"""-?{_DIGITS}\s[^\W\d]{{1,3}}       # 12 kg
    | [A-Z]{{3}}\s-?{_DIGITS}              # SEK 5
    | -?\d[\d.]*[.,]\d*[^\W\d]{{1,3}}      # 100,00H
    | [CD]\d+,\d*                          # C100,00""",
    re.VERBOSE,
)

_YEAR: Final = r"(?:1[89]|2\d|99)\d\d"
_MONTH: Final = r"(?:0?[1-9]|1[0-2])"
_DAY: Final = r"(?:0?[1-9]|[12]\d|3[01])"
_ISO_START: Final = re.compile(rf"\d{{4}}-\d\d-\d\d|{_YEAR}[01]\d[0-3]\d|00010101", re.ASCII)
_DAY_FIRST: Final = re.compile(r"(\d\d?)\.(\d\d?)\.(\d{4})( \d\d:\d\d(?::\d\d)?)?", re.ASCII)
_LIKE_DAY: Final = re.compile(
    rf"""(?:{_DAY}([./-])\ ?{_MONTH}\1 | {_MONTH}([./-]){_DAY}\2) \ ?(?:\d{{4}}|\d\d)(?![\d./-])   # 31.01.26, 1/31/2026
    | {_YEAR}([./-])\ ?{_MONTH}\3\ ?\d\d?(?!\d)                    # 2026/1/31
    | {_YEAR}[01]\d[0-3]\d(?:[T ]?\d\d | [+-]\d{{4}})              # 202601311030UTC
    | \d\d([./-]){_MONTH}\4{_DAY}$ | {_YEAR}年 | /Date\(           # 99-01-31, and the forms of Japan and OData""",
    re.VERBOSE,
)
_DAY_IN_DIGITS: Final = re.compile(r"[3-5]\d{4}(\.\d+)?|(?!0+$)\d{6,8}|1\d{9}(\d{3})?")
"""A day of a spreadsheet, 150126, 15012026, or seconds since 1970."""
_LIKE_PERIOD: Final = re.compile(
    rf"""(?:(?:Q|K?W|CW)\ ?)? 0?\d\d?[./ -](?:19|20)\d\d      # 02/2026, KW 5 2026
    | (?:19|20)\d\d[./-]W?\d\d?                               # 2026-2
    | {_MONTH}/\d\d | {_DAY}\.{_MONTH}\.                      # 02/26, 31.1.""",
    re.VERBOSE,
)
_WITH_MONTH_NAME: Final = re.compile(
    r"""(?:[^\W\d]+,?\ )?                                  # the day of the week
    (?:\d\d?(?:st|nd|rd|th)?[-./ ]* | \d{4}[- ])?          # a day or the year
    ([^\W\d]{3,})[-./ ]* (?:\d\d?[a-z]{0,2},?\ )? (?:\d{4}|\d\d)(?!\w)""",
    re.VERBOSE,
)
_CLOCK: Final = re.compile(r"\d\d?:\d\d(:\d\d([.,]\d+)?)?(Z|[+-]\d\d:\d\d)?", re.ASCII)
_LIKE_CLOCK: Final = re.compile(
    r"\d+:[0-5]\d(:[0-5]\d)?( ?[^\W\d][\w.]{0,3})?|\d\d?([.h]\d\d)? ?([AP]M|[ap]m|Uhr)|\d\d?h\d\d"
)
_CODE: Final = re.compile(r"([^\W\d]++)[^ ,]*")
_BEFORE_VALUES: Final = frozenset(("eur", "usd", "gbp", "chf", "cr", "dr", "q", "w", "kw", "cw"))
"""A text that begins with other letters than these or a month, and has no blank or comma, resembles nothing."""


def is_number(value: Any) -> bool:
    """Whether a value is a number. True and false are none."""
    return isinstance(value, (int, Decimal, float)) and type(value) is not bool


def read_number(value: Any) -> int | float | Decimal | None:
    """Returns the number that a value stands for, or None if it is no number or has two readings.

    A float gives its shortest digits. A text is read by its decimal mark. A text without a mark has a point, or else
    the only mark that fits: `0,00` and `1,000.00` have one reading, and `1,000` has two.
    """
    if not isinstance(value, str):
        is_finite_double = isinstance(value, float) and value - value == 0
        return Decimal(repr(float(value))) if is_finite_double else value if is_number(value) else None
    if value.isdecimal() and value.isascii() and len(value) <= _MAX_CHARS:
        return Decimal(value)
    text = value.strip().replace("\u2212", "-")
    mark = decimal_mark_of(value)
    if len(text) > _MAX_CHARS:
        return None
    if mark in ("", ".") and _PLAIN_NUMBER.fullmatch(text):
        return Decimal(f"-{text[:-1]}" if text[-1] == "-" else text)
    if _NUMBER_CHARS.fullmatch(text) is None:
        return None
    numbers = {_number_with(text, one) for one in (mark if mark in _NUMBER else _NUMBER)} - {None}
    return numbers.pop() if len(numbers) == 1 else None


def _number_with(text: str, mark: str) -> Decimal | None:
    found = _NUMBER[mark].fullmatch(text)
    if found is None or (found["sign"] and found["end"]):
        return None
    whole = "".join(filter(str.isdigit, found["whole"]))
    return Decimal(f"{found['end'] or found['sign']}{whole}.{found['fraction'] or ''}{found['power'] or ''}")


def read_day(value: Any) -> date | None:
    """Returns the day or the timestamp that a value stands for, or None.

    It reads ISO 8601 (also `20260115`, as a text or a number) and `15.01.2026`. A time has an offset only if the text
    has one.
    """
    if isinstance(value, date):
        return value
    text = value.strip() if isinstance(value, str) else str(value).removesuffix(".0") if is_number(value) else ""
    try:
        if _ISO_START.match(text):
            return as_day_or_time(text) or read_day_or_time(text)
        if (found := _DAY_FIRST.fullmatch(text)) is None:
            return None
        day = date(int(found[3]), int(found[2]), int(found[1]))
        return datetime.combine(day, time.fromisoformat(found[4][1:])) if found[4] else day
    except ValueError:
        return None


def read_clock(value: Any) -> time | None:
    """The time of day of a text such as `9:30` or `09:30:00Z`."""
    if not isinstance(value, str):
        return None
    text = value.strip()
    if _CLOCK.fullmatch(text):
        with suppress(ValueError):
            return time.fromisoformat(f"0{text}" if text[1] == ":" else text)
    return None


def read_truth(value: Any) -> bool | None:
    """Returns the boolean that a value stands for, or None. It reads `true` and `false` in any letter case, 1 and 0."""
    if isinstance(value, str):
        return _TRUTHS.get(value.strip().lower()) if len(value) < _MAX_CHARS else None
    return bool(value) if isinstance(value, (int, Decimal, float)) and value in (0, 1) else None


def likely_truth(text: str) -> bool | None:
    """The boolean that a text such as `X`, `N` or `WAHR` often stands for. It can be a code too."""
    return _LIKE_TRUTH.get(text.lower())


def resembles_amount(text: str) -> bool:
    """Whether a text is a number with or without marks: `1,000`, `(5.00)`, `$5`, `5 CR`."""
    return len(text) < _MAX_CHARS and _LIKE_AMOUNT.fullmatch(text) is not None


def has_unit(text: str) -> bool:
    """Whether a text is a number with a few letters: `12 kg`, `SEK 5`, `100,00H`. It can be a code too."""
    return len(text) < _MAX_CHARS and _WITH_UNIT.fullmatch(text) is not None


def resembles_day(text: str, *, in_digits: bool = False) -> bool:
    """Whether a text begins like a day: `01/02/2026`, `31.01.26`, `15-JAN-2026`. `in_digits`: `150126` counts too."""
    if len(text) > _MAX_CHARS or text.isalpha():
        return False
    if _LIKE_DAY.match(text) or (in_digits and _DAY_IN_DIGITS.fullmatch(text)):
        return True
    found = _WITH_MONTH_NAME.match(text)
    return found is not None and found[1].lower() in _month_names()


@cache
def _month_names() -> frozenset[str]:
    return frozenset(name for language in LANGUAGES.values() for name in month_numbers(language))


def resembles_time(text: str) -> bool:
    """Whether a text resembles a day, a month, a week or a time of day."""
    return resembles_day(text) or any(form.fullmatch(text) for form in (_LIKE_PERIOD, _CLOCK, _LIKE_CLOCK))


def resembles_value(text: str) -> bool:
    """Whether a trimmed text looks like a number, a time or a boolean.

    Only such a text may equal one with other characters, or sort differently from its characters.
    """
    lower = text.lower()
    if lower in _TRUTHS or lower in _LIKE_TRUTH:
        return True
    if lower.isalpha():
        return False
    code = _CODE.fullmatch(lower)
    if code and code[1] not in _month_names() and code[1] not in _BEFORE_VALUES:
        return False
    return (
        resembles_time(text)
        or resembles_amount(text)
        or has_unit(text)
        or read_number(text) is not None
        or bool(_ISO_START.match(text))
    )


def is_word(text: str) -> bool:
    """Whether a text is a plain word: it begins with a letter, ends without a blank, and resembles no other value.

    The fast paths of comparisons ask this.
    """
    return text[:1].isalpha() and not text[-1].isspace() and not resembles_value(text)
