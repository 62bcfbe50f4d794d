"""A field list checks the elements of EDI, and an acknowledgement rejects the same messages by the standard's codes."""

import io
import warnings
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.formats.edi.ack_results import ack_result
from esb_plugins.formats.edi.acknowledge import Acknowledge
from esb_plugins.formats.edi.options import AcknowledgeOptions
from esb_plugins.formats.edi.paths import find_number
from support.contract_messages import message
from support.edi_messages import edifact, read, x12
from support.shapes import environment

from esb import MessageError
from esb.config.contracts.contract import Contract
from esb.config.contracts.folder import ContractFolder
from esb.testing.harness import open_harness

PO = """
[field]
BEG = { required = true, type = "list", length = 1 }
"BEG.2" = { enum = ["SA"] }
"BEG.3" = { required = true, length = "2..4" }
"BEG.5" = { type = "date", format = "%Y%m%d", length = 8 }
"PO1.2" = { required = true, type = "decimal", range = "..100" }
"PO1.PID[F]" = { required = true }
"REF[DP].2" = { pattern = '\\d+', class = "pii" }
"REF[DP].4.2" = { type = "int" }
"REF[ZZ].2" = { length = 1, severity = "warn" }
"interchange.usage" = { enum = ["P"] }
"""
BEG = "BEG*00*SA*A1**20270104~"
LINE = "PO1*1*.5*EA~PID*F~"
FAULTS = {
    "BEG*00*SA***20270104~": ("body.BEG.3 is missing (in segment 2)", "AK3*BEG*2**8~AK4*3**1", "IK4*3**1"),
    "BEG*00*XX*A1~": ("body.BEG.2 is none of SA", "AK4*2**7", "IK4*2**7"),
    "BEG*00*SA*A~": ("body.BEG.3 has 1 characters", "AK4*3**4", "IK4*3**4"),
    "BEG*00*SA*A1234**2027XX04~": ("body.BEG.3 has 5", "8~AK4*3**5~AK4*5**8", "IK3*BEG*2**8~IK4*3**5~IK4*5**8"),
    "BEG*00*SA*A1:B~": ("body.BEG.3 is a map", "AK4*3**3", "IK4*3**13"),
    LINE: ("body.BEG is missing (after segment 1)", "AK3*BEG*2**3", "IK3*BEG*2**3"),
    BEG + BEG: ("body.BEG has 2 items", "AK3*BEG*3**5", "IK3*BEG*3**5"),
    BEG + LINE + "PO1*2*abc~PID*F~": ("body.PO1.2 is not a number", "AK3*PO1*5**8~AK4*2**6", "IK4*2**6"),
    BEG + "PO1*1*1,000~PID*F~": ("body.PO1.2 is not a number", "AK4*2**6", "IK4*2**6"),
    BEG + "PO1*1*101~PID*F~": ("body.PO1.2 is more than 100", "AK4*2**7", "IK4*2**7"),
    BEG + "PO1*1*1~" + LINE: ("body.PO1.PID[F] is missing (after segment 3)", "AK3*PID*4**3", "IK3*PID*4**3"),
    BEG + "REF*DP*x~": ("body.REF[DP].2 does not match \\d+ (in segment 3); it is ***", "AK4*2**6", "IK4*2**I12"),
    BEG + "REF*DP*1**a:b~": ("body.REF[DP].4.2 is not an integer", "AK4*4:2**6", "IK4*4:2**6"),
}
ORDERS = """
[field]
"BGM.2.1" = { required = true, length = "..3" }
"NAD[BY]" = { required = true }
"LIN.QTY[21].1.2" = { type = "decimal" }
"COM.1.2" = { enum = ["TE"] }
[[rule]]
name = "no test orders"
holds = 'edi(body, "BGM.2.1") != "T"'
at = "BGM.2.1"
[[rule]]
name = "no copies"
holds = 'edi(body, "BGM.3", "") != "31"'
"""


def contract_of(folder: Path, text: str) -> Contract:
    (folder / "c@1.toml").write_text(text)
    return ContractFolder(folder, environment()).get("c@1")


def findings(contract: Contract, tree: Any, format: str = "x12") -> list[str]:
    return [f"{item.place} {item.message}" for item in contract.check(message(tree, format=format))]


def answer(kind: Any, body: bytes, **contracts: Contract) -> str:
    return Acknowledge(AcknowledgeOptions(kind=kind), contracts=contracts).apply(message(body))[0].body.decode()


@pytest.mark.parametrize("content", FAULTS)
def test_a_fault_has_its_finding_and_its_codes(tmp_path: Path, content: str) -> None:
    finding, in_997, in_999 = FAULTS[content]
    contract = contract_of(tmp_path, PO)
    body = x12("850", BEG + LINE + "REF*ZZ*only a warning~", content)
    assert findings(contract, read(body)["messages"][1])[0].startswith(finding)
    assert findings(contract, read(body))[0].startswith(finding.replace("body", "body.messages[1]"))
    assert f"{in_997}~AK5*R*5~AK9*P*2*2*1~" in answer("997", body, **{"850": contract})
    assert f"{in_999}~IK5*R*5~AK9*P*2*2*1~" in answer("999", body, **{"850": contract})


def test_a_message_of_another_type_is_not_checked(tmp_path: Path) -> None:
    assert "AK5*A~AK9*A" in answer("997", x12("810", "BIG*1~"), **{"850": contract_of(tmp_path, PO)})


def test_a_line_about_the_envelope_holds_before_and_after_a_split(tmp_path: Path) -> None:
    contract = contract_of(
        tmp_path, '[field]\n"interchange.usage" = { enum = ["T"] }\n"messages.BEG.3" = { length = 1 }'
    )
    tree = read(x12("850", BEG))
    assert len(findings(contract, tree)) == len(findings(contract, tree["messages"][0])) == 2


def test_a_closed_list_refuses_other_segments_and_elements(tmp_path: Path) -> None:
    contract = contract_of(tmp_path, 'others = false\n[field]\nBEG = {}\n"REF[DP].1" = {}\n"REF[DP].2.1" = {}\n')
    assert findings(contract, read(x12("850", BEG + "REF*DP*1~"))) == []
    rejection = answer("997", x12("850", "REF*DP*1:2*x~REF*ZZ~"), **{"850": contract})
    assert "AK3*REF*2**8~AK4*2:2**3~AK4*3**3~AK3*REF*3**2~AK5*R*5" in rejection


@pytest.mark.parametrize("line", ["BEG05", "BEG.05", "ISA.6", "BEG.date"])
def test_a_misspelt_line_holds_the_message(tmp_path: Path, line: str) -> None:
    with pytest.raises(MessageError):
        findings(contract_of(tmp_path, f'[field]\n"{line}" = {{ length = 8 }}'), read(x12("850", BEG)))


@pytest.mark.parametrize(
    ("content", "notes"),
    [
        ("BGM+220+A'NAD+BY'LIN+1'QTY+21:1,5'", []),
        ("BGM+220'NAD+BY'", [["UCS", "2"], ["UCD", "13", ["3", "1"]]]),
        ("BGM+220+ABCD'NAD+SU'", [["UCS", "2"], ["UCD", "39", ["3", "1"]]]),
        ("BGM+220+A'NAD+BY'LIN+1'QTY+21:x'", [["UCS", "5"], ["UCD", "37", ["2", "2"]]]),
        ("BGM+220+A'NAD+BY'COM+1:TE*2:XX'", [["UCS", "4"], ["UCD", "12", ["2", "2", "2"]]]),
        ("BGM+220+T'NAD+BY'", [["UCS", "2"], ["UCD", "12", ["3", "1"]]]),
    ],
)
def test_pydifact_reads_the_faulty_element_of_a_contrl(tmp_path: Path, content: str, notes: list[Any]) -> None:
    text = answer("contrl", edifact("ORDERS", content), ORDERS=contract_of(tmp_path, ORDERS))
    with warnings.catch_warnings(action="ignore"):  # it warns of each segment that it has no directory for
        from pydifact.segmentcollection import Interchange

        segments = [[item.tag, *item.elements] for item in Interchange.from_str(text).segments]
    assert segments[2:-1] == [["UCM", "1", ["ORDERS", "D", "01B", "UN"], "4" if notes else "7"], *notes]
    assert ack_result(read(text.encode()))["state"] == ("partial" if notes else "accepted")


@pytest.mark.parametrize(
    ("line", "content", "finding", "verdict"),
    [
        ('"NAD[SU]" = { required = true }', "BGM+220'NAD+BY'LIN+1'", "is missing", "4+13'UNT"),
        ("BGM = { required = true }", "DTM+137'", "is missing (after segment 1)", "4'UCS+1+13'UNT"),
        ('"LIN.QTY" = { required = true }', "BGM+220'LIN+1'UNS+S'", "is missing (after segment 3)", "4'UCS+3+13'UNT"),
        (
            '"LIN.QTY" = { required = true }',
            "BGM+220'LIN+1'PIA+1'",
            "is missing (in the loop of segment 3)",
            "4+13'UNT",
        ),
        (
            'NAD = { type = "list", length = 2 }',
            "BGM+220'NAD+BY'CTA+OC'",
            "which is less than 2 (in segment 3)",
            "4+13'UNT",
        ),
    ],
)
def test_a_contrl_names_the_true_place_of_a_missing_segment_or_none(
    tmp_path: Path, line: str, content: str, finding: str, verdict: str
) -> None:
    contract = contract_of(tmp_path, f"[field]\n{line}")
    body = edifact("ORDERS", content)
    assert findings(contract, read(body), "edifact")[0].endswith(finding)
    assert f"UN+{verdict}" in answer("contrl", body, ORDERS=contract)


@pytest.mark.parametrize(
    ("line", "note_of_999"),
    [
        ('"N1[ST]" = { required = true }', ""),
        ('"PO1.PID" = { required = true }', ""),
        ('N1 = { type = "list", length = 2 }', "IK3*N1*3**I8~"),
    ],
)
def test_a_997_or_999_invents_no_place_for_a_missing_segment(tmp_path: Path, line: str, note_of_999: str) -> None:
    contracts = {"850": contract_of(tmp_path, f"[field]\n{line}")}
    body = x12("850", BEG + "N1*BY~N3*Mill Road~PO1*1*1~CTP*WS~")
    assert "*0001~AK5*R*5~" in answer("997", body, **contracts)
    assert f"*0001~{note_of_999}IK5*R*5~" in answer("999", body, **contracts)


@pytest.mark.parametrize(
    ("settings", "value", "is_valid"),
    [
        ('type = "decimal"', "-12.34", True),
        ('type = "decimal"', "-1.25E-3", True),
        ('type = "decimal"', "1.234E2", False),
        ('type = "decimal"', "-1.23", False),
        ('type = "int"', "-0012", True),
        ('type = "int"', "12345", False),
        ('range = "..100"', "12.34", True),
        ('range = "..100"', "1.01E2", False),
        ('type = "text"', "12.34", False),
        ('type = "text"', "-1.2", True),
    ],
)
def test_the_length_of_an_x12_number_is_its_digits(tmp_path: Path, settings: str, value: str, is_valid: bool) -> None:
    """X12.6, 3.5.1, as quoted in X12's interpretation 1924: signs, the point and the E do not count."""
    contract = contract_of(tmp_path, f'[field]\n"PO1.2" = {{ {settings}, length = 4 }}')
    assert (findings(contract, read(x12("850", f"PO1*1*{value}~"))) == []) is is_valid


def test_the_length_of_an_edifact_number_is_its_digits(tmp_path: Path) -> None:
    contract = contract_of(tmp_path, '[field]\n"QTY.1.2" = { type = "decimal", length = "..3" }')
    found = findings(contract, read(edifact("ORDERS", "QTY+21:-12,5'QTY+21:12,55'")), "edifact")
    assert [text.split(",")[0] for text in found] == ["body.messages[0].QTY.1.2 has 4 digits"]


def test_a_rule_without_a_place_rejects_the_message_as_a_whole(tmp_path: Path) -> None:
    body = edifact("ORDERS", "BGM+220+A+31'NAD+BY'", "BGM+220+A'NAD+BY'")
    contract = contract_of(tmp_path, ORDERS)
    assert "UN+4+18'UCM+2+ORDERS:D:01B:UN+7'" in answer("contrl", body, ORDERS=contract)
    assert findings(contract, read(body), "edifact") == ["body.messages[0] breaks the rule: no copies"]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "version"), [("997", "004010"), ("999", "005010X222A1")])
def test_pyx12_finds_a_rejection_valid(tmp_path: Path, kind: str, version: str) -> None:
    from pyx12.params import params
    from pyx12.x12n_document import x12n_document

    body = x12("837", *list(FAULTS)[:9]).replace(b"~SE", b"~REF*DP*x**a:b~SE").decode()
    body = body.replace("GS*XX", "GS*HC").replace("*X*005010", f"*X*{version}")
    body = body.replace("*^*00501", "*U*00401") if kind == "997" else body
    options = AcknowledgeOptions(kind=kind, counter=False, tolerate=("count",))
    step = Acknowledge(options, contracts={"837": contract_of(tmp_path, PO)})
    text = step.apply(message(body.encode()))[0].body.decode()
    assert text.count("K4*4:2**6~") == 9
    assert x12n_document(params(), io.StringIO(text), None, None)
    assert not x12n_document(params(), io.StringIO(text.replace("**6~", "**66~")), None, None)


CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.partner]
memory = "partner"
[target.erp]
memory = "erp"
[route.inbox]
from = { memory = "in" }
to = [{ target = "partner", do = [{ acknowledge = "997", sender = "{header.partner}", check = { 850 = "po@1" } }] }, "route:orders"]
[route.orders]
from = { route = true }
do = [
  { read = "x12" }, { split = "body.messages" }, { keep = 'body.interchange.sender == header.partner', reason = "forged" },
  { check = "po@1" }, { map = "order" }, { write = "json" },
]
to = ["erp"]
[map.order]
reference = 'body.reference'
"""


async def test_the_erp_gets_the_orders_that_the_partner_is_told_are_accepted() -> None:
    async with open_harness(CONFIG, files={"contracts/po@1.toml": "others = false\n" + PO + '"BEG.1" = {}'}) as bus:
        await bus.send("inbox", x12("850", BEG.replace("0104", "XX04"), BEG), headers={"partner": "SHOP"})
        await bus.settled()
        assert bus.targets["erp"].bodies == [b'{"reference":"0002"}']
        assert b"AK3*BEG*2**8~AK4*5**8~AK5*R*5~AK2*850*0002~AK5*A~" in bus.targets["partner"].bodies[0]


async def test_a_partner_that_writes_the_id_of_another_uses_up_none_of_its_numbers() -> None:
    async with open_harness(CONFIG, files={"contracts/po@1.toml": PO}) as bus:
        await bus.send("inbox", x12("850", BEG), headers={"partner": "BOLT"})
        await bus.send(
            "inbox", x12("850", BEG).replace(b"SHOP", b"BOLT") + x12("850", BEG), headers={"partner": "BOLT"}
        )
        await bus.settled()
        assert (bus.targets["partner"].bodies, len(bus.targets["erp"].bodies)) == ([], 1)
        query = 'SELECT state, reason FROM message WHERE reason LIKE \'%the sender "SHOP", not "BOLT"%\''
        held = await bus.bus.store.read(lambda db: list(db.execute(query)))
        assert [state for state, _ in held] == ["quarantined"] * 2
        await bus.send("inbox", x12("850", BEG), headers={"partner": "SHOP"})
        await bus.settled()
        assert bus.targets["partner"].bodies[0].endswith(b"IEA*1*000000001~")


OUTBOUND = """esb = 2
[defaults]
owner = "tests@example.org"
[target.partner]
memory = "partner"
accepts = "invoice@1"
[route.out]
from = { memory = "in" }
do = [{ read = "json" }, { map = "invoice" }, { write = "x12" }]
to = ["partner"]
[map.invoice]
type = '"810"'
interchange = '{"sender": "MILL", "recipient": "SHOP", "date": timestamp("2027-01-04T00:00:00Z")}'
group = '{"version": "004010"}'
segments = '[["BIG", body.day], ["IT1", 1, 2], ["CTT"]]'
"""


async def test_a_target_accepts_only_edi_that_meets_its_contract() -> None:
    lines = '[field]\nBIG = { required = true }\n"BIG.1" = { type = "date", format = "%Y%m%d" }\n"CTT.1" = { required = true }'
    async with open_harness(OUTBOUND, files={"contracts/invoice@1.toml": lines}) as bus:
        for day in ("2027XX04", "20270104"):
            await bus.send("out", f'{{"day": "{day}"}}')
        await bus.settled()
        assert [b"BIG*20270104~" in body for body in bus.targets["partner"].bodies] == [True]


def test_a_number_with_an_exponent_is_read_in_plain_digits() -> None:
    tree = read(x12("850", "PO1*1*1.5E3*EA*-25E-3~"))["messages"][0]
    assert [str(find_number(tree, path)) for path in ("PO1.2", "PO1.4")] == ["1500", "-0.025"]
