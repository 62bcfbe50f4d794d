"""Finds the field that a path was meant to remove or protect, in another place or spelling. Pure functions."""

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

Keys = tuple[str, ...]

_NO_LETTERS: Final = re.compile(r"^@?[\w.-]+:|[\W_]+")
"""The prefix of a namespace, and separators."""


def named_keys(keys: Keys) -> Keys:
    """Returns the keys of a path without the `#text` of an element or the number of a column at its end."""
    while keys and (keys[-1] == "#text" or keys[-1].isdigit()):
        keys = keys[:-1]
    return keys


def is_below(place: Keys, paths: Sequence[Keys]) -> bool:
    """Whether one of the paths names this place, or an object around it."""
    return any(place[: len(keys)] == keys for keys in paths)


def find_namesakes(body: Any, keys: Keys, *, is_missed: bool) -> Iterator[Keys]:
    """Yields the places with a value whose name is the last of `keys`, apart from letter case and separators.

    It searches the whole body if the path `is_missed`, and otherwise the items of a list that the path does not reach.
    """
    parts = [((), body)] if is_missed and not _reaches(body, keys) else _find_missed_items(body, keys, 0)
    for place, part in parts:
        yield from _find_name(part, _letters_of(keys[-1]), place)


def _reaches(tree: Any, keys: Keys) -> bool:
    for depth, key in enumerate(keys):
        if isinstance(tree, list):
            return any(_reaches(item, keys[depth:]) for item in tree)
        if not isinstance(tree, dict) or key not in tree:
            return False
        tree = tree[key]
    return True


def _find_missed_items(tree: Any, keys: Keys, depth: int) -> list[tuple[Keys, Any]]:
    """Returns the items of the lists on a path that lack the rest of it, each with its place."""
    while depth < len(keys) and isinstance(tree, dict):
        tree = tree.get(keys[depth])
        depth += 1
    if depth == len(keys) or not isinstance(tree, list):
        return []
    rest = keys[depth:]
    missed = []
    for item in tree:
        if not _reaches(item, rest):
            missed.append((keys[:depth], item))
        elif len(rest) > 1:
            missed += _find_missed_items(item, keys, depth)
    return missed


def _find_name(tree: Any, letters: str, place: Keys) -> Iterator[Keys]:
    if isinstance(tree, list):
        for item in tree:
            yield from _find_name(item, letters, place)
    elif isinstance(tree, dict):
        for key, value in tree.items():
            if _letters_of(key) == letters and _has_value(value):
                yield (*place, key)
            elif isinstance(value, (dict, list)):
                yield from _find_name(value, letters, (*place, key))


def _has_value(tree: Any) -> bool:
    if isinstance(tree, (dict, list)):
        return any(map(_has_value, tree.values() if isinstance(tree, dict) else tree))
    return tree is not None and tree != ""


@lru_cache(4096)
def _letters_of(name: object) -> str:
    return _NO_LETTERS.sub("", str(name)).casefold()
