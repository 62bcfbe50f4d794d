"""Collects the texts of a file's cells, to tell them from texts that a route has made."""

from __future__ import annotations

import re
from typing import Any, Final

_MAX_SEARCHED_BYTES: Final = 65_536
_NUMBER: Final = re.compile(r"""(?<![^;|\t\r\n"']) *([+-]?[0-9.,]+) *(?![^;|\t\r\n"'])""")
_GROUPED: Final = re.compile(r"[0-9]{1,3}(?:\.[0-9]{3})+")


def texts_in(tree: Any) -> set[str]:
    """The texts of a tree, without the spaces around them."""
    texts, waiting = set(), [tree]
    while waiting:
        value = waiting.pop()
        if type(value) is str:
            texts.add(value.strip())
        elif type(value) in (dict, list):
            waiting += value.values() if type(value) is dict else value
    return texts


def numbers_in(raw: bytes) -> set[str]:
    """The cells of delimited text that look like numbers; none for a large body."""
    return set(_NUMBER.findall(raw.decode("latin-1"))) if len(raw) <= _MAX_SEARCHED_BYTES else set()


def grouped_numbers_in(text: str) -> set[str]:
    """The numbers with points between their thousands, anywhere in a text."""
    return set(_GROUPED.findall(text))
