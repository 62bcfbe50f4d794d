"""Finds cells that would be plain values elsewhere, but do not fit the other cells of their column. Pure.

`500g` is a text among sizes, and a misread number beside `> 1000`."""

import re
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from decimal import Decimal
from functools import cached_property
from itertools import chain, islice
from typing import Final

from esb.config.tables.condition_parser import EXACTLY, STARTS_WITH, list_items
from esb.config.tables.condition_words import show_cell
from esb.config.tables.decision import Condition
from esb.config.tables.foreign_conditions import Respelling, list_prefixes, respell_amount
from esb.config.tables.misread_cells import CellReader, MisreadCell

MAX_SAMPLED_ROWS: Final = 500
MAX_AREA_DIGITS: Final = 3
MIN_CODE_DIGITS: Final = 5
POSTCODE_NAME: Final = re.compile(r"zip|post_?(al_?)?code|plz", re.IGNORECASE)

_LOOSE_SEPARATOR: Final = re.compile(r" ?[+&/] ?| (?i:and|und|or|oder) | ")
_GROUPED_NUMBER: Final = re.compile(r"\d{1,3}( \d{3})+")
_SHORT_CODE: Final = re.compile(r"[A-Z]{2,3}")
_NEGATED_CODE: Final = re.compile(r"(?i:not|non|no|without|nicht|ohne|keine?)[ -]([A-Z]{2,3})")
_MARKED_AREA: Final = re.compile(r"(\d{1,4})(?:[%x_]|er)|PLZ (\d{1,3})")
_AREAS: Final = re.compile(rf"([0-9]{{1,{MAX_AREA_DIGITS}}})(?: ?(?:[-\u2013]|\.\.) ?([0-9]{{1,{MAX_AREA_DIGITS}}}))?")
_DASHED_NUMBERS: Final = re.compile(r"([1-9]\d*) ?- ?([1-9]\d*)")
_DIGIT_LETTERS: Final = str.maketrans("OoIl", "0011")
_MISTYPED_NUMBER: Final = re.compile(r"\b(?=\w*\d)[\dOoIl]+\b")
_ANY_VALUE: Final = re.compile(r"-|[Aa](?:ll|lle|ny)|[Ee](?:gal|lse)|[Ss]onst|[Oo]therwise")


class ColumnReader:
    """Reads the conditions of one column. Its `name` and its first `cells` say which values it is compared with."""

    def __init__(self, reader: CellReader, name: str, cells: Iterable[str]) -> None:
        self._reader = reader
        self._name = name
        self._cells = {cell.strip() for cell in islice(cells, MAX_SAMPLED_ROWS)} - {""}

    def find_misread(self, cell: str) -> MisreadCell | None:
        """Finds out whether a valid cell looks like another condition, by itself or beside the other cells."""
        text = cell.strip()
        prefixes = self._respell_areas(text)
        if prefixes:
            problem = "looks like the beginning of a code, but is compared with the whole code"
            return self._explain(text, problem, prefixes, "If some codes are that short, waive this warning")
        if self._is_small_code(text):
            problem = f"looks like {text.upper()}, but small letters do not match capitals"
            return self._explain(text, problem, text.upper(), f'If you mean the text, write "{EXACTLY}{text}"')
        misread = self._reader.find_misread(cell)
        if misread is not None or text.startswith(EXACTLY):
            return misread
        meant = (
            self._respell_word(text)
            or self._respell_list(text)
            or self._respell_prefixes(text)
            or self._respell_number(text)
            or self._respell_letters(text)
            or self._respell_dash(text)
        )
        return self._reader.explain_misread(text, meant) if meant and self._reader.describe(text) else None

    def _respell_word(self, text: str) -> Respelling | None:
        if _ANY_VALUE.fullmatch(text) and (self._has_number_ranges or self._has_digit_codes or self._code_letters):
            return Respelling("a condition", "*")
        negated = _NEGATED_CODE.fullmatch(text)
        if negated and not text.startswith("NO ") and len(negated[1]) == self._code_letters:  # NO is Norway
            return Respelling("a condition", f"! {negated[1]}")
        return None

    def _respell_list(self, text: str) -> Respelling | None:
        items = _LOOSE_SEPARATOR.split(text)
        if len(items) < 2 or len(set(map(len, items))) > 1:
            return None
        if _GROUPED_NUMBER.fullmatch(text) or list_items(text) == items:
            return None
        listed = " | ".join(items)
        if all(map(_SHORT_CODE.fullmatch, items)) and len(items[0]) == self._code_letters:
            return Respelling("a list", listed)
        if "".join(items).isdecimal() and len(items[0]) > 1 and (self._has_number_ranges or self._has_digit_codes):
            return Respelling("a list", self._respell_areas(listed) or listed)
        return None

    def _respell_prefixes(self, text: str) -> Respelling | None:
        """Finds a list without its separator behind `(starts with)`, such as `50 51`."""
        head, sign, listed = text.partition(STARTS_WITH.strip())
        items = [item.strip() for item in re.split("[|,;]", listed)]
        groups = [self._split_prefix(item) for item in items]
        if not sign or all(len(group) == 1 for group in groups):
            return None
        return Respelling("a list", head + STARTS_WITH + " | ".join(chain.from_iterable(groups)))

    def _split_prefix(self, prefix: str) -> list[str]:
        """Splits a prefix such as `50 51` into the prefixes that are probably meant.

        It is split only if the parts are codes of one length.
        """
        parts = _LOOSE_SEPARATOR.split(prefix)
        are_digits = "".join(parts).isdecimal() and (self._has_number_ranges or self._has_digit_codes)
        are_letters = all(map(_SHORT_CODE.fullmatch, parts)) and len(parts[0]) == self._code_letters
        return parts if len(set(map(len, parts))) == 1 and (are_digits or are_letters) else [prefix]

    def _respell_letters(self, text: str) -> Respelling | None:
        """Finds the letters O and l in the place of digits, in a limit or among numbers."""
        cell = _MISTYPED_NUMBER.sub(lambda found: found[0].translate(_DIGIT_LETTERS), text)
        if cell == text or not self._reader.describe(cell):
            return None
        is_number = text.startswith(("<", ">")) or self._has_number_ranges or self._has_digit_prefixes
        return Respelling("a number", cell) if is_number else None

    def _respell_dash(self, text: str) -> Respelling | None:
        """Finds a range such as `100-20` among other ranges, whose upper limit lacks a digit."""
        found = _DASHED_NUMBERS.fullmatch(text)
        lacks_digit = found is not None and len(found[1]) == len(found[2]) + 1
        return Respelling("a range") if lacks_digit and self._has_number_ranges else None

    def _respell_number(self, text: str) -> Respelling | None:
        area = _MARKED_AREA.fullmatch(text)
        if area and self._has_digit_codes:
            return Respelling("a pattern", STARTS_WITH + (area[1] or area[2]))
        amount = respell_amount(text, self._reader.parse_number)
        return amount if amount and self._has_number_ranges and not self._has_digit_codes else None

    def _respell_areas(self, text: str) -> str:
        """Rewrites a cell such as `50` or `50-53` in a column of whole postcodes as a `(starts with)` condition.

        Returns "" for any other cell.
        """
        areas = [_AREAS.fullmatch(item.strip()) for item in re.split("[|,;]", text)]
        cells = [list_prefixes(found[1], found[2] or found[1]) if found else "" for found in areas]
        if not all(cells) or not self._has_whole_codes or not self._reader.describe(text):
            return ""
        return STARTS_WITH + " | ".join(cell.removeprefix(STARTS_WITH) for cell in cells)

    def _is_small_code(self, text: str) -> bool:
        """Whether a cell is `de` among codes such as `FR`. Three letters may as well be a word."""
        return len(text) == 2 and text.isalpha() and not text.isupper() and text.isascii() and self._code_letters == 2

    def _explain(self, text: str, problem: str, spelling: str, otherwise: str) -> MisreadCell:
        sentences = [
            f'"{show_cell(text)}" {problem}',
            f"Its meaning is: {self._reader.describe(text)}",
            f'Write "{spelling}"',
            otherwise,
        ]
        return MisreadCell(problem, (spelling,), "", ". ".join(sentences))

    @cached_property
    def _conditions(self) -> list[Condition]:
        conditions = []
        for cell in self._cells:
            with suppress(ValueError):
                conditions.append(self._reader.parse(cell))
        return conditions

    @cached_property
    def _has_number_ranges(self) -> bool:
        ranges = [item for cell in self._conditions for item in (cell, *cell.ranges)]
        return any(end and type(end.value) is Decimal for item in ranges for end in (item.low, item.high))

    @cached_property
    def _has_digit_prefixes(self) -> bool:
        return any(prefix.isdecimal() for cell in self._conditions for prefix in cell.prefixes)

    @cached_property
    def _has_digit_codes(self) -> bool:
        """Whether the column has postcodes, or other codes of digits."""
        has_padded_ranges = any(item.padded_to for cell in self._conditions for item in (cell, *cell.ranges))
        return self._has_digit_prefixes or has_padded_ranges or POSTCODE_NAME.search(self._name) is not None

    @cached_property
    def _has_whole_codes(self) -> bool:
        """Whether the column has long postcodes. Other codes, such as the numbers of customers, may be short too."""
        has_long_code = any(re.search(rf"\d{{{MIN_CODE_DIGITS}}}", cell) for cell in self._cells)
        return has_long_code and POSTCODE_NAME.search(self._name) is not None

    @cached_property
    def _code_letters(self) -> int:
        """The length of codes such as `DE`, if the column has more of them than other single words; else 0."""
        words = {word for cell in self._conditions for word in cell.values if type(word) is str and word.isalnum()}
        lengths = Counter(len(word) if _SHORT_CODE.fullmatch(word) else 0 for word in words)
        return max(sorted(lengths), key=lengths.__getitem__, default=0)
