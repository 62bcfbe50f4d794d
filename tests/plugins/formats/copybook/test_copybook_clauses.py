"""Each clause of a copybook is read as COBOL defines it, or refused. No named field is left out."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.copybook import esb_codecs
from support.open_codecs import cut, opened

from esb import BadPart, DecodeError, EncodeError, OptionError

[COPYBOOK] = esb_codecs()


def codec_of(folder: Path, layout: str, **options: Any) -> Any:
    (folder / "a.cpy").write_text(layout)
    return opened(COPYBOOK, folder, layout="a.cpy", **{"encoding": "ascii", **options})


@pytest.mark.parametrize(
    ("layout", "body", "row"),
    [
        ("05 FILLER. 10 A PIC 99. 10 B PIC X. 05 C PIC 9.", b"47x1", {"A": 47, "B": "x", "C": 1}),
        ("05. 10 FILLER. 15 A PIC 9. 15 PIC 9.", b"4 ", {"A": 4}),
        ("05 FILLER OCCURS 2. 10 A PIC 9. 10 B PIC X.", b"1a2b", {"A": [1, 2], "B": ["a", "b"]}),
        ("05 FILLER OCCURS 2. 10 FILLER OCCURS 2. 15 A PIC 9.", b"1234", {"A": [[1, 2], [3, 4]]}),
        ("05 FILLER OCCURS 2. 10 A PIC X. 10 B REDEFINES A PIC 9.", b"12", {"A": ["1", "2"]}),
        ("05 FILLER. 10 N PIC 9. 05 A PIC X OCCURS 5 DEPENDING ON N.", b"2ab", {"N": 2, "A": ["a", "b"]}),
        ("05 N PIC 9. 05 FILLER OCCURS 0 TO 5 DEPENDING N. 10 A PIC X.", b"0", {"N": 0, "A": []}),
        ("05 N PIC 9. 05 FILLER PIC X OCCURS 0 TO 5 DEPENDING N.", b"1 ", {"N": 1}),
        ("05 FILLER PIC X. 05 A REDEFINES FILLER PIC 9.", b"1", {"A": 1}),
        ("05 G. 10 N PIC 9. 05 H. 10 N PIC 9. 05 A PIC X OCCURS 3 DEPENDING ON N OF H.", b"21a",
         {"G": {"N": 2}, "H": {"N": 1}, "A": ["a"]}),
        ("05 G OCCURS 2. 10 N PIC 9. 10 A PIC X OCCURS 0 TO 3 DEPENDING ON N.", b"1a0",
         {"G": [{"N": 1, "A": ["a"]}, {"N": 0, "A": []}]}),
        ("01 R SIGN IS LEADING SEPARATE. 05 A PIC S9. 05 B PIC 9. 05 C PIC S99 SIGN TRAILING. 05 D PIC S9 COMP-3.",
         b"-123M\x5d", {"A": -1, "B": 2, "C": -34, "D": -5}),
        ("05 G COMP-3. 10 A PIC S999.", b"\x12\x3c", {"G": {"A": 123}}),
        ("05 A OCCURS 1 ASCENDING KEY IS A INDEXED BY I, J PIC 9 COMP-3.", b"\x1f", {"A": [1]}),
        ("05 A PIC 99 BLANK WHEN ZERO. 05 B PIC 9.", b"  1", {"A": 0, "B": 1}),
        ("05 A PIC X VALUE X'00'. 05 B PIC X, VALUE ALL '*'. 05 C PIC X(4) VALUE 'a''. '.", b"abc   ",
         {"A": "a", "B": "b", "C": "c"}),
        ("01 A PIC XX.", b"ab", {"A": "ab"}),
        ("05 A PIC 9(31).", b"1234567890" * 3 + b"1", {"A": Decimal("1234567890" * 3 + "1")}),
    ],
)  # fmt: skip
def test_a_record_is_read_and_written(tmp_path: Path, layout: str, body: bytes, row: Any) -> None:
    codec = codec_of(tmp_path, layout)
    assert codec.decode(body * 2).tree == {"rows": [row, row]}
    assert codec.encode(row) == body


@pytest.mark.parametrize(
    "layout",
    [
        "01 R.\n    05 A PIC 9.\n",
        "01  R.\n  05   A PIC 9. *> the count\n\x1a",
        "CHG001* a comment\nCHG001 01 R.\n       EJECT\n      D    05 B PIC X.\nCHG002     05 A PIC 9.\n",
        f"        05 A {' ' * 70} PIC 9.",
        "       05 A PIC 9.\n       88 B VALUE 'one. two\n      -    'three'.",
    ],
)
def test_a_copybook_is_read_in_fixed_and_in_free_form(tmp_path: Path, layout: str) -> None:
    assert codec_of(tmp_path, layout).decode(b"1").tree == {"rows": [{"A": 1}]}


@pytest.mark.parametrize("clause", ["SYNC", "SYNCHRONIZED RIGHT", "COMP-1", "COMP-X", "POINTER", "NATIONAL"])
@pytest.mark.parametrize("before", ["", "OCCURS 2", "OCCURS 2 INDEXED BY I", "OCCURS 2 ASCENDING KEY A"])
def test_a_clause_that_is_not_read_is_refused_in_any_place(tmp_path: Path, before: str, clause: str) -> None:
    for layout in (f"05 A {before} {clause} PIC 9.", f"05 A {before} PIC 9 {clause}."):
        with pytest.raises(OptionError, match=f"line 1: A: {clause.split()[0]} is not read"):
            codec_of(tmp_path, layout)


@pytest.mark.parametrize(
    ("layout", "message"),
    [
        ("05 A PIC X OCCURS 2 WHATEVER.", "WHATEVER is not read"),
        ("05 SYNC PIC 9 COMP.", "SYNC is not read"),
        ("05 A PIC X OCCURS 2 INDEXED BY I\n05 B PIC X.", "full stop"),
        ("05 A PIC X. 88 Y VALUE 'Y'\n05 B PIC X.", "full stop"),
        ("05 A PIC X PIC XX.", "two pictures"),
        ("05 A PIC X. 05 FILLER. 10 A PIC X.", "two items are named A"),
        ("05 A PIC X OCCURS 3 DEPENDING ON N.", "depends on N"),
        ("05 A PIC X OCCURS 0.", "OCCURS"),
        ("01 R OCCURS 2. 05 A PIC X(0).", "PIC X"),
    ],
)
def test_a_copybook_that_would_lose_values_is_refused(tmp_path: Path, layout: str, message: str) -> None:
    with pytest.raises(OptionError, match=message):
        codec_of(tmp_path, layout)


def test_a_redefinition_without_a_name_is_selected_by_one_of_its_fields(tmp_path: Path) -> None:
    layout = "05 K PIC X. 05 A PIC XX. 05 FILLER REDEFINES A. 10 B PIC 9. 10 C PIC 9."
    codec = codec_of(tmp_path, layout, when={"B": 'item.K == "n"'})
    rows = [{"K": "t", "A": "12"}, {"K": "n", "B": 1, "C": 2}]
    assert codec.decode(b"t12n12").tree == {"rows": rows}
    assert codec.encode(rows) == b"t12n12"


@pytest.mark.parametrize(("signs", "body"), [("letters", b"12C12L"), ("ascii", b"12312s")])
def test_both_forms_of_a_sign_in_ascii_are_written(tmp_path: Path, signs: str, body: bytes) -> None:
    codec = codec_of(tmp_path, "05 A PIC S999.", signs=signs)
    assert codec.encode([{"A": 123}, {"A": -123}]) == body
    assert codec.decode(body).tree == {"rows": [{"A": 123}, {"A": -123}]}


def test_a_minus_is_not_dropped_where_the_picture_has_no_sign(tmp_path: Path) -> None:
    with pytest.raises(DecodeError, match="negative, and the picture has no S"):
        codec_of(tmp_path, "05 A PIC 999.").decode(b"12L")


@pytest.mark.parametrize("size", [1, 100])
def test_a_line_of_another_length_is_rejected_alone(tmp_path: Path, size: int) -> None:
    def read(**options: Any) -> list[Any]:
        codec = codec_of(tmp_path, "05 A PIC XXX.", ends="line", encoding="utf-8", **options)
        parts = codec.parts(cut(b"\xef\xbb\xbfabc\ra\nb\n\nabcd\r\nxyz\nx", size), "rows")
        return [part.line if isinstance(part, BadPart) else codec.decode_part(part.raw).tree["A"] for part in parts]

    assert read() == ["abc", 2, 3, 5, "xyz", 7]
    assert read(short="pad") == ["abc", "a", "b", 5, "xyz", 7]


def test_line_ends_do_not_move_the_fields(tmp_path: Path) -> None:
    with pytest.raises(DecodeError, match='Write ends = "line"'):
        codec_of(tmp_path, "05 A PIC XX.").decode(b"ab\ncd\n")
    with pytest.raises(EncodeError, match="line break"):
        codec_of(tmp_path, "05 A PIC XXX.", ends="line").encode({"A": "a\nb"})
