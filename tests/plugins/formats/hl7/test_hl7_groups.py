"""`read = "hl7"` with `groups = true`: the tree, its paths, and its division into messages."""

import json
import random
from typing import Any

import hl7apy
import pytest
from esb_plugins.formats.hl7 import Hl7Codec, Options
from esb_plugins.formats.hl7.groups import drop, put
from esb_plugins.formats.hl7.paths import hl7
from support.hl7_corpus import corpus_files
from support.hl7_outlines import message, names_in, outline

from esb import BadPart, MessageError, TreePath
from esb.engine.store.journeys import read_journey
from esb.testing.harness import open_harness

CODEC = Hl7Codec(Options(groups=True))
TWO_ORDERS = message("PID NTE PV1 ORC OBR NTE OBX NTE OBX ZDS ORC OBR OBX SPM OBX")


def tree_of(body: bytes) -> Any:
    return CODEC.decode(body).tree


def rewritten(body: bytes) -> bytes:
    decoded = CODEC.decode(body)
    return CODEC.encode(json.loads(json.dumps(decoded.tree, sort_keys=True)), decoded.memory)


def lines_of(body: bytes, *positions: int) -> bytes:
    return b"".join(body.splitlines(keepends=True)[at - 1] for at in positions)


def path(text: str) -> TreePath:
    return TreePath.parse(text, ("body",), choices=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "version", "names", "groups"),
    [
        ("ORU^R01", "2.4", "PID OBR NTE OBX NTE NTE OBX OBR OBX", "PID(OBR(NTE OBX(NTE NTE) OBX) OBR(OBX))"),
        ("ORU^R01", "2.5.1", "PID OBR OBX SPM OBX NTE OBR", "PID(OBR(OBX SPM(OBX(NTE))) OBR)"),
        ("ORU^R01", "2.5.1", "PID OBR OBX ORC OBR PID PV1 OBR", "PID(OBR(OBX) OBR(ORC)) PID(PV1 OBR)"),
        ("ORU^R01", "2.4", "ORC OBR OBX ORC OBR OBX", "pid(OBR(ORC OBX) OBR(ORC OBX))"),
        ("ORU^R01", "2.1", "PID ORC OBR OBX ORC OBR OBX NTE", "PID(OBR(ORC OBX) OBR(ORC OBX(NTE)))"),
        ("ORU^R01", "2.8", "PID OBX ORC OBX TXA OBR OBX PRT", "PID(OBX OBR(ORC(OBX) TXA OBX(PRT)))"),
        ("ORM^O01", "2.3", "NTE PID NTE PV1 IN1 IN2 IN1 ORC OBR NTE", "NTE PID(NTE) PV1 IN1(IN2) IN1 ORC(OBR NTE)"),
        ("OML^O21", "2.7", "PID ORC OBR NTE ORC OBR OBX ORC", "PID ORC(OBR NTE) ORC(OBR OBX) ORC"),
        ("OML^O21", "2.5.1", "PID ORC OBR ORC:PR OBR OBX ORC OBR", "PID ORC(OBR pid(OBR(ORC OBX))) ORC(OBR)"),
        ("OML^O21", "2.5.1", "PID ORC OBR PID ORC OBR OBX ORC OBR", "PID ORC(OBR PID(OBR(ORC OBX))) ORC(OBR)"),
        ("OML^O33", "2.5.1", "PID SPM ORC OBR ORC OBR SPM ORC OBR", "PID SPM(ORC(OBR) ORC(OBR)) SPM(ORC(OBR))"),
        ("OUL^R22", "2.5", "SPM OBR ORC TQ1 OBX OBX SPM OBR OBX", "SPM(OBR(ORC TQ1 OBX OBX)) SPM(OBR(OBX))"),
        ("VXU^V04", "2.3.1", "PID RXA RXR RXA OBX", "PID RXA(RXR) RXA(OBX)"),
        ("VXU^V04", "2.5.1", "PID ORC RXA RXR RXR OBX NTE ORC RXA", "PID RXA(ORC RXR RXR OBX(NTE)) RXA(ORC)"),
        ("RDE^O11", "2.5.1", "PID ORC RXO RXR RXE TQ1 RXR ORC RXE", "PID RXE(ORC RXO(RXR) TQ1 RXR) RXE(ORC)"),
        ("SIU^S14", "2.3", "SCH PID PV1 OBX RGS AIS NTE AIL", "SCH PID(PV1 OBX) RGS(AIS(NTE) AIL)"),
        ("MDM^T08", "2.3", "EVN PID PV1 TXA OBX NTE OBX", "EVN PID PV1 TXA OBX(NTE) OBX"),
        ("MDM^T02", "2.6", "EVN PID PV1 ORC OBR TXA OBX NTE", "EVN PID PV1 OBR(ORC) TXA OBX(NTE)"),
        ("DFT^P03", "2.5", "EVN PID FT1 PR1 ROL FT1 DG1", "EVN PID FT1(PR1(ROL)) FT1 DG1"),
        ("ADT^A40", "2.5", "EVN PID MRG PID MRG", "EVN PID(MRG) PID(MRG)"),
    ],
)
def test_each_segment_stands_in_its_group(kind: str, version: str, names: str, groups: str) -> None:
    body = message(names, kind, version)
    assert outline(tree_of(body)) == groups
    assert rewritten(body) == body


@pytest.mark.parametrize(
    ("kind", "version", "names", "groups"),
    [
        ("ORU^R01", "2.5.1", "ZAA PID ZBB ORC ZCC OBR OBX ZDD OBX", "ZAA PID(ZBB OBR(ORC ZCC OBX(ZDD) OBX))"),
        ("ORU^R01", "2.5.1", "PID OBR OBX PV1 OBX IN1 DG1", "PID(OBR(OBX OBX DG1) PV1 IN1)"),
        ("ORU^R01", "2.5.1", "PID OBR ORC OBX OBR ORC OBX", "PID(OBR(ORC OBX) OBR(ORC OBX))"),
        ("ORU^R01", "2.5.1", "PID OBR ORC OBR OBX", "PID(OBR OBR(ORC OBX))"),
        ("ORU^R01", "2.5.1", "PID ORC TQ1 OBR NTE OBX", "PID(OBR(ORC TQ1 NTE OBX))"),
        ("ORU^R01", "2.5.1", "PID OBX OBR OBX", "PID(OBX OBR(OBX))"),
        ("ORU^R01", "2.5.1", "PID OBX NTE OBX", "PID(obr(OBX(NTE) OBX))"),
        ("ORU^R01", "2.5.1", "PV1 PID OBR", "PID(PV1 OBR)"),
        ("ORU^R01", "2.3", "PID OBR OBX SPM OBX", "PID(OBR(OBX SPM(OBX)))"),
        ("ORM^O01", "2.4", "EVN PID PV1 DG1 ORC OBR", "EVN PID PV1 DG1 ORC(OBR)"),
        ("ORM^O01", "2.3", "PID ORC OBR OBX OBR OBX", "PID ORC(OBR OBX) orc(OBR OBX)"),
        ("ORM^O01", "2.3", "PID ORC OBR IN1 IN2 OBX", "PID ORC(OBR OBX) IN1(IN2)"),
        ("OML^O21", "2.5.1", "PID ORC OBR TQ1 OBX SPM ORC OBR", "PID ORC(OBR TQ1 OBX SPM) ORC(OBR)"),
        ("DFT^P03", "2.5", "EVN PID PV1 GT1 OBR FT1 PR1", "EVN PID PV1 GT1 orc(OBR) FT1(PR1)"),
        ("SRM^S01", "2.5.1", "ARQ PID DG1 RGS AIP AIL NTE", "ARQ PID(DG1) RGS(AIP AIL(NTE))"),
        ("ADT^A03", "2.3", "EVN PID PV1 DG1 IN1 IN2 IN1", "EVN PID PV1 DG1 IN1(IN2) IN1"),
        ("MFN^M01", "2.5", "MFI MFE PID OBX MFE PID", "MFI MFE(PID OBX) MFE(PID)"),
    ],
)
@pytest.mark.soak(ci_step=3)
def test_a_segment_out_of_place_is_tolerated_and_keeps_its_place(
    kind: str, version: str, names: str, groups: str
) -> None:
    body = message(names, kind, version)
    assert outline(tree_of(body)) == groups
    assert rewritten(body) == body


@pytest.mark.parametrize(
    "kind", ["ADT^A08", "ADT^A04^ADT_A01", "ADT^A04^ADT_A04", "ADT^A28", "ADT^Z99", "ADT", "ZPM^Z01^ADT_A01", "ZPM", ""]
)
@pytest.mark.parametrize("version", ["2.3", "2.5.1^USA", "2.9", "", "x"])
def test_the_structure_is_found_however_the_header_names_it(kind: str, version: str) -> None:
    assert outline(tree_of(message("EVN PID PV1 IN1 IN2 IN1", kind, version))) == "EVN PID PV1 IN1(IN2) IN1"


def test_a_member_that_can_repeat_is_a_list_whatever_its_count() -> None:
    for count in range(3):
        [order] = tree_of(message("PID OBR" + " OBX" * count))["PID"][0]["OBR"]
        assert (order["NTE"], order["SPM"], [result["NTE"] for result in order["OBX"]]) == ([], [], [[]] * count)


def test_the_function_finds_segments_at_any_depth() -> None:
    tree = tree_of(TWO_ORDERS)
    first, second = hl7(tree, "OBR[*]")
    assert (hl7(tree, "OBX[*]-3"), hl7(tree, "PV1-3"), hl7(tree, "NTE[1]-3")) == (["8", "10", "14", "16"], "4", "7")
    assert (hl7(first, "OBR-3"), hl7(first, "ORC-3"), hl7(second, "OBX[*]-3")) == ("6", "5", ["14", "16"])
    assert (hl7(second, "ZDS[*]"), hl7(second, "ZDS-3"), hl7(second, "PV1-3")) == ([], "", "")


@pytest.mark.parametrize(
    ("text", "removed"),
    [
        ("body.OBR[3=6]", [5, 6, 7, 8, 9, 10, 11]),
        ("body.PID[*].OBR[filler_order_number=13]", [12, 13, 14, 15, 16]),
        ("body.OBR[OBX.3=14]", [12, 13, 14, 15, 16]),
        ("body.OBX[0]", [8, 9]),
        ("body.OBR[*].NTE", [7]),
        ("body.NTE", [3, 7, 9]),
        ("body.Z*", [11]),
        ("body.OBR[*].OBX[*].Z*", [11]),
        ("body.PV1", [4]),
    ],
)
def test_a_removed_segment_takes_its_members_along_and_nothing_else(text: str, removed: list[int]) -> None:
    decoded = CODEC.decode(TWO_ORDERS)
    left = drop(decoded.tree, path(text))
    assert CODEC.encode(left, decoded.memory) == lines_of(TWO_ORDERS, *(at for at in range(1, 17) if at not in removed))
    assert all(type(segment["NTE"]) is list for name in ("PID", "OBR", "OBX") for segment in hl7(left, f"{name}[*]"))
    assert decoded.tree == tree_of(TWO_ORDERS)


@pytest.mark.parametrize(
    ("text", "changed"),
    [
        ("body.OBX[*].4", [8, 10, 14, 16]),
        ("body.OBR[*].OBX[*].observation_sub_id", [8, 10, 14]),
        ("body.PID[0].OBR[1].SPM[0].OBX.4", [16]),
        ("body.PV1.4", [4]),
        ("body.PID.4", [2]),
    ],
)
def test_a_field_is_set_within_its_group_and_all_other_bytes_stay(text: str, changed: list[int]) -> None:
    decoded, expected = CODEC.decode(TWO_ORDERS), TWO_ORDERS
    for at in changed:
        expected = expected.replace(f"||{at}|\r".encode(), f"||{at}|X\r".encode())
    assert CODEC.encode(put(decoded.tree, path(text), lambda item: "X"), decoded.memory) == expected


@pytest.mark.parametrize(
    ("names", "text", "expected"),
    [
        ("PID OBR OBX PID OBR", "body.PID[*].PV1.2", "PID PV1 OBR OBX PID PV1 OBR"),
        ("PID OBR OBX OBR", "body.OBR[*].ORC.1", "PID ORC OBR OBX ORC OBR"),
        ("PID OBR OBX OBR", "body.OBR[0].NTE.3", "PID OBR NTE OBX OBR"),
        ("PID OBR OBX SPM OBR", "body.OBR[*].ZDS.1", "PID OBR OBX SPM ZDS OBR ZDS"),
        ("PID OBR OBX", "body.PV1.2", "PID PV1 OBR OBX"),
        ("PID OBR OBX", "body.SFT.1", "SFT PID OBR OBX"),
        ("OBR OBX", "body.PID.3", "PID OBR OBX"),
    ],
)
def test_a_new_member_goes_to_its_place_in_its_group(names: str, text: str, expected: str) -> None:
    assert names_in(CODEC.encode(put(tree_of(message(names)), path(text), lambda item: "X"))) == expected


@pytest.mark.parametrize("text", ["body.OBR[3=4]", "body.ORC[OBR.3=4]", "body.ORC[0]"])
def test_an_order_that_orc_leads_is_removed_as_a_whole_also_by_its_obr(text: str) -> None:
    body = message("PID ORC OBR NTE OBX ORC OBR", "ORM^O01")
    decoded = CODEC.decode(body)
    assert CODEC.encode(drop(decoded.tree, path(text)), decoded.memory) == lines_of(body, 1, 2, 7, 8)


def test_a_list_of_members_is_not_set_beside_its_group() -> None:
    with pytest.raises(MessageError, match=r"body.PID\[\*\].OBR"):
        put(tree_of(TWO_ORDERS), path("body.OBR"), lambda item: [])


def test_groups_are_written_as_their_lists_have_them_whatever_their_positions() -> None:
    decoded = CODEC.decode(TWO_ORDERS)
    [patient] = decoded.tree["PID"]
    first, second = patient["OBR"]
    for orders, positions in [
        ([second, first], [*range(12, 17), *range(5, 12)]),
        ([first, first], [*range(5, 12)] * 2),
        ([{**second, "OBX": first["OBX"] + second["OBX"]}], [12, 13, 8, 9, 10, 11, 14, 15, 16]),
    ]:
        written = CODEC.encode({**decoded.tree, "PID": [{**patient, "OBR": orders}]}, decoded.memory)
        assert written == lines_of(TWO_ORDERS, 1, 2, 3, 4, *positions)


@pytest.mark.parametrize(
    ("kind", "names", "by", "parts"),
    [
        (
            "ORU^R01",
            "SFT PID PV1 ORC OBR OBX ZDS OBR OBX DSC",
            "OBR",
            [[2, 3, 4, 5, 6, 7, 8, 11], [2, 3, 4, 9, 10, 11]],
        ),
        ("ORU^R01", "PID PV1 OBR OBR PID OBR OBX", "PID.OBR", [[2, 3, 4], [2, 3, 5], [6, 7, 8]]),
        ("ORU^R01", "PID PV1 OBR OBR PID OBR OBX", "PID", [[2, 3, 4, 5], [6, 7, 8]]),
        ("ORU^R01", "PID OBR OBX NTE OBX OBR OBX", "OBX", [[2, 3, 4, 5], [2, 3, 6], [2, 7, 8]]),
        ("ORM^O01", "PID IN1 ORC OBR NTE ORC", "OBR", [[2, 3, 4, 5, 6], [2, 3, 7]]),
        ("VXU^V04", "PID ORC RXA RXR ORC RXA", "ORC", [[2, 3, 4, 5], [2, 6, 7]]),
        ("ADT^A01", "PID NK1 NK1 PV1", "NK1", [[2, 3, 5], [2, 4, 5]]),
    ],
)
def test_a_split_makes_a_whole_message_of_each_group(kind: str, names: str, by: str, parts: list[list[int]]) -> None:
    body = message(names, kind).replace(b"\r", b"\r\n")
    found = list(CODEC.parts([body], by))
    assert [part.raw for part in found] == [lines_of(body, 1, *positions) for positions in parts]
    assert [CODEC.decode_part(part.raw).tree for part in found] == [part.tree for part in found]


def test_a_split_of_a_file_divides_each_message_and_sets_aside_one_without_the_group() -> None:
    admission = message("EVN PID", "ADT^A01")
    *first, bad, last = CODEC.parts([TWO_ORDERS + admission + message("PID OBR")], "OBR")
    assert (len(first), last.raw) == (2, message("PID OBR"))
    assert isinstance(bad, BadPart)
    assert (bad.raw, "has no OBR" in str(bad.error)) == (admission, True)


def test_the_xml_form_has_the_same_groups_and_parts() -> None:
    xml = Hl7Codec(Options(form="xml", groups=True))
    document = xml.encode(tree_of(TWO_ORDERS))
    assert xml.decode(document).tree == tree_of(TWO_ORDERS)
    assert [part.tree for part in xml.parts([document], "OBR")] == [
        one.tree for one in CODEC.parts([TWO_ORDERS], "OBR")
    ]


@pytest.mark.slow
@pytest.mark.parametrize("before", ["", '{ keep = "true", reason = "all" }, ', '{ remove = ["body.OBR[3=99]"] }, '])
@pytest.mark.parametrize("copies", [1, 2])
async def test_a_route_splits_by_order_and_keeps_the_bytes_also_after_other_steps(before: str, copies: int) -> None:
    config = f"""esb = 2
[defaults]
owner = "a@example.org"
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "hl7", groups = true }}, {before}{{ split = "body.OBR" }}, {{ set = {{ "body.MSH.10" = '"1"' }} }}, {{ write = "hl7" }}]
to = ["out"]
[target.out]
memory = "out"
order_by = "all"
"""
    body = TWO_ORDERS.replace(b"||14|", b"||\\H\\a\\N\\^^|")
    async with open_harness(config) as bus:
        await bus.send("r", body * copies)
        await bus.advance(1)
        parts = [lines_of(body, *range(1, 12)), lines_of(body, 1, 2, 3, 4, *range(12, 17))]
        assert bus.targets["out"].bodies == parts * copies


@pytest.mark.slow
def test_no_segment_is_lost_or_moved_in_any_order_of_segments() -> None:
    chance = random.Random(3)
    names = "PID PD1 PV1 NK1 ORC ORC:PR OBR OBR OBX OBX NTE NTE SPM TQ1 IN1 IN2 RXO RXE RXA RXR RXC FT1 PR1 DG1 ZZZ PRT"
    for kind in ("ORU^R01", "ORM^O01", "OML^O21", "RDE^O11", "DFT^P03", "VXU^V04", "ADT^A17", "ZZZ") * 25:
        body = message(" ".join(chance.choices(names.split(), k=12)), kind, chance.choice(["2.3", "2.5.1", "2.8.2"]))
        assert rewritten(body) == body


def _usual_names(definition: Any, times: int) -> list[str]:
    """The segments of a structure, with each repeating member this many times, and no earlier results."""
    names = []
    for name, inner, (_, most), kind in definition[1][:1] if definition[0] == "choice" else definition[1]:
        one = [] if "PRIOR" in name else _usual_names(inner, times) if kind == "GRP" else [name] * (len(name) == 3)
        names += one * (1 if most == 1 else times)
    return names


@pytest.mark.slow
@pytest.mark.parametrize("version", sorted(hl7apy.SUPPORTED_LIBRARIES))
@pytest.mark.soak(ci_step=5)
def test_every_structure_of_the_standard_is_read_and_written(version: str) -> None:
    for name, definition in hl7apy.load_library(version).MESSAGES.items():
        names = [one for one in _usual_names(definition, 1)[1:] if one not in ("BHS", "BTS", "FHS", "FTS", "MSH")]
        body = message(" ".join(names), f"{name[:3]}^^{name}", version)
        assert rewritten(body) == body, name


@pytest.mark.corpus
@pytest.mark.slow
def test_the_messages_of_the_corpus_come_back_from_their_groups() -> None:
    for body in corpus_files():
        assert not body.startswith(b"MSH") or rewritten(body) == body


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        ("""{ set = { "body.PID[*].OBR" = 'item.OBR.filter(o, size(o.SPM) > 0)' } }""", "PID NTE PV1 ORC OBR OBX SPM OBX"),
        ("""{ set = { "body.OBR[3=13].NTE" = 'item.NTE + [{"3": "new"}]' } }, { remove = ["body.OBR[0]"] }""", "PID NTE PV1 ORC OBR NTE OBX SPM OBX"),
        ("""{ set = { "body.PV1.2" = 'string(size(body.OBR))' } }""", None),
        ('{ map = "flat" }', None),
    ],
)  # fmt: skip
async def test_an_expression_changes_groups_and_does_not_take_a_member_for_absent(
    steps: str, expected: str | None
) -> None:
    config = f"""esb = 2
[defaults]
owner = "a@example.org"
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "hl7", groups = true }}, {steps}, {{ write = "hl7" }}]
to = ["out"]
[target.out]
memory = "out"
[map.flat]
MSH = 'body.MSH'
OBX = {{ each = 'body.OBX', map = "result" }}
[map.result]
3 = 'item.3'
"""
    async with open_harness(config) as bus:
        accepted = await bus.send("r", TWO_ORDERS)
        await bus.advance(1)
        assert [names_in(body) for body in bus.targets["out"].bodies] == ([expected] if expected else [])
        assert expected or b"is a member of" in (await bus.bus.store.query(read_journey, accepted.id)).trace
