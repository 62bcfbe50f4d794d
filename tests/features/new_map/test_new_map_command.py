"""`esb new map` writes a route that can be tested at once, or writes nothing. `esb check` lists its marks."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from esb.cli import esb
from esb.config.marks import read_marks
from esb.features.new_map.samples import MAX_SAMPLE_BYTES

PROJECT = '# our bus\nesb = 2\n[defaults]\nowner = "tests@example.org"  # ask Ada\n'
ORDER = '<O no="PO-4711"><L><Sku>BX-410</Sku><U>PCE</U></L><L><Sku>FT-902</Sku><U>KGM</U></L></O>'
WANTED = '{"id": "PO-4711", "via": "edi", "lines": [{"sku": "BX-410", "u": "ST"}, {"sku": "FT-902", "u": "KG"}]}'
NEW_MAP = "esb new map orders --from o.xml --to w.json"


@pytest.fixture(autouse=True)
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    Path("o.xml").write_text(ORDER)
    Path("w.json").write_text(WANTED)
    return tmp_path / "routes.toml"


def typed(line: str) -> Result:
    return CliRunner().invoke(esb, line.split()[1:], prog_name="esb")


@pytest.mark.slow
def test_an_empty_folder_gets_a_project_whose_check_lists_the_marks_and_whose_test_shows_the_gap(file: Path) -> None:
    made = typed(NEW_MAP)
    assert made.exit_code == 0, made.output
    assert "route orders with 4 fields, 1 GUESS and 1 GAP" in made.output
    checked = typed("esb check --json")
    lines = file.read_text().splitlines()
    found = [
        (one["code"], one["place"], lines[one["line"] - 1][one["column"] - 1 :][:5])
        for one in json.loads(checked.stdout)
    ]
    assert (checked.exit_code, found) == (2, [("W940", "via", "# GUE"), ("W940", "lines[].u", "# GAP")])
    assert "fails until the gaps are closed" in made.output
    tested = typed("esb test")
    assert (tested.exit_code, 'expected "ST"' in tested.output) == (1, True), tested.output
    assert Path("in/orders").is_dir()


@pytest.mark.slow
def test_the_test_passes_as_soon_as_the_offered_lookup_closes_the_gap(file: Path) -> None:
    typed(NEW_MAP)
    assert typed("esb test").exit_code == 1
    file.write_text(file.read_text().replace("# if it is a code: ", ""))
    assert Path("lookups/orders-u.csv").read_text() == "from,to\nPCE,ST\nKGM,KG\n"
    assert typed("esb test").exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize("has_project", [False, True])
def test_a_map_is_made_while_an_environment_is_set(
    file: Path, has_project: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ESB_ENV", "prod")
    if has_project:
        file.write_text(PROJECT)
        Path("routes.prod.toml").write_text('bus.data = "var-prod"\n')
    assert "route orders with 4 fields, 1 GUESS and 1 GAP" in typed(NEW_MAP).output


def test_a_project_keeps_its_byte_order_mark(file: Path) -> None:
    file.write_text(PROJECT, "utf-8-sig")
    before = file.read_bytes()
    assert typed(NEW_MAP).exit_code == 0
    assert file.read_bytes().startswith(before)


@pytest.mark.slow
def test_a_project_keeps_its_text_and_its_names(file: Path) -> None:
    file.write_text(PROJECT + "[target.orders-out]\nmemory = 'a'\n[map.orders]\na = 1\n")
    before = file.read_text()
    Path("tests/orders").mkdir(parents=True)
    response = json.loads(typed(f"{NEW_MAP} --json").stdout)
    assert file.read_text().startswith(before)
    assert "tests/orders-2.toml" in response["files"]
    assert [(mark["kind"], mark["path"]) for mark in response["marks"]] == [("GUESS", "via"), ("GAP", "lines[].u")]
    file.write_text(file.read_text().replace("# if it is a code: ", ""))
    assert typed("esb test").exit_code == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("project", "line", "wanted", "said"),
    [
        (PROJECT, f"{NEW_MAP} --from o.xml", WANTED, "each --from needs its --to"),
        (PROJECT, f"{NEW_MAP} --from w.json --to w.json", WANTED, "w.json is json, but o.xml is xml"),
        (PROJECT, NEW_MAP.replace("orders", "../x"), WANTED, "cannot be a name"),
        (PROJECT, NEW_MAP, "{", "w.json cannot be read as json: M210"),
        (PROJECT, NEW_MAP, " ", "w.json is empty"),
        (PROJECT, NEW_MAP, "[]", "w.json has no values"),
        (PROJECT, NEW_MAP, '{"a":' * 50 + "1" + "}" * 50, "w.json cannot be read as json: M214"),
        (PROJECT, NEW_MAP, json.dumps({f"a{at}": 1 for at in range(1001)}), "over 1,000 different fields"),
        (PROJECT, NEW_MAP, None, "w.json has over 10 MB"),
    ],
    ids=range(9),
)
@pytest.mark.soak(ci_step=3)
def test_a_refusal_names_the_cause_and_writes_nothing(
    file: Path, project: str, line: str, wanted: str, said: str
) -> None:
    file.write_text(project)
    Path("w.json").write_text(wanted or " " * (MAX_SAMPLE_BYTES + 1))
    result = typed(line)
    assert result.exit_code == 2
    assert said in result.output
    assert (file.read_text(), len(list(Path().iterdir()))) == (project, 3)


def test_a_route_is_not_written_twice(file: Path) -> None:
    typed(NEW_MAP)
    assert 'route "orders" already exists' in typed(NEW_MAP).output


def test_only_comments_are_marks() -> None:
    text = """a = '# GAP a: in a text'\nb = \"\"\"\n# GUESS b\n\"\"\"  # GUESS b.c: why # GAP d\n#GAP Value date\n# no GAP here"""
    found = [(mark.kind, mark.path, mark.reason, mark.line) for mark in read_marks(text)]
    assert found == [("GUESS", "b.c", "why # GAP d", 4), ("GAP", "Value date", "", 5)]
