"""Each reader of rows finds the header in each form that a file can show."""

import json
import random
from typing import Any

import pytest
from esb_plugins.file_kit.rejected_files import format_rejected
from esb_plugins.formats.csv import CsvCodec, Options, file_form
from support.workbooks import workbook, xlsx_codec

from esb import BadPart, DecodeError
from esb.config.sections.tables.csv_file import FileForm
from esb.features.tables.files import read_table, rewrite_table
from esb.message.guesses import LISTENER, Guess, call_with
from esb.testing.harness import open_harness

NAMED = frozenset({"sku", "price"})
ROW = {"sku": "Ä1", "price": "5"}
TEXTS = {
    "comma": "sku,price\nÄ1,5\n",
    "semicolon": "SKU;Price\r\nÄ1;5\r\n",
    "tab": "sku\tprice\rÄ1\t5\r",
    "bar": "sku| price\nÄ1| 5\n",
    "quotes": '"sku";"price"\n"Ä1";"5"\n',
    "sep": "sep=;\nsku;price\nÄ1;5\n",
    "title": "Prices of March,\nsku,price\nÄ1,5\n",
    "titles": "Prices, March 2026\n;\nAll in euros;\nsku;price\nÄ1;5\n",
    "sep and title": "sep=;\nPrices\nsku;price\nÄ1;5\n",
}
FORMS = [text.encode(encoding) for text in TEXTS.values() for encoding in ("utf-8", "utf-8-sig", "utf-16")]


def codec(**options: Any) -> CsvCodec:
    return CsvCodec(Options(**options), None, {}).with_columns(NAMED)


def returned(body: bytes) -> bytes:
    return format_rejected([(part.line, part.raw, "refused") for part in codec().parts([body], "rows")])


def table(body: bytes, name: str = "t.csv") -> list[dict[str, str]]:
    file = read_table(name, body, FileForm(), "", NAMED)
    return [dict(zip(file.columns, row.cells, strict=True)) for row in file.rows]


def edited_table(body: bytes, name: str = "t.csv") -> list[dict[str, str]]:
    file = read_table(name, body, FileForm(), "", NAMED)
    return table(rewrite_table(file, [["B", "6"], file.rows[0].cells]), name)[1:]


READERS = {
    "whole": lambda body: codec().decode(body).tree["rows"],
    "streamed": lambda body: [part.tree for part in codec().parts([bytes([byte]) for byte in body], "rows")],
    "stored": lambda body: [codec().decode_part(part.raw).tree for part in codec().parts([body], "rows")],
    "returned": lambda body: codec().decode(returned(body)).tree["rows"],
    "table": table,
    "edited table": edited_table,
}


@pytest.mark.parametrize("reader", READERS)
def test_each_reader_reads_each_form(reader: str) -> None:
    for body in FORMS:
        assert READERS[reader](body) == [ROW], body


def test_a_workbook_has_its_header_below_a_title() -> None:
    body = workbook([["Prices of March"], ["sku", "price"], ["Ä1", "5"]])
    assert xlsx_codec().with_columns(NAMED).decode(body).tree["rows"] == [ROW]
    assert edited_table(body, "t.xlsx") == [ROW]


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("above", ["A2;", ";7", "bolt;free", '"A2"x;7'])
def test_a_row_above_the_header_is_no_title(reader: str, above: str) -> None:
    try:
        rows = READERS[reader](f"{above}\nsku;price\nÄ1;5\n".encode())
    except DecodeError:
        return
    assert ROW not in rows


def test_a_skipped_line_is_explained_and_leaves_a_right_job_green() -> None:
    guesses: list[Guess] = []
    call_with(LISTENER, guesses.append, codec().decode, TEXTS["title"].encode())
    body = workbook([["A2", 7], ["sku", "price", "note"], ["A1", 5, "x"]])
    call_with(LISTENER, guesses.append, xlsx_codec(columns=["sku", "price", "note"]).decode, body)
    assert [guess.is_notice for guess in guesses] == [False, False]


@pytest.mark.parametrize(
    ("options", "form", "encoding", "cure"),
    [
        ({"delimiter": ","}, "semicolon", "utf-8", 'delimiter = ";"'),
        ({"delimiter": ","}, "sep", "utf-8", 'delimiter = ";"'),
        ({"encoding": "utf-8"}, "comma", "utf-16-le", 'encoding = "utf-16-le"'),
        ({"skip_first": 0}, "title", "utf-8", "skip_first = 1"),
        ({}, "semicolon", "cp1252", 'encoding = "windows-1252"'),
    ],
)
def test_a_setting_wins_and_no_encoding_is_guessed(options: Any, form: str, encoding: str, cure: str) -> None:
    with pytest.raises(DecodeError, match=cure):
        codec(**options).decode(TEXTS[form].encode(encoding))


@pytest.mark.parametrize("header", ["sku;price;note", "sku;price;net, gross", 'sku;price;"a\nb"', 'sku;price;5"'])
def test_thousands_stay_ambiguous_in_a_stored_and_in_a_returned_row(header: str) -> None:
    body = f"{header}\nA1;1.250;x\n".encode()
    typed = codec(types={"price": "decimal"})
    [part] = typed.parts([body], "rows")
    assert isinstance(part, BadPart)
    for read, raw in ((typed.decode, body), (typed.decode_part, part.raw), (typed.decode, returned(body))):
        with pytest.raises(DecodeError, match="Write decimal"):
            read(raw)


def test_thousands_in_a_foot_are_refused_with_a_found_delimiter() -> None:
    with pytest.raises(DecodeError, match="Write decimal"):
        codec(foot=1).decode(b"sku;price\nA1;1250\nTotal;1.250\n")


@pytest.mark.parametrize("tags", ["a;sku;price", "a|sku|price"])
def test_names_within_a_cell_do_not_make_titles_of_the_rows_above(tags: str) -> None:
    body = f"id,tags\n1,a\n2,{tags}\n".encode()
    assert codec().decode(body).tree["rows"] == [{"id": "1", "tags": "a"}, {"id": "2", "tags": tags}]


def test_the_look_at_the_first_line_agrees_with_the_search(monkeypatch: pytest.MonkeyPatch) -> None:
    dice = random.Random(80)
    words = ["sku", "price", "x", ",", ",", ";", "\n", "\r\n", " ", "sep="]
    bodies = ["".join(dice.choices(words, k=10)).encode() for _ in range(2000)]
    quick = list(map(codec().has_other_form, bodies))
    monkeypatch.setattr(file_form, "_has_usual_header", lambda *_: False)
    assert quick == list(map(codec().has_other_form, bodies))


READ = '{ read = "csv" }'
SPLIT = '{ split = "rows" }'
NUMBER = """{ set = { "body.price" = 'decimal(body.price)' } }"""
REBUILT = """{ set = { "body.price" = 'decimal(body.price.lowerAscii())' } }"""
HEADER = """{ set = { "header.p" = 'body.price' } }, { keep = "header.p < 9", reason = "dear" }"""
KEEP = '{ keep = "has(body.price)", reason = "none" }'
JSON = '{ write = "json" }'
ASK = '{ enrich = "route:ask", with = "{body.sku}", into = "local.x" }'
ROUTES = {
    "expression": [READ, SPLIT, NUMBER, JSON],
    "check": [READ, SPLIT, '{ check = "limit@1" }', JSON],
    "comparison": [READ, SPLIT, '{ keep = "body.price < 9", reason = "dear" }', JSON],
    "copy": [READ, SPLIT, KEEP, JSON],
    "shape": ['{ read = "csv", shape = "row@1" }', SPLIT, JSON],
    "late split": [READ, '{ set = { "body.n" = "1" } }', SPLIT, REBUILT, JSON],
    "stop": [READ, SPLIT, ASK, REBUILT, JSON],
    "late stop": [READ, '{ set = { "body.n" = "1" } }', SPLIT, ASK, REBUILT, JSON],
    "header": [READ, SPLIT, HEADER, JSON],
    "new text": [READ, SPLIT, REBUILT, JSON],
    "new text in a map": [READ, SPLIT, '{ map = "row" }', JSON],
    "new text with types": ['{ read = "csv", shape = "sku@1" }', SPLIT, REBUILT, JSON],
    "csv": [READ, SPLIT, KEEP, '{ write = "csv" }'],
}
CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[map.row]
price = "decimal(body.price.lowerAscii())"
[route.ask]
from = { route = true }
do = [{ reply = "yes" }]
[route.r]
from = { memory = "in" }
to = ["out"]
"""
SHAPE = {"type": "object", "properties": {"sku": {"type": "string"}, "price": {"type": "number"}}}
LIMIT = {"type": "object", "properties": {"price": {"maximum": 100}}}
SCHEMAS = {
    "row": SHAPE,
    "sku": {"type": "object", "properties": {"sku": {"type": "string"}, "price": {}}},
    "limit": LIMIT,
    "limits": {"type": "object", "properties": {"rows": {"items": LIMIT}}},
}
FILES = {f"contracts/{name}@1.json": json.dumps(schema) for name, schema in SCHEMAS.items()}


async def sent(steps: str, body: bytes) -> list[bytes]:
    async with open_harness(f"{CONFIG}do = [{steps}]", files=FILES) as bus:
        await bus.send("r", body)
        await bus.settled()
        return sorted(bus.targets["out"].bodies)


@pytest.mark.slow
@pytest.mark.parametrize("route", ROUTES)
@pytest.mark.soak(ci_step=8)
async def test_a_route_sends_the_same_for_a_found_form_as_for_a_declared_one(route: str) -> None:
    steps = ", ".join(ROUTES[route])
    declared = steps.replace('read = "csv"', 'read = "csv", delimiter = ";", encoding = "utf-16", skip_first = 1')
    body = "Prices\nsku;price\nA1;5\nA2;1.250\nA3;1,5\nA4;1.5\n".encode("utf-16")
    bodies = await sent(steps, body)
    assert bodies
    assert bodies == await sent(declared, body)


@pytest.mark.slow
async def test_thousands_stay_ambiguous_in_rows_that_share_a_plan() -> None:
    body = b"sku;price\n" + b"A1;5\n" * 300 + b"A2;1.250\n" * 2
    assert set(await sent(", ".join(ROUTES["new text in a map"]), body)) == {b'{"price":5}'}


@pytest.mark.slow
@pytest.mark.parametrize("option", ["skip_first = 1", "head = 1", 'comment = "#"'])
async def test_a_delimiter_above_the_header_makes_no_number_ambiguous(option: str) -> None:
    steps = f'{{ read = "csv", {option} }}, {{ check = "limits@1" }}, {JSON}'
    assert await sent(steps, b"# Prices | May\nsku,price\nA1,1.250\n")


@pytest.mark.slow
@pytest.mark.parametrize("text", ['\t\nsku,price\n"A1",5\n', '\ufeff"a;b"\n"2"\n'])
async def test_an_unchanged_file_with_commas_keeps_its_bytes(text: str) -> None:
    assert await sent(f'{READ}, {{ write = "csv" }}', text.encode()) == [text.encode()]


def test_a_long_returned_file_gets_its_commas_back_and_late_thousands_are_refused() -> None:
    start = b"sku;price;line;reason\n" + b"A1;5;2;line 2: %b\n" % (b"x" * 1000) * 70
    reader = codec(columns=["sku", "price"])
    assert {part.raw for part in reader.parts([start], "rows")} == {b"sku,price\nA1,5\n"}
    with pytest.raises(DecodeError, match="Write delimiter"):
        list(reader.parts([start, b"A2;1.250;3;line 3: x\n"], "rows"))


@pytest.mark.parametrize("split", ["", ', { split = "rows" }'])
@pytest.mark.parametrize("write", ["", ', { write = "csv" }'])
@pytest.mark.parametrize("form", ["comma", "sep"])
@pytest.mark.soak(ci_step=3)
async def test_a_found_form_reaches_no_target(form, write, split) -> None:
    bodies = await sent(READ + split + write, TEXTS[form].encode())
    assert [b";" in body for body in bodies] == ([] if form == "sep" and not write else [False])
