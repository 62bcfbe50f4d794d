"""A column is found in any letter case, wherever the configuration names it."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.file_bus import file_bus
from support.table_bus import CONFIG, open_table_bus
from support.waiting import until
from support.workbooks import workbook, xlsx_codec

from esb import spell_columns
from esb.errors import ConfigError
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\nunmatched = "park"\n'
OUT = '[target.out]\nmemory = "out"\n'
TO = 'to = ["out"]\n'
SPLIT, JSON = '{ split = "rows" }', '{ write = "json" }'
FILES = {
    "maps/letter.txt": "{each body.rows}{item.total};{end}",
    "contracts/row@1.json": '{"type": "object", "required": ["total"], "properties": {"total": {}}}',
    "lookups/terms.csv": "total,days\n,30\n",
}


def route(steps: str, rest: str = TO, read: str = '"csv"') -> str:
    return f'{HEAD}{OUT}[route.r]\nfrom = {{ memory = "in" }}\ndo = [{{ read = {read} }}, {steps}]\n{rest}'


async def sent(text: str, *bodies: str | bytes, files: Any = FILES) -> list[bytes]:
    text = text.replace("{ keep =", "{ reason = 'unwanted', keep =")
    async with open_harness(text, files=files) as bus:
        for body in bodies:
            await bus.send("r", body)
            await bus.settled()
        return list(bus.targets["out"].bodies)


def called(steps: str) -> str:
    return f"[route.next]\nfrom = {{ route = true }}\ndo = [{steps}]\n{TO}"


KEEP = '{ keep = "has(body.total)" }'
CASE = 'cases = [{ when = "body.total > 1000", to = ["out"] }]'
PLACES = {
    "case": route(f"{SPLIT}, {JSON}", CASE),
    "has": route(f"{SPLIT}, {KEEP}, {JSON}"),
    "in": route(f"{SPLIT}, {{ keep = '\"total\" in body' }}, {JSON}"),
    "remove": route(f'{SPLIT}, {{ remove = ["body.total"] }}, {JSON}'),
    "remove in rows": route(f'{{ remove = ["body.rows[*].total"] }}, {JSON}'),
    "without": route(f"{SPLIT}, {{ set = {{ body = 'body.without([\"total\"])' }} }}, {JSON}"),
    "set": route(f'{SPLIT}, {{ set = {{ "body.total" = "body.total * 2" }} }}, {JSON}'),
    "behind a set that is skipped": route(
        f'{SPLIT}, {{ set = {{ "body.total" = "0" }}, if = "body.id == 2" }}, {KEEP}, {JSON}'
    ),
    "item": route(f'{{ set = {{ "body.rows[*].n" = "item.total" }} }}, {JSON}'),
    "choice": route(f'{{ set = {{ "body.rows[total=9000].n" = "1" }} }}, {JSON}'),
    "reduce": route(f'{{ keep = "body.rows.reduce(s, x, 0, s + int(x.total)) > 0" }}, {JSON}'),
    "sort": route(f'{{ keep = "body.rows.sortBy(x, x.id).all(y, y.total > 0)" }}, {JSON}'),
    "key of a part": route(f'{{ split = "rows", keys = {{ k = "{{body.total}}" }} }}, {JSON}'),
    "key of the route": route(JSON, f'{TO}keys = {{ k = "{{body.rows[0].total}}" }}'),
    "types": route(f"{SPLIT}, {JSON}", read='"csv", types = { total = "int" }'),
    "columns": route(JSON, read='"csv", columns = ["id", "total"]'),
    "sum": route(JSON, read='"csv", sum = { total = "9000" }'),
    "shape": route(f"{SPLIT}, {JSON}", read='"csv", shape = "row@1"'),
    "contract": route(f'{SPLIT}, {{ check = "row@1" }}, {JSON}'),
    "write": route('{ write = "csv", columns = ["total", "id"] }'),
    "template": route('{ template = "text", file = "maps/letter.txt" }'),
    "each": route(f'{{ map = "m", each = "body.rows" }}, {JSON}', f'{TO}[map.m]\nn = "item.total"'),
    "other case behind a map": route(
        f'{SPLIT}, {{ map = "m" }}, {{ keep = "body.Total > 1" }}, {JSON}', f'{TO}[map.m]\nTotal = "body.total"'
    ),
    "copy": route(f'{SPLIT}, {{ map = "m" }}, {KEEP}, {JSON}', f'{TO}[map.m]\n"..." = "body"'),
    "gather": route(f'{SPLIT}, {{ gather = "split" }}, {{ keep = "body[0].total > 1" }}, {JSON}'),
    "inner step": route(f'{SPLIT}, {{ cases = [{{ when = "body.total > 1", do = [{JSON}] }}] }}'),
    "decision": route(
        f'{SPLIT}, {{ decide = "d", into = "body.d" }}, {JSON}',
        f'{TO}[decision.d]\ncsv = "terms.csv"\nwhen = {{ total = "body.total" }}',
    ),
    "target": route(SPLIT).replace(OUT, f"{OUT}do = [{KEEP}, {JSON}]\n"),
    "read of a target": route("")
    .replace('{ read = "csv" }, ', "")
    .replace(OUT, f'{OUT}do = [{{ read = "csv" }}, {{ keep = "body.rows[0].total > 1" }}, {JSON}]\n'),
    "read of a recipient": route(
        "",
        "to = [{ target = 'out', do = [{ read = 'csv' }, { keep = 'body.rows[0].total > 1' }, { write = 'json' }] }]",
    ).replace('{ read = "csv" }, ', ""),
    "next route": route(f"{SPLIT}, {JSON}", 'to = ["route:next"]\n' + called(f'{{ read = "json" }}, {KEEP}')),
}


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.soak(ci_step=4)
async def test_a_column_in_capitals_gives_the_same_result(place: str) -> None:
    clean, capitals = await sent(PLACES[place], "id,total\n1,9000\n", "id,TOTAL\n1,9000\n")
    assert capitals == clean


@pytest.mark.parametrize("place", ["case", "types", "columns", "remove in rows"])
async def test_a_workbook_follows_the_same_rule(place: str) -> None:
    books = [workbook([["id", name], [1, 9000]]) for name in ("total", "TOTAL")]
    clean, capitals = await sent(PLACES[place].replace('"csv"', '"xlsx"'), *books)
    assert capitals == clean


def test_a_stored_row_of_a_workbook_gets_the_names_of_the_present_configuration() -> None:
    assert xlsx_codec(types={"total": "int"}).decode_part(b'{"TOTAL":"1"}').tree == {"total": 1}


@pytest.mark.parametrize(
    ("header", "named"),
    [(["Id", "ID"], ["id"]), (["id", "ID"], ["id"]), (["ID"], ["id", "Id"]), (["Id"], ["id", "Id"])],
)
def test_several_spellings_stay_apart(header: list[str], named: list[str]) -> None:
    assert spell_columns(header, named) == header


@pytest.mark.parametrize(
    "step",
    ['{ set = { "body.state" = "0" } }', '{ set = { "body.state" = "0" }, if = "body.id == 1" }', '{ map = "m" }'],
)
async def test_a_new_field_replaces_a_column_only_if_other_columns_differ_in_case_too(step: str) -> None:
    text = route(f'{SPLIT}, {{ keep = "body.id > 0" }}, {step}, {JSON}', f'{TO}[map.m]\n"..." = "body"\nstate = "0"')
    clean, capitals, own = await sent(text, "id,state\n1,NY\n", "ID,STATE\n1,NY\n", "id,State\n1,NY\n")
    assert capitals == clean
    assert json.loads(own) == {"id": "1", "State": "NY", "state": 0}


@pytest.mark.parametrize("step", ['enrich = "t", with = "x"', 'decide = "t"'])
async def test_another_route_does_not_rename_the_columns_of_a_table(step: str) -> None:
    added = f'{{ {step}, into = "body.t" }}'
    other = called(f'{{ read = "json" }}, {added}, {{ set = {{ body = "[body.t.name]" }} }}, {JSON}')
    tables = "[lookup.t]\ncsv = 't.csv'\nkey = 'k'\n[decision.t]\ncsv = 't.csv'\nwhen = { k = '\"x\"' }"
    text = route(f"{added}, {JSON}", f'to = ["out", "route:next"]\n{other}{tables}', '"json"')
    named, whole = map(json.loads, sorted(await sent(text, "{}", files={"lookups/t.csv": "k,Name\nx,Bolt\n"})))
    assert named == [whole["t"]["Name"]] == ["Bolt"]


async def test_an_unchanged_file_keeps_its_header() -> None:
    body = b"ID,TOTAL\n1,9000\n"
    assert await sent(route('{ keep = "body.rows[0].total > 1" }, { write = "csv" }'), body) == [body]


async def test_names_of_other_values_do_not_rename_a_column() -> None:
    steps = '{ enrich = "t", with = "x", into = "body.t" }, { keep = \'body.t.days > 1 && message.id != "body.id"\' }'
    other = "[route.o]\nfrom = { memory = 'o' }\ndo = [{ read = 'csv' }, { keep = 'body.rows[0].id > 0' }]\n"
    text = route(f"{SPLIT}, {steps}, {JSON}", f'{TO}{other}{TO}[lookup.t]\ncsv = "t.csv"\nkey = "k"')
    (body,) = await sent(text, "ID,Days,T\n1,2,3\n", files={"lookups/t.csv": "k,days,Rest\nx,30,a\n"})
    assert json.loads(body) == {"ID": "1", "Days": "2", "T": "3", "t": {"k": "x", "days": "30", "Rest": "a"}}


@pytest.mark.parametrize("size", [1, 10])
async def test_a_rejected_row_comes_back_and_reaches_a_database(tmp_path: Path, size: int) -> None:
    target = 'statement = "INSERT INTO t VALUES (:id, :total, :qty)"' if size == 1 else 'table = "t"'
    cases = 'cases = [{ when = "body.qty > 0", to = ["out"] }]'
    text = route(f'{{ split = "rows", size = {size} }}, {JSON}', cases, read='"csv", types = { total = "int" }')
    text = text.replace('memory = "in"', 'file = "drop", settled = "50ms", every = "20ms"')
    text = text.replace('memory = "out"', f'sql = "sqlite:///t.db"\n{target}')
    (tmp_path / "drop").mkdir()
    (tmp_path / "drop/a.csv").write_text("ID,TOTAL,QTY\n1,5,1\n2,six,1\n")
    with closing(sqlite3.connect(tmp_path / "t.db")) as database:
        database.execute("CREATE TABLE t (id int, total int, qty int)")
        async with file_bus(tmp_path, text):
            await until(lambda: list(tmp_path.rglob("a.bad.csv")))
            rejected = next(tmp_path.rglob("a.bad.csv")).read_text()
            (tmp_path / "drop/a.csv").write_text(rejected.replace("2,six", "2,6"))
            await until(lambda: database.execute("SELECT id, total FROM t ORDER BY id").fetchall() == [(1, 5), (2, 6)])


@pytest.mark.parametrize(
    ("source", "file"),
    [('csv = "p.csv"', "p.csv"), ('csv = "p.xlsx"', "p.xlsx"), ('sql = "SELECT 1"\nurl = "sqlite:p.db"', "p.sql.csv")],
)
async def test_lookups_and_decisions_have_the_columns_as_they_are_named(source: str, file: str) -> None:
    rows = [["SKU", "PRICE", "NAME", "UNIT"], ["a", "2", "Bolt", "kg"]]
    content = workbook(rows) if "xlsx" in file else "\n".join(map(",".join, rows))
    steps = '{ enrich = "p", with = "a", into = "local.p" }, { decide = "d", into = "body.d" }, { map = "m" }'
    tables = f"""{TO}[lookup.p]\n{source}\nkey = "sku"\ntypes = {{ price = "int" }}
[decision.d]\ncsv = "d.csv"\nwhen = {{ total = "1" }}
[map.m]\nall = '[local.p.price, local.p.name, lookup("p", "a").unit, body.d.days]'"""
    files = {f"lookups/{file}": content, "lookups/d.csv": "TOTAL;DAYS\n1;30\n"}
    assert await sent(route(f"{steps}, {JSON}", tables, '"json"'), "{}", files=files) == [
        b'{"all":[2,"Bolt","kg","30"]}'
    ]


ROUTING = route("", 'cases = { table = "t.csv", on = "body.p" }', '"json"')


@pytest.mark.parametrize("remark", ["NOTE", "Remarks", "comment", "group"])
async def test_a_routing_table_may_have_capitals_and_remarks(remark: str) -> None:
    assert await sent(ROUTING, '{"p":"a"}', files={"lookups/t.csv": f"KEY;To;{remark}\na;out;new\n"}) == [b'{"p":"a"}']


@pytest.mark.parametrize("column", ["mapp", "MPA", "mao", "mapping", "map_name", "to 2", "TO", "dorp", "when", "park"])
async def test_a_column_that_seems_meant_for_a_case_is_no_remark(column: str) -> None:
    with pytest.raises(ConfigError, match=f'unknown column "{column}"'):
        await sent(ROUTING, files={"lookups/t.csv": f"key,to,{column}\na,out,x\n"})


async def test_the_editor_keeps_the_header_and_the_remarks_of_a_file(tmp_path: Path) -> None:
    partners, plants = b"KEY,TO,MAP,Remarks\na,erp,order,old\n", b"CODE;PLANT;SIZE\nB;Bonn;2\n"
    text = f'{CONFIG}[lookup.sizes]\ncsv = "plants.csv"\nkey = "Plant"\n'
    async with open_table_bus(tmp_path, text, {"lookups/partners.csv": partners, "lookups/plants.csv": plants}) as bus:
        await bus.change("partners.csv", KEY="b", to="wms", remarks="new")
        await bus.change(code="U", plant="Ulm", size="1")
        assert bus.plant("U") == "Ulm"
    assert (tmp_path / "lookups/partners.csv").read_bytes() == partners + b"b,wms,,new\n"
    assert (tmp_path / "lookups/plants.csv").read_bytes() == plants + b"U;Ulm;1\n"
