"""Finds the mistakes in a date format, and the format that was probably meant."""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from esb.message.caches import sized_cache
from esb.message.dates.date_format import DAYS, FRACTIONS, HOURS, YEARS, FormatPart, ParsedFormat, parse_format
from esb.message.dates.reading import READABLE, meaning_of

MAX_FORMAT_CHARACTERS: Final = 500
_WRITABLE: Final = READABLE | {"C", "g"}
_MONTHS: Final = frozenset("mbBh")
_OTHER_PRODUCTS: Final = {
    "yyyy": "%Y", "YYYY": "%Y", "uuuu": "%Y", "yy": "%y", "YY": "%y", "MMMM": "%B", "MMM": "%b", "MM": "%m",
    "M": "%-m", "dddd": "%A", "ddd": "%a", "dd": "%d", "DD": "%d", "d": "%-d", "D": "%-d", "DDD": "%j", "EEEE": "%A",
    "EEE": "%a", "HH24": "%H", "HH": "%H", "H": "%-H", "hh": "%I", "h": "%-I", "mm": "%M", "MI": "%M", "ss": "%S",
    "SSS": "%3f", "SS": "%S", "a": "%p", "tt": "%p", "XXX": "%:z", "Z": "%z", "JJJJ": "%Y", "TT": "%d", "T": "T",
}  # fmt: skip
"""The runs of letters that mean the same in Java, .NET, SQL and spreadsheets, as far as these know them."""
_PATTERN_RUN: Final = re.compile(r"""'([^']+)'|"([^"]+)"|HH24|MI|([A-Za-z0-9'"\\\[])\3*""")
_NEEDS_MONTH: Final = frozenset(("D", "DD", "d", "ddd"))
"""Without a month, some products take these for the day of the year or of the week."""
_PATTERN_WORD: Final = re.compile(r"(?<![A-Za-z])(?:yyyy|YYYY|MM|dd|DD|HH|mm|ss|SSS)(?![A-Za-z])")
_NEAREST: Final = frozendict({"%i": "%M", "%Q": "%s%3f", "%.": ".%", "%": "%%"})
_GENERAL_HINT: Final = 'a format looks like "%d.%m.%Y". For all directives, see esb docs days-and-times'


class DateFormatFault(NamedTuple):
    """The fault of a format, and a hint to the right one."""

    message: str
    hint: str


@sized_cache(1000)
def find_fault(text: str, *, is_read: bool) -> DateFormatFault | None:
    """The first fault of a format for reading or for writing; None for a sound one."""
    if len(text) > MAX_FORMAT_CHARACTERS:
        return DateFormatFault(f"a date format has at most {MAX_FORMAT_CHARACTERS} characters", "")
    form = parse_format(text)
    if not form.letters and "%%" not in text:
        return DateFormatFault(f'the date format "{text:.60}" has no directive with %', _hint_for_pattern(text))
    reasons = list[str]()
    meant = text
    while len(reasons) < 5:
        found = next(_mistakes(parse_format(meant), is_read), None)
        if found is None:
            break
        reasons.append(found[0])
        meant = found[1]
    if reasons:
        is_known = all(not part.letter or _exists(part, is_read) or part.text in _NEAREST for part in form.parts)
        hint = f'write "{meant}"' if is_known else _GENERAL_HINT
        return DateFormatFault(f'in the date format "{text:.60}", {reasons[0]}', hint)
    return _reading_fault(form) if is_read else None


def _hint_for_pattern(text: str) -> str:
    """Returns the hint for a date pattern in the syntax of another product, such as `dd.MM.yyyy`.

    The hint suggests a format only if each run of letters has a single meaning.
    """
    meant = _translate(text) if re.search("yy|YY|MM|dd|DD|HH|hh|mm|JJ", text) else ""
    while found := next(_misplaced(parse_format(meant)), None):
        if found[1] == meant:
            break
        meant = found[1]
    if "%p" not in meant:
        meant = meant.replace("%I", "%H").replace("%-I", "%-H")
    form = parse_format(meant)
    runs = {run[0] for run in _PATTERN_RUN.finditer(text)}
    is_unclear = (runs & _NEEDS_MONTH and form.letters.isdisjoint(_MONTHS)) or runs >= {"HH", "MI"}  # Oracle: 1 to 12
    if not meant or is_unclear or next(_mistakes(form, is_read=False), None):
        return _GENERAL_HINT
    return f'write "{meant}"'


def _translate(text: str) -> str:
    """Converts a date pattern such as `dd.MM.yyyy` to a format such as `%d.%m.%Y`; "" when a run of letters is not
    known.
    """
    meant = ""
    end = 0
    for run in _PATTERN_RUN.finditer(text):
        is_fraction = "%S" in meant and re.fullmatch("S{1,9}|f{1,9}", run[0])
        directive = f"%{len(run[0])}f" if is_fraction else run[1] or run[2] or _OTHER_PRODUCTS.get(run[0])
        if directive is None:
            return ""
        meant, end = meant + text[end : run.start()] + directive, run.end()
    return meant + text[end:]


def _with(form: ParsedFormat, wrong: FormatPart, right: str) -> str:
    """Returns the text of a format with the part `wrong` replaced by `right`."""
    return "".join(right if part is wrong else "%%" if part == FormatPart("%") else part.text for part in form.parts)


def _mistakes(form: ParsedFormat, is_read: bool) -> Iterator[tuple[str, str]]:
    """Yields a description of each mistake in a date format, with the format in which that mistake is corrected."""
    letters = form.letters
    for part in form.parts:
        if not part.letter:
            word = _PATTERN_WORD.search(part.text)
            if not word:
                continue
            right = _OTHER_PRODUCTS[word[0]]
            if right[-1] not in letters:
                yield (
                    f"{word[0]} is no directive, and stands for these very letters",
                    _with(form, part, part.text.replace(word[0], right, 1)),
                )
        elif not _exists(part, is_read):
            reason = "cannot be read" if _exists(part, False) else "is no directive"
            yield f"{part.text:.20} {reason}", _with(form, part, _NEAREST.get(part.text, ""))
        elif part.letter in ("I", "l") and letters.isdisjoint("pP"):
            yield f"{part.text} is the hour from 1 to 12, and needs %p", _with(form, part, "%H")
        elif part.letter in ("G", "g") and "V" not in letters:
            yield f"{part.text} is the year of the week, and differs at New Year", _with(form, part, "%Y")
        elif part.letter in ("Y", "y") and "V" in letters and letters.isdisjoint({"G", "g", *_MONTHS, *DAYS}):
            yield "the week %V belongs to the year %G, which differs at New Year", _with(form, part, "%G")
    yield from _misplaced(form)
    if "%D" in form.text.replace("%%", "") and sum(part.letter == "m" for part in form.parts) > 1:
        yield "%D is a whole date", form.text.replace("%D", "%d")


def _exists(part: FormatPart, is_read: bool) -> bool:
    widths = "123456789" if part.letter in FRACTIONS else part.width if len(part.width) <= 2 and not is_read else ""
    is_first_year = part.letter == "y" and len(part.width) == 4
    return part.letter in (READABLE if is_read else _WRITABLE) and (part.width in widths or is_first_year)


def _misplaced(form: ParsedFormat) -> Iterator[tuple[str, str]]:
    """Yields the directives that have the wrong letter case, such as `%M` for the month, each with the corrected
    format.
    """
    directives = [FormatPart(""), *(part for part in form.parts if part.letter), FormatPart("")]
    months = sum(part.letter in _MONTHS for part in directives)
    for before, part, after in zip(directives, directives[1:], directives[2:], strict=False):
        is_in_date = not {before.letter, after.letter}.isdisjoint(YEARS | DAYS)
        is_in_time = before.letter in HOURS or after.letter == "S"
        if part.letter == "M" and is_in_date and not is_in_time:
            yield "%M is the minute, and %m the month", _with(form, part, "%m")
        elif part.letter == "m" and is_in_time and (months > 1 or after.letter not in YEARS | DAYS):
            yield "%m is the month, and %M the minute", _with(form, part, "%M")
        elif part.letter == "h" and after.letter in ("M", "m"):
            yield "%h is the name of the month, and %H the hour", _with(form, part, "%H")
        elif part.letter == "s" and before.letter == "M" and "S" not in form.letters:
            yield "%s are the seconds since 1970, and %S the second", _with(form, part, "%S")


def _reading_fault(form: ParsedFormat) -> DateFormatFault | None:
    """Returns the fault of a format that reads a field twice, or a day without a year; None if it does neither."""
    shown = f'the date format "{form.text:.60}"'
    seen = set[str]()
    for part in (part for part in form.parts if part.letter):
        meaning = "Y" if part.letter == "y" else meaning_of(part)
        if meaning in seen:
            return DateFormatFault(f"{shown} reads {part.text} twice", f'write "{_with(form, part, "").strip()}"')
        seen.add(meaning)
    if not form.letters.isdisjoint(DAYS) and form.letters.isdisjoint(YEARS):
        hint = f'put a year before the string: date(formatDate(now, "%Y ") + x, "%Y {form.text}")'
        return DateFormatFault(f"{shown} has a day without a year, which would be 1900", hint)
    return None
