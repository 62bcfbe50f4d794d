"""`esb new` appends a route that works at once, or writes nothing."""

import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.paths import ROOT

from esb.cli import esb

TEMPLATES = sorted(path.stem for path in (ROOT / "examples" / "templates").glob("*-to-*.toml"))
CONFIG = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.erp]\nmemory = "erp"\n'


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "routes.toml").write_text(CONFIG)
    return tmp_path / "routes.toml"


def typed(line: str) -> Result:
    return CliRunner().invoke(esb, line.split()[1:], prog_name="esb")


@pytest.mark.slow
@pytest.mark.parametrize("template", TEMPLATES)
def test_a_route_of_each_template_passes_its_own_test_in_a_new_configuration(template: str, file: Path) -> None:
    assert typed(f"esb new {template} --target erp").exit_code == 0
    assert typed("esb check").exit_code == 0
    tested = typed("esb test")
    assert (tested.exit_code, tested.stdout.splitlines()[-1]) == (0, "1 passed, 0 failed")


@pytest.mark.slow
def test_the_templates_that_come_with_esb_are_used_and_tested_where_they_lie(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(ROOT / "examples" / "templates")
    assert typed("esb check").output == f"routes.toml: {len(TEMPLATES)} routes, 1 target, no errors\n"
    assert typed("esb test").stdout.splitlines()[-1] == f"{len(TEMPLATES)} passed, 0 failed"
    assert {line.split("\t")[0] for line in typed("esb new").stdout.splitlines()} == set(TEMPLATES)


@pytest.mark.slow
def test_the_rows_of_a_csv_file_need_no_id(file: Path) -> None:
    typed("esb new csv-to-http --target erp")
    file.write_text(file.read_text().replace("id,total", "no,total").replace('{"id":', '{"no":'))
    assert typed("esb test").stdout.splitlines()[-1] == "1 passed, 0 failed"


def test_a_second_route_gets_another_name_and_the_template_is_written_once(file: Path) -> None:
    typed("esb new csv-to-http --target erp")
    assert typed("esb new csv-to-http --target erp --with folder=drop").stdout == "routes.toml: route csv-to-http-2\n"
    assert tomllib.loads(file.read_text())["route"]["csv-to-http-2"]["with"] == {"target": "erp", "folder": "drop"}


def test_the_name_of_an_existing_route_is_refused(file: Path) -> None:
    assert typed("esb new csv-to-http --target erp --name branch").exit_code == 0
    before = file.read_text()
    ended = typed("esb new csv-to-http --target erp --name branch")
    assert (
        ended.exit_code,
        'route "branch" already exists, so nothing was written. Choose another --name' in ended.output,
    ) == (
        2,
        True,
    )
    assert file.read_text() == before


WRONG = {
    "esb new csv-to-htp --target erp": 'unknown template "csv-to-htp". Hint: did you mean "csv-to-http"?',
    "esb new csv-to-http": "target is missing (the target that gets the rows). Add --target NAME",
    "esb new csv-to-http --target epr": 'no target named "epr"',
    "esb new csv-to-http --target erp --with foldr=x": 'unknown key "foldr". Hint: did you mean "folder"?',
    "esb new csv-to-http --target erp --with folder": "--with folder: write NAME=VALUE",
    "esb new csv-to-http --target erp --name Orders": '"Orders" cannot be a name',
}


@pytest.mark.slow
@pytest.mark.parametrize(("line", "expected"), WRONG.items())
def test_a_route_that_would_not_work_is_reported_and_not_written(line: str, expected: str, file: Path) -> None:
    ended = typed(line)
    assert ended.exit_code == 2
    assert expected in ended.output
    assert file.read_text() == CONFIG


SHOP = """
openapi: 3.0.3
info: {title: Shop, version: "1"}
servers: [{url: "https://shop.example.org/v1"}]
paths:
  /plants/{plantId}/orders:
    post:
      operationId: createOrder
      requestBody: {content: {application/json: {schema: {$ref: '#/components/schemas/Order'}}}}
  /orders/{id}:
    get: {operationId: getOrder}
  /odd:
    post: {operationId: odd, requestBody: {content: {application/json: {schema: {type: string, pattern: '^[A-Z]{3}$'}}}}}
components:
  schemas:
    Order:
      type: object
      required: [id, total, lines]
      properties:
        id: {type: integer, readOnly: true}
        total: {type: number, minimum: 0.5, exclusiveMinimum: true}
        lines: {type: array, items: {type: object, required: [sku], properties: {sku: {type: string, minLength: 3}}}}
"""


@pytest.mark.slow
def test_an_operation_of_an_openapi_document_is_served_or_called_with_its_contract(file: Path) -> None:
    (file.parent / "shop.yaml").write_text(SHOP)
    made = typed("esb new route --openapi shop.yaml --operation createOrder --target erp")
    assert (made.exit_code, made.stdout) == (0, "routes.toml: route create-order\n")
    assert typed("esb new route --openapi shop.yaml --operation createOrder").exit_code == 0
    assert typed("esb new route --openapi shop.yaml --operation getOrder").exit_code == 0
    config = tomllib.loads(file.read_text())
    contract = "shop.openapi.yaml#/components/schemas/Order"
    assert config["route"]["create-order"]["from"] == {"http": "POST /plants/{plantid}/orders"}
    assert config["route"]["create-order"]["do"] == [{"read": "json"}, {"check": contract}]
    assert config["target"]["create-order-2-api"] == {
        "safe_to_repeat": False,
        "http": "POST https://shop.example.org/v1/plants/{source.path.plantid}/orders",
        "accepts": contract,
    }
    assert typed("esb check").exit_code == 0
    assert typed("esb test").stdout.splitlines()[-1] == "3 passed, 0 failed"


def test_an_operation_that_makes_no_route_that_works_leaves_nothing_behind(file: Path) -> None:
    (file.parent / "shop.yaml").write_text(SHOP)
    ended = typed("esb new route --openapi shop.yaml --operation getOrdr")
    assert (ended.exit_code, 'did you mean "getOrder"?' in ended.output) == (2, True)
    ended = typed("esb new route --openapi shop.yaml --operation odd --target erp")
    assert (ended.exit_code, "Add an example to the schema" in ended.output) == (2, True)
    assert typed("esb new route --openapi shop.yaml").exit_code == 2
    assert file.read_text() == CONFIG
    assert list((file.parent / "contracts").iterdir()) == []


@pytest.mark.slow
def test_a_test_that_differs_only_in_order_passes_with_a_warning(file: Path) -> None:
    route = '[route.r]\nfrom = { memory = "r" }\nto = ["erp"]\n'
    test = '[[test]]\nname = "t"\nroute = "r"\ngiven.text = "<a><b/><c/></a>"\nexpect.bodies.erp.file = "want.xml"\n'
    file.write_text(CONFIG + route + test)
    Path("want.xml").write_text("<a><c/><b/></a>")
    tested = typed("esb test")
    assert tested.exit_code == 0
    assert 'warning: bodies of erp: a.#order: expected "c before b", it was "b before c"' in tested.stdout
