"""Checks and converts the plain trees (dicts, lists, scalars) that message bodies consist of."""

import copy
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from itertools import chain, islice
from typing import Any, Final

from esb.errors import EncodeError
from esb.message.values.typed_values import TYPED_TEXTS
from esb.message.xml.element_text import flat_value

_IMMUTABLE_TYPES: Final = frozenset({str, int, float, bool, bytes, type(None), Decimal, *TYPED_TEXTS})
_PLAIN_TYPES: Final = frozenset({str, int, bool, type(None), Decimal, *TYPED_TEXTS})
_ALL_DICTS: Final = frozenset({dict}).issuperset
_ALL_PLAIN: Final = _PLAIN_TYPES.issuperset
_MAX_CONTAINERS: Final = 5_000_000
"""Dicts and lists of one tree. A tree with more is not called plain: it may contain itself."""


def spell_tree(tree: Any, leaf: Callable[[Any, str], Any], depth: int, place: str = "body") -> Any:
    """The tree with `leaf(value, place)` in place of every value that is neither a dict nor a list.

    Raises EncodeError for a key that is not a text, and for more than `depth` levels.
    """
    if not isinstance(tree, (Mapping, list, tuple)):
        return leaf(tree, place)
    if depth <= 0:
        raise EncodeError("nested deeper than the option depth allows", code="M214", place=place[:80])
    if not isinstance(tree, Mapping):
        return [spell_tree(item, leaf, depth - 1, f"{place}[{index}]") for index, item in enumerate(tree)]
    for key in tree:
        if not isinstance(key, str):
            raise EncodeError(f"names must be strings, this one is {key!r:.40}", code="M224", place=place)
    return {key: spell_tree(item, leaf, depth - 1, f"{place}.{key}") for key, item in tree.items()}


def levels_of(tree: Any) -> int:
    """An upper limit for the levels of a plain tree; 0 for a tree that is not plain.

    A plain tree has only dicts with text keys, lists, texts, whole numbers, decimals, booleans and null. The tree is
    not changed or copied.
    """
    try:
        if type(tree) is dict and _ALL_PLAIN(map(type, tree.values())):  # a row
            "".join(tree)
            return 4
        containers: list[Any] = [(tree,)]
        for container in islice(containers, _MAX_CONTAINERS):  # the list grows during the loop
            values: Any = container
            if type(container) is dict:
                "".join(container)  # raises for a key that is not a text, faster than a type check for each key
                values = container.values()
            for value in values:
                kind = type(value)
                if kind is str:  # by far the most frequent type
                    continue
                if kind is dict:
                    containers.append(value)
                elif kind is list:
                    if value and type(value[0]) is dict and _ALL_DICTS(map(type, value)):
                        "".join(chain.from_iterable(value))
                        value = list(chain.from_iterable(map(dict.values, value)))  # the values of all rows at once
                    containers.append(value)
                elif kind not in _PLAIN_TYPES:
                    return 0
    except TypeError:
        return 0
    return 2 * len(containers) if len(containers) < _MAX_CONTAINERS else 0


def copy_tree(tree: Any) -> Any:
    """A deep copy of a tree. `copy.deepcopy` takes ten times as long."""
    kind = type(tree)
    if kind is dict:
        made = tree.copy()
        for key, value in tree.items():
            if type(value) is not str:
                made[key] = copy_tree(value)
        return made
    if kind is list:
        return [copy_tree(value) for value in tree]
    return tree if kind in _IMMUTABLE_TYPES else copy.deepcopy(tree)


def rows_of(tree: Any, format: str) -> Sequence[Mapping[str, Any]]:
    """The rows of `{"rows": [...]}` or of a list; any other map is one row. Each value is a `flat_value`.
    Raises EncodeError."""
    rows = tree
    if isinstance(tree, Mapping):
        rows = tree["rows"] if len(tree) == 1 and isinstance(tree.get("rows"), (list, tuple)) else [tree]
    if not isinstance(rows, (list, tuple)):
        raise EncodeError(f"{format} is written from rows: a list of objects, or one object", place="body")
    for number, row in enumerate(rows):
        if not isinstance(row, (dict, Mapping)):
            raise EncodeError("a row is an object, its keys are the columns", place=f"body.rows[{number}]")
    return [
        {key: flat_value(value, f"body.rows[{number}].{key}") for key, value in row.items()}
        if dict in map(type, row.values())
        else row
        for number, row in enumerate(rows)
    ]
