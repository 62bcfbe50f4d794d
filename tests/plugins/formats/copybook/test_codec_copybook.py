"""COBOL records: every digit and sign as the copybook has them, in EBCDIC and out of it."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.copybook import esb_codecs
from hypothesis import given, settings
from hypothesis import strategies as st
from support.open_codecs import Feed, cut, opened

from esb import BadPart, DecodeError, EncodeError, OptionError, Part

[COPYBOOK] = esb_codecs()
ORDER = """\
000100* An order as the warehouse sends it.
000200 01  ORDER-REC.                                                   ORDERS
           05  ORDER-ID        PIC 9(6).
           05  CUSTOMER        PIC X(10).
           05  TOTAL           PIC S9(7)V99 COMP-3.
           05  QTY             PIC S9(4) USAGE IS BINARY.
           05  DISCOUNT        PIC S9(3)V9.
           05  WEIGHT          PIC S9(3) SIGN LEADING SEPARATE.
           05  KIND            PIC X VALUE 'T'.
               88  IS-CARD     VALUE 'C' 'D'.
           05  PAY.
               10  ACCOUNT     PIC X(8).
           05  CARD REDEFINES PAY.
               10  CARD-NO     PIC 9(6).
           05  FILLER          PIC X(2) VALUE SPACES.
           05  N               PIC 99.
           05  ITEMS OCCURS 0 TO 5 TIMES DEPENDING ON N INDEXED BY IX.
               10  SKU         PIC X(3).
               10  PRICE       PIC 9(3)V99 COMP-3.
"""
SHORT = "01 A. 05 ID PIC 9(3). 05 T PIC X(4) OCCURS 2. 05 P PIC S9(3)V99 PACKED-DECIMAL."
WHEN = {"CARD": 'body.KIND == "C"'}
names = st.text("AbÄé 0-", max_size=10).map(str.rstrip)


def scaled(lowest: int, highest: int, places: int) -> st.SearchStrategy[Decimal]:
    return st.integers(lowest, highest).map(lambda digits: Decimal(digits).scaleb(-places))


items = st.fixed_dictionaries({"SKU": st.text("AB1", max_size=3), "PRICE": scaled(0, 99_999, 2)})


@st.composite
def orders(draw: st.DrawFn) -> dict[str, Any]:
    listed = draw(st.lists(items, max_size=5))
    card = draw(st.booleans())
    paid = {"CARD": {"CARD-NO": draw(st.integers(0, 999_999))}} if card else {"PAY": {"ACCOUNT": draw(st.just("DE1"))}}
    return {
        "ORDER-ID": draw(st.integers(0, 999_999)),
        "CUSTOMER": draw(names),
        "TOTAL": draw(scaled(-999_999_999, 999_999_999, 2)),
        "QTY": draw(st.integers(-9999, 9999)),
        "DISCOUNT": draw(scaled(-9999, 9999, 1)),
        "WEIGHT": draw(st.integers(-999, 999)),
        "KIND": "C" if card else "T",
        **paid,
        "N": len(listed),
        "ITEMS": listed,
    }


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("copybooks")
    (made / "order.cpy").write_text(ORDER)
    (made / "short.cpy").write_text(SHORT.replace(". 05", ".\n05"))
    return made


@pytest.mark.parametrize("size", [1, 1000])
def test_line_ends_behind_the_last_record_are_no_record(size: int, tmp_path: Path) -> None:
    (tmp_path / "a.cpy").write_text("\ufeff01 A. 05 ID PIC 9(3). 05 T PIC X(4).")
    codec = opened(COPYBOOK, tmp_path, layout="a.cpy", encoding="ascii", ends="line")
    parts = codec.parts(cut(b"001abcd\r\n002abcd\r\n\r\n\n", size), "rows")
    assert [part.tree["ID"] for part in parts] == [1, 2]


@settings(deadline=None)
@given(
    rows=st.lists(orders(), min_size=1, max_size=4),
    encoding=st.sampled_from(["cp037", "cp500", "cp1140", "iso-8859-1"]),
    ends=st.sampled_from(["length", "line", "rdw"]),
    order=st.sampled_from(["big", "little"]),
    size=st.integers(1, 99),
)
@pytest.mark.slow
def test_what_is_written_is_read_as_the_same_records(
    folder: Path, rows: list[dict[str, Any]], encoding: str, ends: str, order: str, size: int
) -> None:
    codec = opened(COPYBOOK, folder, layout="order.cpy", encoding=encoding, ends=ends, order=order, when=WHEN)
    body = codec.encode({"rows": rows})
    assert codec.decode(body).tree == {"rows": rows}
    parts = list(codec.parts(cut(body, size), "rows"))
    assert [part.tree for part in parts] == rows
    assert [codec.decode_part(part.raw).tree for part in parts] == rows


def test_the_bytes_are_those_of_a_mainframe(folder: Path) -> None:
    codec = opened(COPYBOOK, folder, layout="short.cpy")
    body = b"\xf0\xf4\xf2" + b"\xc1\xc2\x40\x40" + b"\x40" * 4 + b"\x01\x05\x0d"
    row = {"ID": 42, "T": ["AB", ""], "P": Decimal("-10.50")}
    assert codec.decode(body).tree == {"rows": [row]}
    assert codec.encode(row) == body


@pytest.mark.parametrize(
    ("encoding", "digits", "value"),
    [
        ("cp037", b"\xf1\xf2\xc3", 123), ("cp037", b"\xf1\xf2\xd3", -123), ("cp037", b"\xf1\xf2\xf3", 123),
        ("ascii", b"12C", 123), ("ascii", b"12L", -123), ("ascii", b"123", 123), ("ascii", b"12s", -123),
        ("ascii", b"12}", -120), ("ascii", b"12{", 120),
    ],
)  # fmt: skip
def test_signs_over_a_digit_are_read_in_their_dialects(
    encoding: str, digits: bytes, value: int, tmp_path: Path
) -> None:
    (tmp_path / "x.cpy").write_text("05 N PIC S999.")
    assert opened(COPYBOOK, tmp_path, layout="x.cpy", encoding=encoding).decode(digits).tree == {"rows": [{"N": value}]}


def test_a_field_that_is_no_number_is_reported_with_its_byte_and_the_next_record_is_read(folder: Path) -> None:
    codec = opened(COPYBOOK, folder, layout="short.cpy", names="lower")
    good = codec.encode({"id": 1, "t": ["a", "b"], "p": 1})
    bad = b"\x40\x40\x40" + good[3:]
    parts = list(codec.parts([good + bad + good], "rows"))
    assert [type(part) for part in parts] == [Part, BadPart, Part]
    error = parts[1].error
    assert isinstance(error, DecodeError)
    assert (error.code, error.place, error.offset) == ("M388", "body.id", 14)
    blanks = opened(COPYBOOK, folder, layout="short.cpy", blanks="null")
    assert blanks.decode(bad).tree["rows"][0]["ID"] is None
    assert blanks.encode(blanks.decode(bad).tree) == bad


def test_a_record_that_breaks_off_or_counts_wrongly_is_refused(folder: Path) -> None:
    codec = opened(COPYBOOK, folder, layout="order.cpy", encoding="ascii")
    row = {
        "ORDER-ID": 1, "CUSTOMER": "", "TOTAL": 0, "QTY": 0, "DISCOUNT": 0, "WEIGHT": 0, "KIND": "", "PAY": {"ACCOUNT": ""},
        "N": 1, "ITEMS": [{"SKU": "", "PRICE": 0}],
    }  # fmt: skip
    body = codec.encode(row)
    for wrong in (body[:-1], body[:-8] + b"06" + body[-6:]):
        with pytest.raises(DecodeError) as raised:
            codec.decode(wrong)
        assert raised.value.code == "M387"
    for change, code in (
        ({"N": 2}, "M389"), ({"ORDER-ID": -1}, "M389"), ({"ORDER-ID": 1_000_000}, "M389"), ({"TOTAL": "1"}, "M389"),
        ({"TOTAL": Decimal("0.001")}, "M389"), ({"CUSTOMER": "12345678901"}, "M389"), ({"CUSTOMER": "é"}, "M225"),
        ({"CARD": {"CARD-NO": 1}}, "M389"), ({"X": 1}, "M228"), ({"PAY": 1}, "M389"), ({"KIND": 1}, "M389"),
    ):  # fmt: skip
        with pytest.raises(EncodeError) as refused:
            codec.encode({**row, **change})
        assert refused.value.code == code, change


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ("", "describes nothing"),
        ("05 A PIC 9(3)", "no full stop"),
        ("05 A COMP-1.", "COMP-1 is not read"),
        ("05 A.", "no picture"),
        ("05 A PIC X. 10 B PIC X.", "and the subordinate item"),
        ("05 A PIC X. 05 B REDEFINES C PIC X.", "does not come right before it"),
        ("COPY OTHER.", "COPY is no level"),
        ("05 A PIC X COMP-3.", "is no number"),
        ("05 A PIC 9(2) SYNC.", "SYNC is not read"),
        ("05 A PIC.", "not complete"),
        ("05 A PIC 9(99).", "over 38 digits"),
        ("05 A PIC Q.", "is not read"),
        ("01 A. 05 B PIC X. 01 A. 05 D PIC X.", "two records are named A"),
        ("05 A PIC X(9999999).", "too long"),
    ],
)
def test_an_unsupported_part_of_a_copybook_is_reported(text: str, output: str, tmp_path: Path) -> None:
    (tmp_path / "x.cpy").write_text(text.replace(". ", ".\n"))
    with pytest.raises(OptionError, match=output) as raised:
        opened(COPYBOOK, tmp_path, layout="x.cpy")
    assert raised.value.problems[0].code == "E385"


def test_a_condition_for_fields_that_redefine_nothing_is_refused(folder: Path) -> None:
    with pytest.raises(OptionError, match="redefines nothing"):
        opened(COPYBOOK, folder, layout="order.cpy", when={"PAY": "true"})


@pytest.mark.slow
def test_a_large_file_is_read_in_constant_memory(folder: Path) -> None:
    codec = opened(COPYBOOK, folder, layout="short.cpy")
    record = codec.encode({"ID": 1, "T": ["a", "b"], "P": 1})
    feed = Feed(record * 30_000)
    for number, _ in enumerate(codec.parts(feed, "rows"), 1):
        assert feed.taken < number * len(record) + 400_000
