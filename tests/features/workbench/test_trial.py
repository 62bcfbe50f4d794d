"""A text is tried on a sample. The jobs of the process run here in the process of the test."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.shop_database import refresh, sell
from support.small_configs import registry
from support.workbench import BOOKING, CONFIG, INVOICE, UNITS, document, sample
from support.workbooks import workbook

from esb.config.loader import load
from esb.config.locations import write_files
from esb.expressions.environment import SHIPPED_FUNCTIONS
from esb.features.new_map import samples
from esb.features.new_map.schemas import open_schema
from esb.features.workbench.excerpt import choose_sections, cut_excerpt
from esb.features.workbench.function_help import list_functions
from esb.features.workbench.trial import job
from esb.features.workbench.trial.__main__ import JobRunner

RUNNER = JobRunner()
KEYS = choose_sections({"": CONFIG}, "invoices")[""]
TEXT = cut_excerpt(CONFIG, KEYS)
ARTICLE = "article = 'item.Article'"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


async def run(action: str = "try", text: str = TEXT, **work: Any) -> Any:
    work = {"route": "invoices", "file": "routes.toml", "sections": KEYS, "text": text, "samples": [sample()], **work}
    request = {"action": action, "main_file": str(Path("routes.toml").absolute()), "texts": {"routes.toml": CONFIG}}
    answer = await RUNNER.run(json.dumps({**request, "is_guarded": True, "work": work}).encode())
    return msgspec.json.decode(msgspec.json.encode(answer.get("result", answer)))


async def run_new(action: str = "try", text: str = "", **work: Any) -> Any:
    return await run(action, text, route="fresh", sections=[], **work)


def list_leaves(node: dict[str, Any], path: str = "") -> Iterator[tuple[str, dict[str, Any]]]:
    path += node["step"]
    if "values" in node:
        yield path, node
    for child in node.get("children", ()):
        yield from list_leaves(child, path + ("[*]" if "count" in node and "key" in child else ""))


def list_faults(tried: dict[str, Any]) -> list[tuple[int, str, list[str]]]:
    return [(item["line"], item["code"], [case["item"] for case in item["cases"]]) for item in tried["faults"]]


async def test_a_sample_is_read_with_the_shape_of_its_route(tmp_path: Path) -> None:
    (tmp_path / "contracts").mkdir()
    lines = '[field]\n"Invoice.Position.Amount" = { type = "int" }\n"Invoice.Remark" = { type = "list" }'
    (tmp_path / "contracts/invoice@1.toml").write_text(lines)
    text = TEXT.replace('read = "xml"', 'read = "xml", shape = "invoice@1"')
    tried = await run(text=text.replace(ARTICLE, "n = 'item.Amount[\"#text\"]'\nremarks = 'size(body.Invoice.Remark)'"))
    assert list_faults(tried) == []
    assert json.loads(tried["outputs"][0]["text"])["lines"][0] == {"n": 14, "remarks": 1}


async def test_a_shape_may_be_in_a_subfolder_and_contain_itself(tmp_path: Path) -> None:
    (inner := tmp_path / "contracts/std/invoice.json").parent.mkdir(parents=True)
    parts = {name: {"$ref": "#"} for name in ("Invoice", "Position", *"abcdefghij")}
    inner.write_text(json.dumps({"properties": {**parts, "Price": {"type": "number"}}}))
    (tmp_path / "contracts/invoice@1.json").write_text('{"$ref": "std/invoice.json"}')
    text = TEXT.replace('read = "xml"', 'read = "xml", shape = "invoice@1"')
    tried = await run(text=text.replace(ARTICLE, "price = 'item.Price'"))
    assert json.loads(tried["outputs"][0]["text"])["lines"][0] == {"price": 8.25}


async def test_all_errors_show_at_their_lines_with_their_items_beside_the_rest_of_the_result() -> None:
    lines = f"{ARTICLE}\nrebate = 'int(item.Rebate)'\nbroken = item\nname = '''\nuper(item.Article)\n'''\nn = 'int(item.Article)'"
    tried = await run(text=TEXT.replace(ARTICLE, lines))
    assert list_faults(tried) == [
        (8, "M251", ["Position 1"]), (9, "E101", [""]), (11, "E222", [""]), (13, "M259", ["Position 1", "Position 2"]),
    ]  # fmt: skip
    assert "GLUE-5" in tried["faults"][-1]["cases"][1]["content"]
    assert json.loads(tried["outputs"][0]["text"])["lines"] == [
        {"article": "OAK-20"},
        {"article": "GLUE-5", "rebate": 5},
    ]


async def test_an_error_in_a_named_list_shows_once_at_its_own_line() -> None:
    text = TEXT.replace("lines = {", "a = 'all'\nb = 'all'\n\"let all\" = {").replace("item.Article", "item.Rebate")
    assert list_faults(await run(text=text)) == [(9, "M251", ["Position 1"])]


@pytest.mark.parametrize(
    ("old", "new", "line", "code"),
    [
        ('read = "xml"', 'read = "json"', 11, "M210"),
        ("{ write", "{ set = { 'body.x' = 'body.number.y' } }, { write", 11, "M254"),
        ('["books"]', '["boks"]', 12, "E206"),
        ('"out"', '"/somewhere/else"', 15, "C951"),
        ("[map.line]", "[map.line", 6, "E101"),
        ("# From", "x = 1\n#", 1, "E115"),
    ],
)
async def test_an_error_outside_the_maps_has_its_line_too(old: str, new: str, line: int, code: str) -> None:
    assert list_faults(await run(text=TEXT.replace(old, new)))[0][:2] == (line, code)


async def test_a_missing_row_is_offered_with_the_wanted_value() -> None:
    text = TEXT.replace(ARTICLE, """unit = 'lookup("units", item.Amount["@unit"])'""") + UNITS
    tried = await run(text=text, tables={"units.csv": "code,unit\nMTR,Meter\n"}, samples=[sample(wanted=BOOKING)])
    (case,) = tried["faults"][0]["cases"]
    assert case["row"] == {"table": "units.csv", "cells": {"code": "LTR", "unit": "Liter"}}
    (fault, *_) = (await run(text=text, tables={"units.csv": "code,unit\nA,1\nA,2\n"}))["faults"]
    assert (fault["table"], fault["line"], fault["code"]) == ("units.csv", 3, "E352")


async def test_differences_are_counted_and_marked_in_the_order_of_the_wanted_result() -> None:
    wanted = '{"day": 1, "number": "R-1", "lines": [{"article": "X"}, {"article": "OAK-20"}, {"article": "GLUE-5"}]}'
    (output,) = (await run(text=TEXT.replace("lines =", "more = 2\nlines ="), samples=[sample(wanted=wanted)]))[
        "outputs"
    ]
    assert output["differences"] == 4
    assert [row[1:] for row in output["rows"] if row[3]] == [
        ["day", "", "missing", "1"], ["number", '"R-2041"', "other", '"R-1"'], [0, "", "missing", ""],
        ["article", "", "missing", '"X"'], ["more", "2", "extra", ""],
    ]  # fmt: skip
    assert [row[2] for row in output["rows"] if row[1] == "article"] == ["", '"OAK-20"', '"GLUE-5"']


async def test_fields_that_nothing_uses_are_marked() -> None:
    (tree,) = (await run(text=TEXT.replace("item.Article", "decimal(item.Amount)")))["inputs"]
    used = [path for path, node in list_leaves(tree["root"]) if not node.get("is_unused")]
    assert used == [
        'body.Invoice["@no"]',
        "body.Invoice.Position[*].Amount",
        'body.Invoice.Position[*].Amount["@unit"]',
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "content", "path"),
    [
        ("a.xml", INVOICE, "body.Invoice.Partner[@role=buyer].City"),
        ("a.json", '{"in": "a", "it\'s": "b", "a\\"b\\\\": "c", "1": "d", "Größe": {"if": "e"}, "x\\ny": "f"}', 'body["in"]'),
        ("pasted", '[{"type": "home a", "v": "1"}, {"type": "b", "v": "2"}]', 'body[type="home a"].v'),
        ("a.json", '{"rows": [["a", "b"], ["c", "d"]]}', "body.rows[*][1]"),
        ("a.csv", "Art. No;Menge\nä;2\n".encode("utf-8-sig"), 'body.rows[*]["Art. No"]'),
        ("a.xlsx", workbook([["no", "name"], ["A7", "Ada"]]), "body.rows[*].name"),
        ("a.hl7", "MSH|^~\\&|A|B|C|D|2027||ADT^A01|1|P|2.5\rPID|1||7^^^N^MR~8^^^S^SS\rOBX|1|NM|GLU^x||5\rOBX|2|NM|HB||6", "body.OBX[3.1=HB].5"),
    ],
    ids=["xml", "names", "list", "lists", "csv", "xlsx", "hl7"],
)  # fmt: skip
async def test_each_path_of_the_tree_gives_the_values_that_it_shows(name: str, content: str | bytes, path: str) -> None:
    given = [sample(content, name=name)]
    begun = await run_new(samples=given)
    leaves = dict(list_leaves(begun["inputs"][0]["root"]))
    fields = "".join(f"f{at} = '{path}'\n" for at, path in enumerate(leaves))
    tried = await run_new(text=begun["starter"].replace("[map.fresh]\n", f"[map.fresh]\n{fields}"), samples=given)
    assert [fault for fault in tried["faults"] if fault["severity"] == "error"] == []
    found = [
        value if isinstance(value, list) else [value] for value in json.loads(tried["outputs"][0]["text"]).values()
    ]
    assert found == [node["values"] for node in leaves.values()]
    assert path in leaves


async def test_a_second_map_shows_the_result_of_the_first_as_its_input() -> None:
    text = TEXT.replace('"out"', '"out"\ndo = [{ map = "row", each = "body.lines" }, { write = "csv" }]')
    tried = await run(text=text.replace(', { write = "json" }', "") + "[map.row]\nsku = 'item.article'\n")
    assert [(tree["maps"], next(list_leaves(tree["root"]))[0]) for tree in tried["inputs"]] == [
        (["invoice"], 'body.Invoice["@no"]'), (["row"], "body.number"),
    ]  # fmt: skip
    assert (tried["outputs"][0]["map"], tried["outputs"][0]["text"]) == ("row", "sku\nOAK-20\nGLUE-5\n")


async def test_a_split_shows_its_first_part_and_the_errors_of_all_parts() -> None:
    text = TEXT.replace('{ map = "invoice" }', '{ split = "body.Invoice.Position" }, { map = "part" }')
    tried = await run(text=text + "[map.part]\nsku = 'body.Article'\nrebate = 'body.Rebate'\n")
    assert [fault["place"] for fault in tried["faults"] if fault["severity"] == "error"] == ["rebate"]
    assert (tried["outputs"][0]["count"], json.loads(tried["outputs"][0]["text"])) == (2, {"sku": "OAK-20"})
    assert next(list_leaves(tried["inputs"][0]["root"]))[0] == "body.Article"


@pytest.mark.slow
@pytest.mark.parametrize(
    "wanted",
    [
        "no;article\nR-2041;OAK-20\nR-2041;GLUE-5\n",
        '<b:Booking xmlns:b="urn:b" no="R-2041"><b:Line>OAK-20</b:Line><b:Line>GLUE-5</b:Line></b:Booking>',
        workbook([["no", "article"], ["R-2041", "OAK-20"], ["R-2041", "GLUE-5"]]),
    ],
    ids=["csv", "xml", "xlsx"],
)
async def test_a_new_route_shows_the_missing_fields_of_each_format_and_none_after_a_suggestion(wanted: Any) -> None:
    given = [sample(wanted=wanted)]
    begun = await run_new(samples=given)
    assert begun["faults"] == []
    assert any(row[3] == "missing" and "OAK-20" in row[4] for row in begun["outputs"][0]["rows"])
    text = (await run_new("suggest", samples=given))["text"]
    assert (await run_new(text=text, samples=given))["outputs"][0]["differences"] == 0
    assert "tests/fresh-invoice.toml" in await run_new("keep", text, samples=given)


@pytest.mark.parametrize(
    ("wanted", "swapped"),
    [
        ("no,name\nR-2041,Kiel\n", "name,no\nKiel,R-2041\n"),
        (
            '<b:B xmlns:b="urn:b"><b:no>R-2041</b:no><b:name>Kiel</b:name></b:B>',
            '<b:B xmlns:b="urn:b"><b:name>Kiel</b:name><b:no>R-2041</b:no></b:B>',
        ),
    ],
    ids=["csv", "xml"],
)
async def test_another_order_is_a_difference_with_a_row_of_its_own(wanted: str, swapped: str) -> None:
    given = '{"no": "R-2041", "name": "Kiel"}'
    text = (await run_new("suggest", samples=[sample(given, wanted=wanted, name="a.json")]))["text"]
    (output,) = (await run_new(text=text, samples=[sample(given, wanted=swapped, name="a.json")]))["outputs"]
    assert output["differences"] == 1
    assert [row[1].removeprefix("b:") for row in output["rows"] if row[2]] == ["no", "name", "#order"]
    assert output["rows"][-1][2:] == ['"no before name"', "other", '"name before no"']


async def test_a_suggestion_replaces_the_maps_and_keeps_source_target_and_own_steps() -> None:
    own = TEXT.replace("{ write", "{ keep = 'true', reason = 'no' }, { write")
    for text in (TEXT, own):
        suggested = await run("suggest", text, samples=[sample(wanted=BOOKING)])
        assert "[map.line]" not in suggested["text"]
        assert all(part in suggested["text"] for part in ('memory = "invoices"', 'file = "out"', "day =")), suggested
        assert ("keep =" in suggested["text"]) == (text == own)
        tried = await run(text=suggested["text"], samples=[sample(wanted=BOOKING)])
        assert ("GAP", "lines[].unit") in [(fault["code"], fault["place"]) for fault in tried["faults"]]
        assert tried["outputs"][0]["differences"] == 2


async def test_a_do_with_a_comment_stays_and_the_named_steps_keep_its_options() -> None:
    own = TEXT.replace('{ read = "xml" },', '{ read = "xml", arrays = ["Invoice.Position"], bad = "drop" }, # why\n')
    text = (await run("suggest", own, samples=[sample(wanted=BOOKING)]))["text"]
    (comment,) = (line for line in text.splitlines() if line.startswith("# the suggested maps need"))
    assert all(part in comment for part in ('arrays = ["Invoice.Position"]', 'bad = "drop"', "map = ")), comment
    assert "# why" in text


async def test_a_suggestion_uses_the_tables_on_disk_and_in_the_editor() -> None:
    Path("lookups").mkdir()
    Path("lookups/towns.csv").write_text("zip,town\n24103,Kiel\n01067,Dresden\n")
    given = [sample('{"zip": "24103", "by": "7612345"}', wanted='{"town": "Kiel", "buyer": "D-2087"}', name="a.json")]
    work = {"samples": given, "tables": {"buyers.csv": "gln,debtor\n7612345,D-2087\n"}}
    text = (await run_new("suggest", **work))["text"]
    assert all(rule in text for rule in ('lookup("towns", body.zip)', 'lookup("buyers", body.by)')), text
    again = (await run_new("suggest", text, **work))["text"]
    assert again.count("[lookup.") == 2
    assert (await run_new(text=again, **work))["outputs"][0]["differences"] == 0


async def test_a_suggestion_uses_the_rows_of_a_sql_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    lookup = '\n[lookup.products]\nsql = "SELECT sku, name FROM product"\nurl = "sqlite:shop.db"\nkey = "sku"\n'
    monkeypatch.setitem(globals(), "CONFIG", CONFIG + lookup)
    Path("routes.toml").write_text(f"esb = 2{lookup}")
    sell(Path(), ("A-17", "Bolt", 1), ("A-18", "Nut", 1))
    refresh(load(Path("routes.toml").absolute(), registry()))
    given = [sample('{"article": "A-17"}', wanted='{"title": "Bolt"}', name="a.json")]
    text = (await run_new("suggest", samples=given))["text"]
    assert 'lookup("products", body.article).name' in text
    assert (await run_new(text=text, samples=given))["outputs"][0]["differences"] == 0


async def test_a_sample_is_sent_once_and_one_over_the_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    assert await run(samples=[{"id": "first"}]) == {"lacks_data": True}
    assert await run(samples=[{**sample(), "id": "first"}]) == await run(samples=[{"id": "first"}])
    assert job.MAX_SAMPLE_BYTES == samples.MAX_SAMPLE_BYTES
    monkeypatch.setattr(job, "MAX_SAMPLE_BYTES", 100)
    assert "a sample may have 100. Use a part" in (await run())["refusal"]


@pytest.mark.parametrize(
    ("field", "reason"), [("message.id", "differs each time"), ("item.Rebate", "has errors"), ("item.", "has errors")]
)
async def test_a_result_that_no_file_can_match_is_not_kept(field: str, reason: str) -> None:
    assert reason in (await run("keep", TEXT.replace("item.Article", field)))["refusal"]


@pytest.mark.parametrize("field", ["today", "string(now).substring(0, 4)"])
async def test_a_result_that_changes_with_the_day_is_not_kept(field: str) -> None:
    assert "differs each time" in (await run("keep", TEXT.replace("item.Article", field)))["refusal"]


def test_each_function_has_a_line_of_help() -> None:
    names = {item["name"].rpartition(".")[2] for item in list_functions()}
    wanted = {name.rpartition(".")[2] for name in SHIPPED_FUNCTIONS if name[0].isalpha()} | {"date", "filter", "lookup"}
    assert wanted - names <= {"in", "none"}


@pytest.mark.parametrize(
    ("namespaces", "names"),
    [
        ('default = "urn:a", b = "urn:b"', ["R", "@b:id", "b:No", "Text"]),
        ('a = "urn:a", b = "urn:b"', ["a:R", "@b:id", "b:No", "a:Text"]),
        ('default = "urn:a"', ["R", "@{urn:b}id", "No", "@xmlns", "#text", "Text"]),
    ],
)
async def test_missing_fields_of_xml_have_the_names_that_the_map_must_write(namespaces: str, names: list[str]) -> None:
    wanted = '<R xmlns="urn:a" xmlns:x="urn:b" x:id="1"><x:No>2</x:No><Text>3</Text></R>'
    text = TEXT.replace('write = "json"', f'write = "xml", root = "Other", namespaces = {{ {namespaces} }}')
    tried = await run(text=text, samples=[sample(wanted=wanted)])
    assert [row[1] for row in tried["outputs"][0]["rows"] if row[3] == "missing"] == names


async def test_a_bus_takes_a_header_only_if_it_has_its_contract() -> None:
    assert await run_new("suggest", samples=[sample()], schemas=[document(BOOKING)]) == {"text": "", "offers": {}}
    work = {"samples": [sample()], "schemas": [document("No;Day\n", "books.csv")]}
    assert "a draft cannot add a contract" in (await run_new("suggest", **work))["refusal"]
    assert "a draft cannot add a contract" in (await run_new("suggest", **work, is_input=True))["refusal"]
    assert not Path("contracts").exists()
    write_files(Path(), open_schema({"books.csv": b"No;Day\n"}, "", Path()).files)
    text = (await run_new("suggest", **work))["text"]
    assert 'accepts = "books@1"' in text
    tried = await run_new(text=text, samples=[sample()])
    faults = [(fault["code"], fault["place"]) for fault in tried["faults"]]
    assert faults == [("M230", ""), ("GAP", "No"), ("GAP", "Day")]


async def test_a_route_is_tried_with_the_connection_that_its_excerpt_names() -> None:
    main = f'{CONFIG}\n[connection.share]\nfile = "share"\n[connection.other]\nfile = "other"\n'
    text = '[route.fresh]\nfrom = { connection = "share", path = "in" }\nto = ["copy"]\n'
    text += '[target.copy]\nconnection = "share"\npath = "out"\n'
    work = {"route": "fresh", "file": "routes.toml", "sections": [], "text": text, "samples": [sample()]}
    request = {"action": "try", "main_file": str(Path("routes.toml").absolute()), "texts": {"routes.toml": main}}
    answer = await RUNNER.run(json.dumps({**request, "is_guarded": True, "work": work}).encode())
    tried = msgspec.to_builtins(answer["result"])
    assert (list_faults(tried), len(tried["outputs"])) == ([], 1)
