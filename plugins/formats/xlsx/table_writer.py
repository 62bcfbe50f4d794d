"""Writes a table of the configuration: as a new workbook, or into the workbook that it came from.

The cells are replaced in the XML of the sheet, because a library that loads and saves a workbook drops its charts and
the saved values of its formulas.
"""

import re
from collections.abc import Sequence
from contextlib import ExitStack
from decimal import Decimal
from io import BytesIO
from itertools import zip_longest
from typing import Final
from xml.sax.saxutils import escape
from zipfile import ZipFile

from esb_plugins.formats.xlsx.archive import Archive, refusing_damage
from esb_plugins.formats.xlsx.options import MAX_DIGITS, Options, cell_name, column_number, parse_range
from esb_plugins.formats.xlsx.table import Row, Table
from esb_plugins.formats.xlsx.workbook import Workbook
from esb_plugins.formats.xlsx.writer import MAX_TEXT_CHARS, SheetWriter

from esb import EncodeError, open_zip

Rows = Sequence[Sequence[str]]
_DATA: Final = re.compile(r"<((?:\w+:)?)sheetData\s*>(.*)</\1sheetData>", re.DOTALL)
_ROW: Final = re.compile(r"<((?:\w+:)?row)\b([^>]*?)(?:/>|>(.*?)</\1>)", re.DOTALL)
_CELL: Final = re.compile(r"<((?:\w+:)?c)\b([^>]*?)(?:/>|>(.*?)</\1>)", re.DOTALL)
_ADDRESS: Final = re.compile(r"""\sr\s*=\s*["']([A-Z]*)(\d+)["']""")
_SPANS: Final = re.compile(r"""\sspans=["'][^"']*["']""")
_STYLE: Final = re.compile(r"""\ss=["']\d+["']""")
_FORMULA: Final = re.compile(r"<(?:\w+:)?f[\s/>]")
_NUMBER: Final = re.compile(r"(?!-0$)-?(?:0|[1-9][0-9]*)(?:\.[0-9]*[1-9])?")
_ESCAPED: Final = re.compile(r"[\0-\x08\x0b-\x1f\ufffe\uffff]|_(?=x[0-9A-Fa-f]{4})")
_CALCULATION: Final = re.compile(rb"(<(?:\w+:)?calcPr\b)(?![^>]*fullCalcOnLoad)")
_PROPERTIES: Final = "docProps/core.xml"
_VERSION: Final = re.compile(rb"esb-table-([0-9a-f]{32})")
_Cell = tuple[str, str]
"""The attributes of a cell without its address, and its content."""
_EMPTY: Final[_Cell] = ("", "")


def write_table(sheet: str, columns: Sequence[str], rows: Rows, version: str = "") -> bytes:
    """Writes a table of the configuration as a new workbook in which every cell is a text. Raises EncodeError.

    The table's `version` goes into the keywords of the document, which spreadsheets keep.
    """
    return SheetWriter(sheet, None, version and f"esb-table-{version}").write(columns, rows)


def read_version(content: bytes) -> str:
    """Returns the table's version that `write_table` has put into a workbook; "" when there is none.

    Raises DecodeError.
    """
    with refusing_damage():
        archive = Archive(BytesIO(content))
        found = _VERSION.search(next(archive.chunks(_PROPERTIES), b"")) if _PROPERTIES in archive else None
    return "" if found is None else found[1].decode()


def rewrite_table(
    content: bytes, sheet: str, cells: str, old: Rows, new: Rows, mark: str, named: Sequence[str] = ()
) -> bytes:
    """The workbook with the rows `new` in place of `old`, which are the texts of its table. `mark` is their decimal
    mark. Raises EncodeError and DecodeError."""
    with refusing_damage(), ExitStack() as resources:
        book = Workbook(BytesIO(content), resources)
        archive = Archive(BytesIO(content))
        table = Table(book, Options(sheet=sheet, range=cells), named)
        rows = list(table.rows())
        file = book.find_sheet(sheet).file
        lines = [row.line for row in rows]
        last = max(lines, default=table.header_line)
        lines += range(last + 1, last + 1 + len(new) - len(old))
        if lines[-1] > parse_range(cells).last_row:
            raise EncodeError(f"the range {cells} has no room for {len(new):,} rows. An admin can extend it")
        xml = _SheetXml(b"".join(archive.chunks(file)).decode())
        for at, (column, name) in enumerate(table.names.items()):
            writer = _ColumnWriter(xml, column, mark or ".")
            for row, texts in zip(rows, old, strict=True):
                writer.learn(row, name, texts[at])
            for line, (before, after) in zip(lines, zip_longest(old, new), strict=True):
                if (text := after[at] if after else "") != (before[at] if before else ""):
                    writer.write(line, text)
        changed = {file: xml.render().encode()}
        changed |= {to: b"".join(archive.chunks(to)) for kind, to in archive.links_of(file).values() if kind == "table"}
        ends = re.compile(rb'(<(?:\w+:)?(?:dimension|autoFilter|table)\b[^>]*?\sref="\w+:[A-Z]+)%d"' % last)
        return _repack(content, {to.lower(): ends.sub(rb'\g<1>%d"' % lines[-1], data) for to, data in changed.items()})


class _SheetXml:
    """The cells of a sheet by line and column, as XML."""

    def __init__(self, text: str) -> None:
        found = _DATA.search(text)
        if found is None:
            raise EncodeError("the sheet cannot be changed. Open the workbook in a spreadsheet and save it")
        self.prefix = found[1]
        self._head = text[: found.start(2)]
        self._tail = text[found.end(2) :]
        self.cells: dict[int, dict[int, _Cell]] = {}
        self._attributes: dict[int, str] = {}
        line = 0
        for _, attributes, content in _ROW.findall(found[2]):
            line = int(address[2]) if (address := _ADDRESS.search(attributes)) else line + 1
            self._attributes[line] = _SPANS.sub("", _ADDRESS.sub("", attributes))
            self.cells[line] = {}
            column = 0
            for _, own, value in _CELL.findall(content):
                column = column_number(address[1]) if (address := _ADDRESS.search(own)) else column + 1
                self.cells[line][column] = _ADDRESS.sub("", own), value

    def render(self) -> str:
        parts = [self._head]
        tag = self.prefix
        for line, cells in sorted(self.cells.items()):
            parts.append(f'<{tag}row r="{line}"{self._attributes.get(line, "")}>')
            for column, (attributes, content) in sorted(cells.items()):
                parts.append(f'<{tag}c r="{cell_name(column, line)}"{attributes}>{content}</{tag}c>')
            parts.append(f"</{tag}row>")
        return "".join([*parts, self._tail])


class _ColumnWriter:
    """Writes texts into one column. A value that the column has keeps its type and its format."""

    def __init__(self, sheet: _SheetXml, column: int, mark: str) -> None:
        self._sheet = sheet
        self._column = column
        self._mark = mark
        self._known: dict[str, _Cell] = {}
        self._number_style: str | None = None

    def learn(self, row: Row, name: str, text: str) -> None:
        """Remembers the XML of an existing cell and the style of its number, for the cells that are written later."""
        cell = self._cell_at(row.line)
        if cell[1]:
            self._known.setdefault(text, cell)
        if type(row.values[name]) in (int, Decimal):
            self._number_style = _style_of(cell)

    def write(self, line: int, text: str) -> None:
        style = _style_of(self._cell_at(line))
        self._sheet.cells.setdefault(line, {})[self._column] = self._known.get(text) or self._make_cell(text, style)

    def _cell_at(self, line: int) -> _Cell:
        cell = self._sheet.cells.get(line, {}).get(self._column, _EMPTY)
        if _FORMULA.search(cell[1]):  # its saved value would be out of date
            message = f"the workbook has a formula in {cell_name(self._column, line)}, which only a spreadsheet updates"
            raise EncodeError(f"{message}. Change the file itself, or replace the table's formulas by their values")
        return cell

    def _make_cell(self, text: str, style: str) -> _Cell:
        tag = self._sheet.prefix
        number = text.replace(self._mark, ".")
        if not text:
            return style, ""
        is_number = len(text) <= MAX_DIGITS and _NUMBER.fullmatch(number) and number.replace(".", self._mark) == text
        if is_number and self._number_style is not None:
            return self._number_style, f"<{tag}v>{number}</{tag}v>"
        if len(text) > MAX_TEXT_CHARS:
            raise EncodeError(f"a cell holds at most {MAX_TEXT_CHARS:,} characters", code="M892")
        escaped = escape(_ESCAPED.sub(lambda found: f"_x{ord(found[0]):04X}_", text))
        return f'{style} t="inlineStr"', f'<{tag}is><{tag}t xml:space="preserve">{escaped}</{tag}t></{tag}is>'


def _style_of(cell: _Cell) -> str:
    return "".join(_STYLE.findall(cell[0]))


def _repack(content: bytes, changed: dict[str, bytes]) -> bytes:
    """Returns the archive with some files replaced. It tells a spreadsheet to calculate all formulas when it opens the
    file.
    """
    packed = BytesIO()
    archive = Archive(BytesIO(content))
    main = next(name for kind, name in archive.links_of("").values() if kind == "officeDocument").lower()
    with open_zip(BytesIO(content)) as source, ZipFile(packed, "w") as result:
        for item in source.infolist():
            name = item.filename.replace("\\", "/").lstrip("/").lower()
            data = changed.get(name) or b"".join(archive.chunks(name))
            result.writestr(item, _CALCULATION.sub(rb'\1 fullCalcOnLoad="1"', data) if name == main else data)
    return packed.getvalue()
