"""The options with which CSV is read."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from esb import CsvDialect, FieldType, HeaderRule, Mark, decimal_mark_of, typed_value

SAMPLE_BYTES: Final = 65_536
"""The number of bytes at the beginning of a file in which its form is looked for."""
SAMPLE_ROWS: Final = 20
"""The number of records that are compared with the header before the first row is read."""


class ReadOptions(Struct, frozen=True, kw_only=True):
    """The form of the input, from the options of the step `read`. `sums` are the columns that are added up."""

    dialect: CsvDialect = CsvDialect()
    encoding: str = "utf-8"
    header: bool = True
    columns: tuple[str, ...] = ()
    named: frozenset[str] = frozenset()
    """The columns that are found in any letter case."""
    of_route: frozenset[str] = frozenset()
    """The `Context.named_columns`, which also tell whether the route needs other columns."""
    rule: HeaderRule = HeaderRule()
    """The rule that recognises the header by the `named` columns."""
    finds_delimiter: bool = False
    finds_title: bool = False
    """The two `finds_` fields are true where no option gives the setting, so that `rule` finds it in the file."""
    assumes_comma: bool = False
    """Whether no option gives the delimiter, also in a file without a header."""
    is_table: bool = False
    """Whether the file is a table of the configuration, which never consists of rejected rows."""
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
    """Whether a cell `="00123"` is read as the text `00123`."""
    spaces_as_header: bool = False
    """Whether the header decides if the spaces after a delimiter are skipped."""
    keeps_spaces: bool = False
    dates: tuple[str, ...] = ()

    @property
    def is_like_ascii(self) -> bool:
        """Whether digits and punctuation have the bytes of ASCII, so that a file can be searched for them."""
        return '",1.'.encode(self.encoding).endswith(b'",1.')

    @property
    def has_found_delimiter(self) -> bool:
        """Whether a delimiter other than the comma was detected in the CSV file, and no option declares it."""
        return self.finds_delimiter and self.dialect.delimiter != ","

    @property
    def has_found_title(self) -> bool:
        """Whether title lines were detected above the CSV header, and are skipped although no option declares them."""
        return self.finds_title and self.skip_first > 0

    def with_names(self, named: Iterable[str]) -> ReadOptions:
        """Returns the options with further expected column names, by which the header line is recognised."""
        names = self.named.union(filter(None, named))
        return replace(self, named=names, rule=HeaderRule(names))

    def with_delimiter(self, delimiter: str) -> ReadOptions:
        """Returns the options with a delimiter that was detected in the CSV file, in place of the comma.

        Such a delimiter says nothing about the decimal mark.
        """
        if delimiter == self.dialect.delimiter:
            return self
        return replace(self, dialect=self.dialect._replace(delimiter=delimiter), mark=self.decimal or "?")

    def typed_by_mark(self, text: str, kind: FieldType, dates: Sequence[str] = ()) -> Any:
        """Converts the text of a CSV cell to a type in a later step, when the reader of its file is gone.

        Raises ValueError. By then only the text's decimal mark "?" shows that the delimiter of its file was detected,
        and not declared.
        """
        options = self.with_delimiter(";") if decimal_mark_of(text) == "?" else self
        return options.typed_value(text, kind, dates)

    def typed_value(self, text: str, kind: FieldType, dates: Sequence[str] = ()) -> Any:
        """Converts a cell to this type. Raises ValueError."""
        return typed_value(
            text,
            kind,
            mark=self.decimal,
            delimiter=self.dialect.delimiter,
            booleans=self.booleans,
            dates=dates or self.dates,
        )
