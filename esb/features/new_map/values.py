"""The single values of samples: their texts, their numbers, and how much a match of them proves."""

import re
from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any, Final

from esb.expressions.file_numbers import Mark, cell_number
from esb.message.caches import sized_cache
from esb.redaction import quoted

ABSENT: Final[Any] = type("Absent", (), {"__repr__": lambda self: "absent"})()
"""Stands for a field that a sample does not have."""
PLAIN_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?")
_NUMBER_LIKE: Final = re.compile(r"[-+]?[0-9][0-9.,' \u00a0\u202f’]{0,40}-?")
_WORD: Final = re.compile(r"[^\W_]+")
_ONLY_COMMA: Final = re.compile(r"-?(\d+,(\d{1,2}|\d{4,})|0,\d+|\d{1,3}(\.\d{3})+,\d+)-?")
_ONLY_POINT: Final = re.compile(r"-?(\d+\.(\d{1,2}|\d{4,})|0\.\d+|\d{1,3}(,\d{3})+\.\d+)-?")
_CACHED_VALUES: Final = 50_000


def has_value(value: Any) -> bool:
    """Whether a single value is neither absent, null nor blank."""
    return bool(value.strip()) if isinstance(value, str) else value is not None and value is not ABSENT


def is_number(value: Any) -> bool:
    """Whether the format itself calls the value a number."""
    return type(value) in (int, Decimal)


def text_of(value: Any) -> str:
    """A single value as formats without types write it."""
    if isinstance(value, str):
        return value
    if isinstance(value, bool):
        return "true" if value else "false"
    return f"{value:f}" if isinstance(value, Decimal) else str(value) if has_value(value) else ""


def show(value: Any) -> str:
    """Formats a sample's value briefly for a GUESS or GAP comment."""
    return quoted(value, 40) if isinstance(value, str) else "nothing" if value is ABSENT else text_of(value) or "null"


def number_of(value: Any, mark: Mark = ".") -> Decimal | None:
    """Parses a value as a number with this decimal mark. Returns None if it is no number."""
    if isinstance(value, str):
        return _read_number(value, mark)
    return Decimal(value) if is_number(value) else None


@sized_cache(_CACHED_VALUES, max_bytes=64_000_000)
def _read_number(text: str, mark: Mark) -> Decimal | None:
    return cell_number(text.strip(), mark) if _NUMBER_LIKE.fullmatch(text.strip()) else None


def places_of(number: Decimal) -> int:
    """Returns the number of decimal places."""
    return max(0, -int(number.as_tuple().exponent))


def find_decimal_mark(values: Iterable[Any]) -> Mark:
    """Returns the decimal mark that most of the texts have, or "" if none shows it. `1.234` shows nothing."""
    texts = {value for value in values if isinstance(value, str)}
    commas, points = (sum(1 for text in texts if form.fullmatch(text)) for form in (_ONLY_COMMA, _ONLY_POINT))
    return "," if commas and commas >= points else "." if points else ""


def leaves_of(tree: Any, most_items: int = 20) -> Iterator[Any]:
    """The single values of a tree, from the first items of each list."""
    if isinstance(tree, (dict, list)):
        children = tree.values() if isinstance(tree, dict) else tree[:most_items]
        for child in children:
            yield from leaves_of(child, most_items)
    elif has_value(tree):
        yield tree


@sized_cache(_CACHED_VALUES, max_bytes=64_000_000)
def loose_keys(text: str) -> frozenset[str]:
    """Returns keys for matching a value loosely with its other spellings and parts: its text, words and digits."""
    folded = text.casefold().strip()[:200]
    keys = {folded, *(word.lstrip("0") for word in _WORD.findall(folded))}
    if digits := re.sub(r"\D", "", folded):
        keys.add(digits.strip("0"))
        keys.add("day " + "".join(sorted(digits[:8])) if len(digits) >= 8 else "")
    return frozenset(keys - {""})


def weigh_evidence(values: Iterable[Any]) -> float:
    """Scores how unlikely it is that a rule gives these different values by chance.

    Each digit other than 0 scores 1.
    """
    weight = 0.0
    for value in values:
        text = "1" if isinstance(value, bool) or value in ("true", "false") else text_of(value)
        text = text.rstrip("0") if "." in text or "," in text else text
        weight += sum(1.4 if sign.isalpha() else 0.5 if sign == "0" else sign.isdigit() for sign in text.lstrip("0"))
    return weight
