"""A result as rows with the marks of its differences, and as a text. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Any, Final

import msgspec
from msgspec import UNSET

from esb.features.workbench.requests import Mark, ResultRow
from esb.features.workbench.trial.sample_tree import shorten
from esb.groups import group_pairs
from esb.message.bodies.comparison import ContentDifference, DocumentFormat, Keys, format_value
from esb.message.xml.element_text import TEXT_KEY

MAX_ROWS: Final = 3000
MAX_TEXT_CHARS: Final = 100_000
_MAX_VALUE_CHARS: Final = 300


class RowWriter:
    """Turns a result into display rows, marks its differences, and adds rows for the wanted fields that it lacks."""

    def __init__(self, differences: Sequence[ContentDifference]) -> None:
        self._at = {item.path: item for item in differences}
        below = group_pairs((path[:end], key) for path in self._at for end, key in enumerate(path))
        self._below = {path: dict.fromkeys(keys) for path, keys in below.items()}

    def list_rows(self, value: Any, wanted: Any = None, path: Keys = ()) -> Iterator[ResultRow]:
        """The row of a value, and those of the fields within it. A missing field has its place in `wanted`."""
        depth = max(len(path) - 1, 0)
        key = path[-1] if path else ""
        if (difference := self._at.get(path)) is not None:
            yield from _list_different(difference, depth, key)
        elif (isinstance(value, (Mapping, list)) and value) or path in self._below:
            if path:
                yield depth, key, "", "", ""
            for inner, item in self._pair_children(value, wanted, path):
                yield from self.list_rows(item, _find_child(wanted, inner), (*path, inner))
        else:
            yield depth, key, _format(value), "", ""

    def _pair_children(self, value: Any, wanted: Any, path: Keys) -> Iterator[tuple[str | int, Any]]:
        """Yields the fields or items of a result's value for display, with None for those that only the wanted result
        has.

        Their keys are those that the comparison of the two results uses.
        """
        named = self._below.get(path, {})
        if isinstance(value, list) or any(type(key) is int for key in named):
            items = iter(value if isinstance(value, list) else [value])
            for index in count():
                found = self._at.get((*path, index))
                is_missing = found is not None and found.got is UNSET
                if (item := None if is_missing else next(items, UNSET)) is UNSET:
                    return
                yield index, item
        fields = value if isinstance(value, Mapping) else {}
        if not fields and value and not any(str(key).startswith("line ") for key in named):
            fields = {"1" if all(str(key).isdigit() for key in named) else TEXT_KEY: value}
        keys = dict.fromkeys((*fields, *named))
        if isinstance(wanted, Mapping) and any(key in wanted and key not in fields for key in named):
            keys = {key: None for key in wanted if key in keys} | keys
        yield from ((key, fields.get(key)) for key in keys)


def _find_child(tree: Any, key: str | int) -> Any:
    if isinstance(key, int):
        return tree[min(key, len(tree) - 1)] if isinstance(tree, list) and tree else tree
    return tree.get(key) if isinstance(tree, Mapping) else None


def _list_different(difference: ContentDifference, depth: int, key: str | int) -> Iterator[ResultRow]:
    if difference.got is UNSET:
        yield from _list_marked(difference.wanted, depth, key, "missing")
    elif difference.wanted is UNSET:
        yield from _list_marked(difference.got, depth, key, "extra")
    else:
        yield depth, key, _format(difference.got), "other", _format(difference.wanted)


def _list_marked(value: Any, depth: int, key: str | int, mark: Mark) -> Iterator[ResultRow]:
    if isinstance(value, (Mapping, list)) and value:
        yield depth, key, "", mark, ""
        children = value.items() if isinstance(value, Mapping) else enumerate(value)
        for inner, item in children:
            yield from _list_marked(item, depth + 1, inner, mark)
    else:
        yield (depth, key, "", mark, _format(value)) if mark == "missing" else (depth, key, _format(value), mark, "")


def _format(value: Any) -> str:
    return shorten(format_value(value), _MAX_VALUE_CHARS)


def format_text(body: bytes, format: DocumentFormat) -> str:
    """The beginning of a body as a text, JSON with indentation; "" for binary data."""
    if format.name == "json" and len(body) < 10 * MAX_TEXT_CHARS:
        with suppress(msgspec.DecodeError):  # one document on each line
            body = msgspec.json.format(body, indent=2)
    text = body[: 4 * MAX_TEXT_CHARS].decode(format.encoding, "replace")
    return "" if "\0" in text else shorten(text.replace("\r\n", "\n").replace("\r", "\n"), MAX_TEXT_CHARS)
