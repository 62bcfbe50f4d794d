"""Contracts: every finding with its field path; nothing outside the folder is read; verdicts as others have them."""

import json
from datetime import date
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from esb_plugins.steps.check import Check
from support.contract_messages import message
from support.remote_schemas import put_into

from esb.config.contracts.contract import field_path
from esb.config.contracts.folder import ContractFolder
from esb.errors import DecodeError, Invalid, MessageError, OptionError

ORDER = {
    "type": "object",
    "required": ["id", "total"],
    "additionalProperties": False,
    "properties": {
        "id": {"type": "string", "maxLength": 5},
        "total": {"type": "number", "multipleOf": 0.01, "maximum": 100},
        "when": {"format": "date"},
        "iban": {"type": "string", "maxLength": 4},
        "lines": {"type": "array", "items": {"$ref": "line@1.json"}},
    },
}
LINE = {"type": "object", "properties": {"qty": {"type": "integer", "minimum": 1}}}

XSD = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"><xs:include schemaLocation="types@1.xsd"/>
<xs:element name="Order"><xs:complexType><xs:sequence><xs:element name="Id" type="Short"/>
<xs:element name="Iban" minOccurs="0" type="Short"/>
<xs:element name="Line" maxOccurs="unbounded"><xs:complexType><xs:sequence>
<xs:element name="Qty" type="xs:int"/></xs:sequence></xs:complexType></xs:element>
</xs:sequence><xs:attribute name="n" type="xs:int"/></xs:complexType></xs:element></xs:schema>"""
TYPES = """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"><xs:simpleType name="Short">
<xs:restriction base="xs:string"><xs:maxLength value="3"/></xs:restriction></xs:simpleType></xs:schema>"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    place = tmp_path / "contracts"
    place.mkdir()
    (place / "order@1.json").write_text(json.dumps(ORDER))
    (place / "line@1.json").write_text(json.dumps(LINE))
    (place / "xorder@1.xsd").write_text(XSD)
    (place / "types@1.xsd").write_text(TYPES)
    return place


def output(folder: Path, name: str, body: Any, formats: bool = False, **more: Any) -> dict[str, str]:
    return {p.place: p.message for p in ContractFolder(folder).get(name).check(message(body, **more), formats)}


def test_a_message_that_keeps_its_contract_has_no_findings(folder: Path) -> None:
    tree = {"id": "a", "total": Decimal("9.99"), "lines": [{"qty": 2}]}
    assert output(folder, "order@1", tree) == {}


def test_every_finding_is_named_with_its_field_path(folder: Path) -> None:
    tree = {"id": "too long", "lines": [{"qty": 1}, {"qty": 0}], "odd": 1}
    findings = output(folder, "order@1", tree)
    assert findings["body.total"] == "is missing"
    assert findings["body.id"] == 'is longer than 5 characters; it is "too long"'
    assert findings["body.lines[1].qty"] == "is less than the minimum of 1; it is 0"
    assert "odd" in findings["body"]


def test_a_decimal_is_judged_by_its_digits(folder: Path) -> None:
    assert output(folder, "order@1", {"id": "a", "total": Decimal("99.99")}) == {}
    assert "multiple" in output(folder, "order@1", {"id": "a", "total": Decimal("0.001")})["body.total"]
    problems = (
        ContractFolder(folder).get("order@1").check(message({"id": "a", "total": Decimal("100.000000000000000000001")}))
    )
    assert any("maximum of 100" in problem.message for problem in problems)


def test_a_value_of_a_field_named_like_a_secret_is_never_shown(folder: Path) -> None:
    findings = output(folder, "order@1", {"id": "a", "total": 1, "iban": "DE123456"})
    assert findings["body.iban"] == "is longer than 4 characters; it is ***"


def test_format_is_a_rule_only_where_it_is_asked_for(folder: Path) -> None:
    tree = {"id": "a", "total": 1, "when": "yesterday"}
    assert output(folder, "order@1", tree) == {}
    assert "body.when" in output(folder, "order@1", tree, formats=True)


def test_times_that_a_step_made_are_checked_as_they_will_be_written(folder: Path) -> None:
    assert output(folder, "order@1", {"id": "a", "total": Decimal(1), "when": date(2026, 1, 2)}, formats=True) == {}


def test_a_json_contract_on_bytes_asks_for_a_read(folder: Path) -> None:
    with pytest.raises(MessageError, match="Add a read before"):
        output(folder, "order@1", b"{}")


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("ordr@1", 'did you mean "order@1"'),
        ("order", "NAME@VERSION"),
        ("../order@1", "NAME@VERSION"),
        ("invoce", 'did you mean "invoice"'),
        ("zebra@9", "there are line@1"),
    ],
)
def test_a_contract_that_is_not_there_is_an_error_with_a_hint(folder: Path, name: str, words: str) -> None:
    (folder / "invoice.toml").write_text('compat = "full"')
    with pytest.raises(OptionError, match=words) as caught:
        ContractFolder(folder).get(name)
    assert caught.value.problems[0].code == "E232"


@pytest.mark.parametrize(
    "schema",
    [
        '{"type": "strin"}',
        "{not json",
        '{"$ref": "http://127.0.0.1:9/x.json"}',
        '{"$ref": "../secret.json"}',
        '{"$ref": "gone@1.json"}',
    ],
)
def test_a_schema_that_is_no_good_or_looks_outside_is_refused(folder: Path, schema: str) -> None:
    (folder.parent / "secret.json").write_text("{}")
    (folder / "bad@1.json").write_text(schema)
    with pytest.raises(OptionError) as caught:
        ContractFolder(folder).get("bad@1")
    assert caught.value.problems[0].code == "E233"


def test_a_schema_is_found_by_the_id_it_gives_itself(folder: Path) -> None:
    (folder / "a@1.json").write_text('{"$id": "https://example.org/a", "properties": {"x": {"$ref": "b"}}}')
    (folder / "b@1.json").write_text('{"$id": "https://example.org/b", "type": "string"}')
    assert list(output(folder, "a@1", {"x": 1})) == ["body.x"]


def test_the_hash_covers_what_a_contract_refers_to(folder: Path) -> None:
    before = ContractFolder(folder).get("order@1").hash
    (folder / "line@1.json").write_text(json.dumps({**LINE, "title": "a line"}))
    assert ContractFolder(folder).get("order@1").hash != before
    before = ContractFolder(folder).get("xorder@1").hash
    (folder / "types@1.xsd").write_text(TYPES.replace('"3"', '"4"'))
    assert ContractFolder(folder).get("xorder@1").hash != before


def test_an_xsd_finds_everything_with_paths_and_lines(folder: Path) -> None:
    xml = (
        b'<Order n="x">\n<Id>abcdef</Id>\n<Iban>DE9999</Iban><Line><Qty>1</Qty></Line><Line><Qty>x</Qty></Line></Order>'
    )
    contract = ContractFolder(folder).get("xorder@1")
    findings = {p.place: p for p in contract.check(message(xml))}
    assert set(findings) == {"body.Order", "body.Order.Id", "body.Order.Iban", "body.Order.Line[1].Qty"} or set(
        findings
    ) == {'body.Order["@n"]', "body.Order.Id", "body.Order.Iban", "body.Order.Line[1].Qty"}
    assert findings["body.Order.Id"].line == 2
    assert "DE9999" not in str(findings["body.Order.Iban"])
    assert contract.check(message(b"<Order><Id>a</Id><Line><Qty>1</Qty></Line></Order>")) == []


def test_an_xsd_sees_the_original_bytes_of_an_unchanged_tree_and_the_written_ones_of_a_changed_one(
    folder: Path,
) -> None:
    good = b"<Order><Id>a</Id><Line><Qty>1</Qty></Line></Order>"
    codec = SimpleNamespace(encode=lambda tree, memory: good.replace(b"<Id>a", b"<Id>" + tree.encode()))
    assert output(folder, "xorder@1", "a", raw=good, format="xml", codec=codec) == {}
    assert list(output(folder, "xorder@1", "abcd", raw=good, format="xml", codec=codec, changed=True)) == [
        "body.Order.Id"
    ]


def test_an_xsd_on_another_format_says_what_to_write(folder: Path) -> None:
    with pytest.raises(MessageError, match="read as json"):
        output(folder, "xorder@1", {}, format="json")


@pytest.mark.parametrize("xml", [b"<Order>", b'<!DOCTYPE o [<!ENTITY a "b">]><Order>&a;</Order>', b""])
def test_what_is_not_xml_or_brings_a_doctype_is_refused(folder: Path, xml: bytes) -> None:
    with pytest.raises(DecodeError):
        output(folder, "xorder@1", xml)


@pytest.mark.parametrize("place", ["http://127.0.0.1:9/x.xsd", "../types@1.xsd", "/etc/passwd", "gone@1.xsd"])
def test_an_xsd_that_looks_outside_is_refused(folder: Path, place: str) -> None:
    (folder.parent / "types@1.xsd").write_text(TYPES)
    (folder / "bad@1.xsd").write_text(XSD.replace("types@1.xsd", place))
    with pytest.raises(OptionError, match=r"not in contracts/") as caught:
        ContractFolder(folder).get("bad@1")
    assert caught.value.problems[0].code == "E233"


def test_a_schema_that_a_message_names_is_never_opened(folder: Path) -> None:
    (folder / "any@1.xsd").write_text(
        '<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"><xs:element name="Order"><xs:complexType><xs:sequence>'
        '<xs:any processContents="lax"/></xs:sequence></xs:complexType></xs:element></xs:schema>'
    )
    evil = folder.parent / "evil.xsd"
    evil.write_text(
        '<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema"><xs:element name="X" type="xs:int"/></xs:schema>'
    )
    xsi = "http://www.w3.org/2001/XMLSchema-instance"
    xml = f'<Order xmlns:xsi="{xsi}" xsi:noNamespaceSchemaLocation="{evil}"><X>text</X></Order>'
    assert output(folder, "any@1", xml.encode()) == {}


def test_field_paths_are_written_as_an_expression_writes_them() -> None:
    assert field_path(["Order", "@id"]) == 'body.Order["@id"]'
    assert field_path(["lines", 0, "Ship-To"]) == 'body.lines[0]["Ship-To"]'
    assert field_path([]) == "body"


def test_a_schema_of_another_address_lies_under_its_host_and_path(folder: Path) -> None:
    (folder / "a@1.json").write_text('{"properties": {"x": {"$ref": "https://example.org/types/short.json"}}}')
    (folder / "example.org" / "types").mkdir(parents=True)
    (folder / "example.org" / "types" / "short.json").write_text('{"$id": "urn:other", "type": "string"}')
    assert list(output(folder, "a@1", {"x": 1})) == ["body.x"]


def test_a_finding_in_xml_with_prefixes_has_its_place(tmp_path: Path) -> None:
    (tmp_path / "a@1.xsd").write_text(
        """<xs:schema xmlns:xs="http://www.w3.org/2001/XMLSchema" targetNamespace="urn:a" elementFormDefault="qualified">
        <xs:element name="A"><xs:complexType><xs:sequence><xs:element name="N" type="xs:int"/></xs:sequence>
        </xs:complexType></xs:element></xs:schema>"""
    )
    assert list(output(tmp_path, "a@1", b'<p:A xmlns:p="urn:a"><q:N xmlns:q="urn:a">x</q:N></p:A>')) == ["body.A.N"]
    assert list(output(tmp_path, "a@1", b'<p:B xmlns:p="urn:b"/>')) == ["body.B"]


@pytest.mark.corpus
@pytest.mark.slow
def test_the_verdicts_of_the_json_schema_suite_are_those_of_the_step_check(corpora: Path, tmp_path: Path) -> None:
    """All that the 2020-12 draft requires; of what it leaves open, what needs no schema from elsewhere."""
    put_into(tmp_path)
    cases = [
        json.loads(line) for line in (corpora / "manifest.jsonl").read_text().splitlines() if "jsonschema-" in line
    ]
    suites: dict[str, Any] = {}
    steps: dict[tuple[str, int], Check | OptionError] = {}
    wrong, unusable = [], []
    for case in cases:
        file = case["files"][0]
        suite = suites.setdefault(file, json.loads((corpora / file).read_text(), parse_float=Decimal))
        group, number = (int(part) for part in case["id"].rpartition("#")[2].split("."))
        if (file, group) not in steps:
            steps[file, group] = opened(tmp_path, suite[group]["schema"], "/format/" in file)
        step = steps[file, group]
        if isinstance(step, OptionError):
            unusable.append(case["id"])
        elif verdict(step, suite[group]["tests"][number]["data"]) != case["expect"]:
            wrong.append(case["id"])
    assert wrong == []
    assert [name for name in unusable if "/optional/" not in name] == []
    assert len(cases) - len(unusable) > 2200


def opened(folder: Path, schema: Any, formats: bool) -> Check | OptionError:
    path = folder / "case@1.json"
    path.write_text(json.dumps(schema, default=float))
    try:
        return Check(ContractFolder(folder).get(path.stem), formats)
    except OptionError as error:
        return error
    finally:
        path.unlink()


def verdict(step: Check, body: Any) -> str:
    try:
        step.apply(message(body))
    except Invalid:
        return "invalid"
    return "valid"
