"""Writers and targets obey the type that a text carries, and never ask where its letters occur."""

import json
from datetime import date, datetime
from decimal import Decimal
from io import BytesIO
from types import SimpleNamespace

import msgspec
import openpyxl
import pytest
from esb_plugins.steps.write import Write, WriteOptions
from support.open_codecs import opened
from support.small_configs import lint_messages
from support.written_bodies import route_config, written

from esb import DeclaredText, Headers, Message, MessageError, TimeText, tree_for, with_decimal_mark
from esb.cli.authoring.eval_convert import convert_document
from esb.expressions.escaping import placeholder_text
from esb.message.guesses import noting_guesses
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_harness
from esb.testing.plugin_checks.examples import Example

REGISTRY = load_plugins()
WRITERS = [name for name in REGISTRY.names("codec") if REGISTRY.get("codec", name).sample.writes]
GERMAN = '{ read = "csv", delimiter = ";", decimal = "," }'
COMMA_CSV = '{ write = "csv", delimiter = ";", decimal = ",", header = false, columns = ["a", "b"] }'
MAP = '{ map = "m" }'


TREES = {
    "zip": {"a.txt": "A"},
    "copybook": [{"SKU": "A", "QTY": 1}],
    "fixed": [{"id": "A", "qty": 1}],
    "jsonl": [{"id": "A"}],
}
"""For the samples without room for a text."""


def wider(layout):
    return layout.replace("PIC X(3)", "PIC X(8)").replace("width = 4", "width = 8")


def sample_codec(name, folder):
    """The codec of the sample, as a receiver with a decimal point has it, and the tree of the sample."""
    component = REGISTRY.get("codec", name)
    for file, content in component.sample.files.items():
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        (folder / file).write_bytes(wider(content).encode() if isinstance(content, str) else content)
    options = Example(component).change(component.sample.options).options
    options = {key: value for key, value in options.items() if key not in ("read", "write")}
    codec = opened(component, folder, **options, **({"decimal": "."} if name == "csv" else {}))
    return codec, TREES.get(name) or codec.decode(component.sample.body).tree


def write(name, tree, codec=None, **options):
    codec = codec or opened(REGISTRY.get("codec", name), **options)
    step = Write(WriteOptions(name, codec_options=options), codec, "")
    return step.apply(Message(uid="1", route="r", accepted_at=0, body=tree, raw=b"", headers=Headers()))[0].body


def variants(tree, value):
    """The tree with the value in the place of each of its texts in turn, from the last one."""
    if isinstance(tree, dict):
        return [{**tree, key: one} for key in reversed(tree) for one in variants(tree[key], value)]
    if isinstance(tree, list):
        places = reversed(range(len(tree)))
        return [[*tree[:at], one, *tree[at + 1 :]] for at in places for one in variants(tree[at], value)]
    return [value] if isinstance(tree, str) else []


def received(name, folder, value):
    """The tree that the receiver reads, as text, with the value in a free text of the sample; else the error's code."""
    codec, tree = sample_codec(name, folder)
    options = {"decimal": "."} if name == "csv" else {}
    for probe, variant in zip(variants(tree, "x.y"), variants(tree, value), strict=True):
        try:
            is_free = "x.y" in repr(codec.decode(write(name, probe, codec)).tree)
        except MessageError:
            continue
        try:
            if is_free:
                return repr(codec.decode(write(name, variant, codec, **options)).tree)
        except MessageError as error:
            return error.code
    raise AssertionError("the sample has no free text")


@pytest.mark.slow
@pytest.mark.parametrize("name", WRITERS)
def test_no_format_writes_thousands_as_a_fraction_or_a_declared_text_as_a_number(name, tmp_path):
    thousands = received(name, tmp_path, with_decimal_mark("1.250", ","))
    assert thousands == "M226"
    assert "'1.250'" in received(name, tmp_path, DeclaredText("1.250"))


@pytest.mark.slow
@pytest.mark.parametrize("name", WRITERS)
def test_each_format_writes_a_declared_day_in_its_own_spelling(name, tmp_path):
    day = received(name, tmp_path, TimeText("2031-03-01"))
    is_compact = name in ("hl7", "astm", "edifact", "x12", "fixed", "copybook")
    assert ("20310301" if is_compact else "2031-03-01") in day


@pytest.mark.slow
@pytest.mark.soak(ci_step=4)
@pytest.mark.parametrize(
    "steps",
    [
        '{ write = "json" }',
        '{ write = "csv" }',
        '{ template = "text", text = "{X}" }',
        '{ template = "json", text = "[{X}]" }',
        '{ template = "xml", text = "<a>{X}</a>" }',
        """{ set = { "header.qty" = 'X' } }""",
        """{ set = { "header.qty" = 'toJson([X])' } }""",
        """{ set = { "header.qty" = 'toXml({"a": X})' } }""",
        '{ map = "m" }, { write = "xml", root = "a" }',
    ],
)
async def test_thousands_are_refused_until_their_column_has_a_type(steps):
    steps, more = (
        steps.replace("X}", "body.rows[0].q}").replace("X]", "body.rows[0].q]"),
        "[map.m]\nq = 'body.rows[0].q'",
    )
    steps = steps.replace("'X'", "'body.rows[0].q'")
    assert await written("q;p\n1.250;1\n", f"{GERMAN}, {steps}", more) == []
    assert await written("q;p\n1.25;1\n", f"{GERMAN}, {steps}", more) != []
    for kind in ("decimal", "text"):
        read = GERMAN.replace(" }", f', types = {{ q = "{kind}" }} }}')
        assert await written("q;p\n1.250;1\n", f"{read}, {steps}", more) != []


@pytest.mark.parametrize("quote", ["url", "header", "json", "filter"])
def test_an_address_gets_no_thousands(quote):
    with pytest.raises(MessageError, match="point of thousands"):
        placeholder_text(with_decimal_mark("1.250", ","), quote, "body.qty")
    assert placeholder_text(with_decimal_mark("1.250", ","), "file", "body.article") == "1.250"


@pytest.mark.parametrize(
    ("mark", "to", "cells"),
    [
        (
            ",",
            ".",
            "1.250.000 12,50>12.50 1.250.000,5>1250000.5 12,50->12.50- 1.25 192.168.100.200 1.2.3",
        ),
        (".", ",", "1,250,000 1,250.50>1250,50 1.250>1,250 1,25"),
        ("", ",", "+1.250>+1,250 0001.250>0001,250 -0.5>-0,5 1,250 01.10 +49.30123456 007 1.2.3"),
        ("?", ".", "12,50>12.50 1,250 1.250"),
    ],
)
def test_a_csv_file_gets_each_copied_number_with_its_own_mark(mark, to, cells):
    pairs = [cell.split(">") for cell in cells.split()]
    rows = [{"a": with_decimal_mark(pair[0], mark)} for pair in pairs]
    assert write("csv", rows, delimiter=";", decimal=to).decode().split()[1:] == [pair[-1] for pair in pairs]


def test_explain_hears_of_each_column_whose_texts_are_respelled_or_lack_a_type():
    guesses = []
    row = {"net": "1.50", "code": DeclaredText("1.10"), "due": "2026-03-01", "odd": with_decimal_mark("1.250", "?")}
    with noting_guesses(guesses.append):
        write("csv", [row], delimiter=";", decimal=",", dates="%d.%m.%Y")
    assert sorted(guess.place for guess in guesses) == ["column due", "column net", "column odd"]


@pytest.mark.soak(ci_step=3)
@pytest.mark.slow
@pytest.mark.parametrize(
    "rule",
    ['{ text = "2.0" }', "'\"2.0\"'", "'var.v'", "'formatNumber(2, \"0.0\")'", "'body.R.n + \".0\"'",
     "'\"2.0-a\".split(\"-\")[0]'", "'{\"2\": \"2.0\"}[body.R.n]'"],
)  # fmt: skip
@pytest.mark.parametrize(
    "then", ["", '{ map = "again" }, ', '{ gather = "all", until = { count = "1", max_age = "1m" } }, ']
)
async def test_a_composed_text_keeps_its_letters_beside_a_copy_with_the_same(rule, then):
    more = f"[var]\nv = '2.0'\n[map.m]\na = {rule}\nb = 'body.R.q.trim()'\n[map.again]\na = 'body.a'\nb = 'body.b'"
    steps = f'{{ read = "xml" }}, {MAP}, {then}{COMMA_CSV}'
    assert await written("<R><q> 2.0 </q><n>2</n></R>", steps, more) == [b"2.0;2,0\r\n"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps",
    [
        """{ set = { "body[*].a" = '"2.0"' } }""",
        '{ map = "m", each = "body" }',
        """{ map = "rows" }""",
    ],
)
async def test_a_constant_keeps_its_letters_in_each_row(steps):
    more = "[map.m]\na = { text = '2.0' }\nb = 'item.b'\n[map.rows]\nrows = 'body.map(r, {\"a\": \"2.0\", \"b\": r.b})'"
    assert await written('[{"b": "2.0"}]', f'{{ read = "json" }}, {steps}, {COMMA_CSV}', more) == [b"2.0;2,0\r\n"]


@pytest.mark.slow
@pytest.mark.parametrize("other", ["1", "4711", "1.250"])
async def test_the_cells_of_a_table_and_constants_have_one_type_in_a_workbook(other):
    more = """[lookup.p]\ncsv = "p.csv"\nkey = "sku"\n[map.m]\nown = { text = "1" }\nother = 'body.R.o'
account = 'lookup("p", "A").account'\nprice = 'lookup("p", "A").price'"""
    steps = f'{{ read = "xml" }}, {MAP}, {{ write = "xlsx" }}, {{ read = "xlsx" }}, {{ write = "jsonl" }}'
    files = {"lookups/p.csv": "sku,account,price\nA,4711,1.250\n"}
    [sent] = await written(f"<R><o>{other}</o></R>", steps, more, files=files)
    row = json.loads(sent, parse_float=Decimal)
    assert row == {"own": "1", "other": Decimal(other), "account": "4711", "price": Decimal("1.25")}


@pytest.mark.slow
@pytest.mark.parametrize("steps", ["", '{ split = "rows" }, ', '{ map = "m", each = "body.rows" }, '])
async def test_the_date_cells_of_a_workbook_get_the_format_of_dates(steps):
    book, data = openpyxl.Workbook(), BytesIO()
    book.active.append(["day", "at", "ok"])
    book.active.append([date(2026, 3, 1), datetime(2026, 3, 1, 23, 30), True])
    book.save(data)
    steps = f'{{ read = "xlsx" }}, {steps}{{ write = "csv", dates = "%d.%m.%Y %H", true = "J" }}'
    more = "[bus]\ntime_zone = 'Asia/Tokyo'\n[map.m]\nday = 'item.day'\nat = 'item.at'\nok = 'item.ok'"
    sent = await written(data.getvalue(), steps, more)
    assert sent == [b"day,at,ok\r\n01.03.2026 00,01.03.2026 23,J\r\n"]


def test_a_text_with_the_letters_of_a_date_cell_stays_a_text_in_a_workbook():
    book = openpyxl.load_workbook(BytesIO(write("xlsx", [{"a": TimeText("2026-03-01"), "b": "2026-03-01"}])))
    assert [cell.value for cell in book.active[2]] == [datetime(2026, 3, 1), "2026-03-01"]


def test_a_column_of_numbers_reads_a_text_by_the_mark_of_its_file():
    rows = [{"a": with_decimal_mark("1.250", mark)} for mark in (".", ",", "")]
    book = openpyxl.load_workbook(BytesIO(write("xlsx", rows, types={"a": "decimal"}, decimal=",")))
    assert [cell.value for cell in book.active["A"]] == ["a", 1.25, 1250, 1250]


def test_convert_refuses_thousands():
    german = opened(REGISTRY.get("codec", "csv"), delimiter=";", decimal=",")
    with pytest.raises(MessageError, match=r"body.rows\[0\].a has the point of thousands"):
        convert_document(b"a;b\n1.250;1\n", german, opened(REGISTRY.get("codec", "json")))


def test_a_day_that_no_cell_holds_stays_a_text():
    assert (
        openpyxl.load_workbook(BytesIO(write("xlsx", [{"a": TimeText("1753-01-01")}]))).active["A2"].value
        == "1753-01-01"
    )


async def test_the_days_that_a_source_names_get_the_format_of_dates():
    row = '{"due": "2026-03-01", "end": "infinity", "gone": null, "note": "2026-03-01"}'
    async with open_harness(route_config('{ read = "json" }, { write = "csv", dates = "%d.%m.%Y" }')) as bus:
        await bus.send("r", row, about={"times": ["due", "end", "gone"]})
        await bus.advance(1)
        assert bus.targets["out"].bodies[0].split()[1] == b"01.03.2026,infinity,,2026-03-01"


@pytest.mark.parametrize(
    ("steps", "idle"),
    [
        ('{ read = "xml" }', ["dates", "true"]),
        ('{ read = "xml" }, { map = "copies" }', ["dates", "true"]),
        ('{ read = "json" }, { split = "rows" }', ["dates"]),
        ('{ read = "xml" }, { map = "days" }', []),
        ('{ read = "xml", types = { "R.d" = "date" } }', []),
        ('{ read = "xlsx" }', []),
        ("""{ read = "xml" }, { set = { "body.d" = 'now' } }""", []),
    ],
)
def test_check_names_a_spelling_that_no_value_can_get(steps, idle):
    more = (
        "[map.copies]\nd = 'body.R.d'\nn = 'body.R.n * 2.5 > 1 ? \"a\" : \"b\"'\n[map.days]\nd = 'plainDate(body.R.d)'"
    )
    config = route_config(f'{steps}, {{ write = "csv", dates = "%d.%m.%Y", true = "J" }}', more)
    found = [line for line in lint_messages(config) if "W309" in line]
    assert [key for key in ("dates", "true") if any(f"{key} has no effect" in text for text in found)] == idle


@pytest.mark.slow
@pytest.mark.parametrize("step", ['{ run = ["/bin/cat"] }', '{ store_body_over = "1B" }'])
async def test_thousands_do_not_leave_in_the_json_that_a_step_takes(step):
    steps = f'{GERMAN}, {{ split = "rows" }}, {{ gather = "split" }}, {step}'
    assert await written("q;p\n1.250;1\n", steps) == []
    assert await written("q;p\n1.25;1\n", steps) != []


def test_only_a_text_that_a_receiver_can_take_for_a_fraction_is_refused():
    texts = ["192.168.100.200", "1.250.000", "01.02.2026", "ca. 1.250 kg", "0.250", "1.250,5", "1234.567", "12,50"]
    assert json.loads(write("json", with_decimal_mark(texts, ","))) == texts
    with pytest.raises(MessageError, match=r'body\[0\].qty has .* types = \{ qty = "decimal" \}'):
        write("json", with_decimal_mark([{"qty": "1.250"}], ","))


def test_convert_gives_the_codec_of_a_plugin_plain_texts():
    german = opened(REGISTRY.get("codec", "csv"), delimiter=";", decimal=",")
    own = SimpleNamespace(media_type="text/x-own", encode=msgspec.json.encode)
    assert convert_document(b"a;b\n1,5;1\n", german, own) == b'[{"a":"1,5","b":"1"}]'


@pytest.mark.parametrize(("mark", "to", "text"), [(",", ".", "100.200"), (",", ".", "1.250-"), (".", ",", "100,200")])
def test_a_csv_file_with_the_other_mark_gets_no_text_that_can_be_a_code_or_thousands(mark, to, text):
    rows = [{"account": with_decimal_mark(text, mark)}]
    with pytest.raises(MessageError, match='account = "decimal"'):
        write("csv", rows, delimiter=";", decimal=to)
    assert write("csv", rows, delimiter=";", decimal=mark).decode().split() == ["account", text]


@pytest.mark.slow
@pytest.mark.parametrize("name", WRITERS)
def test_each_shipped_format_gets_the_types(name, tmp_path):
    tree = [DeclaredText("1")]
    assert tree_for(sample_codec(name, tmp_path)[0], tree) is tree
