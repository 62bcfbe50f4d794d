"""A calculated zero has no sign and a double no exponent, in every writer."""

import json

import pytest
from support.written_bodies import written

ZEROS = [
    "-decimal(body.a)",
    "decimal(body.a) * -1",
    "decimal(body.a) / -2",
    "decimal(-4) % 2",
    'round(decimal("-0.001"), 2)',
    'ceil(decimal("-0.4"))',
    'decimal("-0.00")',
    "-double(body.a)",
    "decimal(-double(body.a))",
    "string(-double(body.a))",
    '"%.2f".format([-0.001])',
]
MAP = "[map.m]\n" + "".join(f"f{number} = '{zero}'\n" for number, zero in enumerate(ZEROS))


@pytest.mark.slow
@pytest.mark.parametrize("write", ['"json"', '"xml", root = "R"', '"csv"', '"yaml"', '"form"'])
async def test_a_calculated_zero_is_written_without_a_minus(write: str) -> None:
    [body] = await written('{"a": "0.00"}', f'{{ read = "json" }}, {{ map = "m" }}, {{ write = {write} }}', MAP)
    assert b"0.00" in body
    assert b"-0" not in body


@pytest.mark.slow
@pytest.mark.parametrize(
    "last",
    [
        '{ write = "xml", root = "R" }',
        '{ write = "csv" }',
        '{ write = "yaml" }',
        '{ template = "text", text = "{body.x}" }',
    ],
)
async def test_a_double_is_written_without_an_exponent(last: str) -> None:
    [body] = await written(
        '{"a": "1e-7"}', f'{{ read = "json" }}, {{ map = "m" }}, {last}', "[map.m]\nx = 'double(body.a)'"
    )
    assert b"0.0000001" in body


ROW = "<R><net>100.50</net><qty>3</qty><code>007</code><v>1.2.3</v><day>20261231</day><no>1.10</no></R>"
COPY = "[map.m]\n" + "".join(f"{name} = 'body.R.{name}'\n" for name in ("net", "qty", "code", "v", "day", "no"))
COPY += "own = { text = '1.0' }"


async def test_an_amount_of_xml_gets_the_decimal_mark_and_codes_do_not() -> None:
    write = '{ write = "csv", delimiter = ";", decimal = ",", text_columns = ["no"] }'
    sent = await written(ROW, f'{{ read = "xml" }}, {{ map = "m" }}, {write}', COPY)
    assert sent == [b"net;qty;code;v;day;no;own\r\n100,50;3;007;1.2.3;20261231;1.10;1.0\r\n"]


async def test_an_amount_of_xml_is_a_number_in_a_workbook() -> None:
    write = '{ write = "xlsx", text_columns = ["no"] }, { read = "xlsx" }, { write = "jsonl" }'
    [sent] = await written(ROW, f'{{ read = "xml" }}, {{ map = "m" }}, {write}', COPY)
    texts = {"code": "007", "v": "1.2.3", "day": "20261231", "no": "1.10", "own": "1.0"}
    assert json.loads(sent) == {"net": 100.5, "qty": 3, **texts}


@pytest.mark.slow
@pytest.mark.parametrize("read", ["", ', decimal = ","'])
async def test_thousands_of_a_file_with_semicolons_do_not_become_a_fraction(read: str) -> None:
    steps = f'{{ read = "csv", delimiter = ";"{read} }}, {{ write = "csv", delimiter = "|", decimal = "," }}'
    assert await written("a;b\n1.234;1,5\n", steps) == [b"a|b\r\n1.234|1,5\r\n"]
