"""Finds the place where two long texts begin to differ."""

from itertools import takewhile


def count_equal_start(first: str, second: str) -> int:
    """The number of characters with which both texts begin."""
    pairs = zip(first, second, strict=False)
    return len(list(takewhile(lambda pair: pair[0] == pair[1], pairs)))
