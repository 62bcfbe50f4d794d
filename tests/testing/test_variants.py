"""Samples are varied as their schema allows, and each cause of a refusal is named once."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from lxml import etree
from support.small_configs import registry, written

from esb.cli.authoring.test import test as run_test_command
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.dry_run.replan import open_watched_replanner
from esb.testing.config_tests.refused_variants import Given, Variants, find_refused_variants

CONFIG = """
esb = 2
[bus]
time_zone = "UTC"
[defaults]
owner = "tests@example.org"
[target.erp]
file = "out"
name = "{source.name}.json"
ACCEPTS
[route.orders]
from = { file = "in", done = "done" }
do = [READ, { map = "order" }, { write = "json" }]
to = ["erp"]
[map.order]
"""
XSD = """<schema xmlns="http://www.w3.org/2001/XMLSchema" targetNamespace="urn:o" elementFormDefault="qualified">
<element name="Order"><complexType><sequence>
<element name="Id" type="string"/><element name="Mail" type="string" minOccurs="0" maxOccurs="2"/>
<element name="Unread" type="string" minOccurs="0"/>
<choice><element name="Day" type="date"/><element name="Week"><complexType><sequence><element name="Code">
<simpleType><restriction base="string"><pattern value="[A-Z]-\\d"/></restriction></simpleType></element>
</sequence><attribute name="year" type="int" use="required"/></complexType></element></choice>
<element name="Line" maxOccurs="unbounded"><complexType><sequence><element name="Qty" type="int" nillable="true"/>
</sequence><attribute name="unit"/></complexType></element>
</sequence></complexType></element></schema>"""
ORDER = (
    '<Order xmlns="urn:o"><Id>A-1</Id><Mail>a@b.c</Mail><Unread>x</Unread><Day>2024-05-01</Day>'
    '<Line unit="m"><Qty>2</Qty></Line><Line unit="l"><Qty>3</Qty></Line></Order>'
)
XML_READ = '{ read = "xml", shape = "order@1" }'
XML_MAP = """id = 'body.Order.Id'
mail = 'required(body.Order.Mail).lowerAscii()'
day = 'body.Order.Day'
lines = { each = 'body.Order.Line', map = "line" }
[map.line]
unit = 'required(item["@unit"])'
twice = 'item.Qty * 2'
"""
XML_CAUSES = [
    "Order.Mail is absent", "Order.Mail comes twice", "Order.Line.Qty is nil", "Order.Line.@unit is absent",
    "Order.Day gives way to Week",
]  # fmt: skip


def branch(kind: str, name: str) -> dict[str, Any]:
    properties = {"kind": {"const": kind}, name: {"type": "string", "minLength": 4}}
    return {"type": "object", "properties": properties, "required": ["kind", name], "additionalProperties": False}


SCHEMA = {
    "type": "object",
    "required": ["total", "tags", "codes", "pay"],
    "properties": {
        "total": {"type": ["integer", "null"]},
        "note": {"type": "string"},
        "tags": {"type": "array", "items": {"type": "string"}},
        "codes": {"type": "array", "items": {"type": "string"}, "minItems": 1, "uniqueItems": True},
        "pay": {"oneOf": [branch("bank", "iban"), branch("card", "number")]},
    },
}
JSON_READ = '{ read = "json" }, { check = "order@1" }'
JSON_ORDER = {"total": 5, "note": "n", "tags": ["a"], "codes": ["c"], "pay": {"kind": "bank", "iban": "DE12"}}


def write(folder: Path, read: str, rules: str, accepts: str = "") -> Path:
    (folder / "contracts").mkdir(exist_ok=True)
    name, schema = ("order@1.xsd", XSD) if "xml" in read else ("order@1.json", json.dumps(SCHEMA))
    (folder / "contracts" / name).write_text(schema)
    return written(folder, CONFIG.replace("READ", read).replace("ACCEPTS", accepts) + rules)


async def vary(file: Path, *samples: str, tests: tuple[bytes, ...] = ()) -> Variants:
    given, kept = ([Given(body, name="a") for body in bodies] for bodies in (map(str.encode, samples), tests))
    async with open_watched_replanner(load(file, registry()), registry(), VirtualClock()) as replanner:
        return find_refused_variants(replanner, "orders", given, kept, 0)


def names_of(found: Variants) -> list[str]:
    return sorted(item.name for item in found.refused)


async def test_each_cause_in_xml_is_named_once_by_a_valid_variant(tmp_path: Path) -> None:
    found = await vary(write(tmp_path, XML_READ, XML_MAP), ORDER, ORDER.replace("A-1", "B-2"))
    assert names_of(found) == sorted(XML_CAUSES)
    assert found.summary == "6 variants of 2 samples, as order@1 allows: 5 causes of a refusal."
    schema = etree.XMLSchema(etree.fromstring(XSD))
    assert all(schema.validate(etree.fromstring(item.body)) for item in found.refused)


async def test_a_sample_that_breaks_its_schema_gets_no_new_fault(tmp_path: Path) -> None:
    found = await vary(write(tmp_path, XML_READ, XML_MAP), ORDER.replace("urn:o", "urn:older"))
    assert names_of(found) == sorted(XML_CAUSES)
    assert not any(b'"urn:o"' in item.body for item in found.refused)


async def test_the_cause_of_a_kept_refusal_is_not_named_again(tmp_path: Path) -> None:
    kept = ORDER.replace(' unit="l"', "").encode()
    found = await vary(write(tmp_path, XML_READ, XML_MAP), ORDER, tests=(kept,))
    assert set(XML_CAUSES) - set(names_of(found)) == {"Order.Line.@unit is absent"}
    assert found.summary.endswith("4 causes of a refusal, besides 1 that tests expect.")


async def test_json_is_varied_as_its_check_allows_and_held_against_accepts(tmp_path: Path) -> None:
    rules = """total = 'body.total + 1'
note = 'optional(body.note)'
first = 'body.tags[0]'
tags = 'body.tags'
code = 'body.codes[0]'
iban = 'body.pay.iban'
"""
    file = write(tmp_path, JSON_READ, rules, 'accepts = "erp@1"')
    accepted = {"type": "object", "required": ["note"], "properties": {"tags": {"maxItems": 1}}}
    (tmp_path / "contracts/erp@1.json").write_text(json.dumps(accepted))
    found = {item.name: json.loads(item.body) for item in (await vary(file, json.dumps(JSON_ORDER))).refused}
    assert found == {
        "total is null": JSON_ORDER | {"total": None},
        "note is absent": {name: value for name, value in JSON_ORDER.items() if name != "note"},
        "tags is empty": JSON_ORDER | {"tags": []},
        "tags has each item twice": JSON_ORDER | {"tags": ["a", "a"]},
        "pay takes branch 2 of its choice": JSON_ORDER | {"pay": {"kind": "card", "number": "XXXX"}},
    }


async def test_the_fields_of_the_parts_of_a_split_are_varied(tmp_path: Path) -> None:
    file = write(tmp_path, XML_READ + ', { split = "body.Order.Line" }', """unit = 'body["@unit"]'""")
    assert names_of(await vary(file, ORDER)) == ["Order.Line.@unit is absent"]


async def test_a_write_that_fails_for_two_fields_has_two_causes(tmp_path: Path) -> None:
    rules = """R.A."#text" = 'body.Order.Mail'\nR.B."#text" = 'size(body.Order.Line) > 2 ? dyn([1, 2]) : 1'"""
    file = write(tmp_path, XML_READ, rules)
    file.write_text(file.read_text().replace('write = "json"', 'write = "xml"'))
    assert {"Order.Mail comes twice", "Order.Line comes twice"} <= set(names_of(await vary(file, ORDER)))


async def test_the_summary_says_what_was_not_tried(tmp_path: Path) -> None:
    samples = ORDER, ORDER.replace(">x<", f">{'x' * 100_000}<"), ORDER.replace("<Id>A-1</Id>", "")
    assert (await vary(write(tmp_path, XML_READ, XML_MAP), *samples)).summary.endswith(
        "refusal. Not varied: 1 sample over 100 kB, 1 sample that the route refuses."
    )
    found = await vary(write(tmp_path, XML_READ, "a = 'body.Other.A'"), "<Other><A>1</A></Other>")
    assert found.summary.endswith("refusal. A sample breaks order@1, so variants may be missing or invalid.")


async def test_the_summary_counts_the_changes_that_gave_no_valid_document(tmp_path: Path) -> None:
    found = await vary(write(tmp_path, JSON_READ, "codes = 'body.codes'"), json.dumps(JSON_ORDER))
    assert found.summary.endswith("refusal. Left out: 2 variants that order@1 does not allow.")


@pytest.mark.slow
async def test_no_request_is_sent_and_the_summary_names_the_steps_behind_it(tmp_path: Path) -> None:
    requests: list[object] = []
    async with await asyncio.start_server(lambda _, writer: requests.append(writer.close()), "127.0.0.1", 0) as server:
        target = f'[target.crm]\nhttp = "POST http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"\n'
        found = await vary(write(tmp_path, XML_READ + ', { ask = "crm", into = "local.a" }', XML_MAP + target), ORDER)
    assert found.summary.endswith("refusal. The steps behind a request to another system were not tried.")
    assert requests == []


async def test_without_a_schema_the_summary_names_shape(tmp_path: Path) -> None:
    found = await vary(write(tmp_path, '{ read = "xml" }', "id = 'body.Order.Id'"), ORDER)
    assert found.summary.startswith('A shape would give variants of the samples: { read = "xml", shape =')


@pytest.mark.slow
def test_the_command_asks_and_its_tests_expect_the_refusals(tmp_path: Path) -> None:
    options = ["--file", str(write(tmp_path, XML_READ, XML_MAP))]
    (tmp_path / "order.xml").write_text(ORDER)
    made = CliRunner().invoke(run_test_command, [*options, "--generate", "orders", "--input", f"{tmp_path}/order.xml"])
    assert made.exit_code == 0, made.output
    assert "?      Order.Mail is absent\n       M251 map.order.mail: body.Order.Mail is missing" in made.output
    ran = CliRunner().invoke(run_test_command, options)
    assert "ok     orders: Order.Day gives way to Week" in ran.output
    assert "9 passed, 0 failed" in ran.output


@pytest.mark.slow
def test_the_command_names_the_tests_whose_message_is_not_utf_8(tmp_path: Path) -> None:
    test = (
        '[[test]]\nname = "latin"\nroute = "orders"\ngiven = { file = "a.xml" }\nexpect = { state = "quarantined" }\n'
    )
    latin = '<?xml version="1.0" encoding="ISO-8859-1"?>' + ORDER.replace("A-1", "Ä").replace(' unit="l"', "")
    (tmp_path / "a.xml").write_bytes(latin.encode("latin-1"))
    (tmp_path / "order.xml").write_text(ORDER)
    options = ["--file", str(write(tmp_path, XML_READ, XML_MAP + test)), "--input", f"{tmp_path}/order.xml"]
    output = CliRunner().invoke(run_test_command, [*options, "--generate", "orders"]).output
    assert 'Not varied, since it is not UTF-8 text: the message of "latin".' in output
    assert "besides 1 that tests expect" in output


@pytest.mark.slow
@pytest.mark.parametrize(
    "expect", ["bodies = { erp = ['{}'] }", "holds = { erp = 'true' }", 'ends = { erp = "delivered" }']
)
def test_the_command_begins_with_any_test_that_expects_a_delivery(tmp_path: Path, expect: str) -> None:
    given = 'given = {{ file = "{0}.xml", source = {{ name = "{0}" }} }}\n'
    test = ('[[test]]\nname = "{0}"\nroute = "orders"\n' + given + "expect = {{ {1} }}\n").format
    tests = test("bad", "delivered = { erp = 0 }, bodies = { erp = [] }") + test("good", expect)
    (tmp_path / "bad.xml").write_text("<Order/>")
    (tmp_path / "good.xml").write_text(ORDER)
    options = ["--file", str(write(tmp_path, XML_READ, XML_MAP + tests)), "--generate", "orders"]
    made = CliRunner().invoke(run_test_command, options)
    assert made.exit_code == 0, made.output
