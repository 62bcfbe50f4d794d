"""Finds the values of hidden fields outside of their fields, in any case and encoding. Pure."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from esb.message.masking.encodings import MAX_WORD_CHARS, Unescaped, base64_texts

MIN_VALUE_CHARS: Final = 3
"""Shorter values are hidden only in their fields."""

_MIN_CHARS_IN_WORD: Final = 8
"""A shorter value is found only as a whole word."""
_MIN_CUT_CHARS: Final = 16
"""The beginning of a value that is recognised where an error has cut the value."""
_REST_OF_WORD: Final = re.compile(r"[\w+/=]*", re.ASCII)
_MAX_VALUE_NESTING: Final = 3
_MAX_SEARCHED_HEADS: Final = 100
_SAME: Final = (("İ", "i"), ("ς", "σ"), ("+", " "), ("'", '"'), ("`", '"'))

Origin = tuple[str, str]
"""The name of a hidden field, and its value."""
Hit = tuple[int, int, Origin]


def _fold(text: str) -> str:
    """The text in lower case, with one character for all quotes and for the spaces of forms. Its length stays."""
    for character, same in _SAME:
        text = text.replace(character, same)
    return text.lower()


def _most_similar(values: Sequence[str], text: str) -> tuple[int, str]:
    """The one of the sorted values that has the longest beginning in common with a text, after that length."""
    at = bisect_left(values, text)
    return max((_count_equal(value, text), value) for value in values[max(at - 1, 0) : at + 1])


def _count_equal(one: str, other: str) -> int:
    pairs = enumerate(zip(one, other, strict=False))
    return next((at for at, (first, second) in pairs if first != second), min(len(one), len(other)))


class KnownValues:
    """The time of a search grows with the text, not with the number of values."""

    def __init__(self, origins: Mapping[str, Origin] = {}) -> None:
        self._origins = origins
        self._lengths: dict[str, set[int]] = {}
        self._long: dict[str, list[str]] = {}
        for text in sorted(origins):
            self._lengths.setdefault(text[:MIN_VALUE_CHARS], set()).add(len(text))
            if len(text) > _MIN_CUT_CHARS:
                self._long.setdefault(text[:_MIN_CUT_CHARS], []).append(text)

    def with_values(self, origins: Iterable[Origin]) -> KnownValues:
        """These values and some more, each of at least `MIN_VALUE_CHARS`."""
        more = {_fold(text): origin for origin in origins for text in (origin[1], origin[1].upper())}
        return self if more.keys() <= self._origins.keys() else KnownValues({**more, **self._origins})

    def replace(self, text: str, alias: Callable[[str, str], str]) -> str:
        """The text with the alias of each value in its place. Base64 that contains a value is replaced as a whole."""
        if not self._origins:
            return text
        pieces, done = [], 0
        for start, end, origin in sorted(self._find(text, _MAX_VALUE_NESTING), key=lambda hit: (hit[0], -hit[1])):
            if start >= done:
                pieces += [text[done:start], alias(*origin)]
            if end > done:
                rest = _REST_OF_WORD.match(text, end) if end - start >= MAX_WORD_CHARS else None
                done = end if rest is None else rest.end()
        return "".join(pieces) + text[done:]

    def _find(self, text: str, nesting: int) -> Iterator[Hit]:
        yield from self._find_plain(_fold(text))
        if not nesting:
            return
        if (view := Unescaped(text)).text != text:
            for start, end, origin in self._find(view.text, nesting - 1):
                yield *view.escaped_span(start, end), origin
        for start, end, content in base64_texts(text):
            if hit := next(self._find(content, min(nesting - 1, 1)), None):
                yield start, end, hit[2]

    def _find_plain(self, text: str) -> Iterator[Hit]:
        for start in self._starts(text):
            for length in self._lengths[text[start : start + MIN_VALUE_CHARS]]:
                end = start + length
                if end > len(text) or (origin := self._origins.get(text[start:end])) is None:
                    continue
                if length >= _MIN_CHARS_IN_WORD or not (
                    text[start - 1 : start].isalnum() or text[end : end + 1].isalnum()
                ):
                    yield start, end, origin
            if values := self._long.get(text[start : start + _MIN_CUT_CHARS]):
                length, value = _most_similar(values, text[start : start + MAX_WORD_CHARS])
                end = start + length
                if length >= 2 * _MIN_CUT_CHARS or end == len(text) or text.startswith("...", end):
                    yield start, end, self._origins[value]

    def _starts(self, text: str) -> Iterator[int]:
        """The positions at which a value may begin."""
        if len(self._lengths) > _MAX_SEARCHED_HEADS:
            yield from (at for at in range(len(text)) if text[at : at + MIN_VALUE_CHARS] in self._lengths)
            return
        for head in self._lengths:
            at = -1
            while (at := text.find(head, at + 1)) >= 0:
                yield at
