"""Finds the key of the row that a delivery overwrites or deletes.

By default the target keeps the order for each key.
"""

from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any, Final

import msgspec
from esb_plugins.adapters.sql.address import kind_of
from esb_plugins.adapters.sql.options import SqlTarget, names_of, scope_of, with_plain_names
from esb_plugins.adapters.sql.statement_columns import statement_key, table_of
from esb_plugins.adapters.sql.statements import tokens_of, words_of
from msgspec import Struct
lazy from esb_plugins.adapters.sql.list_bodies import ListReader

from esb import Rejected, column_key

ANY_ROWS: Final = "*"
"""The key of all bodies that are not one row. A delivery has one key, and two lists may have a row in common."""
_COMBINING: Final = frozenset(("+", "-", "*", "/", "|", "^", "CONCAT", "CONCAT_WS", "ARRAY_APPEND"))
_decode_row: Final = msgspec.json.Decoder(dict[str, Any], float_hook=Decimal).decode

_decode_any: Final = msgspec.json.Decoder(float_hook=Decimal).decode


class RowKey(Struct, frozen=True):
    """A callable that extracts from a JSON body the key of the row that the body overwrites.

    A column may ignore capitals, leading zeros and a plus, so the key does too. Targets with equal keys change the same
    rows.
    """

    fields: tuple[str, ...]
    table: str = ""

    def __call__(self, body: bytes) -> str | None:
        try:
            return self.of_row(_decode_row(body))
        except ValueError, RecursionError:
            return ANY_ROWS

    def of_row(self, row: Mapping[str, Any]) -> str | None:
        """Returns the normalised key of a row: None if a key field has no value, and `ANY_ROWS` for a list in
        `rows`.
        """
        parts = []
        for name in self.fields:
            value = row[name] if name in row else next((row[one] for one in row if one.lower() == name.lower()), None)
            if value is None:
                return ANY_ROWS if isinstance(row.get("rows"), list) else None
            parts.append((str(value) if type(value) is int else column_key(value).casefold()).lstrip("0"))
        return "/".join(parts)


class ListKey(RowKey, frozen=True):
    """Finds the rows that a delivery to a target with `replace` changes, so that such deliveries keep their order.

    Besides the `RowKey` it finds the scopes that a list changes: its values in the columns of `replace`.
    """

    scope: tuple[str, ...] = ()

    def __call__(self, body: bytes) -> str | None:
        return RowKey.__call__(self, body) if self.fields else ANY_ROWS

    def read_scopes(self, chunks: Iterable[bytes]) -> set[str]:
        """Reads a body, and returns a key for each scope that its rows belong to.

        These keys begin with capitals, so they differ from all keys of rows.
        """
        if not self.scope:
            return {"ALL"}
        reader = ListReader(_decode_any, takes_row=True)
        scope = RowKey(self.scope)
        try:
            return {f"IN {scope.of_row(row) or ''}" for piece in reader.read(chunks) for row in piece.rows}
        except Rejected, ValueError, RecursionError:
            return {ANY_ROWS}


def overwrites(options: SqlTarget) -> RowKey | None:
    """Returns the `RowKey` that finds the row which a body overwrites, or None if the target has no known key.

    This is the value for `Component.overwrites`.
    """
    options = with_plain_names(options)
    if options.replace:
        return ListKey(names_of(options.upsert), table_of(options).lower(), scope_of(options))
    fields = names_of(options.upsert) or statement_key(options)
    return RowKey(fields, table_of(options).lower()) if fields else None


def has_unknown_key(options: SqlTarget) -> bool:
    """Whether the statement overwrites rows, and does not show by which key. It may delete them in a WITH part."""
    key = statement_key(options)
    kind = kind_of(options.sql)
    return key == () or (key is None and kind is not None and "DELETE" in words_of(options.statement or "", kind))


def accumulates(options: SqlTarget) -> bool:
    """Whether a statement that overwrites may build on the old value, as `SET qty = qty + :qty` does."""
    if options.statement is None or not statement_key(options):
        return False
    kind = kind_of(options.sql)
    if kind is None:
        return False
    return not _COMBINING.isdisjoint(map(str.upper, tokens_of(options.statement, kind)))
