"""Files of COBOL programs on a PC: a Ctrl-Z at the end is no record, and no letter becomes invisible."""

from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.copybook import esb_codecs
from support.open_codecs import opened

from esb import DecodeError

[COPYBOOK] = esb_codecs()
LAYOUT = """
       01  ITEM.
           05  NAME   PIC X(5).
           05  NO     PIC 9(2).
"""


def read(folder: Path, body: bytes, **options: Any) -> list[Any]:
    (folder / "item.cpy").write_text(LAYOUT)
    rows: list[Any] = opened(COPYBOOK, folder, layout="item.cpy", **options).decode(body).tree["rows"]
    return rows


@pytest.mark.parametrize(
    ("ends", "body"),
    [
        ("line", b"Bolt 01\r\n\x1a"),
        ("line", b"Bolt 01\x1a"),
        ("line", b"Bolt 01\r\n\x1a\x1a\r\n"),
        ("length", b"Bolt 01\x1a"),
    ],
)
def test_ctrl_z_ends_the_records(tmp_path: Path, ends: str, body: bytes) -> None:
    assert read(tmp_path, body, encoding="ascii", ends=ends) == [{"NAME": "Bolt", "NO": 1}]


def test_a_record_that_is_cut_off_is_still_an_error(tmp_path: Path) -> None:
    for body in (b"Bolt 01Nu", b"Bolt 01\x1aNut"):
        with pytest.raises(DecodeError):
            read(tmp_path, body, encoding="ascii")


def test_a_euro_is_no_invisible_character(tmp_path: Path) -> None:
    with pytest.raises(DecodeError, match='Write for example encoding = "windows-1252"') as caught:
        read(tmp_path, b"5 \x80  01", encoding="iso-8859-15")
    assert (caught.value.code, caught.value.place) == ("M213", "body.NAME")
    assert read(tmp_path, b"5 \x80  01", encoding="windows-1252") == [{"NAME": "5 €", "NO": 1}]
