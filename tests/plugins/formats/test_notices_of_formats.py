"""A spelling that is right for most receivers holds nothing, and the step can choose another one."""

from datetime import date

import pytest
from support.workbooks import workbook
from support.written_bodies import route_config

from esb.testing.harness import open_harness

JSON, READ_JSON = ', { write = "json" }', '{ read = "json" }, '
ESCAPED = "\"csv\", escape = '\\'"
DATES = '{ write = "csv", header = false, columns = ["due"], dates = "%d.%m.%Y" }'


async def outcome(steps: str, body: str | bytes, **about: object) -> bytes:
    """The delivered bytes of a message that causes no notice."""
    more = "[map.m]\ndue = 'body.due'" if '"m"' in steps else ""
    async with open_harness(route_config(steps, more)) as bus:
        await bus.send("r", body, about=about)
        await bus.advance(1)
        assert not bus.bus.notices.list_open()
        return b"".join(bus.targets["out"].bodies)


@pytest.mark.parametrize("split", ["", ', { split = "rows" }'])
@pytest.mark.parametrize(
    ("options", "cell", "sent"),
    [
        ("", r"O\'Brien", rb"O\\'Brien"),
        (', lone_escape = "keep"', r"C:\temp", rb"C:\\temp"),
        (', lone_escape = "drop"', r"O\'Brien", b"O'Brien"),
        ("", r"a\,b", b"a,b"),
        (', null = "N"', r"\N", b":null"),
        (", null = '\\N'", r"\N", b":null"),
        (', null = "N"', r"\\N", rb"\\N"),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_lone_escape(options: str, cell: str, sent: bytes, split: str) -> None:
    body = await outcome(f"{{ read = {ESCAPED}{options} }}{split}{JSON}", f"id,name\n1,{cell}\n")
    assert sent in body


@pytest.mark.parametrize("options", ["", ', lone_escape = "drop"'])
async def test_a_quote_that_is_written_behind_the_escape(options: str) -> None:
    steps = f"{READ_JSON}{{ write = {ESCAPED}{options} }}"
    assert await outcome(steps, r'{"a": "5\""}') == b'a\r\n"5\\""\r\n'
    assert await outcome(steps, '{"a": "5,"}') == b'a\r\n"5,"\r\n'


@pytest.mark.parametrize("body", ['a,b\n1,\t"x"\n', 'a,\xa0"x"\n1,2\n'])
async def test_white_space_before_a_quote_is_refused_until_the_read_keeps_it(body: str) -> None:
    assert await outcome('{ read = "csv" }' + JSON, body) == b""
    sent = await outcome('{ read = "csv", spaces = "keep" }' + JSON, body)
    assert b'\\"x\\"' in sent


async def test_a_space_before_a_quote_is_skipped_unless_the_read_keeps_it() -> None:
    body = 'a,b\n "x",1\n'
    assert b'"a":"x"' in await outcome('{ read = "csv" }' + JSON, body)
    assert b'\\"x\\"' in await outcome('{ read = "csv", spaces = "keep" }' + JSON, body)


@pytest.mark.parametrize(
    ("types", "value", "sent"),
    [
        ("", "0001.10", b"0001,10"),
        ("", "+1.25", b"+1,25"),
        ("", "100.50", b"100,50"),
        (', types = { a = "text" }', "0001.10", b"0001.10"),
        (', types = { a = "decimal" }', "0001.10", b"1,10"),
    ],
)
async def test_a_code_that_looks_like_an_amount(types: str, value: str, sent: bytes) -> None:
    steps = f'{{ read = "csv"{types} }}, {{ write = "csv", delimiter = ";", decimal = "," }}'
    assert await outcome(steps, f"a\n{value}\n") == b"a\r\n" + sent + b"\r\n"


@pytest.mark.parametrize(
    ("types", "sent"),
    [("", b"01.03.2026"), ("date", b"01.03.2026"), ("text", b"2026-03-01")],
)
async def test_a_date_of_a_database(types: str, sent: bytes) -> None:
    typed = f', types = {{ due = "{types}" }}' if types else ""
    found = await outcome(f'{{ read = "json"{typed} }}, {DATES}', '{"due": "2026-03-01"}', times=["due"])
    assert found == sent + b"\r\n"


@pytest.mark.parametrize("between", ["", '{ split = "rows" }, { map = "m" }, '])
@pytest.mark.parametrize("types", ["", ', types = { due = "date" }'])
async def test_a_date_cell_of_a_workbook(types: str, between: str) -> None:
    book = workbook([["due"], [date(2026, 3, 1)]])
    sent = await outcome(f'{{ read = "xlsx"{types} }}, {between}{DATES}', book)
    assert sent == b"01.03.2026\r\n"


async def test_long_empty_elements_and_cdata_change_no_value_of_a_document() -> None:
    body = "<R><a/><b><![CDATA[<€]]></b></R>"
    respelled = '{ read = "xml" }, { write = "xml", empty = "long", encoding = "iso-8859-1" }, '
    plain = '{ read = "xml" }' + JSON
    assert await outcome(respelled + plain, body) == await outcome(plain, body) == '{"R":{"a":"","b":"<€"}}'.encode()
