"""`bodies` with a file or a text: the result is compared by its content."""

import io
import json
from pathlib import Path

import openpyxl
import pytest
from msgspec import UNSET
from support.small_configs import registry, written

from esb.config.loader import load
from esb.message.bodies.comparison import ContentDifference, DocumentFormat, compare_documents, compare_trees
from esb.testing.config_tests import Result, run_tests

ROWS = '{"rows": [{"id": 7, "name": "Müller"}, {"id": 8, "name": "Roe"}]}'
CSV = '{ read = "json" }, { write = "csv", delimiter = ";", encoding = "windows-1252" }'
ORDER = '<o:Order xmlns:o="urn:o" id="7"><o:Name>Müller</o:Name><o:Line>1</o:Line><o:Line>2</o:Line></o:Order>'
RESULT = "MSH|^~\\&|A|B|C|D|20260101||ORU^R01|1|P|2.5\rPID|1||7||DOE^JANE\rOBR|1\rOBX|1|ST|K||4\rNTE|1||late\r"


async def results_for(folder: Path, steps: str, given: str, *wanted: bytes | str, target: str = "") -> list[Result]:
    """The result of a test for each wanted body. Bytes are the content of a file, and a text is TOML."""
    text = f'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.erp]\nmemory = "erp"\n{target}\n'
    text += f'[route.orders]\nfrom = {{ memory = "in" }}\ndo = [{steps}]\nto = ["erp"]\n'
    for number, item in enumerate(wanted):
        if isinstance(item, bytes):
            (folder / f"want{number}").write_bytes(item)
        value = f'{{ file = "want{number}" }}' if isinstance(item, bytes) else item
        text += f'[[test]]\nname = "{number}"\nroute = "orders"\ngiven = {{ text = {json.dumps(given)} }}\n'
        text += f"expect = {{ bodies = {{ erp = {value} }} }}\n"
    return await run_tests(load(written(folder, text), registry(), include_tests=True), registry())


async def failures(*arguments, **options) -> list[list[str]]:
    """The lines of the failure for each wanted body."""
    results = await results_for(*arguments, **options)
    return [[line.strip() for line in "\n".join(result.failures).splitlines()[1:]] for result in results]


def saved(text: str) -> list[bytes | str]:
    """The text as editors save it, and pasted into the test."""
    windows = text.replace("\n", "\r\n")
    return [*(windows.encode(name) for name in ("utf-8-sig", "utf-16")), text.encode(), json.dumps(text)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "given", "wanted"),
    [
        ("", '{"a": 1.50, "b": "ü"}', '{\n  "b": "ü",\n  "a": 1.5\n}\n'),
        (CSV, ROWS, 'name;id\n"Müller";7\nRoe;8\n\n'),
        ('{ read = "json" }, { write = "yaml" }', '{"a": 1, "b": "ü"}', "# wanted\nb: 'ü'\na: 1\n"),
        ('{ read = "json" }, { write = "jsonl" }', ROWS, '{"name": "Müller", "id": 7}\n{"id": 8, "name": "Roe"}'),
        (
            '{ read = "xml" }',
            ORDER,
            '<?xml version="1.0" encoding="windows-1252"?>\n<Order xmlns="urn:o" id="7">\n <!-- a -->\n <Line>1</Line>\n'
            " <Line>2</Line>\n <Name>\n  Müller\n </Name>\n</Order>\n",
        ),
        ('{ read = "hl7" }, { write = "hl7" }', RESULT, RESULT.replace("JANE", "JANE^^||").replace("\r", "\n")),
        ('{ read = "text" }', "für\nzwei", "für\nzwei\n"),
        ("", "für\r\nzwei", "für\nzwei\n"),
    ],
)
async def test_the_spelling_of_the_wanted_result_does_not_count(tmp_path, steps, given, wanted):
    assert await failures(tmp_path, steps, given, *saved(wanted)) == [[]] * 4


async def test_a_wanted_file_in_an_undeclared_encoding_fails_with_its_cure(tmp_path):
    document = '{"b": "ü"}'
    [[failure]] = await failures(tmp_path, "", document, document.encode("cp1252"))
    assert failure.endswith("line 1 is not utf-8. Save it as UTF-8")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "given", "wanted", "lines"),
    [
        (
            "",
            '{"a": 1, "b": true, "c": null, "l": [1, 2], "x.y": 0}',
            '{"a": "1", "b": 1, "l": [2, 1], "m": {"n": 1}, "x.y": 1}',
            [
                'a: expected "1", it was 1',
                "b: expected 1, it was true",
                "l[0]: expected 2, it was 1",
                "l[1]: expected 1, it was 2",
                'm: expected {"n": 1}, it is missing',
                '["x.y"]: expected 1, it was 0',
                "c: not expected, it was null",
            ],
        ),
        (CSV, ROWS, "id;name\n7;Miller\n8;Roe\n", ['rows[0].name: expected "Miller", it was "Müller"']),
        (CSV, ROWS, "id;name\n8;Roe\n", ['rows[0]: not expected, it was {"id": "7", "name": "Müller"}']),
        ('{ read = "csv" }', "a,b\n", "a,c\n", ['columns[1]: expected "c", it was "b"']),
        ("", ORDER, ORDER.replace("urn:o", "urn:p"), ['Order.@xmlns: expected "urn:p", it was "urn:o"']),
        ("", ORDER, ORDER.replace("<o:Line>2</o:Line>", ""), ['Order.Line[1]: not expected, it was "2"']),
        ("", "<a><b>1</b></a>", '<a><b c="2">1</b></a>', ['a.b.@c: expected "2", it is missing']),
        ("", "<a>x <b>y</b></a>", "<a><b>y</b> x</a>", ['a.#text: expected "y x", it was "x y"']),
        ('{ read = "hl7" }', RESULT, RESULT.replace("DOE^JANE", "DOE"), ['PID.5.2: not expected, it was "JANE"']),
        (
            '{ read = "hl7" }',
            RESULT,
            RESULT.replace("OBX|1|ST|K||4\rNTE|1||late", "NTE|1||late\rOBX|1|ST|K||4"),
            ["NTE[0].at: expected 4, it was 5", "OBX[0].at: expected 5, it was 4"],
        ),
        ("", "one\ntwo\n", "one\n2\n", ['line 2: expected "2", it was "two"']),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_each_difference_is_named_by_its_path(tmp_path, steps, given, wanted, lines):
    assert await failures(tmp_path, steps, given, wanted.encode(), json.dumps(wanted)) == [lines, lines]


ENVELOPE = '<s:Envelope xmlns:s="urn:s"><s:Body><Get>{}</Get></s:Body></s:Envelope>'


@pytest.mark.parametrize(
    ("steps", "given", "wanted", "place", "first", "second"),
    [
        ("", "<a><b/><d/><c/></a>", "<a><b/><c/><d/></a>", "a.", "c", "d"),
        ("", "<a><b/><b/><c/></a>", "<a><b/><c/><b/></a>", "a.", "c", "b[1]"),
        ("", "<a><l><b/><c/></l><l><c/><b/></l></a>", "<a><l><b/><c/></l><l><b/><c/></l></a>", "a.l[1].", "b", "c"),
        ("", ENVELOPE.format("<b/><a/>"), ENVELOPE.format("<a/><b/>"), "Envelope.Body.Get.", "a", "b"),
        (CSV, ROWS, "name;id\nMüller;7\nRoe;8\n", "", "name", "id"),
        (CSV.replace('"csv"', '"csv", columns = ["id", "name"]'), ROWS, "name;id\nMüller;7\nRoe;8\n", "", "name", "id"),
        ('{ read = "csv" }', "a,b\n", "b,a\n", "", "b", "a"),
    ],
)
async def test_another_order_of_elements_or_columns_is_a_warning(tmp_path, steps, given, wanted, place, first, second):
    line = f'bodies of erp: {place}#order: expected "{first} before {second}", it was "{second} before {first}"'
    results = await results_for(tmp_path, steps, given, wanted.encode(), json.dumps(wanted))
    assert [(result.failures, result.warnings) for result in results] == [((), (line,))] * 2


@pytest.mark.parametrize(
    ("given", "wanted"),
    [('<a b="1" c="2"><d/></a>', '<a c="2" b="1"><d/></a>'), ('{"rows":[{"a":1,"b":2}]}', '{"rows":[{"b":2,"a":1}]}')],
)
async def test_the_order_of_attributes_and_of_keys_does_not_count(tmp_path, given, wanted):
    (result,) = await results_for(tmp_path, "", given, wanted.encode())
    assert (result.failures, result.warnings) == ((), ())


async def test_the_order_is_part_of_a_failure_with_another_difference_or_with_exact(tmp_path):
    (tmp_path / "swapped").write_text("<a><c/><b/></a>")
    wanted = b"<a><c>1</c><b/></a>", '{ file = "swapped", exact = true }', b"<a><x/><b/><c/></a>"
    order = 'a.#order: expected "c before b", it was "b before c"'
    assert await failures(tmp_path, "", "<a><b/><c/></a>", *wanted) == [
        [order, 'a.c: expected "1", it was ""'], [order], ['a.x: expected "", it is missing'],
    ]  # fmt: skip
    assert await failures(tmp_path, "", '{"#order":1}', b'{"#order":2}') == [["#order: expected 2, it was 1"]]


async def test_another_order_fails_a_test_that_asks_for_the_order_and_another_spelling_does_not(tmp_path):
    (tmp_path / "swapped").write_text("<a><c/><b/></a>")
    (tmp_path / "indented").write_text("<a>\n  <b/>\n  <c/>\n</a>")
    wanted = '{ file = "swapped", order = true }', '{ file = "indented", order = true }'
    order = 'a.#order: expected "c before b", it was "b before c"'
    assert await failures(tmp_path, "", "<a><b/><c/></a>", *wanted) == [[order], []]


async def test_another_order_in_a_reply_is_a_warning(tmp_path):
    text = 'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.erp]\nhttp = "POST http://127.0.0.1:9/"\n'
    text += '[route.orders]\nfrom = { http = "POST /orders", reply = "from:erp" }\nto = ["erp"]\n'
    text += '[[test]]\nname = "a"\nroute = "orders"\ngiven = { text = "x" }\n'
    text += 'answers.erp = [{ text = "<a><b/><c/></a>" }]\nexpect.reply.body = "<a><c/><b/></a>"\n'
    (result,) = await run_tests(load(written(tmp_path, text), registry(), include_tests=True), registry())
    assert (result.failures, result.warnings) == ((), ('reply: a.#order: expected "c before b", it was "b before c"',))


def workbook(*rows) -> bytes:
    book, file = openpyxl.Workbook(), io.BytesIO()
    for row in rows:
        book.active.append(row)
    book.save(file)
    return file.getvalue()


async def test_a_workbook_is_compared_by_its_cells_and_their_types(tmp_path):
    same = workbook(["name", "id"], ["Müller", 7.0], ["Roe", 8])
    other = workbook(["id", "name"], ["7", "Müller"], [8, "Roe"])
    found = await failures(tmp_path, '{ read = "json" }, { write = "xlsx" }', ROWS, same, other, b"id,name\n")
    assert found[:2] == [[], ['rows[0].id: expected "7", it was 7']]
    assert "the wanted result cannot be read as xlsx" in found[2][0]


async def test_a_batch_is_compared_in_its_own_format(tmp_path):
    batch = 'batch = { as = "ndjson" }'
    found = await failures(tmp_path, '{ read = "json" }', '{"a":1}', b'{"a": 1}', b'{"a": 2}', target=batch)
    assert found == [[], ["rows[0].a: expected 2, it was 1"]]


async def test_a_field_named_file_is_still_compared(tmp_path):
    (tmp_path / "a.json").write_text("{}")
    wanted = '{ file = "a.json" }', '{ file = "b.json" }', '{ file = "./a.json" }', f'{{ file = "{"x" * 300}" }}'
    found = await failures(tmp_path, "", '{"file": "a.json"}', *wanted)
    assert found[:3] == [
        [],
        ["file not found: b.json", 'as a field, file: expected "b.json", it was "a.json"'],
        ['file: not expected, it was "a.json"'],
    ]
    assert found[3][1].startswith("as a field, ")


async def test_exact_compares_every_byte(tmp_path):
    (tmp_path / "same").write_text('{"a":1}')
    (tmp_path / "spaced").write_text('{"a": 1}')
    found = await failures(
        tmp_path, "", '{"a":1}', *(f'{{ file = "{name}", exact = true }}' for name in ("same", "spaced"))
    )
    assert found == [[], ["the same content in another spelling, from byte 6 on"]]


@pytest.mark.parametrize(
    ("steps", "given", "same", "respelled"),
    [
        ('{ read = "json" }, { write = "csv" }', '[{"b": "007", "a": "1"}]', "b,a\r\n007,1\r\n", "a,b\r\n1,007\r\n"),
        ('{ read = "json" }, { write = "csv" }', '[{"a": "1"}]', "a\r\n1\r\n", "a\n1\n"),
        ("", '{"a":1.50,"b":2}', '{"a":1.50,"b":2}', '{"b": 2, "a": 1.5}'),
        ("", "<o><a>1</a><b>2</b></o>", "<o><a>1</a><b>2</b></o>", "<o><b>2</b><a>1</a></o>"),
        ('{ read = "hl7" }', RESULT, RESULT, RESULT.replace("\r", "\n")),
        ("", "one", "one", "one\n"),
        ("", "\ufeffone", "\ufeffone", "one"),
    ],
)
async def test_a_text_and_a_file_are_compared_by_content(tmp_path, steps, given, same, respelled):
    wanted = json.dumps(same), respelled.encode(), json.dumps(respelled), json.dumps([respelled])
    assert await failures(tmp_path, steps, given, *wanted) == [[]] * 4


async def test_the_text_of_a_reply_is_compared_like_that_of_a_delivery(tmp_path):
    text = 'esb = 2\n[defaults]\nowner = "a@example.org"\n[target.erp]\nhttp = "POST http://127.0.0.1:9/"\n'
    text += '[route.orders]\nfrom = { http = "POST /orders", reply = "from:erp" }\nto = ["erp"]\n'
    for number, wanted in enumerate(['{"a":1}', '{"a": 1}']):
        text += f'[[test]]\nname = "{number}"\nroute = "orders"\ngiven = {{ text = "x" }}\n'
        text += f"""answers.erp = [{{ text = '{{"a":1}}' }}]\nexpect.reply.body = '{wanted}'\n"""
    results = await run_tests(load(written(tmp_path, text), registry(), include_tests=True), registry())
    assert [result.passed for result in results] == [True, True]


@pytest.mark.slow
async def test_fields_are_compared_in_the_format_of_the_target_and_bytes_are_shown_as_text(tmp_path):
    found = await failures(tmp_path, CSV, ROWS, '{ rows = [{ name = "Müller" }, { id = "9" }] }')
    assert found == [['rows[1].id: expected "9", it was "8"']]
    assert await failures(tmp_path, "", "a\r\n", "{ id = 1 }") == [['the whole: expected {"id": 1}, it was "a\\r\\n"']]


async def test_a_long_list_of_differences_ends_with_their_number(tmp_path):
    (found,) = await failures(tmp_path, "", json.dumps([0] * 25), json.dumps([1] * 25).encode())
    assert found[19:] == ["[19]: expected 1, it was 0", "and 5 more differences"]


def test_a_difference_has_its_path_and_both_values():
    assert compare_trees({"a": [{"b": 1}]}, {"a": [{"c": 1}]}) == [
        ContentDifference(("a", 0, "b"), 1, UNSET),
        ContentDifference(("a", 0, "c"), UNSET, 1),
    ]
    (binary,) = compare_documents(b"\0\xff", b"\0\xfe\x81", DocumentFormat())
    assert str(binary) == "the whole: expected 2 bytes of binary data, it was 3 bytes of binary data"


def test_texts_that_look_equal_get_a_hint():
    (found,) = compare_trees("u\u0308", "\u00fc")
    assert str(found).endswith(". One of them has its accents as separate characters")
