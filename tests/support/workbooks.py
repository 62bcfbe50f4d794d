"""Workbooks for tests: as a library writes them, or from XML as other programs write it."""

from collections.abc import Mapping, Sequence
from io import BytesIO
from typing import Any
from zipfile import ZIP_DEFLATED, ZipFile
from zoneinfo import ZoneInfo

import msgspec
import openpyxl
from esb_plugins.formats.xlsx.codec import XlsxCodec
from esb_plugins.formats.xlsx.options import Options

from esb.plugin.option_types import decode_option

MAIN = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
LINKS = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
PACKAGE = "http://schemas.openxmlformats.org/package/2006/relationships"
Rows = Sequence[Sequence[Any]]


def xlsx_codec(**options: Any) -> XlsxCodec:
    return XlsxCodec(msgspec.convert(options, Options, dec_hook=decode_option), ZoneInfo("Europe/Berlin"))


def read_rows(body: bytes, **options: Any) -> list[dict[str, Any]]:
    return xlsx_codec(**options).decode(body).tree["rows"]


def new_book(sheets: Rows | Mapping[str, Rows]) -> Any:
    """A workbook of openpyxl. A cell is a value, or a value with its number format."""
    book = openpyxl.Workbook()
    book.remove(book.active)
    for name, rows in (sheets if isinstance(sheets, Mapping) else {"Sheet1": sheets}).items():
        sheet = book.create_sheet(name)
        for line, row in enumerate(rows, 1):
            for column, value in enumerate(row, 1):
                if isinstance(value, tuple):
                    sheet.cell(line, column, value[0]).number_format = value[1]
                elif value is not None:
                    sheet.cell(line, column, value)
    return book


def saved(book: Any) -> bytes:
    file = BytesIO()
    book.save(file)
    return file.getvalue()


def workbook(sheets: Rows | Mapping[str, Rows]) -> bytes:
    return saved(new_book(sheets))


def loaded(body: bytes) -> Any:
    return openpyxl.load_workbook(BytesIO(body))


def cells_of(body: bytes) -> list[list[Any]]:
    """The values of the first sheet, as openpyxl reads them."""
    return [list(row) for row in loaded(body).active.values]


def text_cell(text: str) -> str:
    return f'<c t="inlineStr"><is><t>{text}</t></is></c>'


def xml_files(rows: str, *, shared: str = "", before: str = "", settings: str = "") -> dict[str, str]:
    """The files of a workbook without styles, whose sheet has the header `v` and these rows."""
    links = f'<Relationship Id="a" Type="{LINKS}/worksheet" Target="worksheets/data.xml"/>'
    links += f'<Relationship Id="b" Type="{LINKS}/sharedStrings" Target="texts.xml"/>' if shared else ""
    return {
        "_rels/.rels": f'<Relationships xmlns="{PACKAGE}">'
        f'<Relationship Id="a" Type="{LINKS}/officeDocument" Target="xl/workbook.xml"/></Relationships>',
        "xl/_rels/workbook.xml.rels": f'<Relationships xmlns="{PACKAGE}">{links}</Relationships>',
        "xl/workbook.xml": f'<workbook xmlns="{MAIN}" xmlns:r="{LINKS}">'
        f'<sheets><sheet name="Data" sheetId="7" r:id="a"/></sheets>{settings}</workbook>',
        "xl/worksheets/data.xml": f'<worksheet xmlns="{MAIN}">{before}'
        f"<sheetData><row>{text_cell('v')}</row>{rows}</sheetData></worksheet>",
        "xl/texts.xml": f'<sst xmlns="{MAIN}">{shared}</sst>',
    }


def zipped(files: Mapping[str, str], compression: int = ZIP_DEFLATED) -> bytes:
    file = BytesIO()
    with ZipFile(file, "w", compression, compresslevel=1) as archive:
        for name, content in files.items():
            archive.writestr(name, content)
    return file.getvalue()
