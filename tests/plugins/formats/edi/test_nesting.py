"""Writing nested loops: the numbers of levels, the totals, and the values of heads that esb makes."""

from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

import pytest
from esb_plugins.formats.edi.codec import EdiCodec
from esb_plugins.formats.edi.options import EdifactOptions, X12Options
from esb_plugins.formats.edi.trees import find_nodes
from support.edi_messages import read, x12

from esb import EncodeError
from esb.testing.harness import open_harness

HEAD = {"sender": "MILL", "recipient": "SHOP", "reference": 8, "date": datetime(2026, 3, 1, 2, 30, tzinfo=UTC)}


def hl(code: str, *rest: str) -> list[str]:
    return ["HL", "", "", code, *rest]


def write(kind: str, segments: Any, **fields: Any) -> str:
    if kind.isdigit():
        tree = {"type": kind, "interchange": HEAD, "group": {"version": "004010"}, "segments": segments, **fields}
        return EdiCodec(X12Options()).encode(tree).decode()
    tree = {"type": kind, "version": "D", "release": "96A", "interchange": HEAD, "segments": segments}
    return EdiCodec(EdifactOptions()).encode(tree).decode()


ITEMS = [[hl("I"), ["SN1", "", 5]], [hl("I"), ["SN1", "", Decimal("1.5")]]]


@pytest.mark.parametrize(
    "segments",
    [
        [["BSN"], [hl("S"), [[hl("O"), ["PRF"], ITEMS], [hl("O")]]], ["CTT"]],
        [["BSN"], hl("S"), [hl("O"), ["PRF"], *ITEMS], [hl("O")], [], ["CTT"]],
        {"a": ["BSN"], "b": [{"hl": hl("S"), "in": [{"head": [hl("O"), ["PRF"]], "in": ITEMS}, {"hl": hl("O")}]}],
         "c": ["CTT"]},
    ],
    ids=["lists", "short lists", "objects"],
)  # fmt: skip
def test_levels_are_numbered_by_their_nesting(segments: Any) -> None:
    expected = "BSN~HL*1**S*1~HL*2*1*O*1~PRF~HL*3*2*I*0~SN1**5~HL*4*2*I*0~SN1**1.5~HL*5*1*O*0~CTT*5*20~SE*12*"
    assert expected in write("856", segments)


def test_given_values_stay_and_an_empty_one_at_the_end_is_left_out() -> None:
    written = write("856", [["HL", "7", "", "S"], [hl("I", "")], ["CTT", "", ""], ["CTT", "9"]])
    assert "~HL*7**S~HL*8*7*I~CTT*2~CTT*9~" in written


def test_a_tree_that_was_read_is_written_as_its_segments() -> None:
    text = "HL*1**S~HL*2*1*O~PRF*A~HL*3*2*I~LIN*1~"
    assert f"~BSN~{text}SE" in write("856", [["BSN"], find_nodes(read(x12("856", "BSN~" + text)))])


def test_packs_and_totals_of_edifact_are_made() -> None:
    lines = [[["LIN", at], ["QTY", ["12", quantity]]] for at, quantity in ((1, "2,5"), (2, 4))]
    written = write(
        "DESADV", [["CPS"], [["CPS", "", "", "3"], [["CPS"], lines]], [["CPS"]], ["CNT", "1"], ["CNT", "2"]]
    )
    assert "'CPS+1'CPS+2+1+3'CPS+3+2'LIN+1'" in written and "'CPS+4+1'CNT+1:6.5'CNT+2:2'" in written


def test_a_hash_total_ignores_signs_and_points_and_keeps_ten_digits() -> None:
    lines = [["PO1", "", quantity] for quantity in ("-.0018", ".18", "1.8", "18.01", "")]
    assert "~CTT*5*1855~" in write("850", [*lines, ["CTT"]])
    assert "~CTT*2*1~" in write("810", [["IT1", "", "9999999999"], ["IT1", "", 2], ["CTT"]])


@pytest.mark.parametrize(
    ("kind", "segments", "text"),
    [
        ("856", [hl("S"), hl("O")], 'HL "O" is on the same level as HL "S"'),
        ("856", [[hl("S")], [hl("O")]], 'HL "O" is on the same level as HL "S"'),
        ("856", [hl("S"), [hl("O")], ["TD1"]], '"TD1" follows an inner HL'),
        ("856", [["HL"]], "needs its level code"),
        ("940", [["CTT"]], "only for the types"),
        ("850", [["PO1", "1", "many"], ["CTT"]], "PO1.2 is not a number"),
        ("DESADV", [["CNT", "7"]], "only for the qualifiers"),
        ("DESADV", [["LIN"], ["QTY", ["12", 1]], ["QTY", ["21", 2]], ["CNT", "1"]], "several QTY"),
    ],
)
def test_a_number_that_would_be_a_guess_is_refused(kind: str, segments: Any, text: str) -> None:
    with pytest.raises(EncodeError, match=text) as caught:
        write(kind, segments)
    assert caught.value.code == "M793"


@pytest.mark.parametrize(
    ("kind", "version", "fields", "head"),
    [
        ("837", "005010X222A1", {}, "ST*837*0001*005010X222A1~"),
        ("837", "005010X222A1", {"version": ""}, "ST*837*0001~"),
        ("837", "004010X098A1", {}, "ST*837*0001~"),
        ("835", "005010X221A1", {}, "ST*835*0001~"),
        ("850", "005010VICS", {}, "ST*850*0001~"),
    ],
)
def test_st03_names_the_guide_where_it_demands_that(kind: str, version: str, fields: Any, head: str) -> None:
    assert head in write(kind, [], group={"version": version}, **fields)


ZONE = """
esb = 2
[bus]
time_zone = "America/Chicago"
[defaults]
owner = "tests@example.org"
[target.one]
memory = "one"
[target.two]
memory = "two"
[target.all]
memory = "all"
batch = { count = 1, as = "x12" }
[target.clock]
memory = "clock"
[route.r]
from = { memory = "in" }
to = [
  { target = "one", do = [{ acknowledge = "997" }] },
  { target = "two", do = [{ read = "x12" }, { set = { "body.interchange.date" = "now", "body.group.date" = "now" } }] },
  "all",
  { target = "clock", do = [{ read = "x12" }, { set = { body = 'bytes(formatDate(now, "%y%m%d*%H%M*"))' } }] },
]
"""


async def test_each_envelope_has_the_time_of_the_bus() -> None:
    async with open_harness(ZONE) as bus:
        await bus.send("r", x12("850", "BEG*00~"))
        await bus.advance(5)
        (local,) = bus.targets["clock"].bodies
        assert [bus.targets[name].bodies[0].count(local) for name in ("one", "two", "all")] == [2, 2, 2]
