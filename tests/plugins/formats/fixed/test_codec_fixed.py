"""Fixed width: fields by name as the layout says, exact or refused with their line."""

from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.fixed import esb_codecs
from hypothesis import given, settings
from hypothesis import strategies as st
from support.open_codecs import Feed, cut, opened

from esb import BadPart, DecodeError, EncodeError, OptionError, Part

[FIXED] = esb_codecs()
STOCK = """
[[field]]
name = "sku"
width = 6

[[field]]
width = 2
name = ""

[[field]]
name = "qty"
width = 5
type = "int"

[[field]]
name = "price"
width = 9
type = "decimal"
places = 2

[[field]]
name = "rate"
width = 8
type = "decimal"
pad = " "
"""
KINDS = """
[record.head]
begins = "H"
field = [{ name = "kind", width = 1 }, { name = "date", width = 8 }]

[record.line]
begins = "L"
field = [{ name = "kind", width = 1 }, { name = "sku", width = 5 }, { name = "qty", width = 4, type = "int" }]
"""
rows = st.lists(
    st.fixed_dictionaries(
        {
            "sku": st.text("AbÄ€ 0-", max_size=6).map(str.rstrip),
            "qty": st.none() | st.integers(-9999, 99999),
            "price": st.none() | st.decimals(-999999, 9999999, places=2),
            "rate": st.none() | st.decimals(-99, 99, places=3),
        }
    ),
    min_size=1,
    max_size=5,
)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("layouts")
    (made / "stock.toml").write_text(STOCK)
    (made / "kinds.toml").write_text("\ufeff" + KINDS)
    return made


@settings(deadline=None)
@given(
    rows=rows,
    encoding=st.sampled_from(["utf-8", "iso-8859-15", "utf-16-le"]),
    lines=st.booleans(),
    size=st.integers(1, 40),
)
@pytest.mark.slow
def test_what_is_written_is_read_as_the_same_rows(
    folder: Path, rows: list[dict[str, Any]], encoding: str, lines: bool, size: int
) -> None:
    codec = opened(FIXED, folder, layout="stock.toml", encoding=encoding, lines=lines)
    body = codec.encode({"rows": rows})
    assert codec.decode(body).tree == {"rows": rows}
    assert codec.encode(codec.decode(body).tree) == body
    parts = list(codec.parts(cut(body, size), "rows"))
    assert [part.tree for part in parts] == rows
    assert [codec.decode_part(part.raw).tree for part in parts] == rows


def test_lines_of_several_kinds_say_which_they_are(folder: Path) -> None:
    codec = opened(FIXED, folder, layout="kinds.toml", newline="\r\n")
    body = b"H20260301\r\nLA1   0003\r\n"
    tree = codec.decode(body).tree
    assert tree["rows"] == [
        {"record": "head", "kind": "H", "date": "20260301"},
        {"record": "line", "kind": "L", "sku": "A1", "qty": 3},
    ]
    assert codec.encode(tree) == body


def test_a_line_that_does_not_fit_is_bad_alone_with_its_line(folder: Path) -> None:
    codec = opened(FIXED, folder, layout="kinds.toml")
    parts = list(codec.parts([b"LA1   00x3\nX\nLA1   3\n\nLA1   0003\n"], "rows"))
    assert [(type(part), part.line) for part in parts] == [(BadPart, 1), (BadPart, 2), (BadPart, 3), (Part, 5)]
    assert [part.error.code for part in parts[:3]] == ["M388", "M387", "M387"]
    assert opened(FIXED, folder, layout="kinds.toml", short="pad").decode(b"LA1   3\n").tree["rows"][0]["qty"] == 3


def test_a_sign_may_stand_behind_and_a_point_is_read_where_none_is_implied(folder: Path) -> None:
    line = b"A1      0012-0000010501.5-    "
    row = opened(FIXED, folder, layout="stock.toml").decode(line).tree["rows"][0]
    assert (row["qty"], row["price"], row["rate"]) == (-12, Decimal("10.50"), Decimal("-1.5"))


@pytest.mark.parametrize(
    ("field", "value", "code"),
    [
        ("sku", "A123456", "M389"), ("sku", "A\n", "M225"), ("sku", "\u4e00", "M225"), ("sku", [1], "M227"),
        ("qty", 100_000, "M389"), ("qty", "3", "M389"), ("price", Decimal("1.505"), "M389"), ("more", 1, "M228"),
        ("price", None, ""),
    ],
)  # fmt: skip
def test_a_value_that_does_not_fit_is_refused_with_its_field(folder: Path, field: str, value: Any, code: str) -> None:
    codec = opened(FIXED, folder, layout="stock.toml", encoding="iso-8859-15")
    row = {"sku": "A", "qty": 1, "price": 1, "rate": 1, field: value}
    if not code:
        assert codec.encode(row)
        return
    with pytest.raises(EncodeError) as raised:
        codec.encode(row)
    assert raised.value.code == code
    assert raised.value.place in (f"body.rows[0].{field}", "body.rows")


@pytest.mark.parametrize(
    "text",
    [
        "[[field]]", "x = 1", "", "[[field]]\nname='a'\nwidth=0", "[[field]]\nname='a'\nwidth=1\nplaces=1",
        "field=[{name='a',width=1},{name='a',width=1}]", "a = [", KINDS.replace('"L"', '"H1"'),
    ],
)  # fmt: skip
def test_an_ambiguous_layout_is_refused(text: str, tmp_path: Path) -> None:
    (tmp_path / "x.toml").write_text(text)
    with pytest.raises(OptionError) as raised:
        opened(FIXED, tmp_path, layout="x.toml")
    assert raised.value.problems[0].code == "E385"


@pytest.mark.slow
def test_a_large_file_is_read_in_constant_memory(folder: Path) -> None:
    codec = opened(FIXED, folder, layout="kinds.toml")
    feed = Feed(b"LA1   0003\n" * 40_000)
    for number, _ in enumerate(codec.parts(feed, "rows"), 1):
        assert feed.taken < number * 11 + 200_000
    with pytest.raises(DecodeError):
        list(codec.parts([], "other"))
