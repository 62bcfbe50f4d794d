"""The order of values by their readings: for `<`, sorting, `min`, `max` and the ranges of decision tables. Pure."""

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import date, datetime, tzinfo
from decimal import Decimal
from itertools import pairwise
from typing import Any, Final

from esb.errors import ExpressionError, with_hint
from esb.message.guesses import is_noting_guesses, note_guess, without_guesses
from esb.message.values import readings
from esb.message.values.days import as_day_or_time, comparable_moments
from esb.message.values.readings import read_clock, read_day, read_number, read_truth
from esb.message.values.typed_values import DeclaredText, SchemaText, decimal_mark_of, undeclared
from esb.message.values.value_equality import UnclearValue

_COMPACT_TIME: Final = re.compile(r"(19|20)\d\d(0[1-9]|1[0-2])[0-3]\d([0-2]\d([0-5]\d){0,2}(\.\d+)?)?", re.ASCII)
_MONTH_AND_YEAR: Final = re.compile(r"(0[1-9]|1[0-2])\.(19|20)\d\d", re.ASCII)
_YEAR_FIRST: Final = re.compile(r"0000(?:([./-])W?00(?:\1(?:00?)(?:[-T ]00(?:[:.]0+)*Z?)?)?)?")
"""The shapes of the times that letters order rightly, such as `2026-06` and `2026/06/01 10:00`."""
_TO_ZEROS: Final = str.maketrans("123456789", "000000000")
_MAY_BE_CODE: Final = re.compile(r"[0-9]+(\.[0-9]+)?")
"""Such a number can stand among codes: `4711` beside `A100`, or `1.2` beside `1.2.1`."""
_WHOLE_PART: Final = re.compile(r"[-\d]+")
_SHORT_NUMBERS: Final = re.compile(r"\d\d?([./-])\d\d?(\1\d\d?)?", re.ASCII)
_SHORT_DAYS: Final = ("%d.%m.%y", "%m.%d.%y", "%y.%m.%d", "%m.%y")
"""The days and months that a version such as `10.1.20`, or a bin such as `01-02-03`, could be."""
_PERIOD_OR_TIME: Final = re.compile(r"[A-Z]* ?\d+[./ -]((?:19|20)\d\d)|\d\d:\d\d ?Uhr|(?:19|20)\d{10,12}UTC", re.ASCII)
"""`007/2026`, `KW 05 2026`, `15:15 Uhr` and `202601311030UTC`."""
_NO_NUMBER: Final = re.compile(r"\W*|n\W?a\W?|nan|null|nil|none|tb[acd]|unknown", re.IGNORECASE)
"""Texts that stand for a missing number."""
_AS_NUMBERS: Final = 'write decimal(x), decimal(x, ",") or string(x)'
_AS_DAYS: Final = 'read them with their format: date(x, "%d/%m/%Y"), or write string(x)'


def order_keys(values: Sequence[Any], zone: tzinfo, operator: str) -> Sequence[Any]:
    """Returns a sort key for each value, so that numbers, days and times are ordered by their meaning.

    None of the values may be empty. Texts that cannot be read like the other values are returned as they are. Raises
    ExpressionError for texts whose characters would give a wrong order.
    """
    kinds = set(map(type, values))
    are_texts = all(issubclass(kind, str) for kind in kinds)
    if DeclaredText in kinds or SchemaText in kinds:
        if are_texts and DeclaredText in kinds:
            return _declared_letters(values, zone, operator)
        if are_texts:
            return _schema_letters(values, zone, operator)
        if any(map(readings.is_number, values)):
            return _read_all(read_number, values) or values
        if not all(isinstance(value, date) or as_day_or_time(value) for value in values):
            return values
    if bool in kinds:
        return _read_all(read_truth, values) or values
    if (numbers := _read_all(read_number, values)) is not None:
        if are_texts:
            _check_numbers([text.strip() for text in values], numbers, operator)
        return numbers
    if (days := _read_all(read_day, values)) is not None:
        if are_texts and is_noting_guesses() and not any(map(as_day_or_time, values)):
            note_guess("strings are compared as dates", 'write date(x, "FORMAT") or string(x)')
        return comparable_moments(days, zone) if any(isinstance(day, datetime) for day in days) else days
    if not are_texts:
        return values
    clocks = _read_all(read_clock, values)
    if clocks is not None and len({clock.utcoffset() for clock in clocks}) == 1:
        return clocks
    texts = [text.strip() for text in values]
    different = set(texts)
    if len(different) > 1 and not all(map(readings.is_word, different)):
        # With a comma or an unclear mark, 1.250 is not the number that its letters show.
        marked = {text.strip() for text in values if decimal_mark_of(text) in (",", "?") and text.strip()[-4:-3] == "."}
        _check_letters(different, set(filter(_MAY_BE_CODE.fullmatch, different - marked)), operator)
    return texts


def is_limit_of_letters(limit: Any) -> bool:
    """Whether the constant in a comparison such as `name < "M"` is a plain word, so that a text is compared with it
    only by its characters.
    """
    return isinstance(limit, str) and (limit.isalpha() or readings.is_word(limit))


def refuse_unreadable_days(values: Sequence[Any]) -> None:
    """Raises ExpressionError for a text that needs a format to be ordered with the days beside it."""
    if any(isinstance(text, str) and readings.resembles_time(text.strip()) and not read_day(text) for text in values):
        hint = 'read it with its format, such as date(x, "%d.%m.%y"), or give its field the type "date"'
        raise UnclearValue("a string", "a date", hint)


def _read_all(read: Any, values: Sequence[Any]) -> list[Any] | None:
    keys = []
    for value in values:
        if (key := read(value)) is None:
            return None
        keys.append(key)
    return keys


def _declared_letters(values: Sequence[str], zone: tzinfo, operator: str) -> list[str]:
    """Returns the sort keys for strings of which some have the declared type "text": their trimmed characters.

    Raises ExpressionError for a date beside a declared string in another form, since `20260115` would sort behind
    `2026-06-01`.
    """
    texts = [text.strip() for text in values]
    if any(type(value) is not DeclaredText and as_day_or_time(value) for value in values) and not _begin_alike(texts):
        raise _no_order(operator, "a date, and a declared string in another form", _AS_DAYS)
    if operator[0] in "<>" and not all(isinstance(value, DeclaredText) for value in values):
        with suppress(ExpressionError):
            keys = without_guesses(order_keys, list(map(undeclared, values)), zone, operator)
            if not _is_order_of_letters(dict(zip(texts, keys, strict=True))):
                meaning = "a declared string is compared character by character, but the values sort differently"
                note_guess(meaning, "write decimal(x), date(x) with its format, or string(x)", is_notice=True)
    return texts


def _schema_letters(values: Sequence[str], zone: tzinfo, operator: str) -> list[str]:
    """Returns the sort keys for values that only a schema declares as strings: their trimmed characters.

    They may be codes, amounts or times, so it raises ExpressionError unless all these readings give the same order.
    Only a sort may take `6.00` and `6.0000` in any order.
    """
    texts = [text.strip() for text in values]
    keys = without_guesses(order_keys, list(map(undeclared, values)), zone, operator)
    pairs = pairwise(key for _, key in sorted(dict(zip(texts, keys, strict=True)).items()))
    if any(one > other or (one == other and not operator.endswith("()")) for one, other in pairs):
        found = "strings of a schema that sort differently as characters and as values"
        raise _no_order(operator, found, "write decimal(x), timestamp(x), date(x) with its format, or string(x)")
    return texts


def _check_numbers(texts: Sequence[str], numbers: Sequence[Any], operator: str) -> None:
    """Raises ExpressionError if strings that are ordered as numbers look like times, and as such have another order.

    As numbers, 199912312359 is greater than 20000101, and 11.2025 is greater than 02.2026.
    """
    is_compact = len(set(map(len, texts))) > 1 and all(map(_COMPACT_TIME.fullmatch, texts))
    if is_compact or all(map(_MONTH_AND_YEAR.fullmatch, texts)):
        as_times = sorted(texts, key=lambda text: text if is_compact else text[3:] + text)
        if as_times != sorted(texts, key=Decimal):
            found = "numbers that look like times, such as 199912312359 and 20000101, or 11.2025 and 02.2026"
            raise _no_order(operator, found, "read them as times, or write decimal(x) or string(x)")
    if is_noting_guesses() and not _is_order_of_letters(dict(zip(texts, numbers, strict=True))):
        note_guess("strings are compared as numbers", "write decimal(x) or string(x)")


def _check_letters(texts: set[str], number_texts: set[str], operator: str) -> None:
    """Raises ExpressionError unless these texts can safely be ordered by their characters.

    They can if they are words or codes, or times that all begin with the year.
    """
    if _begin_alike(texts):
        return
    times = set(filter(readings.resembles_time, texts))
    if times and all(map(_SHORT_NUMBERS.fullmatch, texts)) and _is_order_of_any_days(texts):
        return
    if times and _is_order_of_years(texts):
        return
    if times == texts or not all(map(str.isidentifier, times)):  # among other codes, SET10 is no September
        raise _no_order(operator, "dates or times that cannot all be read", _AS_DAYS)
    numbers = {text: Decimal(text) for text in number_texts}
    others = texts - numbers.keys()
    is_beside_word = numbers and not operator.startswith("sort") and not all(map(_WHOLE_PART.search, others))
    lacks_amount = is_beside_word and (any(map(_NO_NUMBER.fullmatch, others)) or "." in "".join(numbers))
    widths = {len(found[0]) for text in texts if (found := _WHOLE_PART.search(text))}
    if (
        any(map(_is_amount, others))
        or lacks_amount
        or not _is_order_of_letters(numbers)
        or (len(widths) > 1 and all(map(readings.has_unit, others)))
    ):
        kind = "strings that sort differently as numbers, and not all can be read as numbers"
        raise _no_order(operator, kind, _AS_NUMBERS)
    if is_beside_word:
        note_guess("digits are compared with a word character by character", _AS_NUMBERS)


def _is_order_of_any_days(texts: set[str]) -> bool:
    """Whether dates sort by their characters as in the calendar, in each date format that reads some of them.

    Texts with different separators may each have their own format, as `10/12/26` and `09.12.26` do.
    """
    if len({text.strip("0123456789")[0] for text in texts}) > 1:
        return False
    for form in _SHORT_DAYS:
        days = {}
        for text in texts:
            with suppress(ValueError):
                days[text] = datetime.strptime(re.sub("[/-]", ".", text), form)
        if not _is_order_of_letters(days):
            return False
    return True


def _is_order_of_years(texts: set[str]) -> bool:
    """Whether the texts are periods or times of one form, and sorting them by their characters keeps their years in
    order.
    """
    years = {text: found[1] or "" for text in texts if (found := _PERIOD_OR_TIME.fullmatch(text))}
    is_one_form = len({text.translate(_TO_ZEROS) for text in texts}) == 1
    return is_one_form and len(years) == len(texts) and _is_order_of_letters(years)


def _is_amount(text: str) -> bool:
    """Whether a text is an amount with marks or a unit.

    `9,00S` and `SEK 9.00` are, while `1012 AB` and `5.1a` can be codes.
    """
    has_marks = "," in text or ("." in text and " " in text)
    return readings.resembles_amount(text) or (has_marks and (readings.has_unit(text) or read_number(text) is not None))


def _begin_alike(texts: Sequence[str] | set[str]) -> bool:
    """Whether texts are dates or times of one layout with the year first, so that they can be sorted by their
    characters.
    """
    shapes = {text.translate(_TO_ZEROS) for text in texts}
    longest = max(shapes, key=len)
    return _YEAR_FIRST.fullmatch(longest) is not None and all(
        longest.startswith(shape) and longest[len(shape) :][:1] != "0" for shape in shapes
    )


def _is_order_of_letters(numbers: dict[str, Any]) -> bool:
    return all(numbers[one] <= numbers[other] for one, other in pairwise(sorted(numbers)))


def _no_order(operator: str, found: str, hint: str) -> ExpressionError:
    return ExpressionError(with_hint(f"{operator} got {found}", hint), code="M770")
