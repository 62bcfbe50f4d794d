"""Finds the call that reads a refused date or amount, for the hint of its error. esb never applies it by itself."""

import re
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC
from typing import Final
from unicodedata import category

from esb.message.dates.date_format import parse_format
from esb.message.dates.names import LANGUAGES
from esb.message.dates.reading import read_date

_MAX_CHARS: Final = 60
_MILLISECONDS: Final = re.compile(r"1\d{12}", re.ASCII)
_SERIAL_DAY: Final = re.compile(r"[2-7]\d{4}(\.\d+)?", re.ASCII)
"""The days since 1899-12-30, as a spreadsheet counts them, from 1954 to 2119."""
_NUMBERED_DAY: Final = re.compile(r"\d\d?([./-])\d\d?\1\d{4}")
_NAMED_DAY: Final = re.compile(r"\d\d?(\.? |[./-])[^\W\d]+(\.? |[./-])\d{4}")
CLOCKS: Final = frozendict({1: " %H:%M", 2: " %H:%M:%S"})
"""The formats of a time, by its number of colons."""
_AMOUNT: Final = re.compile(r"-?(?P<before>[^\d\s.,-]*)\s*-?(?P<number>\d[\d.,]*)\s*(?P<after>[^\d\s.,-]*)")


def find_date_formats(text: str) -> list[tuple[str, str]]:
    """Returns the usual formats that read a text, each with its language. `03/04/2027` has two."""
    text = text.strip()
    if len(text) > _MAX_CHARS:
        return []
    clock = CLOCKS.get(text.count(":"), "")
    found: dict[object, tuple[str, str]] = {}
    for day, language in _list_day_formats(text):
        with suppress(ValueError):
            moment = read_date(text, parse_format(day + clock), UTC, LANGUAGES[language]).moment
            found.setdefault(moment if "%m" not in day else day, (day + clock, language))
    return list(found.values())


def _list_day_formats(text: str) -> Iterator[tuple[str, str]]:
    if numbered := _NUMBERED_DAY.match(text):
        yield numbered[1].join(("%d", "%m", "%Y")), "en"
        yield numbered[1].join(("%m", "%d", "%Y")), "en"
    elif named := _NAMED_DAY.match(text):
        for language in ("en", "de", *LANGUAGES):
            for month in ("%b", "%B"):
                yield f"%d{named[1]}{month}{named[2]}%Y", language


def find_date_call(text: str) -> str:
    """Returns the call that reads a text as a date, or the calls between which its sender must decide, or ""."""
    if serial := _SERIAL_DAY.fullmatch(text.strip()):
        days = "int(math.trunc(decimal(x)))" if serial[1] else "int(x)"
        return f'addDays("1899-12-30", {days}) if it is the day number of a spreadsheet'
    if _MILLISECONDS.fullmatch(text.strip()):
        return "fromMillis(x) if it counts milliseconds since 1970"
    calls = (
        f'date(x, "{form}")' if language == "en" else f'date(x, "{form}", "{language}")'
        for form, language in find_date_formats(text)
    )
    return " or ".join(calls)


def find_amount_call(text: str) -> str:
    """Returns the call that reads an amount with a currency, such as `$1250.50`, or "".

    It removes only that currency, so an amount in another one stays refused.
    """
    found = _AMOUNT.fullmatch(text.strip()) if len(text) <= _MAX_CHARS else None
    currency = found["before"] + found["after"] if found else ""
    if found is None or (found["before"] and found["after"]) or not _is_currency(currency):
        return ""
    bare = f'replace(x, "{currency}", "")'
    if found["number"].isdigit():
        return f"decimal({bare})"
    return " or ".join(f'decimal({bare}, "{mark}")' for mark in _list_marks(found["number"]))


def _is_currency(text: str) -> bool:
    if re.fullmatch("[A-Z]{3}", text):
        return True
    return re.fullmatch("[A-Z]{0,2}.", text) is not None and category(text[-1]) == "Sc"


def _list_marks(number: str) -> str:
    """The decimal marks that a number may have. `1,250` may have either."""
    last = re.search(r"([.,])(\d*)$", number)
    has_both = "." in number and "," in number
    return last[1] if last and (has_both or len(last[2]) != 3) else ".,"


def with_call(reason: str, call: str) -> str:
    """Adds the call that cures a refusal to its reason, if there is one."""
    return f"{reason}. Write {call}" if call else reason
