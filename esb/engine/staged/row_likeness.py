"""Describes rows so that they are recognised after a spreadsheet has written their cells in another way.

Different rows can be alike. Likeness is therefore a reason to park a row, never to drop it.
"""

import hashlib
import re
from array import array
from collections import Counter
from collections.abc import Container, Iterator, Mapping
from functools import lru_cache
from itertools import islice
from typing import Any, NamedTuple

from esb.engine.store.staged.faulty_files import DIGEST_BYTES, Cell

DESCRIBED_ROWS = 20
"""The first rows of a file, which are compared cell by cell."""

_MAX_NUMBER_CHARS = 64
_MAX_CELLS = 1000
_REMEMBERED_CELLS = 8192
_DECORATION = re.compile(r"""[\s'"=\u2019]""")
_NUMBER = re.compile(r"([+-]?)[$€£]?([0-9.,]*[0-9])[$€£]?")
_THOUSANDS = re.compile(r"[1-9][0-9]{0,2}([.,])[0-9]{3}(?:\1[0-9]{3})*")
_DATE = re.compile(r"(\d{1,4})[-./](\d{1,2})[-./](\d{1,4})(?:[ T](\d\d?):(\d\d)(?::\d\d)?)?")
_RUNS = ((re.compile(r"[A-Z]+"), "A"), (re.compile(r"[a-z]+"), "a"), (re.compile(r"[0-9]+"), "9"))


class Rows(NamedTuple):
    """The fingerprints of a file's rows, for comparing it with another file.

    `digests` are the exact digests, joined. `likenesses` are the loose ones of `LikenessDigests`. `cells` describe the
    cells of the first rows.
    """

    digests: bytes
    likenesses: bytes
    cells: list[list[Cell]]


class LikenessDigests:
    """Makes loose fingerprints of one file's rows, which stay equal when a spreadsheet reformats the cells. It caches
    recent cells, because dates, codes and amounts repeat.
    """

    def __init__(self) -> None:
        self._recent_meaning = lru_cache(_REMEMBERED_CELLS)(_meaning)

    def of(self, values: Any) -> bytes:
        """A digest of a row that ignores spaces, capitals, leading zeros and the formats of numbers and dates."""
        recent = self._recent_meaning
        meanings = [recent(text) if len(text) <= _MAX_NUMBER_CHARS else _meaning(text) for text in _cell_texts(values)]
        return _hash("\x1f".join(meanings))


def describe_cells(values: Any) -> list[Cell]:
    """Returns two digests for each cell of a row: one of its normalized value, and one of its format."""
    return [(_hash(_meaning(text)), _hash(_format(text))) for text in islice(_cell_texts(values), _MAX_CELLS)]


def is_reformatted(before: list[Cell], after: list[Cell]) -> bool:
    """Whether two rows are probably the same row with reformatted cells.

    At least half of the cells must be alike, and the others must have another format, as 4006381333931 and 4.00638E+12
    do. Another value in the same format shows another row.
    """
    if len(before) != len(after):
        return False
    changed = [(old, new) for old, new in zip(before, after, strict=True) if old[0] != new[0]]
    return 2 * len(changed) <= len(before) and all(old[1] != new[1] for old, new in changed)


def as_numbers(digests: bytes) -> memoryview:
    """Returns a view of joined 8-byte row digests as one integer for each row, without a copy."""
    return memoryview(digests).cast("Q")


def mark_repeats(before: bytes, bad: Container[int], after: bytes) -> bytearray:
    """Compares the row digests of two files, and returns a byte for each row of `after`: 1 if it is a good row of
    `before`.

    Each good row marks only the first equal row. Rows are compared group by group, because a Counter of a million needs
    over 100 MB.
    """
    old = as_numbers(before)
    new = as_numbers(after)
    marks = bytearray(len(new))
    for old_places, new_places in zip(_group_places(before), _group_places(after), strict=True):
        good = Counter(old[at] for at in old_places if at + 1 not in bad)
        for at in new_places:
            if good.get(new[at]):
                good[new[at]] -= 1
                marks[at] = 1
    return marks


def _group_places(digests: bytes) -> list[array[int]]:
    """Sorts the indexes of the rows into 256 groups, by the first byte of their digest."""
    groups = [array("I") for _ in range(256)]
    for at, first in enumerate(digests[::DIGEST_BYTES]):
        groups[first].append(at)
    return groups


def _cell_texts(values: Any) -> Iterator[str]:
    """Yields all leaf values of a row as text, in a fixed order."""
    pending = [values]
    while pending:
        value = pending.pop()
        if type(value) is str:
            yield value
        elif isinstance(value, Mapping):
            pending += [value[name] for name in sorted(value, key=str)]
        elif isinstance(value, (list, tuple)):
            pending += value
        else:
            yield "" if value is None else str(value)


def _meaning(text: str) -> str:
    """Normalizes the text of a cell, so that different spellings of one date, number or word become equal."""
    if date := _DATE.fullmatch(text.strip()):
        numbers = [int(number or 0) % 100 for number in date.groups()]
        return str(sorted(numbers[:3]) + numbers[3:])
    text = _DECORATION.sub("", text).casefold()
    number = None if len(text) > _MAX_NUMBER_CHARS else _NUMBER.fullmatch(text)
    if not number:
        return text
    sign, digits = number.groups()
    mark = -1 if _THOUSANDS.fullmatch(digits) else max(digits.rfind("."), digits.rfind(","))
    whole, fraction = (digits, "") if mark < 0 else (digits[:mark], digits[mark + 1 :])
    return f"{sign.strip('+')}{whole.replace('.', '').replace(',', '').lstrip('0')}.{fraction.rstrip('0')}"


def _format(text: str) -> str:
    """Returns the shape of a cell's text, in which each run of capitals, small letters or digits is one symbol."""
    if _THOUSANDS.fullmatch(text.lstrip("+-")):
        return "9.999"  # 1.500 can also be a fraction, and come back as 1.5
    for run, symbol in _RUNS:
        text = run.sub(symbol, text)
    return text


def _hash(text: str) -> bytes:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=DIGEST_BYTES).digest()
