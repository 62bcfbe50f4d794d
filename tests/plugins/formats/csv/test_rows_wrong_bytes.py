"""One wrong byte rejects one row. A file of another format is named as what it is."""

from pathlib import Path
from typing import Any

import pytest
from esb_plugins.file_kit.rejected_files import format_rejected
from esb_plugins.formats import copybook, fixed
from support.open_codecs import csv_codec, cut, opened

from esb import BadPart, ConfigError, DecodeError
from esb.config.loader import load
from esb.plugin.registry import load_plugins

FORMATS = ["csv", "fixed", "copybook"]
OTHER_FILES = {
    "an Excel workbook .or a ZIP file.: save it as CSV": b"PK\x03\x04\x14\0\0\0xl/workbook.xml",
    "an OpenDocument": b"PK\x03\x04" + bytes(26) + b"mimetypeapplication/vnd.oasis.opendocument.spreadsheet",
    "an old Excel workbook": b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1\0\0",
    "packed with gzip": b"\x1f\x8b\x08\0\0\0",
    "a PDF": b"%PDF-1.4\n1 0 obj\n",
}


def codec_of(name: str, folder: Path, encoding: str) -> Any:
    (folder / "a.toml").write_text('field = [{ name = "A", width = 5 }]')
    (folder / "a.cpy").write_text("05 A PIC X(5).")
    if name == "csv":
        return csv_codec(header=False, columns=["A"], encoding=encoding)
    if name == "fixed":
        return opened(fixed.esb_codecs()[0], folder, layout="a.toml", encoding=encoding)
    return opened(copybook.esb_codecs()[0], folder, layout="a.cpy", encoding=encoding, ends="line")


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize(
    ("encoding", "row"),
    [
        ("utf-8", b"caf\xe9s"), ("utf-8", b"J\x84ger"), ("utf-8", b"abcd\xc3"), ("ascii", b"caf\xe9s"),
        ("windows-1252", b"M\x81hle"), ("windows-1252", b"M\xc3\xbchl"), ("iso-8859-1", b"100 \x80"),
    ],
)  # fmt: skip
def test_a_wrong_byte_rejects_only_its_row(tmp_path: Path, name: str, encoding: str, row: bytes) -> None:
    codec, body = codec_of(name, tmp_path, encoding), b"first\n" * 20 + row + b"\nafter\n"
    for size in (1, 7, 1000):
        *before, bad, after = codec.parts(cut(body, size), "rows")
        assert [part.tree["A"] for part in (*before, after)] == ["first"] * 20 + ["after"]
        assert (bad.line, bad.error.code, bad.raw.strip()) == (21, "M213", row)
        assert "line 21" in str(bad.error)
    assert row in format_rejected([(bad.line, bad.raw, str(bad.error))])
    with pytest.raises(DecodeError):
        codec.decode_part(bad.raw)
    with pytest.raises(DecodeError):
        codec.decode(body)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_nul_or_a_wrong_byte_in_a_cell_of_two_lines_rejects_one_row(encoding: str) -> None:
    parts = list(csv_codec(encoding=encoding).parts([b'a,b\n1,\0\n2,"x\n\xe9"\n3,z\n'], "rows"))
    bad = [(part.line, part.raw, str(part.error)) for part in parts if isinstance(part, BadPart)]
    assert ([line for line, _, _ in bad], len(parts)) == ([2, 3], 3)
    assert b'2,"x\n\xe9",3,' in format_rejected(bad)


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize(("saved", "declared"), [("utf-8", "windows-1252"), ("utf-16-be", "utf-8")])
def test_a_whole_file_in_another_encoding_gives_no_row(tmp_path: Path, name: str, saved: str, declared: str) -> None:
    body = "first\nMühl\nKöln\n".encode(saved)
    with pytest.raises(DecodeError, match=f'write encoding = "{saved}"'):
        next(codec_of(name, tmp_path, declared).parts([body], "rows"))


@pytest.mark.parametrize("kind", OTHER_FILES)
def test_a_file_of_another_format_is_named(tmp_path: Path, kind: str) -> None:
    for name in FORMATS:
        for encoding in ("utf-8", "windows-1252", "cp037"):
            with pytest.raises(DecodeError, match=f"this is {kind}"):
                next(codec_of(name, tmp_path, encoding).parts(cut(OTHER_FILES[kind], 3), "rows"))


@pytest.mark.parametrize("kind", OTHER_FILES)
@pytest.mark.parametrize("section", ['[lookup.a]\nkey = "a"', '[decision.a]\nwhen = { a = "body.a" }'])
def test_a_file_of_another_format_is_named_in_the_configuration_too(tmp_path: Path, kind: str, section: str) -> None:
    (tmp_path / "lookups").mkdir()
    (tmp_path / "lookups" / "a.csv").write_bytes(OTHER_FILES[kind])
    (tmp_path / "routes.toml").write_text(f'esb = 2\n{section}\ncsv = "a.csv"\n')
    with pytest.raises(ConfigError, match=f"this is {kind}"):
        load(tmp_path / "routes.toml", load_plugins())


def test_a_number_that_is_cut_off_is_not_filled_up(tmp_path: Path) -> None:
    (tmp_path / "a.toml").write_text('field = [{ name = "n", width = 5, type = "int" }]')
    with pytest.raises(DecodeError, match="line 2 ends within the number n"):
        opened(fixed.esb_codecs()[0], tmp_path, layout="a.toml", short="pad").decode(b"00120\r0012")
