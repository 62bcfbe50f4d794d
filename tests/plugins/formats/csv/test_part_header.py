"""A stored row is read in the same way, whichever row the codec has read before it."""

from itertools import product
from typing import Any

import pytest
from esb_plugins.formats.csv import CsvCodec, header
from support.open_codecs import csv_codec

from esb import DecodeError

PARTS = (
    b"a,b\n1,2\n",
    b"a,b\n1,2,3\n",
    b"a,b\na,b\n1,2\n",
    b'a,b\n"1,2\n',
    b"a;b\n1,5;2\n",
    b'a, b\n1, "2"\n',
    b"a,b,,\n1,2,,\n",
    b"a,b,,\n1,2,,4\n",
    b"A,B\n1,2\n",
    b"a,a\n1,2\n",
    b"\xef\xbb\xbfa,b\n1,2\n",
    b"",
)


def read(codec: CsvCodec, raw: bytes) -> Any:
    try:
        decoded = codec.decode_part(raw)
    except DecodeError as error:
        return str(error)
    return decoded.tree, decoded.found_mark


def test_a_row_is_read_alike_behind_any_other() -> None:
    for before, raw in product(PARTS, repeat=2):
        codec = csv_codec()
        read(codec, before)
        assert read(codec, raw) == read(csv_codec(), raw)
        named = frozenset({"a"})
        assert read(codec.with_columns(named), raw) == read(csv_codec().with_columns(named), raw)


def test_the_header_of_a_file_is_checked_once(monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[Any] = []
    monkeypatch.setattr(header, "check_markup", checked.append)
    codec = csv_codec()
    assert [codec.decode_part(b"a;b\n%d;x\n" % n).tree["a"] for n in range(3)] == ["0", "1", "2"]
    assert len(checked) == 1
