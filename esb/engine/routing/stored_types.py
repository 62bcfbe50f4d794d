"""Keeps the types of a tree's texts while it is stored as JSON.

The types are stored beside the JSON, so no data can look like them, and an operator can edit the body. They are a tree
of their own, with only the branches that lead to a type.
"""

from collections.abc import Iterable
from datetime import date
from decimal import Decimal
from typing import Any, Final

import msgspec

from esb.engine.routing.decimal_marks import NO_MARKS, Marks
from esb.message.values.faulty_cells import FaultyCell
from esb.message.values.typed_values import (
    TYPED_TEXTS,
    DeclaredText,
    SchemaText,
    TimeText,
    has_doubted_comma,
    may_repeat,
    with_decimal_mark,
    with_doubted_comma,
    with_repeat,
)

TYPES_MARK: Final = b"\0"
"""Stands between the JSON of a group's item and its types. JSON never has this byte."""
_UNTYPED: Final = frozenset((str, int, bool, Decimal, type(None)))


def types_of(tree: Any) -> list[Any] | None:
    """Collects the type information of a parsed body that JSON would lose, for storing; None if there is none.

    The list begins with whether the value may repeat. The types of its branches follow, or its class and its decimal
    mark. Only a text that needs them has two more items: whether it is of a schema, and whether its comma is doubted.
    A FaultyCell has its text and its fault in place of the class.
    """
    if isinstance(tree, (dict, list)):
        items = tree.items() if isinstance(tree, dict) else enumerate(tree)
        branch_types = {}
        for key, branch in items:
            if type(branch) in _UNTYPED:
                continue
            types = types_of(branch)
            if types:
                branch_types[key] = types
        repeats = may_repeat(tree)
        return [repeats, branch_types] if branch_types or repeats is not None else None
    if type(tree) is FaultyCell:
        return [None, str(tree), tree.fault]
    kind = TimeText if isinstance(tree, date) else type(tree)
    if kind not in TYPED_TEXTS:
        return None
    is_of_schema = kind is SchemaText
    position = TYPED_TEXTS.index(DeclaredText if is_of_schema else kind)
    of_text = [may_repeat(tree), position, getattr(tree, "mark", "")]
    if has_doubted_comma(tree):
        return [*of_text, is_of_schema, True]
    return [*of_text, True] if is_of_schema else of_text


def with_types(tree: Any, types: list[Any]) -> Any:
    """Restores the types that `types_of` has collected in a tree that was just decoded. A branch that was edited away
    is skipped.
    """
    repeats, kind, *mark = types
    if isinstance(kind, str):
        return FaultyCell.of(kind, mark[0]) if tree == kind else tree  # an operator may have corrected it
    if isinstance(tree, str) and mark:
        is_of_schema = any(mark[1:2])
        is_doubted = any(mark[2:3])
        tree = SchemaText(tree) if is_of_schema else TYPED_TEXTS[kind](tree)
        if isinstance(tree, DeclaredText) and mark[0]:
            tree.mark = mark[0]
        if is_doubted:
            tree = with_doubted_comma(tree)
    elif isinstance(tree, (dict, list)) and not mark:
        keys = tree if isinstance(tree, dict) else range(len(tree))
        for key in filter(kind.__contains__, keys):
            tree[key] = with_types(tree[key], kind[key])
    return tree if repeats is None else with_repeat(tree, repeats)


def encode_types(tree: Any, marks: Marks) -> bytes:
    """Encodes the types of a tree's texts, for storing beside its JSON. The result is empty if the tree has no types
    and its message no decimal marks.
    """
    types = types_of(tree)
    return msgspec.msgpack.encode(types or [None, {}]) if types or marks != NO_MARKS else b""


def restore_types(tree: Any, types: bytes, marks: Marks) -> Any:
    """Restores the types that `encode_types` has stored in a tree that was decoded from JSON.

    A tree with decimal marks and without types is of an earlier version: its texts are cells of the file, or a step may
    have converted them.
    """
    if types:
        return with_types(tree, msgspec.msgpack.decode(types))
    own, copied = marks
    is_unclear = not own and copied in (",", "?")
    return with_decimal_mark(tree, "?" if is_unclear else own)


class ItemArray:
    """Joins the stored items of a group into a JSON array, and collects their types."""

    def __init__(self) -> None:
        self._count = 0
        self._types: dict[int, msgspec.Raw] = {}

    def piece(self, values: Iterable[bytes], *, is_last: bool = True) -> bytes:
        """Appends these stored items, and returns their bytes of the array. `is_last` adds the closing bracket."""
        pieces = []
        for value in values:
            data, _, types = value.partition(TYPES_MARK)
            pieces += [b"," if self._count else b"[", data]
            if types:
                self._types[self._count] = msgspec.Raw(types)
            self._count += 1
        if is_last:
            pieces.append(b"]" if self._count else b"[]")
        return b"".join(pieces)

    def types(self) -> bytes:
        """The types of the array, as `encode_types` gives them."""
        return msgspec.msgpack.encode([None, self._types]) if self._types else b""
