"""A schema is never checked by the rules of another version of its language without a word."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.stylesheets import checked, config

NAMESPACES = 'xmlns:xs="http://www.w3.org/2001/XMLSchema" xmlns:vc="http://www.w3.org/2007/XMLSchema-versioning"'
DRAFT_4 = {"$schema": "http://json-schema.org/draft-04/schema#"}
DRAFT_7 = {"$schema": "http://json-schema.org/draft-07/schema#"}


def xsd(content: str = '<xs:element name="a"/>', attributes: str = "") -> str:
    return f"<xs:schema {NAMESPACES} {attributes}>{content}</xs:schema>"


async def findings(folder: Path, files: dict[str, str], read: str = "xml") -> str:
    routes = config(f'{{ read = "{read}" }}, {{ check = "a@1" }}')
    problems = await checked(folder, routes, {f"contracts/{name}": text for name, text in files.items()})
    return "\n".join(f"{problem.severity} {problem.code} {problem.message}" for problem in problems)


async def test_xs_assert_is_refused_as_xml_schema_1_1(tmp_path: Path) -> None:
    schema = xsd('<xs:element name="a"><xs:complexType>\n<xs:assert test="b"/></xs:complexType></xs:element>')
    found = await findings(tmp_path, {"a@1.xsd": schema})
    assert found.startswith("error E233") and "xs:assert in line 2 of a@1.xsd is XML Schema 1.1" in found


@pytest.mark.parametrize(
    "part",
    [
        xsd(attributes='vc:minVersion="1.1"'),
        xsd('<xs:element name="a" vc:minVersion="1.1"/>'),
        xsd(attributes='defaultAttributes="g"'),
    ],
)
async def test_a_part_of_1_1_that_would_be_ignored_is_refused_also_in_an_included_file(
    tmp_path: Path, part: str
) -> None:
    found = await findings(tmp_path, {"a@1.xsd": xsd('<xs:include schemaLocation="part.xsd"/>'), "part.xsd": part})
    assert found.startswith("error W423") and "of part.xsd is XML Schema 1.1" in found


async def test_a_schema_that_says_it_is_for_1_0_gets_no_warning(tmp_path: Path) -> None:
    assert await findings(tmp_path, {"a@1.xsd": xsd(attributes='vc:minVersion="1.0" vc:maxVersion="1.1"')}) == ""


@pytest.mark.parametrize(
    "address", ["http://json-schema.org/draft-03/schema#", "https://json-schema.org/draft/2099-01/schema"]
)
async def test_an_unknown_draft_is_refused_and_named_in_another_file(tmp_path: Path, address: str) -> None:
    other = json.dumps({"$schema": address, "type": "object"})
    found = await findings(tmp_path, {"a@1.json": other}, "json")
    assert found.startswith("error E233") and address in found
    assert address in await findings(tmp_path, {"a@1.json": '{"$ref": "part.json"}', "part.json": other}, "json")


@pytest.mark.parametrize(
    ("schema", "text"),
    [
        (DRAFT_4 | {"properties": {"a": {"const": 1}}}, 'draft 04 ignores "const"'),
        (DRAFT_7 | {"anyOf": [{"prefixItems": [False]}]}, 'draft 07 ignores "prefixItems"'),
        ({"items": {"divisibleBy": 2}}, 'draft 2020-12 ignores "divisibleBy"'),
    ],
)
async def test_a_keyword_of_another_draft_is_refused(tmp_path: Path, schema: Any, text: str) -> None:
    found = await findings(tmp_path, {"a@1.json": json.dumps(schema)}, "json")
    assert found.startswith("error W423") and text in found


async def test_a_field_or_a_value_with_the_name_of_a_keyword_gets_no_warning(tmp_path: Path) -> None:
    schema = DRAFT_4 | {"properties": {"const": {"enum": [{"if": 1}]}, "extends": {"default": {"contains": 1}}}}
    assert await findings(tmp_path, {"a@1.json": json.dumps(schema)}, "json") == ""
