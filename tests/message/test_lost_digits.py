"""No digit is lost in silence: a value that can be misread is refused or held. Saying what is meant ends that."""

from io import BytesIO
from typing import Any

import pytest
import xlsxwriter
from support.small_configs import lint_messages

from esb.testing.harness import open_harness


def workbook(value: Any) -> bytes:
    with xlsxwriter.Workbook(file := BytesIO(), {"in_memory": True}) as book:
        book.add_worksheet().write_column(0, 0, ["a", value])
    return file.getvalue()


def config(steps: str, target: str = 'memory = "out"') -> str:
    route = f'[route.r]\nfrom = {{ memory = "in" }}\ndo = [{steps}]\nto = ["out"]'
    return f'esb = 2\n[defaults]\nowner = "o"\n[target.out]\n{target}\n{route}\n'


async def outcome(steps: str, body: bytes | str) -> str:
    """The word "refused", also for a message that is held, or else nothing."""
    async with open_harness(config(steps)) as harness:
        await harness.send("r", body)
        await harness.settled()
        return "" if harness.targets["out"].bodies else "refused"


def computed(read: str, expression: str) -> str:
    return f"{{ read = {read} }}, {{ set = {{ 'local.x' = 'string({expression})' }} }}"


CELL, JSON, SEMICOLONS = "body.rows[0].a", '"json"', '{ read = "csv", delimiter = ";"'
COMMA = '{ write = "csv", delimiter = ";", decimal = "," }'
HL7 = "MSH|^~\\&|a|b|c|d|20260115||ORU^R01|1|P|2.5\rOBX|{}\r"
DATES = ("2026011510", "2601151030", "15012026", "260115", "202601", "2026", "46037")
WRITERS = ('"json"', '"jsonl"', '"yaml"', '"xml", root = "r"', '"csv"', '"msgpack"')
PLACES: list[tuple[str, bytes | str, str]] = [
    (computed('"csv"', f"int({CELL})"), "a\n2.5\n", "refused"),
    (computed('"csv", types = { a = "decimal" }', f"int({CELL})"), "a\n2.5\n", "refused"),
    (computed('"xlsx"', f"int({CELL})"), workbook(2.5), "refused"),
    *(
        (computed(JSON, cut), '{"a": 2.5}', "refused")
        for cut in ("int(body.a)", "uint(body.a)", "int(double(body.a))", "int(decimal(body.a))")
    ),
    *(
        (computed(JSON, meant), '{"a": 2.5}', "")
        for meant in ("int(body.a / 2)", "int(math.trunc(body.a))", "int(body.a * 2)", "int(round(body.a))")
    ),
    *((computed(JSON, "timestamp(body.a)"), f'{{"a": {digits}}}', "refused") for digits in DATES),
    *((computed(JSON, "timestamp(body.a)"), f'{{"a": "{digits}"}}', "refused") for digits in DATES),
    (computed('"hl7"', "timestamp(body.OBX.1)"), HL7.format(DATES[0]), "refused"),
    (computed(JSON, "body.a.map(x, timestamp(x))[0]"), '{"a": [1768473000, "1701151030", "20111119", 0]}', ""),
    (computed(JSON, "fromMillis(int(body.a) * 1000)"), '{"a": "2026011510"}', ""),
    *((f"{SEMICOLONS} }}, {{ write = {writer} }}", "a;b\n1.250;1\n", "refused") for writer in WRITERS),
    (f'{SEMICOLONS} }}, {{ split = "rows" }}, {{ write = "json" }}', "a;b\n1.250;1\n", "refused"),
    (f'{SEMICOLONS}, decimal = "." }}, {{ write = "json" }}', "a;b\n1.250;1\n", ""),
    (f'{SEMICOLONS}, types = {{ a = "text" }} }}, {{ write = "json" }}', "a;b\n1.250;1\n", ""),
    ('{ read = "csv" }, { write = "json" }', "a,b\n1.250,1\n", ""),
    (f'{{ read = "xlsx" }}, {COMMA}', workbook("1.10"), ""),
    (f'{{ read = "xlsx" }}, {COMMA}', workbook(1.1), ""),
    (f'{{ read = "xlsx", types = {{ a = "text" }} }}, {COMMA}', workbook("1.10"), ""),
    ('{ read = "json" }, { write = "xlsx" }', '{"a": "1.10"}', ""),
    (f'{{ read = "json" }}, {COMMA}', '{"a": "1.10"}', ""),
    ('{ read = "json", types = { a = "text" } }, { write = "xlsx" }', '{"a": "1.10"}', ""),
]


@pytest.mark.parametrize(("steps", "body", "expected"), PLACES, ids=range(len(PLACES)))
@pytest.mark.soak(ci_step=4)
async def test_a_value_that_can_be_misread_is_never_silent(steps: str, body: bytes | str, expected: str) -> None:
    assert await outcome(steps, body) == expected


TABLE = 'sql = "sqlite:a.db"\ntable = "t"\nupsert = "a"'


@pytest.mark.parametrize(
    ("steps", "target", "remedy"),
    [
        (f'{SEMICOLONS}MORE }}, {{ split = "rows" }}, {{ write = "json" }}', TABLE, ', decimal = "."'),
        (f'{{ read = "xlsx"MORE }}, {COMMA}', 'memory = "out"', ', types = { a = "text" }'),
    ],
)
def test_check_warns_where_the_configuration_shows_the_doubt(steps: str, target: str, remedy: str) -> None:
    for more, count in (("", 1), (remedy, 0)):
        assert sum("W444" in line for line in lint_messages(config(steps.replace("MORE", more), target))) == count


def test_a_file_that_takes_rows_is_no_table() -> None:
    steps = f'{SEMICOLONS} }}, {{ split = "rows" }}, {{ write = "json" }}'
    assert not [
        line for line in lint_messages(config(steps, 'file = "out"\nappend = true\nname = "a"')) if "W444" in line
    ]
