"""CSV files with letters of two encodings: no letter is spoilt."""

import pytest
from support.open_codecs import csv_codec, cut

from esb import BadPart, DecodeError

MIXED = "id,name\n1,Müller\n".encode() + "2,René\n3,Smith\n".encode("cp1252")


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_windows_1252_is_not_advised_for_a_file_with_utf8_letters(size: int) -> None:
    with pytest.raises(DecodeError, match="line 3 .*mixes two encodings") as caught:
        csv_codec().decode(MIXED)
    [bad] = [part for part in csv_codec().parts(cut(MIXED, size), "rows") if isinstance(part, BadPart)]
    assert bad.line == 3
    assert "line 3 is not utf-8 (byte 0xE9)" in str(bad.error)
    assert "windows-1252" not in str(caught.value)


def test_windows_1252_is_advised_for_a_file_that_is_in_it() -> None:
    with pytest.raises(DecodeError, match='write encoding = "windows-1252"'):
        csv_codec().decode("id,name\n1,Müller\n2,René\n".encode("cp1252"))


def test_a_utf8_row_among_others_is_refused_alone() -> None:
    codec = csv_codec(encoding="windows-1252")
    first, second, third = codec.parts([MIXED], "rows")
    assert isinstance(first, BadPart)
    assert isinstance(first.error, DecodeError)
    assert (first.error.code, first.error.line) == ("M213", 2)
    assert '"ü" would be read as "Ã¼"' in str(first.error)
    assert [codec.decode_part(part.raw).tree["name"] for part in (second, third)] == ["René", "Smith"]
    with pytest.raises(DecodeError, match="line 2 is utf-8"):
        codec.decode(MIXED)


def test_rows_in_a_single_byte_encoding_are_read() -> None:
    rows = [{"name": name} for name in ("Müller", "René", "Ærø", "25 °C", "10 €", "«é»")]
    assert (
        csv_codec(encoding="windows-1252").decode(csv_codec(encoding="windows-1252").encode(rows)).tree["rows"] == rows
    )
