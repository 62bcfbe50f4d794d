"""Workbooks that LibreOffice has calculated and saved."""

import subprocess
from datetime import date, datetime, time
from decimal import Decimal
from pathlib import Path

import pytest
from esb_plugins.formats.xlsx.row_parts import format_rejected
from support.workbooks import new_book, read_rows, saved, xlsx_codec

from esb import BadPart

pytestmark = pytest.mark.libreoffice

ORDERS = [
    ["Orders of March"],
    [],
    [None, "order", "zip", "price", "total", "due", "at", "paid"],
    [None, "A-1", "01067", "1250,5", "=0.1+0.2", date(2026, 3, 1), time(8, 30), True],
    [None, None, (1067, "00000"), "n/a", "=2-2", "=DATE(2026,3,2)", '=""', "=1>2"],
    [None, "A-2", "28195", 7.25, "=1/0", date(2026, 3, 3)],
]
WRITTEN = [
    {"text": text, "number": number, "due": datetime(2026, 3, 1, 8, 30)}
    for text, number in [("=1+1", Decimal("12.50")), ("01067", 4006381333931), (" a\nb _x000D_ ", Decimal("-0.001"))]
]


def orders() -> bytes:
    book = new_book({"Cover": [["Read me"]], "Orders": ORDERS})
    book["Orders"].merge_cells("B4:B5")
    book["Orders"]["F5"].number_format = "DD.MM.YYYY"
    return saved(book)


@pytest.fixture(scope="module")
def resaved(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """Each file as LibreOffice saves it. It is started once."""
    folder: Path = tmp_path_factory.mktemp("libreoffice")
    rejected = [(6, b'{"order":"A-2","zip":"01067","total":{"cell":"#DIV/0!","fault":"x"}}', "line 6: total")]
    files = {
        "orders.xlsx": orders(),
        "written.xlsx": xlsx_codec().encode(WRITTEN),
        "rejected.xlsx": format_rejected(rejected),
    }
    for name, content in files.items():
        (folder / name).write_bytes(content)
    profile = f"-env:UserInstallation={(folder / 'profile').as_uri()}"
    command = ["soffice", profile, "--headless", "--convert-to", "xlsx", "--outdir", "saved", *files]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)
    return {name: (folder / "saved" / name).read_bytes() for name in files}


def test_texts_dates_and_calculated_formulas_keep_their_values(resaved: dict[str, bytes]) -> None:
    first, second, bad = xlsx_codec(sheet="Orders", range="B3").parts([resaved["orders.xlsx"]], "rows")
    assert list(first.tree.values()) == ["A-1", "01067", "1250,5", Decimal("0.3"), "2026-03-01", "08:30:00", True]
    assert list(second.tree.values()) == ["A-1", "01067", "n/a", 0, "2026-03-02", "", False]
    assert isinstance(bad, BadPart)
    assert "line 6: total has the error #DIV/0!" in str(bad.error)


def test_a_written_text_is_not_calculated_and_no_value_changes(resaved: dict[str, bytes]) -> None:
    assert read_rows(resaved["written.xlsx"]) == [row | {"due": "2026-03-01T08:30:00"} for row in WRITTEN]


def test_a_rejected_row_that_is_saved_without_a_correction_is_rejected_again(resaved: dict[str, bytes]) -> None:
    (bad,) = xlsx_codec(sheet="Orders", range="B3").parts([resaved["rejected.xlsx"]], "rows")
    assert (type(bad), bad.tree) == (BadPart, {"order": "A-2", "zip": "01067", "total": "#DIV/0!"})
