"""The header of a stored part as it was read, so that the other parts of its file need not check it again."""

from collections.abc import Sequence

from esb_plugins.formats.csv.read_options import ReadOptions
from msgspec import Struct

from esb import CsvRecord


class PartHeader(Struct, frozen=True, kw_only=True):
    """A header line without spaces to skip, and what a `RowReader` with these `options` has learned from it."""

    text: str
    options: ReadOptions
    columns: Sequence[str]
    width: int
    unnamed_count: int
    repeated_header: str | None

    def is_same(self, record: CsvRecord | None, options: ReadOptions) -> bool:
        """Whether this record, read with these options, gives the same result."""
        return record is not None and record.text == self.text and options == self.options
