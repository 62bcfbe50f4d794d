"""The paths of `set` and `remove` in EDIFACT and X12: one change, and all other bytes as they came."""

import copy
import json
import random
import re
from typing import Any

import pytest
from esb_plugins.formats.edi import esb_codecs
from esb_plugins.formats.edi.paths import find_all, find_loops, find_text
from support.edi_messages import codec_for, edifact, read, x12

from esb import MessageError, TreePath
from esb.testing.harness import open_harness

RULES = esb_codecs()[0].tree
REMOVE = sentinel("REMOVE")
ORDER = (
    "BGM+220+A1+9'NAD+BY+1::9'RFF+VA:X'CTA+OC'COM+a:TE*b:EM'NAD+SU+2'CUX+2:EUR'"
    "LIN+1++A:EN'QTY+21:5'LIN+2++B:EN'QTY+21:7'UNS+S'CNT+1:12'CNT+2:2'"
)
ASN = "BSN*00~HL*1**S*1~HL*2*1*O*1~PRF*A~HL*3*2*I*0~LIN*1~SN1**5~HL*4*1*O*1~PRF*B~HL*5*4*I*0~LIN*2~SN1**7~CTT*5*12~"


def edit(body: bytes, path: str, value: Any = REMOVE, **options: Any) -> bytes:
    codec, parsed = codec_for(body, **options), TreePath.parse(f"body.{path}", ("body",), choices=True)
    decoded = codec.decode(body)
    before = copy.deepcopy(decoded.tree)
    if value is REMOVE:
        tree = RULES.without(decoded.tree, parsed)
    else:
        tree = RULES.with_value(decoded.tree, parsed, value if callable(value) else lambda item: value)
    assert decoded.tree == before
    return codec.encode(tree, decoded.memory)


def replaced(text: str, changes: str) -> str:
    for change in filter(None, changes.split(" | ")):
        old, new = change.split(">")
        assert old in text
        text = text.replace(old, new)
    return text


@pytest.mark.parametrize(
    ("path", "value", "changes"),
    [
        ("NAD[BY].2.1", "a+b", "BY+1::9>BY+a?+b::9"),
        ("NAD[SU].2.3", "9", "SU+2>SU+2::9"),
        ("NAD[SU].4", ["a", "b"], "SU+2>SU+2++a:b"),
        ("NAD.3", "x", "1::9>1::9+x"),
        ("LIN[*].3.2", "SRV", ":EN>:SRV"),
        ("LIN[*].4", lambda loop: find_text(loop, "QTY.1.2"), "A:EN>A:EN+5 | B:EN>B:EN+7"),
        ("LIN[2].QTY[21].1.2", 8, "21:7>21:8 | 1:12>1:13"),
        ("COM.1.1", "c", "a:TE>c:TE"),
        ("COM.1[1].1", "c", "b:EM>c:EM"),
        ("COM.1[*].1", lambda item: item[0].upper(), "a:TE*b>A:TE*B"),
        ("COM.1[2]", ["c", "FX"], "b:EM>b:EM*c:FX"),
        ("CUX", ["CUX", ["2", "USD"]], "EUR>USD"),
        ("BGM.after", ["DTM", ["137", "1"]], "A1+9'>A1+9'DTM+137:1'"),
        ("LIN[*].QTY.after", ["PRI"], "21:5'>21:5'PRI' | 21:7'>21:7'PRI'"),
        ("LIN[1].after", [["LIN", 9], ["QTY", ["21", 1]]], "LIN+2>LIN+9'QTY+21:1'LIN+2 | 1:12>1:13 | 2:2>2:3"),
        ("UNS.before", ["FTX"], "UNS>FTX'UNS"),
        ("CNT[2].1.2", 9, "2:2>2:9"),
        ("interchange.sender", "FARM", ""),
        ("BGM.3", REMOVE, "A1+9>A1"),
        ("BGM.2", REMOVE, "A1+9>+9"),
        ("NAD.2.3", REMOVE, "1::9>1"),
        ("COM.1[0]", REMOVE, "a:TE*>"),
        ("CUX", REMOVE, "CUX+2:EUR'>"),
        ("NAD[BY]", REMOVE, "NAD+BY+1::9'RFF+VA:X'CTA+OC'COM+a:TE*b:EM'>"),
        ("LIN[QTY.1.2=7]", REMOVE, "LIN+2++B:EN'QTY+21:7'> | 1:12>1:5 | 2:2>2:1"),
        ("LIN[1!=2]", REMOVE, "LIN+1++A:EN'QTY+21:5'> | 1:12>1:7 | 2:2>2:1"),
    ],
)
def test_a_path_changes_its_place_in_each_message(path: str, value: Any, changes: str) -> None:
    expected = edifact("ORDERS", *[replaced(ORDER, changes)] * 2)
    assert edit(edifact("ORDERS", ORDER, ORDER), path, value) == (
        expected if changes else expected.replace(b"SHOP", b"FARM")
    )


@pytest.mark.parametrize(
    ("path", "value", "changes"),
    [
        ("HL[PRF.1=A]", REMOVE, "HL*2*1*O*1~PRF*A~HL*3*2*I*0~LIN*1~SN1**5~> | HL*4*1>HL*2*1 | HL*5*4>HL*3*2 | 5*12>3*7"),
        ("HL[LIN.1=2]", REMOVE, "HL*5*4*I*0~LIN*2~SN1**7~> | 4*1*O*1>4*1*O*0 | 5*12>4*5"),
        ("LIN", REMOVE, "LIN*1~> | LIN*2~>"),
        ("HL[PRF.1=A].after", [["HL", "", "", "I"], ["SN1", "", 1]],
         "HL*5*4>HL*6*5 | HL*4*1>HL*4*2*I*0~SN1**1~HL*5*1 | CTT*5*12>CTT*6*13"),
        ("HL[PRF.1=B].after", ["HL", "", "", "O"], "CTT*5>HL*6*1*O*0~CTT*6"),
        ("HL[3=O].PRF.2", "x", "PRF*A>PRF*A*x | PRF*B>PRF*B*x"),
    ],
)  # fmt: skip
def test_levels_and_totals_stay_right(path: str, value: Any, changes: str) -> None:
    assert edit(x12("856", ASN), path, value) == x12("856", replaced(ASN, changes))


def test_a_removed_name_takes_only_its_own_segments() -> None:
    assert edit(x12("835", "CLP*1~NM1*QC~REF*EA~"), "NM1") == x12("835", "CLP*1~REF*EA~")
    claim = "HL*1**22~SBR*P~NM1*IL~CLM*1~NM1*82~PRV*PE~SBR*S~OI~NM1*IL~SBR*T~LX*1~LIN~CTP~NM1*DK~"
    for path, gone in (("NM1[82]", "NM1*82~PRV*PE~"), ("SBR[S]", "SBR*S~OI~NM1*IL~"), ("LIN", "LIN~CTP~")):
        assert edit(x12("837", claim), path) == x12("837", claim.replace(gone, ""))


@pytest.mark.parametrize(
    ("path", "value", "text"),
    [
        ("NAD[DP].2", "x", "the message has no NAD with that qualifier"),
        ("FTX.4", "x", "the message has no FTX"),
        ("FTX", ["FTX"], "body.BGM.after"),
        ("LIN[*].PRI.1", "x", "a loop of LIN has no PRI"),
        ("COM.1[3]", "x", r"the last repetition is \[1\]"),
        ("BGM.after", "FTX+x", "takes a segment"),
        ("BGM.0", "x", "not a path of EDI"),
        ("UNB.2", REMOVE, "body.interchange.sender"),
    ],
)
def test_a_path_that_reaches_nothing_says_so(path: str, value: Any, text: str) -> None:
    with pytest.raises(MessageError, match=text):
        edit(edifact("ORDERS", ORDER), path, value)


@pytest.mark.parametrize("path", ["FTX", "BGM.7", "NAD[SU].2.3", "LIN.2", "COM.1[5]"])
def test_a_removal_that_reaches_nothing_returns_the_same_body(path: str) -> None:
    body = read(edifact("ORDERS", ORDER))
    assert RULES.without(body, TreePath.parse(f"body.{path}", ("body",), choices=True)) is body


ODD = (
    b"\r\nUNA:+,? '\r\nUNB+UNOA:2+A:+B+260301:0930+7+++'\n  UNH+1+ORDERS:D:96A'BGM+220+?A1:++'\r\n\r\n"
    b"FTX+a?b+old::+?c'  UNT+004+1'\nUNZ+01+007'\r\n\x1a"
)


@pytest.mark.parametrize(
    "body",
    [ODD, b"\xef\xbb\xbf" + ODD.replace(b"?b", "ü".encode()), ODD.replace(b"007'", b"007"),
     ODD + ODD.translate(bytes.maketrans(b"+:'", b"|^~")).replace(b"0930", b"0931"),
     x12("850", "BEG*00**~FTX*a*old*~").replace(b"~", b"~\r\n").replace(b"0001", b"1"),
     b"UNA:+.? '" + edifact("ORDERS", "FTX+2*3+old'")],
    ids=["odd", "marked", "no last terminator", "two styles", "x12", "no repetitions"],
)  # fmt: skip
def test_all_other_bytes_stay_as_they_came(body: bytes) -> None:
    assert edit(body, "FTX.2.1", "new") == body.replace(b"old", b"new")
    codec = codec_for(body)
    decoded = codec.decode(body)
    stored = json.loads(json.dumps(decoded.tree).replace("old", "new"))
    assert codec.encode(stored, decoded.memory) == body.replace(b"old", b"new")


def test_a_field_of_the_envelope_is_removed_for_all_messages() -> None:
    body = edifact("ORDERS", ORDER, ORDER)
    assert edit(body.replace(b"0930+7", b"0930+7+secret"), "interchange.password") == body


def test_a_path_can_name_one_message() -> None:
    body = edifact("ORDERS", "BGM+1'FTX'", "BGM+2'FTX'")
    assert edit(body, "messages[1].BGM.1", "3") == edifact("ORDERS", "BGM+1'FTX'", "BGM+3'FTX'")
    assert edit(body, "messages[0].FTX") == edifact("ORDERS", "BGM+1'", "BGM+2'FTX'")


def test_a_new_repetition_gets_a_separator() -> None:
    changed = edit(b"UNA:+.? '" + edifact("ORDERS", "FTX+2*3'COM+a'"), "COM.1[1]", "b")
    assert changed == b"UNA:+.?*'" + edifact("ORDERS", "FTX+2?*3'COM+a*b'")


def test_a_changed_body_has_right_feet() -> None:
    assert edit(ODD, "BGM") == ODD.replace(b"BGM+220+?A1:++'\r\n\r\n", b"").replace(b"UNT+004", b"UNT+003")
    faulty = x12("850", "BEG*00~").replace(b"SE*3*0001", b"SE*9*0002").removesuffix(b"IEA*1*000000007~")
    assert edit(faulty, "BEG.1", "01", tolerate=("count", "reference", "end")) == x12("850", "BEG*01~")


STYLES = [(edifact, "ORDERS", "+:*'", ["a", "", "?+b", "?c", "??", "1 "]), (x12, "850", "*:^~", ["a", "", "b?", "1 "])]


@pytest.mark.slow
@pytest.mark.parametrize(("make", "kind", "signs", "texts"), STYLES, ids=["edifact", "x12"])
def test_a_change_of_one_path_changes_nothing_else(make: Any, kind: str, signs: str, texts: list[str]) -> None:
    chance = random.Random(26)

    def some(count: int, one: Any) -> list[Any]:
        return [one() for _ in range(chance.randint(1, count))]

    def spelled(segments: list[Any]) -> bytes:
        lines = (
            signs[0].join([f"A{at}", *(signs[2].join(map(signs[1].join, element)) for element in elements)]) + signs[3]
            for at, elements in enumerate(segments)
        )
        return make(kind, "".join(line + gap for line, gap in zip(lines, gaps, strict=False)))

    for _ in range(80):
        segments = some(4, lambda: some(4, lambda: some(2, lambda: some(3, lambda: chance.choice(texts)))))
        gaps, place, path = [chance.choice(["", "\n", "\r\n", " \n"]) for _ in segments], segments, []
        before = spelled(segments)
        for _ in range(3):
            path.append(chance.randrange(len(place)))
            place = place[path[-1]]
        place[component := chance.randrange(len(place))] = "new"
        assert edit(before, f"A{path[0]}.{path[1] + 1}[{path[2]}].{component + 1}", "new") == spelled(segments)


@pytest.mark.slow
@pytest.mark.parametrize(("make", "kind", "signs", "texts"), STYLES, ids=["edifact", "x12"])
def test_one_repetition_gives_what_two_give_for_the_first(make: Any, kind: str, signs: str, texts: list[str]) -> None:
    chance, (element, component, again, end) = random.Random(26), signs

    def results(body: bytes, at: int) -> list[Any]:
        message, changed = read(body)["messages"][0], read(edit(body, f"LIN[*].REF.1[0].{at}", "new"))["messages"][0]
        return [
            (find_text(one, f"REF.1[0].{at}", ""), find_all(one, f"REF.1.{at}")[0],
             find_text(find_loops(one, "LIN")[0], f"REF.1[0].{at}", ""))
            for one in (message, changed)
        ]  # fmt: skip

    for _ in range(8):
        first, second = (component.join(chance.choices(texts, k=chance.randint(1, 3))) for _ in range(2))
        line, other, at = f"LIN{end}REF{element}{first}", f"REF{element}{second}{end}", chance.randint(1, 3)
        twice = [[line + again + second + end], [line + end + other], [f"{line}{end}LIN{end}{other}"], [line + end] * 2]
        for contents in twice:
            assert results(make(kind, *contents), at) == results(make(kind, line + end), at)


CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.one]
memory = "one"
concurrency = 1
[route.r]
from = { memory = "in" }
do = [{ read = "edifact" }, STEPS]
to = ["one"]
"""


async def through(steps: str, body: bytes) -> list[bytes]:
    async with open_harness(CONFIG.replace("STEPS", steps)) as bus:
        await bus.send("r", body)
        await bus.advance(5)
        return bus.targets["one"].bodies


async def test_set_computes_a_value_for_each_message_and_each_line() -> None:
    steps = """{ set = { "body.BGM.2" = 'edi(body, "BGM.2") + "x"', "body.LIN[*].4" = 'edi(item, "QTY.1.2")' } },
      { remove = ["body.CUX"] }"""
    orders = [ORDER, ORDER.replace("A1", "A2")]
    changed = [re.sub("(A[12])", r"\1x", replaced(text, "A:EN>A:EN+5 | B:EN>B:EN+7 | CUX+2:EUR'>")) for text in orders]
    assert await through(steps, edifact("ORDERS", *orders)) == [edifact("ORDERS", *changed)]


async def test_other_paths_still_name_the_fields_of_the_tree() -> None:
    steps = """{ set = { "body.interchange.reference" = 'body.messages[0].interchange.reference + "0"' } },
      { split = "body.messages" }, { set = { "body.GLN" = '"1"', "body.ERP.id" = '2' } }, { write = "json" }"""
    (sent,) = map(json.loads, await through(steps, edifact("ORDERS", ORDER)))
    assert (sent["GLN"], sent["ERP"], sent["interchange"]["reference"]) == ("1", {"id": 2}, "70")
