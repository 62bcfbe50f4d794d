"""Fixed width: widths in bytes where the sender counts bytes, and a wrong byte spoils only its own line."""

from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.fixed import esb_codecs
from support.open_codecs import cut, opened

from esb import BadPart, DecodeError, EncodeError, OptionError, Part

[FIXED] = esb_codecs()
LAYOUT = """
[[field]]
name = "town"
width = 8

[[field]]
name = "no"
width = 3
type = "int"
"""
BY_BYTES = "Rome    007\nKöln   012\nÅrhus  103\n".encode()
ROWS = [{"town": "Rome", "no": 7}, {"town": "Köln", "no": 12}, {"town": "Århus", "no": 103}]


@pytest.fixture
def layout(tmp_path: Path) -> Path:
    (tmp_path / "towns.toml").write_text(LAYOUT)
    return tmp_path


def codec(folder: Path, **options: Any) -> Any:
    return opened(FIXED, folder, layout="towns.toml", **options)


@pytest.mark.parametrize("lines", [True, False])
def test_widths_in_bytes_are_read_and_written(layout: Path, lines: bool) -> None:
    towns = codec(layout, count="bytes", lines=lines)
    body = BY_BYTES if lines else BY_BYTES.replace(b"\n", b"")
    assert towns.decode(body).tree == {"rows": ROWS}
    assert towns.encode(ROWS) == body
    parts = list(towns.parts(cut(body, 5), "rows"))
    assert [towns.decode_part(part.raw).tree for part in parts] == [part.tree for part in parts] == ROWS


@pytest.mark.parametrize("short", ["pad", "error"])
def test_a_line_that_is_not_short_in_bytes_is_never_filled_up(layout: Path, short: str) -> None:
    with pytest.raises(DecodeError, match='line 2 has 10 characters and 11 bytes.* write count = "bytes"') as caught:
        codec(layout, short=short).decode(BY_BYTES)
    assert (caught.value.code, caught.value.line) == ("M387", 2)


def test_widths_in_characters_are_read_as_before(layout: Path) -> None:
    body = "Köln    012\n".encode()
    assert codec(layout).decode(body).tree == {"rows": ROWS[1:2]}
    assert codec(layout).encode(ROWS[1:2]) == body
    assert codec(layout, short="pad", count="characters").decode("Århus   10\n".encode()).tree["rows"][0]["no"] == 10


def test_a_letter_is_never_cut_in_two(layout: Path) -> None:
    towns = codec(layout, count="bytes")
    with pytest.raises(DecodeError, match="town ends within a character"):
        towns.decode("Malmö Ö01 ".encode()[:11].ljust(11))
    with pytest.raises(EncodeError, match="9 bytes in a field of 8"):
        towns.encode([{"town": "Göteborg", "no": 1}])
    with pytest.raises(OptionError, match="count"):
        codec(layout, count="bytes", encoding="utf-16")


def test_a_wrong_byte_spoils_only_its_own_line(layout: Path) -> None:
    lines = [b"Rome    007"] * 30
    lines[11] = b"K\xf6ln    012"
    first, *others = (part for part in codec(layout).parts(cut(b"\r\n".join(lines), 100), "rows") if part.line >= 12)
    assert isinstance(first, BadPart)
    assert isinstance(first.error, DecodeError)
    assert (first.error.code, first.error.line, first.raw) == ("M213", 12, lines[11])
    assert 'write encoding = "windows-1252"' in str(first.error)
    assert [type(part) for part in others] == [Part] * 18
    with pytest.raises(DecodeError, match="line 12 is not utf-8"):
        codec(layout).decode(b"\n".join(lines))


def test_ctrl_z_ends_the_lines(layout: Path) -> None:
    assert codec(layout).decode(b"Rome    007\r\n\x1a").tree == {"rows": ROWS[:1]}


@pytest.mark.parametrize("saved", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize(("count", "town"), [({}, "Łódź"), ({"count": "bytes"}, "Köln")])
def test_a_byte_order_mark_wins_over_the_encoding(layout: Path, saved: str, count: dict[str, str], town: str) -> None:
    towns = codec(layout, encoding="windows-1252", **count)
    body = f"{town}    012\n".encode(saved)
    [part] = towns.parts(cut(body, 3), "rows")
    assert towns.decode(body).tree["rows"] == [towns.decode_part(part.raw).tree] == [{"town": town, "no": 12}]
