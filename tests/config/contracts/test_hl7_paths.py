"""A field list names HL7 fields by number or name, and gives the same verdict for one repetition as for two."""

import logging
from pathlib import Path

import pytest
from support.shapes import environment, hl7, message_of
from support.small_configs import loaded

from esb.admin.access.redactor import Redactor
from esb.config.contracts.folder import ContractFolder
from esb.testing.harness import open_harness

ADT = """
[field]
PID = { required = true }
"PID.3" = { required = true, type = "list", length = "1..2" }
"PID.3[*].1" = { required = true, pattern = '\\d+' }
"PID.3[assigning_authority=N]" = { required = true }
"PID.patient_name.family_name" = { required = true, length = "..4", class = "pii" }
"PID-8.1" = { enum = ["F", "M"] }
"OBX.1" = { type = "int" }
"""


def findings(folder: Path, contract: str, text: str, suffix: str = "toml") -> list[str]:
    (folder / f"a@1.{suffix}").write_text(contract)
    found = ContractFolder(folder, environment()).get("a@1").check(message_of(text))
    return [f"{problem.place} {problem.message}".replace('["', ".").replace('"]', "") for problem in found]


@pytest.mark.parametrize("patient", ["PID|||7^^^N||DOE|||F", "PID|||8~7^^^N||DOE^JANE~ROE|||F^Female", "PID|||7^^^N"])
def test_a_valid_field_is_valid_in_every_shape(tmp_path: Path, patient: str) -> None:
    assert findings(tmp_path, ADT, hl7(patient, "OBX|1")) == []


@pytest.mark.parametrize(
    ("segments", "expected"),
    [
        ([], ["body.PID is missing"]),
        (["PID|||x^^^N"], ['body.PID.3.1 does not match \\d+; it is "x"']),
        (["PID|||7^^^N~x"], ['body.PID.3[1].1 does not match \\d+; it is "x"']),
        (["PID|||7"], ["body.PID.3[assigning_authority=N] is missing"]),
        (["PID|||7~8^^^S"], ["body.PID.3[assigning_authority=N] is missing"]),
        (["PID|||7^^^N~8~9"], ["body.PID.3 has 3 items, which is more than 2"]),
        (["PID|||7^^^N||^JANE"], ["body.PID.5.1 is missing"]),
        (["PID|||7^^^N||MILLER"], ["body.PID.5.1 has 6 characters, which is more than 4; it is ***"]),
        (["PID|||7^^^N", "OBX|1", "OBX|B"], ['body.OBX[1].1 is not an integer; it is "B"']),
    ],
)
def test_a_finding_names_its_repetition(tmp_path: Path, segments: list[str], expected: list[str]) -> None:
    assert findings(tmp_path, ADT, hl7(*segments)) == expected


def test_each_message_of_a_batch_is_checked(tmp_path: Path) -> None:
    batch = hl7("PID|||7^^^N") + hl7("PID|||x^^^N")
    assert findings(tmp_path, ADT, batch) == ['body.messages[1].PID.3.1 does not match \\d+; it is "x"']
    rule = "[[rule]]\nname = 'seven'\nholds = 'body.PID.3.1 == \"7\"'\n"
    assert findings(tmp_path, rule, batch) == ["body.messages[1] breaks the rule: seven"]
    assert findings(tmp_path, rule.replace('body.PID.3.1 == "7"', "size(body.messages) == 2"), batch) == []


def test_a_json_schema_of_one_message_checks_each_of_a_batch(tmp_path: Path) -> None:
    schema = '{"properties": {"PID": {"required": ["3"]}}}'
    assert findings(tmp_path, schema, hl7("PID|||7") + hl7("PID|1"), "json") == ["body.messages[1].PID.3 is missing"]


def test_a_closed_list_refuses_other_segments_and_fields(tmp_path: Path) -> None:
    closed = 'others = false\n[field]\nMSH = {}\n"PID.patient_name.family_name" = {}\n'
    assert findings(tmp_path, closed, hl7("PID|||||DOE")) == []
    assert findings(tmp_path, closed, hl7("PID|1||||DOE^JANE", "ZPI|1")) == [
        f"body.{place} is not allowed" for place in ("ZPI", "PID.1", "PID.5.2")
    ]


@pytest.mark.parametrize("form", ["{}", "[{}]", '[{{"type": "bill"}}, {}]'])
def test_a_line_chooses_items_of_json(tmp_path: Path, form: str) -> None:
    contract = '[field]\n"to[type=ship]" = { required = true }\n"to[type=ship].zip" = { required = true }\n'

    def places(item: str) -> list[str]:
        return [text.rpartition(".")[2] for text in findings(tmp_path, contract, f'{{"to": {form.format(item)}}}')]

    assert places('{"type": "ship", "zip": "1"}') == []
    assert places('{"type": "ship"}') == ["zip is missing"]
    assert places('{"type": "home"}') == ["to[type=ship] is missing"]


ROUTE = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
http = "POST http://127.0.0.1:1/"
[route.r]
from = { http = "POST /r" }
do = [{ read = "hl7" }, STEPS, { write = "hl7" }]
to = ["out"]
"""


async def test_a_class_by_name_hides_the_field_in_every_shape(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "esb.steps")
    steps = """{ check = "a@1" }, { log = 'seen {body.MSH.9.1} {body.PID.5.1} {hl7(body, "PID.patient_name")}' }, { log = '{body.PID}' }"""
    async with open_harness(ROUTE.replace("STEPS", steps), files={"contracts/a@1.toml": ADT}) as bus:
        for name in ("DOE", "DOE^JANE~ROE"):
            await bus.send("r", hl7(f"PID|||7^^^N||{name}"))
        await bus.settled()
    assert caplog.text.count("seen ADT ") == 2
    assert not any(name in caplog.text for name in ("DOE", "JANE", "ROE"))


async def test_repair_finds_a_field_by_its_name() -> None:
    steps = """{ repair = "a@1", set = { "body.PID.administrative_sex.1" = 'body.PID.8.1.upper()' } }"""
    async with open_harness(ROUTE.replace("STEPS", steps), files={"contracts/a@1.toml": ADT}) as bus:
        await bus.send("r", hl7("PID|||7^^^N|||||f"))
        await bus.settled()
        assert bus.targets["out"].bodies == [hl7("PID|||7^^^N|||||F").encode()]


async def test_a_body_is_withheld_also_when_its_header_has_the_number_of_a_hidden_field() -> None:
    config = loaded(ROUTE.replace("STEPS", '{ check = "a@1" }'), **{"contracts/a@1.toml": ADT})
    body = hl7("PID|||7^^^N||DOE").replace("|1|P|", "|5|P|")
    assert "DOE" not in str(await Redactor(config).redact_body(body.encode()))
