"""Paths, loops and trees of a message that was read."""

import io
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.edi.paths import find_all, find_loops, find_number, find_text, segments_before
from esb_plugins.formats.edi.trees import find_nodes
from support.edi_messages import edifact, read, tags, x12

from esb import DecodeError, ExpressionError

ASN = (
    "BSN*00*S1~HL*1**S~TD1*CTN~HL*2*1*O~PRF*PO1~HL*3*2*P~MAN*GM*1~HL*4*3*I~LIN**BP*A~SN1**5*EA~"
    "HL*5*1*O~PRF*PO2~HL*6*5*I~LIN**BP*B~SN1**7*EA~CTT*6*12~"
)
CLAIMS = (
    "BHT*0019~NM1*41*2*SENDER~HL*1**20*1~NM1*85*2*CLINIC~N3*CLINIC ST~NM1*87*2~N3*BOX~"
    "HL*2*1*22*1~SBR*P~NM1*IL*1*DOE*JOHN~NM1*PR*2*FUND~N3*FUND ST~"
    "CLM*C1*30~SBR*S~NM1*IL*1*OTHER~NM1*PR*2*SECOND~SBR*T~LX*1~SV1*HC:1*10~LX*2~SV1*HC:2*20~"
    "HL*3*2*23*0~PAT*19~NM1*QC*1*DOE*AMY~CLM*C2*5~LX*1~SV1*HC:3*5~"
    "HL*4**20*1~NM1*85*2*WARD~HL*5*4*22*0~SBR*P*18~NM1*IL*1*ROE*RITA~NM1*PR*2*FUND~CLM*C3*7~LX*1~SV1*HC:4*7~"
)
PAYMENT = (
    "BPR*I*9~N1*PR*FUND~N3*A~N1*PE*CLINIC~LX*1~CLP*C1~CAS*CO*1*1~NM1*QC*1*DOE~REF*EA*X~SVC*HC:1~CAS*CO*2*2~SVC*HC:2~"
    "LX*2~CLP*C2~SVC*HC:3~PLB*1~"
)
PACKS = "BGM+351'CPS+1'CPS+2+1'PAC+1'CPS+3+2'LIN+1++A'QTY+12:5'CPS+4+1'LIN+2++B'QTY+12:7'CNT+2:2'"


def values(loops: list[Any], path: str) -> list[list[str]]:
    return [find_all(loop, path) for loop in loops]


@pytest.mark.parametrize(
    "asn",
    [
        ASN,
        ASN.replace("HL*1**S", "HL*1*0*S"),
        ASN.replace("HL*6*5", "HL*006*05"),
        "BSN*00~HL*1**S~HL*2*1*O~HL*3*1*O~HL*4*2*I~LIN**BP*A~HL*5*3*I~LIN**BP*B~",
        "BSN*00~HL*1**S~HL*2**O~HL*3**I~LIN**BP*A~HL*4**O~HL*5**P~HL*6**I~LIN**BP*B~",
        ASN.replace("*3*2*P", "*3*2*AG"),
    ],
    ids=["usual", "parent 0", "zeros", "level by level", "no parents", "unknown level"],
)
def test_the_loop_of_a_level_has_its_inner_levels(asn: str) -> None:
    body = read(x12("856", asn))
    assert values(find_loops(body, "HL[3=O]"), "LIN.3") == [["A"], ["B"]]
    assert values(find_loops(find_loops(body, "HL[3=S]"), "HL[3=O]"), "LIN.3") == [["A"], ["B"]]
    assert values(find_nodes(body)[0]["children"], "LIN.3") == [["A"], ["B"]]


def test_no_segment_is_in_two_loops_and_the_summary_is_in_none() -> None:
    body = read(x12("856", ASN))
    assert [tags(loop) for loop in find_loops(body, "HL")][-2:] == ["HL PRF", "HL LIN SN1"]
    assert [tags(loop) for loop in find_loops(body, "HL[3=O]", "HL")] == ["HL PRF", "HL PRF"]
    assert tags(segments_before(find_loops(body, "HL[3=O]")[0], "HL")) == "HL PRF"
    packs = read(edifact("DESADV", PACKS))
    assert values(find_loops(packs, "CPS[2=1]"), "LIN.3") == [["A"], ["B"]]
    assert values(find_loops(packs, "CPS"), "LIN.3") == [[], [], ["A"], ["B"]]
    assert [tags(loop) for loop in find_loops(packs, "LIN")] == ["LIN QTY", "LIN QTY"]
    assert [find_text(line["pack"], "CPS.1") for line in find_nodes(packs, "LIN")] == ["3", "4"]


def test_a_line_has_the_packs_below_it_but_not_the_next_pack() -> None:
    below = read(x12("856", "BSN~HL*1**S~HL*2*1*I~LIN*1~HL*3*2*P~MAN*A~HL*4*1*P~MAN*B~HL*5*4*I~LIN*2~CTT*5~"))
    assert values(find_loops(below, "LIN"), "MAN.1") == [["A"], []]
    assert values(find_loops(read(edifact("DESADV", "CPS+1'PAC+1'LIN+1'CPS+2'")), "PAC"), "LIN.1") == [["1"]]


def test_a_level_without_its_parent_is_refused_where_it_would_be_lost() -> None:
    body = read(x12("856", ASN.replace("HL*6*5", "HL*6*9")))
    for search in (find_loops, find_nodes):
        with pytest.raises(ExpressionError, match='HL "6" names the parent "9"'):
            search(body, "HL[3=O]")
    assert len(find_loops(body, "HL[3=I]")) == len(find_loops(body, "LIN")) == 2
    assert len(find_loops(read(edifact("DESADV", "BGM+351'CPS+2+1'LIN+1'")), "CPS")) == 1
    deep = "BSN*00~HL*1**S~" + "".join(f"HL*{at + 1}*{at}*P~" for at in range(1, 2000))
    with pytest.raises(ExpressionError, match="more than 15 HL"):
        find_nodes(read(x12("856", deep)))


def test_each_claim_has_its_patient_its_subscriber_and_its_provider() -> None:
    claims = find_nodes(read(x12("837", CLAIMS)), "CLM")
    names = {"patient": "NM1.4", "subscriber": "NM1.4", "provider": "NM1.3", "payer": "NM1.3"}
    assert [[find_text(claim[name], path) for name, path in names.items()] for claim in claims] == [
        ["JOHN", "JOHN", "CLINIC", "FUND"], ["AMY", "JOHN", "CLINIC", "FUND"], ["RITA", "RITA", "WARD", "FUND"],
    ]  # fmt: skip
    assert values(claims, "SV1.2") == [["10", "20"], ["5"], ["7"]]
    assert (find_all(claims[0]["subscriber"], "N3.1"), find_all(claims[0]["provider"], "N3.1")) == ([], ["CLINIC ST"])
    (line,) = find_nodes(claims[1], "LX")
    assert (tags(line["claim"]), find_text(line["patient"], "NM1.4"), len(line["parents"])) == ("CLM", "AMY", 3)
    assert values(find_loops(read(x12("837", CLAIMS)), "HL[3=22]"), "CLM.1") == [["C1", "C2"], ["C3"]]


def test_the_loops_of_an_835_end_at_the_next_header_and_at_the_summary() -> None:
    body = read(x12("835", PAYMENT))
    assert [tags(loop) for loop in find_loops(body, "SVC")] == ["SVC CAS", "SVC", "SVC"]
    lines = find_nodes(body, "SVC")
    assert [tags(line["claim"]) for line in lines] == ["CLP CAS NM1 REF", "CLP CAS NM1 REF", "CLP"]
    assert (tags(lines[0]["payer"]), tags(lines[0]["payee"])) == ("N1 N3", "N1")


def test_a_name_between_ls_and_le_belongs_to_its_benefit() -> None:
    text = (
        "BHT*0022~HL*1**20~NM1*PR~HL*2*1*22~NM1*IL*1*DOE~EB*1~LS*2120~NM1*P3~LE*2120~EB*B~HL*3*2*23~NM1*03*1*AMY~EB*L~"
    )
    body = read(x12("271", text))
    benefits = find_nodes(body, "EB")
    assert [tags(item["segments"]) for item in benefits] == ["EB LS NM1 LE", "EB", "EB"]
    assert [find_all(item["patient"], "NM1.3") for item in benefits] == [["DOE"], ["DOE"], ["AMY"]]
    assert [tags(loop) for loop in find_loops(body, "NM1[IL]") + find_loops(body, "NM1[P3]")] == [
        "NM1 EB LS NM1 LE EB", "NM1",
    ]  # fmt: skip


def test_the_lines_of_a_277_have_their_claim_and_the_services_of_a_278_their_event() -> None:
    text = "BHT*0010~HL*1**20~HL*2*1*19~NM1*1P~HL*3*2*22~NM1*IL~TRN*2*A~STC*F1~SVC*HC:1~TRN*2*B~SVC*HC:2~"
    lines = find_nodes(read(x12("277", text)), "SVC")
    assert [(find_text(line["claim"], "TRN.2"), tags(line["patient"])) for line in lines] == [
        ("A", "HL NM1"), ("B", "HL NM1"),
    ]  # fmt: skip
    text = "BHT*0007~HL*1**20~HL*2*1*22~TRN*1~NM1*IL*1*DOE~HL*3*2*EV~UM*SC~HL*4*3*SS~SV1*HC:1~"
    (service,) = find_nodes(read(x12("278", text)), "HL[3=SS]")
    assert (find_text(service["event"], "UM.1"), find_text(service["patient"], "NM1.3")) == ("SC", "DOE")


def test_a_path_goes_into_loops() -> None:
    order = read(edifact("ORDERS", "NAD+BY+1'RFF+VA:X'NAD+SU+2'RFF+VA:Y'LIN+1'QTY+21:5'LIN+2'QTY+21:0'UNS+S'QTY+21:9'"))
    assert (find_text(order, "NAD[SU].RFF[VA].1.2"), find_number(order, "LIN[2].QTY.1.2")) == ("Y", 0)
    assert (find_all(order, "LIN[*].QTY.1.2"), find_all(order, "LIN[QTY.1.2!=0].1")) == (["5", "0"], ["1"])
    assert find_all(read(x12("856", ASN)), "HL[PRF.1=PO2].LIN.3") == ["B"]


@pytest.mark.parametrize(
    ("search", "path"),
    [(find_text, "BGM.2"), (find_number, "BGM.1"), (find_all, "BGM"), (find_loops, "LIN"), (segments_before, "LIN"),
     (find_nodes, "LIN")],
)  # fmt: skip
def test_a_body_of_several_messages_is_refused_with_the_split(search: Any, path: str) -> None:
    body = read(edifact("ORDERS", "BGM+220+A'LIN+1'", "BGM+220+B'LIN+1'"))
    for within in (body, body["messages"]):
        with pytest.raises(ExpressionError, match=r'split = "body\.messages"'):
            search(within, path)
    assert search(body["messages"][0], path) == search(read(edifact("ORDERS", "BGM+220+A'LIN+1'")), path)


@pytest.mark.parametrize(
    ("body", "path", "first"),
    [(x12("850", "PID*F****2 m^3~"), "PID.5", "PID.5[0]"), (edifact("ORDERS", "FTX+AAI+++2 m*3'"), "FTX.4.1", "FTX.4[0].1")],
)  # fmt: skip
def test_a_repeated_element_is_never_cut(body: bytes, path: str, first: str) -> None:
    with pytest.raises(ExpressionError, match="2 repetitions. Use ediAll") as caught:
        find_text(read(body), path, "a default")
    assert f'"{first}"' in str(caught.value)
    assert (find_text(read(body), first), find_all(read(body), path)) == ("2 m", ["2 m", "3"])


def test_a_qualifier_fits_each_repetition() -> None:
    assert find_all(read(x12("271", "EB*1**30^98~EB*B**98~EB*C**1~")), "EB[3=98].1") == ["1", "B"]


class CountedSegment(list):
    reads = 0

    def __getitem__(self, at: Any) -> Any:
        CountedSegment.reads += 1
        return super().__getitem__(at)


def test_the_work_for_each_line_does_not_grow_with_the_message() -> None:
    def reads(count: int) -> int:
        text = "".join(f"HL*{at}*1*I~LIN*{at}~SN1**1~" for at in range(2, count))
        (message,) = read(x12("856", f"BSN*00~HL*1**S~{text}CTT*1~"))["messages"]
        body, CountedSegment.reads = {**message, "segments": list(map(CountedSegment, message["segments"]))}, 0
        for at in range(count):
            find_text(body, "CUR.2", ""), find_number(body, "CTT.1"), find_all(body, "SN1.2")
            find_text(body, f"LIN[{at}].SN1.2", ""), find_loops(body, f"HL[1={at}]"), find_loops(body, "LIN")
            (
                find_text(segments_before(body, "CTT"), "REF.2", ""),
                find_nodes(body, "LIN"),
                find_nodes(body, f"LIN[{at}]"),
            )
        return CountedSegment.reads

    assert reads(200) < 2.2 * reads(100)


def test_the_error_for_binary_data_does_not_advise_to_change_them() -> None:
    for content, options, text in (
        ("BIN*3*a\nb~", {}, 'line_breaks = "keep"'),
        ("BIN*3*a\nb~", {"line_breaks": "remove"}, '"remove" changes its data'),
        ("BDS*ASC*6*a~b\nc*~", {}, "Such binary data are not supported"),
    ):
        with pytest.raises(DecodeError, match=text) as caught:
            read(x12("275", content), **options)
        assert 'write line_breaks = "remove"' not in str(caught.value)
    assert find_text(read(x12("275", "BIN*3*a\nb~"), line_breaks="keep"), "BIN.2") == "a\nb"


def loops_by_pyx12(body: bytes, loop: str) -> list[str]:
    """The tags of each such loop, by the implementation guide."""
    from pyx12.error_handler import errh_null
    from pyx12.params import params
    from pyx12.x12context import X12ContextReader

    reader = X12ContextReader(params(), errh_null(), io.StringIO(body.decode()))
    found = (node for node in reader.iter_segments(loop) if node.id == loop)
    return [" ".join(item["segment"].get_seg_id() for item in node.iterate_segments()) for node in found]


@pytest.mark.corpus
@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "loop", "path"),
    [("x12_valid.txt", "2300", "CLM"), ("x12_complex.txt", "2400", "LX"), ("x12_277CA_accepted.txt", "2000C", "HL[3=19]"),
     ("x271.txt", "2110C", "EB")],
)  # fmt: skip
def test_the_loops_are_those_of_the_guide(corpora: Path, name: str, loop: str, path: str) -> None:
    (file,) = corpora.glob(f"imsweb-x12/**/{name}")
    messages = read(file.read_bytes(), tolerate=("count", "reference", "end"))["messages"]
    ours = [tags(segments) for message in messages for segments in find_loops(message, path)]
    assert ours and ours == loops_by_pyx12(file.read_bytes(), loop)


@pytest.mark.parametrize(
    ("path", "field"), [("ST.2", "body.reference"), ("GS.6", "body.group"), ("ISA.13", "body.interchange")]
)
def test_a_path_into_an_envelope_is_refused_and_not_taken_for_an_absent_value(path: str, field: str) -> None:
    segments = [["BEG", "00"]]
    with pytest.raises(ExpressionError, match=field):
        find_text(segments, path, "none")
    with pytest.raises(ExpressionError, match=field):
        find_all(segments, path)
    assert find_text([["ST", "850", "0001"]], "ST.2") == "0001"


@pytest.mark.parametrize(("path", "right"), [("CLM01", "CLM.1"), ("NM109", "NM1.9"), ("N104", "N1.4")])
def test_the_name_of_an_element_in_a_guide_is_answered_with_its_path(path: str, right: str) -> None:
    with pytest.raises(ExpressionError, match=f'Write it as "{right}"'):
        find_text([["BEG", "00"]], path)
