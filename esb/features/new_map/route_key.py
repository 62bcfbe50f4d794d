"""Finds the identifier of a document, by which people search for its message."""

import re
from typing import Final

from esb.features.new_map.names import local_name, words_of
from esb.features.new_map.samples import Side
from esb.features.new_map.scopes import Scope, SourceColumn
from esb.features.new_map.values import text_of

_DOCUMENTS: Final = frozendict(
    order="order",
    bill="invoice",
    ship="shipment",
    document="document",
    doc="document",
    message="message",
)
"""The names of keys, by the meanings of the words that name a document."""
_FILLERS: Final = frozenset(("head", "header", "data", "purchase", "sale", "control"))
_OTHER_NUMBERS: Final = frozenset(("gln", "key"))
_MAX_DEPTH: Final = 3
_IDENTIFIER: Final = re.compile(r"(?=.*\d).{1,64}")


def find_route_keys(source: Side) -> dict[str, str]:
    """Returns the `keys` for a route with such documents: their identifier, such as the order number.

    The result is empty if there is none. Rows have no common identifier.
    """
    columns = [] if source.has_rows else Scope.of_body(source, frozenset()).columns
    named = (
        (at, _name_key(column, source))
        for at, column in enumerate(columns)
        if _is_single_number(column, len(source.trees))
    )
    found = [(_rank(columns[at], source), at, name) for at, name in named if name]
    if not found:
        return {}
    _, at, name = min(found)
    return {name: f"{{{columns[at].text}}}"}


def _is_single_number(column: SourceColumn, samples: int) -> bool:
    is_plain = not (column.doubt or column.is_derived) and not any(sign in column.text for sign in "{}=")
    values = (column.values[case] for case in range(samples))
    is_filled = is_plain and all(_IDENTIFIER.fullmatch(text_of(value)) for value in values)
    return is_filled and column.name.has("id") and column.name.spelled.isdisjoint(_OTHER_NUMBERS)


def _name_key(column: SourceColumn, source: Side) -> str:
    """The name of the key, such as `order`; "" if the field identifies something else, such as the customer."""
    if source.format == "hl7":
        return "message" if column.keys[:2] == ("MSH", "10") else ""
    root = words_of(local_name(column.keys[0])) if source.format == "xml" else frozenset()
    words = frozenset().union(*(words_of(local_name(key)) for key in column.keys)) - _FILLERS - {"id"}
    if len(column.keys) > _MAX_DEPTH or not words <= {*_DOCUMENTS, *root}:
        return ""
    own_first = sorted(words, key=lambda word: (word not in column.name.own, word))
    return next((_DOCUMENTS[word] for word in own_first if word in _DOCUMENTS), "id")


def _rank(column: SourceColumn, source: Side) -> tuple[bool, bool, int]:
    """Returns the sort key of an identifier: the document's own number comes before a message's or another
    document's.
    """
    root = words_of(local_name(column.keys[0])) if source.format == "xml" else frozenset()
    others = column.name.near - root - _FILLERS - {"id"}
    return "message" in others, bool(others) and source.format == "xml", len(column.keys)
