"""Divides items into groups by a key. Groups and their members keep the order of the items."""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable


def group_by[Key, Item](items: Iterable[Item], key: Callable[[Item], Key]) -> dict[Key, list[Item]]:
    """The items of each key. Unlike for `itertools.groupby`, they need not be sorted."""
    return group_pairs((key(item), item) for item in items)


def group_pairs[Key, Item](pairs: Iterable[tuple[Key, Item]]) -> dict[Key, list[Item]]:
    """Like `dict(pairs)`, with all items of each key instead of the last."""
    groups: dict[Key, list[Item]] = {}
    for key, item in pairs:
        groups.setdefault(key, []).append(item)
    return groups


def first_of_each[Item](items: Iterable[Item], key: Callable[[Item], object]) -> list[Item]:
    """The first item of each key."""
    return [group[0] for group in group_by(items, key).values()]


def find_repeated(keys: Iterable[Hashable]) -> list[int]:
    """Returns the indexes of all keys that occur more than once."""
    listed = list(keys)
    counts = Counter(listed)
    return [] if len(counts) == len(listed) else [at for at, key in enumerate(listed) if counts[key] > 1]
