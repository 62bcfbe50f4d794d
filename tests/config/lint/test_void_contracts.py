"""`esb check` fails for a line of a contract that can check nothing, and for rejected messages that go on."""

import pytest
from support.small_configs import HEAD, found

ROUTE = HEAD + '[target.t]\nmemory = "t"\n[route.r]\nfrom = { memory = "r" }\ndo = [STEPS]\nto = ["t"]\n'
CHECK = '{ check = "c@1" }'
ROWS = '{ read = "csv" }, { split = "rows" }'


def problems(text: str, code: str, *lines: str) -> list[str]:
    contract = "[field]\n" + "".join(f'"{line}" = {{ length = "..9" }}\n' for line in lines)
    return [f"{item.message}; {item.hint}" for item in found(text, **{"contracts__c@1": contract}) if item.code == code]


@pytest.mark.parametrize(
    ("before", "void", "right"),
    [
        (
            '{ read = "x12" }',
            ["BEG05", "BEG.05", "ISA.6", "beg.5", "group.sendr"],
            ["BEG.5", "body.N1[ST].N4.3", "type"],
        ),
        ('{ read = "edifact" }', ["BGM.number", "UNB.2", "order"], ["NAD[BY].2.1", "messages.interchange.sender"]),
        ('{ read = "hl7" }', ["pid.5", "PID5", "patient.name"], ["PID-5", "BHS.3", "PID.patient_name", "messages"]),
        ('{ read = "astm" }', ["result.4"], ["R.4"]),
        ('{ read = "xml" }', ["Order.Order No"], ["Order.@id", "Order.Line[@n=1].Qty"]),
        ('{ read = "csv" }', ["qty"], ["rows.id", "rows"]),
        (ROWS, ["rows.qty"], ["qty", "Art.No", "rows"]),
        ('{ read = "x12" }, { set = { "body.note" = "1" } }', [], ["note"]),
    ],
)
def test_a_line_that_can_check_nothing_is_an_error(before: str, void: list[str], right: list[str]) -> None:
    said = problems(ROUTE.replace("STEPS", f"{before}, {CHECK}"), "E375", *void, *right)
    assert len(said) == len(void)
    assert all(any(line.split(".")[-1] in text for text in said) for line in void)


def test_a_path_of_edi_cannot_check_the_result_of_a_map() -> None:
    text = ROUTE.replace("STEPS", f'{{ read = "json" }}, {{ map = "m" }}, {CHECK}, {{ write = "x12" }}')
    (said,) = problems(text + "[map.m]\nsegments = '[]'", "E375", "BIG.1", "segments", "note")
    assert "BIG.1" in said and "accepts" in said


ACK = '{ target = "t", do = [{ acknowledge = "997", check = { 850 = "c@1" } }] }'
PARTNER = f"""{HEAD}[target.t]
memory = "t"
[target.erp]
memory = "erp"
[target.acks]
reconcile = "x12"
[route.inbox]
from = {{ memory = "r" }}
to = [{ACK}, "acks", "route:orders"]
[route.orders]
from = {{ route = true }}
do = [{{ read = "x12" }}, {{ split = "body.messages" }}, STEPS]
"""
TO = 'to = ["erp"]'


def cases(first: str, steps: str) -> str:
    return f"""cases = [
  {{ name = "a", when = '{first}', do = [{steps}], to = ["erp"] }},
  {{ name = "b", otherwise = true, to = ["t"] }},
]"""


@pytest.mark.parametrize(
    ("steps", "rest", "target"),
    [
        (CHECK, TO, ""),
        ("""{ check = "c@1", if = 'body.type in ["850", "860"]' }""", TO, ""),
        ("""{ keep = 'body.type != "850"', reason = "no orders" }""", TO, ""),
        ("", cases('body.type == "850"', CHECK), ""),
        ("", TO, "erp"),
        ('{ check = "other@1" }', TO, "erp"),
        ('{ check = "c@1", bad = "note" }', TO, "erp"),
        ("""{ check = "c@1", if = 'body.reference == "1"' }""", TO, "erp"),
        ("", cases('body.type == "810"', ""), "t"),
        ("", cases('body.type == "850" && body.reference == "1"', CHECK), "t"),
    ],
)
def test_a_rejected_order_must_not_go_on(steps: str, rest: str, target: str) -> None:
    said = problems(PARTNER.replace("STEPS", steps) + rest, "W377", "BEG.3")
    assert [f'target "{target}"' in text for text in said] == ([True] if target else [])


def test_a_rejection_in_a_route_of_its_own_is_followed_too() -> None:
    text = PARTNER.replace(ACK, '"route:ack"') + f"{TO}\n[route.ack]\nfrom = {{ route = true }}\nto = [{ACK}]"
    assert len(problems(text.replace("STEPS", ""), "W377", "BEG.3")) == 1
    assert problems(text.replace("STEPS", CHECK), "W377", "BEG.3") == []
