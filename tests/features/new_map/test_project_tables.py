"""A suggestion uses the tables that the project has, and gives its route a key."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from support.suggested_maps import as_sample, suggest

from esb.cli import esb
from esb.features.new_map import project_tables

PROJECT = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
ORDER = "<O no='PO-4711'><Gln>7612345000017</Gln><L><S>BX-410</S><U>PCE</U></L><L><S>FT-902</S><U>KGM</U></L></O>"
WANTED = '{"id": "PO-4711", "buyer": "D-2087", "lines": [{"sku": "BX-410", "u": "ST"}, {"sku": "FT-902", "u": "KG"}]}'
UNITS = "code,unit\nPCE,ST\nKGM,KG\nMTR,M\n"
BUYERS = "gln,debtor\n7612345000017,D-2087\n7612345000024,D-2090\n"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def typed(line: str) -> Result:
    return CliRunner().invoke(esb, line.split()[1:], prog_name="esb")


def new_map(tables: dict, declared: str = "", source: str = ORDER, wanted: str = WANTED) -> dict[str, str]:
    """The reason of each mark."""
    Path("lookups").mkdir()
    files = {"routes.toml": PROJECT + declared, "o.xml": source, "w.json": wanted}
    for name, content in (files | {f"lookups/{name}": rows for name, rows in tables.items()}).items():
        Path(name).write_bytes(content.encode() if isinstance(content, str) else content)
    made = typed("esb new map orders --from o.xml --to w.json --json")
    assert made.exit_code == 0, made.output
    return {mark["path"]: mark["reason"] for mark in json.loads(made.stdout)["marks"]}


def send(document: str) -> dict:
    Path("other.xml").write_text(document)
    return json.loads(typed("esb send orders other.xml --dry --json").stdout)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("units", "declared", "rule"),
    [
        (UNITS, "", 'lookup("units", item.U)'),
        (UNITS, '[lookup.uom]\ncsv = "units.csv"\nkey = "code"\nvalue = "unit"\n', 'lookup("uom", item.U)'),
        (UNITS, '[lookup.uom]\ncsv = "units.csv"\nkey = ["code"]\n', 'lookup("uom", item.U).unit'),
        (UNITS, '[lookup.units]\ncsv = "units.csv"\nkey = "unit"\n', 'lookup("units-2", item.U)'),
        ("unit,code\nST,PCE\nKG,KGM\nM,MTR\n", "", 'lookup("units-unit-by-code", item.U)'),
        ("code;Maß;unit\r\nPCE;a;ST\r\nKGM;a;KG\r\nMTR;b;M\r\n".encode("utf-16"), "", 'lookup("units-unit", item.U)'),
        (UNITS.replace(",", "\t").encode("utf-16"), "", 'lookup("units", item.U)'),
    ],
    ids=range(7),
)
def test_tables_of_the_project_give_their_fields(units: str | bytes, declared: str, rule: str) -> None:
    assert new_map({"units.csv": units, "buyers.csv": BUYERS}, declared).keys() == {"buyer"}  # one row
    assert f"u = '{rule}'" in Path("routes.toml").read_text()
    assert sorted(path.name for path in Path("lookups").iterdir()) == ["buyers.csv", "units.csv"]
    assert typed("esb test").exit_code == 0
    result = json.loads(send(ORDER.replace("017", "024").replace("PCE", "MTR"))["deliveries"][0]["body"]["text"])
    assert (result["buyer"], result["lines"][0]["u"]) == ("D-2090", "M")


@pytest.mark.slow
def test_a_workbook_gives_numbers() -> None:
    book = as_sample(("xlsx", '[{"code":"PCE","factor":471},{"code":"KGM","factor":2.25}]')).content
    wanted = WANTED.replace('"ST"', "471").replace('"KG"', "2.25")
    assert new_map({"factors.xlsx": book, "buyers.csv": BUYERS}, wanted=wanted).keys() == {"buyer"}
    assert typed("esb test").exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tables", "source", "path", "reason"),
    [
        ({"units2.csv": UNITS}, ORDER, "lines[].u", 'also fits: lookup("units2", item.U)'),
        ({}, ORDER.replace("<L>", "<P>7612345000017</P><L>", 1), "buyer", 'also fits: lookup("buyers", body.O.P)'),
        ({}, ORDER, "buyer", "that can be chance"),
        ({"units.csv": UNITS.replace(",KG", ",KILO")}, ORDER, "lines[].u", "no rule gives"),
        ({"units.csv": f"{UNITS}PCE,STK\n"}, ORDER, "lines[].u", "no rule gives"),
    ],
    ids=range(5),
)
def test_a_lookup_that_is_not_proven_has_a_mark(tables: dict, source: str, path: str, reason: str) -> None:
    marks = new_map({"units.csv": UNITS, "buyers.csv": BUYERS, **tables}, source=source)
    assert marks.keys() == {"buyer", path}
    assert reason in marks[path]


def test_a_copy_stays_a_copy() -> None:
    new_map({"same.csv": "code,sku\nPCE,BX-410\nKGM,FT-902\n"}, source=ORDER.replace("</U>", "</U><T/>"))
    assert "sku = 'item.S'" in Path("routes.toml").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("tables", [{"units.csv": UNITS}, {}], ids=["existing", "offered"])
def test_a_field_that_may_be_missing_still_needs_its_row(tables: dict) -> None:
    source = ORDER.replace("</O>", "<L><S>ZZ-377</S></L></O>")
    wanted = WANTED.replace("]", ', {"sku": "ZZ-377"}]')
    new_map({"buyers.csv": BUYERS, **tables}, source=source, wanted=wanted)
    Path("routes.toml").write_text(Path("routes.toml").read_text().replace("# if it is a code: ", ""))
    assert typed("esb test").exit_code == 0
    assert 'has no row "BOX"' in send(source.replace("PCE", "BOX"))["reason"]


def test_a_table_that_cannot_be_read_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(project_tables, "MAX_TABLE_BYTES", len(BUYERS) - 1)
    assert list(new_map({"units.csv": f"{UNITS}a,b,c\n", "buyers.csv": BUYERS})) == ["buyer", "lines[].u"]
    assert "# lookups/units.csv was not tried: line 5: the row has 3 cells" in Path("routes.toml").read_text()
    assert "# lookups/buyers.csv was not tried: it has over" in Path("routes.toml").read_text()


def test_a_nul_character_is_not_taken_for_another_encoding() -> None:
    [reason] = project_tables.read_tables(Path(), {}, {"units.csv": "code,name\nPCE,Stü\0ck\n"}).unread
    assert "a NUL character" in reason


def test_a_guess_says_that_its_alternative_is_not_the_written_rule() -> None:
    [mark] = suggest((("json", '{"a":"Dresden","b":"Dresden"}'), ("json", '{"c":"Dresden"}'))).marks
    assert (mark.reason, mark.rival) == ("also fits: body.b", "body.b")


@pytest.mark.parametrize(
    ("form", "source", "keys"),
    [
        ("xml", '<Order number="A-1"><City>Kiel</City></Order>', {"order": '{body.Order["@number"]}'}),
        ("xml", "<Invoice><OrderNo>7</OrderNo><ID>8</ID><City>Kiel</City></Invoice>", {"invoice": "{body.Invoice.ID}"}),
        ("json", '{"messageId":"m1","header":{"orderNo":47},"city":"Kiel"}', {"order": "{body.header.orderNo}"}),
        ("json", '{"customerNo":"K1","id":"A-1","city":"Kiel"}', {"id": "{body.id}"}),
        ("json", '{"customer":{"id":"K1"},"lines":[{"id":1},{"id":2}],"city":"Kiel"}', {}),
        ("hl7", "MSH|^~\\&|A|Kiel|C|D|20260317101500||ADT^A01|M1|P|2.5\r", {"message": "{body.MSH.10.1}"}),
        ("csv", "id,city\nA-1,Kiel\n", {}),
    ],
)
def test_only_the_identifier_of_the_document_becomes_a_key(form: str, source: str, keys: dict) -> None:
    assert suggest(((form, source), ("json", '{"town":"Kiel"}'))).keys == keys


@pytest.mark.slow
def test_the_route_has_the_key_and_takes_a_document_without_it() -> None:
    new_map({}, source="<Order><No t='a'>A-1</No><City>Kiel</City></Order>", wanted='{"town":"Kiel"}')
    assert 'keys = { order = "{body.Order.No}" }' in Path("routes.toml").read_text()
    assert send("<Order><No t='a'>B-2</No><City>Ulm</City></Order>")["deliveries"]
    assert send("<Order><City>Ulm</City></Order>")["deliveries"]
