"""The option `arrays`: paths whose values are always lists."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

Keys = tuple[str, ...]


def keys_of(path: str) -> Keys:
    """The names of a dotted path. "" is the document itself."""
    return tuple(path.split(".")) if path else ()


def paths_below(paths: Sequence[Keys], parent: Keys) -> list[Keys]:
    """The paths within an item of the list at `parent`."""
    return [keys[len(parent) :] for keys in paths if keys[: len(parent)] == parent and keys != parent]


def with_arrays(tree: Any, paths: Sequence[Keys]) -> Any:
    """The tree with a list at each path: of one item for a single value, empty for null. Absent fields stay absent."""
    for keys in paths:
        tree = _with_array(tree, keys)
    return tree


def _with_array(tree: Any, keys: Keys) -> Any:
    if type(tree) is list:
        return [_with_array(item, keys) for item in tree] if keys else tree
    if not keys:
        return [] if tree is None else [tree]
    if type(tree) is dict and keys[0] in tree:
        return {**tree, keys[0]: _with_array(tree[keys[0]], keys[1:])}
    return tree
