"""Writes a long list of objects as XML column by column, which is faster than object by object.

A column has the values of one key. Its name and its types are checked once for all objects with the same keys.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from itertools import batched
from typing import Any, Final

from esb_plugins.formats.xml.layouts import Layouts
from esb_plugins.formats.xml.reader import TEXT_KEY
from esb_plugins.formats.xml.written_names import NewNames
from esb_plugins.formats.xml.written_values import SPECIAL_IN_ATTRIBUTE, column_texts
from msgspec import Struct

MIN_ITEMS: Final = 16
"""Fewer objects are written faster one by one."""
_MAX_ROWS: Final = 500
"""The columns of so many objects are in memory at once."""
_Pieces = list[str | Sequence[str]]
"""The pieces of a field in many objects. Each is one string for all objects, or a column with a string for each."""


class ColumnWriter(Struct, frozen=True):
    """Writes lists of objects with the same result as `Writer`.

    It leaves unusual values, and all values at `least_depth`, to `write_field`, which takes a key, a value, a separator
    and a depth. Raises EncodeError or ValueError, but not always for the first fault, and without the path of the
    field.
    """

    names: NewNames
    layouts: Layouts
    indentation: str
    least_depth: int
    write_field: Callable[[str, Any, str, int], str]

    def write(self, key: str, objects: Sequence[Any], separator: str, depth: int) -> Iterator[str]:
        """Yields the element of each object, behind its separator."""
        for rows in batched(objects, _MAX_ROWS, strict=False):
            pieces = self._field_pieces(key, rows, separator, depth)
            columns = [[piece] * len(rows) if isinstance(piece, str) else piece for piece in _join_strings(pieces)]
            yield from map("".join, zip(*columns, strict=True))

    def _field_pieces(self, key: str, values: Sequence[Any], separator: str, depth: int) -> _Pieces:
        """Returns the XML fragments for one field of many objects.

        Values that cannot be written together are written one by one.
        """
        pieces = None
        if len(values) >= MIN_ITEMS and depth > self.least_depth:
            are_objects = type(values[0]) is dict and set(map(type, values)) == {dict}
            pieces = (
                self._object_pieces(key, values, separator, depth)
                if are_objects
                else self._text_pieces(key, values, separator)
            )
        return pieces or [[self.write_field(key, value, separator, depth) for value in values]]

    def _text_pieces(self, key: str, values: Sequence[Any], separator: str) -> _Pieces | None:
        """Returns the start tag, the texts and the end tag for many elements that have only a text.

        Returns None if the values cannot be written together.
        """
        texts = column_texts(values)
        return None if texts is None else [f"{separator}<{self._checked_name(key)}>", texts, f"</{key}>"]

    def _object_pieces(self, key: str, objects: Sequence[Any], separator: str, depth: int) -> _Pieces | None:
        """Returns the XML fragments for many objects, which are written in groups with equal keys.

        Returns None for unusual ones.
        """
        all_keys = list(map(tuple, objects))
        if all_keys.count(all_keys[0]) == len(objects):
            return self._alike_object_pieces(key, objects, separator, depth)
        groups = defaultdict(list)
        for keys, item in zip(all_keys, objects, strict=True):
            groups[keys].append(item)
        written = {keys: self.write(key, group, separator, depth) for keys, group in groups.items()}
        return [[next(written[keys]) for keys in all_keys]]

    def _alike_object_pieces(self, key: str, objects: Sequence[Any], separator: str, depth: int) -> _Pieces | None:
        """Returns the pieces of objects that all have the same keys, or None if they must be written one by one."""
        layout = self.layouts[tuple(objects[0])]
        if layout.may_declare or (layout.has_text and layout.children):
            return None
        columns = dict(zip(objects[0], zip(*map(dict.values, objects), strict=True), strict=True))
        pieces: _Pieces = [f"{separator}<{self._checked_name(key)}"]
        for field, attribute in layout.attributes:
            texts = column_texts(columns[field], SPECIAL_IN_ATTRIBUTE)
            if texts is None:
                return None
            pieces += [f' {self._checked_name(attribute)}="', texts, '"']
        pieces.append(">")
        if TEXT_KEY in columns:
            texts = column_texts(columns[TEXT_KEY])
            return None if texts is None else [*pieces, texts, f"</{key}>"]
        if not any(all(columns[child]) for child in layout.children):
            return None  # an element may be empty
        child_separator = separator and separator + self.indentation
        for child in layout.children:
            pieces += self._field_pieces(child, columns[child], child_separator, depth - 1)
        return [*pieces, f"{separator}</{key}>"]

    def _checked_name(self, key: str) -> str:
        """Returns the name for a key, and declares its prefix. Raises EncodeError for an invalid one."""
        return self.names.element(key, "")[0]


def _join_strings(pieces: _Pieces) -> _Pieces:
    """Merges neighbouring constant XML fragments, so that at most one string is left between two columns of values."""
    joined: _Pieces = []
    for piece in pieces:
        if joined and isinstance(piece, str) and isinstance(joined[-1], str):
            joined[-1] += piece
        else:
            joined.append(piece)
    return joined
