"""The options with which CSV is read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from esb import CsvDialect, FieldType, Mark, typed_value

SAMPLE_ROWS: Final = 20
"""Records that are compared with the header before the first row is read."""


class ReadOptions(Struct, frozen=True, kw_only=True):
    """The form of the input, from the options of the step `read`. `sums` are the columns that are added up."""

    dialect: CsvDialect = CsvDialect()
    encoding: str = "utf-8"
    header: bool = True
    columns: tuple[str, ...] = ()
    named: frozenset[str] = frozenset()
    """The columns that are found in any letter case."""
    row_names: str = ""
    skip_first: int = 0
    head: int = 0
    foot: int | None = None
    comment: str = ""
    skip_blank: bool = True
    pad: bool = False
    null: str | None = None
    decimal: Mark = ""
    mark: str = ""
    """The decimal mark that the texts of cells carry."""
    types: Mapping[str, FieldType] = {}
    booleans: Mapping[str, bool] = {}
    max_row: int = 4_000_000
    sums: tuple[str, ...] = ()
    has_totals: bool = False
    text_formulas: bool = True
    spaces_as_header: bool = False
    keeps_spaces: bool = False
    dates: tuple[str, ...] = ()

    def typed_value(self, text: str, kind: FieldType, dates: Sequence[str] = ()) -> Any:
        """The value of a cell as this type. Raises ValueError."""
        return typed_value(text, kind, self.decimal, self.dialect.delimiter, self.booleans, dates or self.dates)
