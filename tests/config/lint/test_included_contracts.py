"""A file in `contracts` that another schema includes counts as used, whatever its kind and its encoding."""

import json
from pathlib import Path

import pytest

from esb.config.loader import load_with_problems
from esb.plugin.registry import load_plugins

XS = 'xmlns:xs="http://www.w3.org/2001/XMLSchema"'
COMMON = f'<xs:schema {XS}><xs:element name="Order" type="xs:string"/></xs:schema>'
INCLUDE = f'<xs:schema {XS}><!-- not old.xsd --><xs:include schemaLocation="LOCATION"/></xs:schema>'
WSDL = f'<definitions xmlns="http://schemas.xmlsoap.org/wsdl/"><types>{INCLUDE}</types></definitions>'
CHECK = 'do = [{ read = "xml" }, { check = "order@1" }]'
XML_KINDS = {
    "schema": (CHECK, {"order@1.xsd": INCLUDE.replace("LOCATION", "common%2Exsd")}),
    "subfolder": (
        CHECK,
        {
            "order@1.xsd": INCLUDE.replace("LOCATION", "more/inner.xsd"),
            "more/inner.xsd": INCLUDE.replace("LOCATION", "../common.xsd"),
        },
    ),
    "WSDL of a check": (
        CHECK.replace("order@1", "shop.wsdl#Order"),
        {"shop.wsdl": WSDL.replace("LOCATION", "common.xsd")},
    ),
    "WSDL of an adapter": (
        'about = "contracts/erp/shop.wsdl"',
        {"erp/shop.wsdl": WSDL.replace("LOCATION", "../common.xsd")},
    ),
}
ORDER = {"type": "record", "name": "Order", "fields": [{"name": "to", "type": "Common"}]}
OTHER_KINDS = {
    "JSON Schema": (
        CHECK.replace("xml", "json"),
        {"order@1.json": '{"$ref": "urn:c"}', "common.json": '{"$id": "urn:c"}'},
    ),
    "OpenAPI": (
        CHECK.replace("xml", "json").replace("order@1", "shop.openapi.json#/components/schemas/Order"),
        {
            "shop.openapi.json": '{"openapi": "3.1.0", "components": {"schemas": {"Order": {"$ref": "common.json"}}}}',
            "common.json": "{}",
        },
    ),
    "Avro": (
        'do = [{ read = "avro", schema = "contracts/order.avsc" }]',
        {"order.avsc": json.dumps(ORDER), "Common.avsc": '{"type": "enum", "name": "Common", "symbols": ["A"]}'},
    ),
    "Protobuf": (
        'do = [{ read = "protobuf", schema = "contracts/order.proto" }]',
        {"order.proto": 'import "common.proto"; message Order {}', "common.proto": "message Common {}"},
    ),
}


def list_unused(folder: Path, line: str, files: dict[str, str], encoding: str = "utf-8") -> list[str]:
    for name, text in {**files, "old.xsd": COMMON}.items():
        file = folder / "contracts" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, encoding)
    route = f'[route.r]\nfrom = {{ file = "in" }}\n{line}\nto = ["out"]\n'
    (folder / "routes.toml").write_text(f'esb = 2\ndefaults.owner = "a@example.org"\ntarget.out.file = "out"\n{route}')
    _, problems = load_with_problems(folder / "routes.toml", load_plugins(), {})
    return [problem.message for problem in problems if problem.code == "W322" or problem.severity == "error"]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
@pytest.mark.parametrize("kind", XML_KINDS)
def test_an_included_xml_schema_is_used(tmp_path: Path, kind: str, encoding: str) -> None:
    line, files = XML_KINDS[kind]
    assert list_unused(tmp_path, line, {**files, "common.xsd": COMMON}, encoding) == ['contract "old" is never used']


@pytest.mark.parametrize("kind", OTHER_KINDS)
def test_an_included_schema_of_another_kind_is_used(tmp_path: Path, kind: str) -> None:
    assert list_unused(tmp_path, *OTHER_KINDS[kind]) == ['contract "old" is never used']
