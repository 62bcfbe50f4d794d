"""`esb check` warns where the letters of one value would decide whether a message is refused, and a type ends that."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from support.dry_runs import run_command
from support.small_configs import find_problems, lint_messages, registry
from support.written_bodies import route_config, written

from esb.testing.harness import write_config

READ = '{ read = "csv", delimiter = ";", decimal = ","TYPES }, { split = "rows" }'
STOCK = "account;qty\n100.200;4\n"
MAPPED = '{ map = "m" }, { write = "json" }'
LOOKUP = '[map.m]\nrate = \'VALUE\'\n[lookup.t]\ncsv = "t.csv"\nkey = "k"\nvalue = "v"\n'


def warnings(steps: str, more: str = "", **files: str) -> list[str]:
    with TemporaryDirectory() as folder:
        problems = find_problems(write_config(Path(folder), route_config(steps, more), files), registry())
    assert all(item.severity == "warning" for item in problems), problems
    return [f"{Path(item.file).name}:{item.line} {item.message}" for item in problems if item.code == "W444"]


@pytest.mark.parametrize(
    ("steps", "rule", "is_refused"),
    [
        ('{ write = "json" }', "", True),
        ('{ write = "xml", root = "R" }', "", True),
        ('{ write = "csv" }', "", True),
        ('{ write = "xlsx" }', "", True),
        ('{ gather = "split" }', "", True),
        ('{ set = { "header.x" = "body.account" } }', "", True),
        ("""{ set = { body = '{"x": body.account}' } }, { write = "json" }""", "", True),
        ("""{ set = { body = '{"x": body.qty}' } }, { write = "json" }""", "", False),
        ("""{ set = { body = '{"x": body.qty}' }, if = "body.qty > 9" }, { write = "json" }""", "", True),
        (MAPPED, "body.account", True),
        (MAPPED, 'default(body["account"].trim(), "none")', True),
        (MAPPED, 'body.qty > 0 ? body.account : "none"', True),
        (MAPPED, "body", True),
        ('{ map = "m", each = "[body]" }, { write = "json" }', "item.account", True),
        ('{ map = "m", each = "[body]" }, { write = "json" }', "item.qty", False),
        (MAPPED, "string(body.account)", False),
        (MAPPED, "decimal(body.account) * body.qty", False),
        (MAPPED, '"A-" + body.account', False),
        (MAPPED, "body.qty", False),
        ('{ write = "csv", delimiter = ";" }', "", False),
        ('{ write = "csv", delimiter = ";", decimal = "," }', "", False),
        ('{ write = "csv", text_columns = ["account"] }', "", False),
        ('{ set = { "header.x" = "body.qty" }, if = "body.account != \'\'" }', "", False),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_the_check_warns_of_just_the_routes_that_refuse_a_code(steps: str, rule: str, is_refused: bool) -> None:
    more = f"[map.m]\nx = '{rule}'" if rule else ""
    untyped, typed = (
        f"{READ.replace('TYPES', f', types = {{ {types} }}')}, {steps}"
        for types in ('qty = "int"', 'qty = "int", account = "text"')
    )
    assert (not await written(STOCK, untyped, more), len(warnings(untyped, more))) == (is_refused, is_refused)
    assert warnings(typed, more) == []


async def test_a_declared_code_arrives_with_its_letters() -> None:
    steps = READ.replace("TYPES", ', types = { account = "text" }') + ', { write = "json" }'
    assert await written(STOCK, steps) == [b'{"account":"100.200","qty":"4"}']


def test_a_file_of_numbers_lists_its_columns() -> None:
    read = READ.replace("TYPES", ', columns = ["a", "b"], types = { TYPES }') + ', { write = "json" }'
    [line] = warnings(read.replace("TYPES", 'a = "int"'))
    assert "columns without a type (b) may hold numbers with a thousands separator" in line
    assert warnings(read.replace("TYPES", 'a = "int", b = "decimal"')) == []
    lines = lint_messages(route_config(READ.replace("TYPES", "") + ', { write = "json" }'))
    assert any("list its columns" in line for line in lines)


@pytest.mark.parametrize(
    ("key", "count"),
    [("http = 'PUT http://127.0.0.1:1/{body.account}'", 1), ("file = 'out'\nname = '{body.account}'", 0)],
)
def test_an_address_refuses_such_a_code_and_the_name_of_a_file_takes_it(key: str, count: int) -> None:
    text = route_config(READ.replace("TYPES", "")).replace('memory = "out"', key)
    assert sum(" W444 " in line for line in lint_messages(text)) == count


@pytest.mark.parametrize(("mark", "count"), [(".", 0), (",", 1)])
def test_thousands_with_a_comma_are_doubtful_only_for_a_writer_with_a_comma(mark: str, count: int) -> None:
    steps = f'{{ read = "csv", decimal = "." }}, {{ write = "csv", delimiter = ";", decimal = "{mark}" }}'
    assert len(warnings(steps)) == count


@pytest.mark.parametrize(
    ("table", "options", "count"),
    [
        ("k;v\na;1.075\n", "", 1),
        ("k;v\na;1,075\n", "", 1),
        ("k;v\na;1.075\n", 'decimal = ","', 1),
        ("k;v\na;1,075\n", 'decimal = ","', 0),
        ("k;v\na;1.075\n", 'decimal = "."', 0),
        ("k;v\n1.075;1.07\n", "", 0),
        ("k,v\na,1.075\n", "", 0),
        ("k;v\na;1.075\n", 'decimal = ","\ntypes = { v = "decimal" }', 0),
    ],
)
def test_a_cell_of_a_table_that_can_have_thousands_needs_a_type(table: str, options: str, count: int) -> None:
    more = LOOKUP.replace("VALUE", 'lookup("t", body.k)') + options
    found = warnings(f'{{ read = "json" }}, {MAPPED}', more, **{"lookups/t.csv": table})
    assert [line.split()[0] for line in found] == ["t.csv:2"] * count


@pytest.mark.parametrize(
    ("table", "options", "write", "sent"),
    [
        ("k;v\na;100.200\n", 'decimal = ","\n', '{ write = "json" }', b'"100.200"'),
        ("k,v\na,10.20\n", "", '{ write = "csv", delimiter = ";", decimal = "," }', b"\n10.20"),
    ],
)
async def test_the_type_text_keeps_the_code_of_a_lookup(table: str, options: str, write: str, sent: bytes) -> None:
    steps, files = f'{{ read = "json" }}, {{ map = "m" }}, {write}', {"lookups/t.csv": table}
    untyped = LOOKUP.replace("VALUE", 'lookup("t", body.k)') + options
    typed = untyped + 'types = { v = "text" }'
    assert (len(warnings(steps, untyped, **files)), warnings(steps, typed, **files)) == (1, [])
    assert sent in (await written('{"k": "a"}', steps, typed, files=files))[0]


def test_a_rate_that_is_only_calculated_with_needs_no_type() -> None:
    steps = '{ read = "json" }, { map = "m" }, { write = "csv", delimiter = ";", decimal = "," }'
    more = LOOKUP.replace("VALUE", 'decimal(lookup("t", body.k)) * 2')
    assert warnings(steps, more, **{"lookups/t.csv": "k,v\na,10.20\n"}) == []


async def test_csv_without_quotes_must_say_whether_it_may_escape_a_comment() -> None:
    steps = """{ read = "json" }, { write = "csv", quote = "", escape = '\\', comment = "#"MORE }"""
    unsaid, said = steps.replace("MORE", ""), steps.replace("MORE", ', lone_escape = "drop"')
    assert (len(warnings(unsaid)), await written('{"a": "#1"}', unsaid)) == (1, [])
    assert (warnings(said), await written('{"a": "#1"}', said)) == ([], [b"a\r\n\\#1\r\n"])


@pytest.mark.slow
def test_a_new_map_declares_the_texts_of_a_file_with_a_decimal_comma(tmp_path: Path) -> None:
    (source := tmp_path / "in.csv").write_text("sku;price\nA-1;1.234,50\nB-2;3,10\n")
    (wanted := tmp_path / "want.json").write_text('[{"no": "A-1", "net": 1234.50}, {"no": "B-2", "net": 3.10}]')
    (file := tmp_path / "routes.toml").write_text('esb = 2\n[defaults]\nowner = "tests@example.org"\n')
    assert run_command("new", "map", "stock", "--from", str(source), "--to", str(wanted), "-f", str(file))[0] == 0
    assert any('types = { sku = "text" }' in path.read_text() for path in tmp_path.rglob("*.toml"))
    assert find_problems(file, registry()) == []
