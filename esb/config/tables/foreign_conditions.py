"""Recognises one range, limit or pattern in a spelling that tables do not read, such as `0-30 kg`, `bis 30` or `50*`.

The results only serve warnings. No message is routed by them. Pure."""

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Final, Literal

from msgspec import Struct

from esb.config.tables.condition_parser import EXACTLY, NO_VALUE_CELL, STARTS_WITH, ParseNumber

Sign = Literal["a range", "a limit", "a pattern", "a list", "a number", "a condition"]

MAX_ITEM_CHARACTERS: Final = 80
MAX_LISTED_PREFIXES: Final = 30

_DASHES: Final = dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2015\u2212\uff0d", "-")
_OTHER_SIGNS: Final = {"\u2026": "...", "\uff1e": ">", "\uff1c": "<", "\uff0a": "*", "\u2192": "->", "\u2009": " "}
_LIMIT_SIGNS: Final = dict.fromkeys("\u2267\u2a7e", ">=") | dict.fromkeys("\u2266\u2a7d", "<=")
_PLAIN_SIGNS: Final = str.maketrans(_DASHES | _OTHER_SIGNS | _LIMIT_SIGNS)

_WORDS_BEFORE: Final[Mapping[str, str]] = {
    ">=": ">=|=>|from|von|ab|since|seit|at least|mindestens|min\\.?|vanaf|à partir de",
    "<=": "<=|=<|up to|to|until|bis zu|bis|at most|höchstens|max\\.?|tot|jusqu'à",
    ">": ">|over|above|after|more than|greater than|über|ueber|nach|mehr als|größer als|größer|plus de",
    "<": "<|under|below|before|less than|unter|vor|weniger als|kleiner als|kleiner|moins de",
}
_WORDS_BEHIND: Final[Mapping[str, str]] = {
    ">=": r"\+|\.{2,3}| (?:or|and|oder|und) (?:more|above|over|up|later|mehr|höher|später)",
    "<=": r" (?:or|and|oder|und) (?:less|below|under|earlier|weniger|früher)",
}
_WEEKDAY: Final = "(?i:mon?|tue?|wed?|thu?|fri?|sat?|sun?|di|mi|do|so)"
_FACTORS: Final = frozenset(["k", "tsd", "mio", "mio.", "mrd", "mn", "bn"])

_NUMBER: Final = r"-?\d+(?:[.,' ]\d{3})*(?:[.,]\d+)?"
_CURRENCY: Final = r"[€$£]|EUR|USD|CHF|GBP"
_UNIT: Final = rf" ?(?:{_CURRENCY}|%|°[CF]?|KG|Kg|m[23²³]|[gtlmhk]|[a-z]{{2,}})| [^\W\d_]+\.?"
_AMOUNT: Final = re.compile(rf"(?:({_CURRENCY}) ?)?\+?({_NUMBER})({_UNIT})?")
_ISO_MOMENT: Final = r"(?:19|20)\d\d-[01]\d(?:-[0-3]\d)?"
_LOCAL_DATE: Final = r"\d\d?[./]\d\d?[./](?:\d{4}|\d\d)"
_CLOCK: Final = r"\d\d?:\d\d(?::\d\d)?"
_QUANTITY: Final = rf"(?:(?:{_CURRENCY}) ?)?\+?{_NUMBER}(?:{_UNIT})??"
_MOMENT: Final = rf"{_ISO_MOMENT}|{_LOCAL_DATE}|{_CLOCK}"
_END: Final = rf"{_MOMENT}|{_QUANTITY}"
_CODE: Final = r"[A-Z]{1,4}-?\d+|\d{4}[A-Z]{2}"
_WILDCARDS: Final = r"\.?\*+|\?+|[xX]{2,}|_{2,}|#+|\.{3}"
_FROM: Final = r"(?:(?i:from|von|van|de) )?"
_TO: Final = r" ?(?:--?>?|~|\.{2,3}) ?| (?i:to|bis|until|till|through|thru|tot|t/m|à) "


class Respelling(Struct, frozen=True):
    """A suggested correction of a table cell: the kind of condition that its text seems to mean (`sign`), and the valid
    `cell` for it.

    `cell` is empty if esb knows no such cell. `unit` is left out of the cell. A range that `may_be_code` counts only
    beside another range.
    """

    sign: Sign
    cell: str = ""
    unit: str = ""
    may_be_code: bool = False


def respell(text: str, parse_number: ParseNumber) -> Respelling | None:
    """Recognises a range, limit or pattern in a spelling that tables do not read, such as `0-30 kg`, and returns how to
    write it. Returns None if the whole text looks like none.
    """
    if len(text) > MAX_ITEM_CHARACTERS or "\n" in text:
        return None
    plain = " ".join(text.translate(_PLAIN_SIGNS).split())
    for pattern, build in _FORMS.items():
        found = re.fullmatch(pattern, plain)
        result = None if found is None else build(found, parse_number)
        if result is not None:
            return result
    return None


def has_unit(limit: str) -> bool:
    """Whether a text is a number with a unit or a currency."""
    found = _AMOUNT.fullmatch(limit)
    return found is not None and bool(found[1] or found[3])


def respell_amount(text: str, parse_number: ParseNumber) -> Respelling | None:
    """The number in a text such as `30 kg`, or None for any other text."""
    if len(text) > MAX_ITEM_CHARACTERS or not has_unit(text) or read_number(text, parse_number) is not None:
        return None
    return _with_ends("a number", "{}", [text], parse_number)


def list_prefixes(first: str, last: str) -> str:
    """Writes a range of prefixes, such as `50` to `53`, as the table condition `(starts with) 50 | 51 | 52 | 53`.
    Returns "" if they differ in length, or are too many.
    """
    if len(first) != len(last) or not (first + last).isdecimal():
        return ""
    areas = range(int(first), int(last) + 1)
    if not 0 < areas.stop - areas.start <= MAX_LISTED_PREFIXES:
        return ""
    return STARTS_WITH + " | ".join(str(area).zfill(len(first)) for area in areas)


def read_number(text: str, parse_number: ParseNumber) -> Decimal | None:
    """The number in a text. It is None for other texts, and for a number whose decimal mark is unclear."""
    with suppress(ValueError):
        return parse_number(text)
    return None


def _spell_end(text: str, parse_number: ParseNumber) -> tuple[str, str]:
    """Rewrites one limit of a range, such as `30 kg` or `31.12.2026`, in the syntax of tables. Returns it and its unit.

    The limit is empty if its value is not certain.
    """
    if re.fullmatch(_CLOCK, text):
        return text if text[2] == ":" else f"0{text}", ""
    if re.fullmatch(_LOCAL_DATE, text):
        day = re.fullmatch(r"(\d+)\.(\d+)\.(\d{4})", text)
        return "" if day is None else f"{day[3]}-{day[2]:0>2}-{day[1]:0>2}", ""
    found = _AMOUNT.fullmatch(text)
    if found is None:
        return text, ""
    unit = (found[1] or found[3] or "").strip()
    number = re.sub("[ ']", "", found[2])
    if read_number(number, parse_number) is None and re.fullmatch(r"-?\d+[.,]\d\d?", number):
        number = number.translate(str.maketrans(",.", ".,"))
    is_certain = read_number(number, parse_number) is not None and unit.lower() not in _FACTORS
    return number if is_certain else "", unit


def _with_ends(sign: Sign, form: str, texts: Sequence[str], parse_number: ParseNumber) -> Respelling:
    """Builds the suggested cell for a range, by filling its limits into a form such as `>= {} < {}`.

    Limits with different units give no cell.
    """
    ends = [_spell_end(text, parse_number) for text in texts]
    units = {unit for _, unit in ends if unit}
    if len({unit.lower() for unit in units}) > 1 or not all(end for end, _ in ends):
        return Respelling(sign)
    return Respelling(sign, form.format(*(end for end, _ in ends)), min(units, default=""))


def _build_number_range(found: re.Match[str], parse_number: ParseNumber) -> Respelling | None:
    low, between, high = found.groups()
    result = _with_ends("a range", "{}..{}", (low, high), parse_number)
    if between.strip() != "-":
        return result
    if low.startswith("+"):  # a phone number
        return None
    if low.isdecimal() and high.isdecimal():
        return _judge_dash(low, high, is_spaced=between != "-")
    first, last = (Decimal(re.sub(r"[^\d-]", "", re.split(r"[.,]\d\d?\b", end)[0])) for end in (low, high))
    is_code = any(re.match(r"0\d", end) for end in (low, high)) and len(low) != len(high)
    has_two_units = has_unit(low) and has_unit(high)
    return result if has_two_units or (first <= last and not is_code) else None


def _judge_dash(low: str, high: str, *, is_spaced: bool) -> Respelling | None:
    """Guesses whether two numbers with a dash between them are meant as a range, and returns its right spelling or
    None. Article numbers, phone numbers and postcodes have a dash too.
    """
    is_same_length = len(low) == len(high)
    if int(low) > int(high):
        if len(low) == len(high) + 1 and low.endswith("00") and high.endswith("99"):  # a digit is missing
            return Respelling("a range")
        is_reversed = is_same_length and high.endswith("0") and (low.endswith("9") or is_spaced)
        return Respelling("a range", f"{high}..{low}") if is_reversed else None
    if not is_same_length and re.match(r"0\d", low):
        return None
    is_round = len(low) == 1 or (low[-1] in "05" and high[-1] in "09")
    is_certain = is_spaced or is_same_length or (is_round and len(high) - len(low) < 3)
    return Respelling("a range", f"{low}..{high}", may_be_code=not is_certain)


def _build_moment_range(found: re.Match[str], parse_number: ParseNumber) -> Respelling:
    return _with_ends("a range", ">= {} <= {}", found.groups(), parse_number)


def _build_code_range(found: re.Match[str], _: ParseNumber) -> Respelling | None:
    low, between, high = found.groups()
    is_ordered = len(low) == len(high) and low < high
    is_one_series = low[0].isdigit() or low.rstrip("0123456789") == high.rstrip("0123456789")
    if between == "-" and not (is_ordered and is_one_series):
        return None
    return Respelling("a range", f">= {low} <= {high}" if is_ordered else "")


def _build_letter_range(found: re.Match[str], _: ParseNumber) -> Respelling | None:
    letters = [chr(code) for code in range(ord(found[1]), ord(found[2]) + 1)]
    return Respelling("a range", STARTS_WITH + " | ".join(letters)) if len(letters) > 2 else None


def _build_interval(found: re.Match[str], parse_number: ParseNumber) -> Respelling:
    opening, low, high, closing = found.groups()
    above = ">=" if opening == "[" else ">"
    below = "<=" if closing == "]" else "<"
    return _with_ends("a range", f"{above} {{}} {below} {{}}", (low, high), parse_number)


def _build_enclosed(found: re.Match[str], parse_number: ParseNumber) -> Respelling:
    low, above, below, high = found.groups()
    return _with_ends("a range", f"{above.replace('<', '>')} {{}} {below} {{}}", (low, high), parse_number)


def _build_between(found: re.Match[str], parse_number: ParseNumber) -> Respelling:
    are_moments = re.fullmatch(_MOMENT, found[1]) is not None
    return _with_ends("a range", ">= {} <= {}" if are_moments else "{}..{}", found.groups(), parse_number)


def _operator_of(word: str, words: Mapping[str, str]) -> str:
    """The comparison that a word stands for. A dash stands for "up to"."""
    return next((sign for sign, pattern in words.items() if re.fullmatch(pattern, word, re.IGNORECASE)), "<=")


def _build_limits(found: re.Match[str], parse_number: ParseNumber) -> Respelling | None:
    first_word, first, second_word, second = found.groups()
    is_word = first_word[0].isalpha()
    if is_word and (first_word.isupper() or found.string[found.end(1)] != " "):  # a code such as AB 100 or max5
        return None
    pairs = [(first_word, first), (second_word, second)] if second else [(first_word, first)]
    form = " ".join(f"{_operator_of(word, _WORDS_BEFORE)} {{}}" for word, _ in pairs)
    return _with_ends("a range" if second else "a limit", form, [end for _, end in pairs], parse_number)


def _build_limit_behind(found: re.Match[str], parse_number: ParseNumber) -> Respelling:
    return _with_ends("a limit", f"{_operator_of(found[2], _WORDS_BEHIND)} {{}}", [found[1]], parse_number)


def _build_prefix(found: re.Match[str], _: ParseNumber) -> Respelling:
    return Respelling("a pattern", STARTS_WITH + found[1].strip())


def _build_prefix_range(found: re.Match[str], _: ParseNumber) -> Respelling:
    return Respelling("a pattern", list_prefixes(found[1], found[2]))


def _build_digit_class(found: re.Match[str], _: ParseNumber) -> Respelling:
    return Respelling("a pattern", list_prefixes(found[1] + found[2], found[1] + found[3]))


def _fill(sign: Sign, template: str) -> Callable[[re.Match[str], ParseNumber], Respelling]:
    return lambda found, _: Respelling(sign, found.expand(template))


_BEFORE: Final = f"(?i:{'|'.join(_WORDS_BEFORE.values())})"
_BEHIND: Final = "|".join(_WORDS_BEHIND.values())
_AND: Final = r" ?(?:[,;&-]|&&|and|und|, but)? ?"
_FORMS: Final[Mapping[str, Callable[[re.Match[str], ParseNumber], Respelling | None]]] = {
    r"(?i:\(exactly\)) ?(.+)": _fill("a condition", rf"{EXACTLY}\1"),
    rf"(\d+)(?:{_WILDCARDS})(?:{_TO})(\d+)(?:{_WILDCARDS})": _build_prefix_range,
    r"\^(\w+)(?:\.?\*)?": _build_prefix,
    rf"([A-Z]*-?\d+[-.]?)(?:{_WILDCARDS})": _build_prefix,
    r"(\w[\w ./-]*)\*+": _build_prefix,
    r"([A-Z]+\d*-?)%": _build_prefix,
    r"\^?(\d*)\[(\d)-(\d)\](?:\.?\*)?": _build_digit_class,
    r"(?i:\(?(?:starts?|starting|begins?|beginning|beginnt|beginnend) ?(?:with|mit)\)?):? ?(\w.*)": _build_prefix,
    rf"{_FROM}({_MOMENT})(?:{_TO})({_MOMENT})(?: ?(?:h|Uhr))?": _build_moment_range,
    rf"{_FROM}({_QUANTITY})({_TO})({_QUANTITY})": _build_number_range,
    rf"{_FROM}({_CODE})({_TO})({_CODE})": _build_code_range,
    rf"{_FROM}([A-Z])(?:{_TO})([A-Z])": _build_letter_range,
    rf"{_FROM}{_WEEKDAY}(?:{_TO}){_WEEKDAY}(?<=[a-z])": _fill("a range", ""),
    rf"(?i:between|zwischen) ({_END}) (?i:and|und) ({_END})": _build_between,
    rf"([\[\](]) ?({_END}) ?(?:\.\.|[;,]) ?({_END}) ?([\[\])])": _build_interval,
    rf"({_END}) ?(<=?) ?[^\W\d]+ ?(<=?) ?({_END})": _build_enclosed,
    rf"(?:[^\W\d]+ ?(?=[<>]))?({_BEFORE}) ?({_END})(?:{_AND}({_BEFORE}|-) ?({_END}))??": _build_limits,
    rf"({_END}) ?({_BEHIND})": _build_limit_behind,
    rf"(\.\.\.?) ?({_END})()()": _build_limits,
    r"(?:!=|<>) ?(\w.*)": _fill("a condition", r"! \1"),
    r"(?:[Nn]ot|[Nn]icht|[Ee]xcept|[Aa]ußer|(?:any value|all|alle) (?:except|but|außer)) ([A-Z\d]+\b.*)": _fill(
        "a condition", r"! \1"
    ),
    r"==? ?(\w.*)": _fill("a condition", r"\1"),
    r"any value|\*{2,}|\.\*": _fill("a pattern", "*"),
    r"no value|\((?:leer|blank)\)": _fill("a condition", NO_VALUE_CELL),
}
"""The first form that gives a result counts. The patterns are compiled on first use, since most buses need none."""
