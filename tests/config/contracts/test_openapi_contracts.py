"""A schema of an OpenAPI document is a contract, by the rules of the version that the document says."""

from pathlib import Path
from typing import Any

import pytest
from support.contract_messages import message

from esb.config.contracts.folder import ContractFolder
from esb.config.contracts.review import find_incompatibilities
from esb.errors import OptionError

HEAD = "info: {title: Shop, version: '1'}\npaths: {}\n"
ORDER = """
components:
  schemas:
    Order:
      type: object
      required: [id, number, customer]
      properties:
        id: {type: integer, readOnly: true}
        number: {type: string, pattern: '^[A-Z][0-9]+$'}
        note: {type: string, nullable: true}
        total: {type: number, minimum: 0, exclusiveMinimum: true}
        customer: {$ref: '#/components/schemas/Customer'}
        parts: {type: array, items: {$ref: '#/components/schemas/Order'}}
    Customer: {type: object, required: [name], properties: {name: {type: string}, pin: {type: string, writeOnly: true}}}
"""
NAME = "shop.openapi.yaml#/components/schemas/Order"
GOOD = {"number": "A1", "customer": {"name": "x"}}


def folder_with(folder: Path, **files: str) -> Path:
    """Each file by its name, with `__` for a dot."""
    for name, text in files.items():
        (folder / name.replace("__", ".")).write_text(text)
    return folder


def found(folder: Path, name: str, body: Any) -> dict[str, str]:
    return {problem.place: problem.message for problem in ContractFolder(folder).get(name).check(message(body))}


@pytest.mark.parametrize("name", [NAME, f"contracts/{NAME}"])
def test_a_schema_of_an_openapi_document_is_a_contract(tmp_path: Path, name: str) -> None:
    folder_with(tmp_path, shop__openapi__yaml=f"openapi: 3.0.3\n{HEAD}{ORDER}")
    assert found(tmp_path, name, GOOD) == {}
    reported = found(tmp_path, name, {"number": "1", "parts": [{"number": "A1", "customer": {}}]})
    assert set(reported) == {"body.number", "body.customer", "body.parts[0].customer.name"}


@pytest.mark.parametrize(
    ("version", "schema", "body", "good"),
    [
        ("3.0.3", "{type: string, nullable: true}", None, True),
        ("3.1.0", "{type: string, nullable: true}", None, False),
        ("3.1.0", "{type: [string, 'null']}", None, True),
        ("3.0.3", "{type: number, minimum: 1, exclusiveMinimum: true}", 1, False),
        ("3.0.3", "{type: number, minimum: 1, exclusiveMinimum: false}", 1, True),
        ("3.0.3", "{type: number, maximum: 2.5, exclusiveMaximum: true}", 2.5, False),
        ("3.1.0", "{type: number, exclusiveMinimum: 1}", 1, False),
        ("3.0.3", "{type: string, nullable: true, enum: [a]}", None, False),
        ("3.1.0", "{const: 5}", 6, False),
        ("3.0.3", "{type: object, properties: {nullable: {type: string}}}", {"nullable": 1}, False),
        ("3.0.3", "{type: object, required: [x], properties: {x: {readOnly: true}}}", {}, True),
        ("3.1.0", "{type: object, required: [x], properties: {x: {readOnly: true}}}", {}, False),
        ("3.0.3", "{$ref: '#/components/schemas/B', maxLength: 1}", "long", True),
        ("3.1.0", "{$ref: '#/components/schemas/B', maxLength: 1}", "long", False),
        ("3.1.0", "{$ref: '#b'}", 1, False),
    ],
)  # fmt: skip
def test_a_keyword_means_what_its_version_says(
    tmp_path: Path, version: str, schema: str, body: Any, good: bool
) -> None:
    other = "{type: string, $anchor: b}" if version == "3.1.0" else "{type: string}"
    text = f"openapi: {version}\n{HEAD}components: {{schemas: {{A: {schema}, B: {other}}}}}\n"
    folder_with(tmp_path, x__openapi__yaml=text)
    assert (found(tmp_path, "x.openapi.yaml#/components/schemas/A", body) == {}) is good


def test_an_answer_has_its_read_only_fields_and_a_request_its_write_only_ones(tmp_path: Path) -> None:
    schema = "{type: object, required: [r, w], properties: {r: {readOnly: true}, w: {writeOnly: true}}}"
    content = f"{{content: {{application/json: {{schema: {schema}}}}}}}"
    paths = f"paths: {{/a: {{post: {{requestBody: {content}, responses: {{'200': {content}}}}}}}}}"
    folder_with(tmp_path, x__openapi__yaml=f"openapi: 3.0.0\ninfo: {{}}\n{paths}\n")
    inner = "content/application~1json/schema"
    assert set(found(tmp_path, f"x.openapi.yaml#/paths/~1a/post/requestBody/{inner}", {})) == {"body.w"}
    assert set(found(tmp_path, f"x.openapi.yaml#/paths/~1a/post/responses/200/{inner}", {})) == {"body.r"}


def test_a_reference_leads_to_files_of_the_folder_by_the_rules_of_who_refers_to_them(tmp_path: Path) -> None:
    (tmp_path / "common").mkdir()
    (tmp_path / "common" / "types.yaml").write_text("Sku: {type: string, nullable: true}\nQty: {$ref: '../qty.json'}\n")
    item = "{type: object, properties: {sku: {$ref: 'common/types.yaml#/Sku'}, qty: {$ref: 'common/types.yaml#/Qty'}}}"
    text = f"openapi: 3.0.0\n{HEAD}components: {{schemas: {{Item: {item}}}}}\n"
    folder_with(tmp_path, qty__json='{"type": "integer"}', x__openapi__yaml=text)
    name = "x.openapi.yaml#/components/schemas/Item"
    assert set(found(tmp_path, name, {"sku": None, "qty": "a"})) == {"body.qty"}
    assert [file.name for file in ContractFolder(tmp_path).get(name).files] == [
        "x.openapi.yaml",
        "types.yaml",
        "qty.json",
    ]


@pytest.mark.parametrize("elsewhere", ["../secret.json", "/etc/passwd", "https://example.org/x.json", "file:///etc/x"])
def test_nothing_outside_of_the_folder_is_read(tmp_path: Path, elsewhere: str) -> None:
    (tmp_path / "secret.json").write_text("{}")
    (tmp_path / "contracts").mkdir()
    text = f"openapi: 3.1.0\n{HEAD}components: {{schemas: {{A: {{$ref: '{elsewhere}'}}}}}}\n"
    folder_with(tmp_path / "contracts", x__openapi__yaml=text)
    with pytest.raises(OptionError, match="which is not in contracts/") as caught:
        ContractFolder(tmp_path / "contracts").get("x.openapi.yaml#/components/schemas/A")
    assert caught.value.problems[0].code == "E233"


@pytest.mark.parametrize(
    ("text", "name", "output"),
    [
        ("openapi: 3.0.0\ncomponents: {schemas: {Order: {}}}", "x.openapi.yaml#/components/schemas/Ordr", 'did you mean "/components/schemas/Order"'),
        ("openapi: 3.0.0", "y.openapi.yaml#/a", 'did you mean "x.openapi.yaml"'),
        ("openapi: 3.0.0\ncomponents: {schemas: {Order: {}}}", "x.openapi.yaml", "there are /components/schemas/Order"),
        ("swagger: '2.0'", "x.openapi.yaml#/definitions/A", "it is Swagger 2.0"),
        ("openapi: 4.0.0\na: {}", "x.openapi.yaml#/a", "it is OpenAPI 4.0.0"),
        ("a: {}", "x.openapi.yaml#/a", "does not say which version"),
        ("openapi: 3.0.0\na: {const: 1}", "x.openapi.yaml#/a", 'OpenAPI 3.0 has no "const"'),
        ("openapi: 3.1.0\na: {type: strng}", "x.openapi.yaml#/a", "not a schema that can be used"),
        ("openapi: 3.1.0\na: {$ref: '#/b'}", "x.openapi.yaml#/a", "refers to #/b, which is not there"),
        ("openapi: [", "x.openapi.yaml#/a", "not YAML"),
    ],
)  # fmt: skip
def test_an_unusable_openapi_schema_is_reported_with_its_reason(
    tmp_path: Path, text: str, name: str, output: str
) -> None:
    folder_with(tmp_path, x__openapi__yaml=text)
    with pytest.raises(OptionError) as caught:
        ContractFolder(tmp_path).get(name)
    assert output in str(caught.value)


def test_a_write_only_value_is_in_no_finding(tmp_path: Path) -> None:
    folder_with(tmp_path, shop__openapi__yaml=f"openapi: 3.0.3\n{HEAD}{ORDER}")
    reported = found(tmp_path, NAME, {**GOOD, "customer": {"name": "x", "pin": 4711}})
    assert list(reported) == ["body.customer.pin"]
    assert "4711" not in str(reported)


def test_two_versions_are_compared_by_their_fields(tmp_path: Path) -> None:
    later = ORDER.replace("[id, number, customer]", "[id, number, customer, total]")
    folder_with(tmp_path, shop__openapi__yaml=f"openapi: 3.0.3\n{HEAD}{ORDER}")
    folder_with(tmp_path, shop2__openapi__yaml=f"openapi: 3.0.3\n{HEAD}{later}")
    reported = [
        (way, change.place, change.message)
        for way, change in find_incompatibilities(tmp_path, NAME, NAME.replace("shop", "shop2"))
    ]
    assert ("backward", "body.total", "must be there") in reported
