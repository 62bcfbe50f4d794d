"""Turns a bad row of a CSV body into the fields of a form, and the corrected fields into text again. Pure functions.

It has its own parser, because the module csv does not say where a cell is, and refuses the rows that need a correction
most.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Any, Final, TypedDict

from msgspec import Struct

from esb.admin.held.wrong_values import list_named_paths
from esb.admin.request_parsing import BadRequest
from esb.config.model import Config
from esb.message.csv.column_names import spell_columns
from esb.message.csv.header_rule import HeaderRule
from esb.message.csv.known_header import KnownHeader

MAX_FIELDS: Final = 300
_LINE_END: Final = re.compile(r"\r\n|\r|\n")
_COLUMN_PATH: Final = re.compile(r"""(?:body|rows)[.\[]["']?(.*?)(?:["']\]?)?""")


class CsvForm(TypedDict):
    """The CSV dialect with which a route reads its files.

    `columns` are those of a file without a header. `above` counts the lines before the header of a whole file. Without
    a `delimiter` the header shows it.
    """

    delimiter: str
    quote: str
    columns: list[str]
    above: int


class Record(Struct, frozen=True):
    """The cells of a row as they are written, its first line, and its place in the text without the line end."""

    cells: Sequence[str]
    line: int
    start: int
    end: int


class EditableField(Struct, frozen=True):
    """One cell of a bad row in the form: the name of its column, its value, and the error about it."""

    label: str
    value: str
    fault: str


class BadRow(Struct, frozen=True):
    """The row of a CSV text that needs a correction, with the names of its columns. `is_alone` says that the text has
    no other row.
    """

    text: str
    form: CsvForm
    columns: Sequence[str]
    record: Record
    is_alone: bool

    def list_fields(self, errors: Sequence[Mapping[str, Any]], paths: Sequence[str] = ()) -> list[EditableField]:
        """A field for each column and each cell beyond them, with the errors that concern it. `paths` are those that
        the failing expression reads.
        """
        values = [_unquote(cell, self.form) for cell in self.record.cells]
        faults = [(_find_column(error, paths, self.columns, values), str(error["message"])) for error in errors]
        fields = []
        for at, (name, value) in enumerate(zip_longest(self.columns, values)):
            fault = "; ".join(text for column, text in faults if column == at)
            if name is None:
                fault = value and "There is no column for this cell. Empty it to remove it."
            elif value is None:
                fault = "The row has no cell for this column."
            fields.append(EditableField(name or f"Cell {at + 1}", value or "", fault))
        return fields

    def with_values(self, values: Sequence[str]) -> str:
        """The text with these values in the row. An unchanged cell keeps its spelling. Raises BadRequest."""
        if len(values) != max(len(self.columns), len(self.record.cells)):
            raise BadRequest("the form has other fields than the row. Load its page again")
        cells = [
            old if old is not None and _unquote(old, self.form) == new else _quote(new, self.form)
            for old, new in zip_longest(self.record.cells, values)
        ]
        while len(cells) > len(self.columns) and not cells[-1]:
            cells.pop()
        return self.text[: self.record.start] + self.form["delimiter"].join(cells) + self.text[self.record.end :]


def read_csv_form(config: Config, route: str) -> CsvForm | None:
    """How a route reads CSV. None for another format, and for a file with an escape character."""
    steps = config.routes[route].do if route in config.routes else ()
    read = next((step for step in steps if step.effect.has_codec and step.effect.body == "read"), None)
    if read is None or "delimited" not in read.codec_traits:
        return None
    options = read.options.codec_options
    if options.get("escape"):
        return None
    return {
        "delimiter": options.get("delimiter") or ("" if options.get("header", True) else ","),
        "quote": options.get("quote", '"'),
        "columns": [] if options.get("header", True) else list(options.get("columns", ())),
        "above": options.get("skip_first", 0) + options.get("head", 0),
    }


def find_bad_row(text: str, form: CsvForm, reason: str) -> BadRow | None:
    """Finds the row to correct in a CSV text: its only row, or the row in the line that the reason names. Returns None
    where that is not certain.
    """
    if not form["delimiter"]:
        first = _LINE_END.split(text, maxsplit=1)[0]
        is_clear = "," not in first and not form["above"]
        form = {**form, "delimiter": HeaderRule().find_in_text(first, by_width=is_clear).delimiter}
    records = list(_split_records(text, form))
    heads = 0 if form["columns"] else 1
    if len(records) > heads + 1:
        records = [item for item in records if item.line > form["above"]]
    rows = records[heads:]
    line = re.search(r"\bline (\d{1,9})\b", reason)
    record = next((item for item in rows if len(rows) == 1 or (line and item.line == int(line[1]))), None)
    if record is None or text.startswith("sep="):
        return None
    columns = form["columns"] or [_unquote(cell, form).strip() for cell in records[0].cells]
    if len(columns) < 2 or not any(columns[1:]) or max(len(columns), len(record.cells)) > MAX_FIELDS:
        return None
    header = KnownHeader(columns)
    if any(header.is_reordered_in(row.cells) for row in rows if row.line <= record.line):
        return None  # the labels would be wrong, and a "corrected" second header would swap the values below it
    return BadRow(text, form, columns, record, len(rows) == 1)


def _quoted_pattern(form: CsvForm) -> str:
    quote = re.escape(form["quote"])
    return f" *+{quote}((?>[^{quote}]|{quote}{quote})*+){quote}" if quote else "(?!)"


def _split_records(text: str, form: CsvForm) -> Iterator[Record]:
    """Splits a CSV text into records, and yields those that are not empty.

    A cell with wrong quotes ends at the next delimiter.
    """
    plain = f"[^{re.escape(form['delimiter'])}\r\n]"
    pattern = re.compile(f"(?P<cell>{_quoted_pattern(form)}(?!{plain})|{plain}*)(?P<end>\r\n|.|\\Z)", re.DOTALL)
    cells = []
    start = 0
    line = 1
    for found in pattern.finditer(text):
        cells.append(found["cell"])
        if found["end"] != form["delimiter"]:
            if cells != [""]:
                yield Record(cells, line, start, found.end("cell"))
            cells, start, line = [], found.end(), line + len(_LINE_END.findall(text, start, found.end()))


def _unquote(cell: str, form: CsvForm) -> str:
    found = re.fullmatch(_quoted_pattern(form), cell)
    return cell if found is None else found[1].replace(form["quote"] * 2, form["quote"])


def _quote(value: str, form: CsvForm) -> str:
    quote = form["quote"]
    if set(value).isdisjoint((form["delimiter"], quote, "\r", "\n")):
        return value
    if not quote:
        raise BadRequest(f"this file has no quotes, so a cell cannot contain {form['delimiter']!r} or a line end")
    return quote + value.replace(quote, quote * 2) + quote


def _find_column(
    error: Mapping[str, Any], paths: Sequence[str], columns: Sequence[str], values: Sequence[str]
) -> int | None:
    """Finds the index of the column that an error is about.

    This is the column that the error has as its place or names. Else it is the only one that has the value which the
    error quotes, or that the failing expression reads by its `paths`.
    """
    named = _list_columns([str(error.get("place", "")), *list_named_paths(error["message"])], columns)
    if named:
        return named[0]
    quoted = [at for at, value in enumerate(values) if f'"{value}"' in error["message"]]
    read = _list_columns(paths, columns)
    candidates = ([at for at in quoted if at in read], quoted, read)
    return next((found[0] for found in candidates if len(found) == 1), None)


def _list_columns(paths: Sequence[str], columns: Sequence[str]) -> list[int]:
    """The positions of the columns that these paths lead to."""
    wanted = [found[1] for found in map(_COLUMN_PATH.fullmatch, paths) if found]
    names = spell_columns(columns, wanted)
    return [names.index(name) for name in wanted if name in names]
