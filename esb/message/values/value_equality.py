"""Whether two single values are equal by their readings: for `==`, `in`, cases, selectors and decision tables. Pure."""

import re
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, date, tzinfo
from typing import Any, Final

from esb.errors import ExpressionError, with_hint
from esb.message.guesses import note_guess, without_guesses
from esb.message.values import readings
from esb.message.values.days import as_day_or_time, comparable_moments, moment_in
from esb.message.values.readings import is_number, read_clock, read_day, read_number, read_truth
from esb.message.values.typed_values import DeclaredText, SchemaText, decimal_mark_of, undeclared
from esb.message.values.value_rules import key_of, letters_of

_CODE: Final = re.compile(r"\+?[0-9]+")
_ISO_DAY: Final = re.compile(r"\d{4}-\d\d-\d\d")
_PADDED: Final = re.compile(r"[+-]?0[0-9]|\+[0-9]+$")
_NO_DIGITS: Final = re.compile(r"[^0-9]+")
_NANOSECONDS: Final = re.compile(r":\d\d[.,]\d{6}0*[1-9]")
"""Python would drop these digits, and two times would be equal."""
_AS_NUMBER: Final = 'write decimal(x), decimal(x, ",") or decimal(x, ".")'


class UnclearValue(ExpressionError):
    """The error for a comparison with a text that resembles the other value, but may mean something else."""

    def __init__(self, subject: str, meaning: str, hint: str) -> None:
        super().__init__(with_hint(f"{subject} resembles {meaning}, but may mean something else", hint), code="M770")


def are_equal(left: Any, right: Any, zone: tzinfo = UTC) -> bool:
    """Whether two texts, numbers, days or booleans are one value. Raises ExpressionError for a text that resembles the
    other value, and has no single reading."""
    one = letters_of(left)
    other = letters_of(right)
    if one == other and {decimal_mark_of(left), decimal_mark_of(right)} != {",", "."}:
        return True
    if not one or not other:
        return False
    if one[0].isalpha() and other[0].isalpha() and one[0] not in "tTfF" and other[0] not in "tTfF":
        return False  # the usual case of two words
    are_texts = isinstance(left, str) and isinstance(right, str)
    if are_texts and _CODE.fullmatch(one) and _CODE.fullmatch(other):
        return False
    if _ISO_DAY.fullmatch(one) and _ISO_DAY.fullmatch(other):
        return False
    if are_texts:
        kinds = (type(left), type(right))
        if SchemaText in kinds and DeclaredText not in kinds:
            return _are_equal_strings(undeclared(left), undeclared(right), zone)
    if isinstance(left, DeclaredText) or isinstance(right, DeclaredText):
        return _equals_declared(*((one, right) if isinstance(left, DeclaredText) else (other, left)), zone)
    if _is_boolean(left) or _is_boolean(right):
        return _are_equal_truths(left, right) if _is_boolean(left) else _are_equal_truths(right, left)
    is_equal = _are_equal_readings(left, right, zone)
    if is_equal and are_texts:
        remedy = "write decimal(x) or string(x)"
        note_guess("two different strings are equal as numbers or times", remedy)
    return is_equal


def _are_equal_strings(left: str, right: str, zone: tzinfo) -> bool:
    """Whether two strings of a schema with different characters are equal, which they are only as the same time.

    As numbers they may be two codes, such as the positions 1.1 and 1.10. That holds the message.
    """
    with suppress(UnclearValue):
        if without_guesses(are_equal, left, right, zone):
            if all(read_day(text) or read_clock(text) for text in (left, right)):
                return True
            meaning = "two strings of a schema have different characters but the same value, such as 6.00 and 6.0000"
            note_guess(meaning, "write decimal(x) or string(x)", is_notice=True)
    return False


def _equals_declared(text: str, other: Any, zone: tzinfo) -> bool:
    """Compares a string whose type is declared as text with another value. It never equals a string with other
    characters.

    Raises UnclearValue if it is only another spelling of the value, because one of the two types is then a mistake.
    """
    if isinstance(other, str):
        return False
    if is_number(other) and str(other) == text:
        return True
    is_equal = are_equal(text, other, zone)
    if is_equal and not (isinstance(other, date) and as_day_or_time(text)):
        raise UnclearValue("a declared string", "the other value", "convert it, or compare it with a string")
    return is_equal


def _is_boolean(value: Any) -> bool:
    return type(value) is bool or (isinstance(value, str) and value.strip().lower() in ("true", "false"))


def _are_equal_truths(boolean: Any, other: Any) -> bool:
    """Whether a value equals a boolean. Raises UnclearValue for a text that may be a code or that boolean.

    `N` differs from true both as a code and as a boolean. `X` differs only as a code, and so is unclear.
    """
    if (truth := read_truth(other)) is not None:
        return truth is read_truth(boolean)
    likely = readings.likely_truth(letters_of(other))
    number = read_number(other) if likely is None else None
    if number is not None:
        return read_truth(number) is read_truth(boolean)
    if likely is read_truth(boolean):
        raise UnclearValue("a string", "true or false", 'compare it with its own word: string(x) == "X"')
    return False


def _are_equal_readings(left: Any, right: Any, zone: tzinfo) -> bool:
    """Whether two values are the same number, day or time of day. Raises UnclearValue where that is unclear."""
    one = read_number(left)
    other = read_number(right)
    if one is not None and other is not None:
        if one == other and _may_be_codes(left, right):
            raise UnclearValue(
                "a string with a leading zero or plus", "the other number", "write decimal(x) or string(x)"
            )
        return one == other
    if one is not None or other is not None:
        for value, number in ((left, right), (right, left)):
            if read_number(value) is None and _may_be_number(letters_of(value), number):
                raise UnclearValue("a string", "the other number", _AS_NUMBER)
    day = read_day(left)
    other_day = read_day(right)
    if day is not None and other_day is not None:
        if type(day) is not date or type(other_day) is not date:
            day, other_day = comparable_moments((day, other_day), zone)
        is_equal = day == other_day
        return is_equal and not any(isinstance(value, str) and _NANOSECONDS.search(value) for value in (left, right))
    if (day or other_day) and readings.resembles_day(letters_of(right if day else left), in_digits=True):
        raise UnclearValue("a value", "a date", 'read it with its format: date(x, "%d/%m/%Y"), or write string(x)')
    clock = read_clock(left)
    return clock is not None and clock == read_clock(right)


def _may_be_codes(left: Any, right: Any) -> bool:
    """Whether two strings that are equal as numbers may be two different codes.

    Examples are `0100` beside `100.00`, and `038.10` beside `038.1`. Zero is always zero.
    """
    if not (isinstance(left, str) and isinstance(right, str) and read_number(left)):
        return False
    padded = [text for text in (left.strip(), right.strip()) if _PADDED.match(text)]
    return any(map(_CODE.fullmatch, padded)) or (len(padded) == 2 and padded[0].rstrip("0") == padded[1].rstrip("0"))


def _may_be_number(text: str, number: Any) -> bool:
    """Whether a text without a single reading may mean this number. `1,000` may be 1 or 1000, but never 0."""
    resembles = readings.resembles_amount(text) or (is_number(number) and readings.has_unit(text))
    return resembles and _significant_digits(text) == _significant_digits(key_of(read_number(number)))


def _significant_digits(text: str) -> str:
    return _NO_DIGITS.sub("", text).strip("0")


def equal_among[T](values: Iterable[T], is_equal: Callable[[T], bool]) -> Iterator[T]:
    """Yields the values for which `is_equal` is true.

    An ambiguous comparison raises its ExpressionError only if no value is equal: `"X"` is in `[true, "X"]`.
    """
    unclear = None
    is_found = False
    for value in values:
        try:
            if is_equal(value):
                is_found = True
                yield value
        except UnclearValue as error:
            unclear = unclear or error
    if unclear is not None and not is_found:
        raise unclear


class ValueIndex:
    """An index over a list, which finds the items that equal a value without comparing each of them."""

    def __init__(self, values: Iterable[Any], zone: tzinfo = UTC) -> None:
        self._values = list(values)
        self._zone = zone
        self._places: dict[Hashable, list[int]] = {}
        for place, value in enumerate(self._values):
            for trace in self._traces(value, is_listed=True):
                self._places.setdefault(trace, []).append(place)
        self._has_readings = not all(isinstance(trace, str) for trace in self._places)
        """Whether a listed value may be a number, a time or a boolean. If none may, only the same letters are equal."""

    def find(self, value: Any) -> list[int]:
        """Returns the indexes of the items that equal a value, in order. Raises UnclearValue as `equal_among` does."""
        if isinstance(value, str) and readings.is_word(value):
            return self._places.get(value, [])
        traces = self._traces(value, is_listed=False) if self._has_readings else {letters_of(value)}
        places = {place for trace in traces for place in self._places.get(trace, ())}
        if not places:
            return []
        return list(equal_among(sorted(places), lambda place: are_equal(value, self._values[place], self._zone)))

    def _traces(self, value: Any, *, is_listed: bool) -> set[Hashable]:
        """Returns the hash keys under which a value is indexed or searched.

        Two values that are equal, or unclear beside each other, share at least one of these keys.
        """
        text = letters_of(value)
        if not text or readings.is_word(text):
            return {text}
        if text.isdecimal() and len(text) < 5 and int(text) > 1:
            return {("digits", text.strip("0"))}  # the usual number is no day and no boolean
        number = read_number(value)
        day = read_day(value)
        traces: set[Hashable] = {text, read_clock(value) or text}
        if number is not None or readings.resembles_amount(text) or readings.has_unit(text):
            traces.add(("digits", _significant_digits(text if number is None else key_of(number))))
        if _is_boolean(value) or number in (0, 1) or readings.likely_truth(text) is not None:
            traces |= {("boolean", True), ("boolean", False)} if _is_boolean(value) else {("boolean", is_listed)}
        if day is not None:
            traces.add(moment_in(day, self._zone))
        if day is not None or readings.resembles_day(text, in_digits=True):
            traces.add(("day", (day is None) == is_listed))
        return traces
