"""The doubts of a file whose delimiter, title or encoding was found, and not declared."""

from typing import NamedTuple

import pytest
from support.doubtful_messages import SPLIT, WRITE, Example
from support.workbooks import workbook

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import release_held
from esb.redaction import hide_quoted
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

TYPES = 'types = { kg = "decimal" }'
TEXT = 'types = { kg = "text" }'
POINT = 'decimal = "."'
SEMICOLON = 'delimiter = ";"'
SIZED = '{ split = "rows", size = 50 }'
CHANGE = '{ set = { "body.n" = "1" } }'
ASK = '{ enrich = "route:ask", with = "x", into = "local.x" }'
ROUTES = """
[route.ask]
from = { route = true }
do = [{ reply = "yes" }]
"""
WEIGHTS = "sku;kg\nA;1.250\nB;1,250\nC;1,250.5\n"
HELD = "SELECT reason FROM message WHERE state = 'quarantined'"


class Result(NamedTuple):
    sent: int = 0
    held: int = 0
    problems: int = 0


def read(*options: str) -> str:
    return "{ " + ", ".join(['read = "csv"', *options]) + " }"


def convert(expression: str) -> str:
    return f"""{{ set = {{ "body.kg" = '{expression}' }} }}"""


def configure(steps: list[str], *, more: str = "", **fields: str) -> str:
    return Example(steps, "", more=ROUTES + more, **fields).config()


async def run(steps: list[str], body: str | bytes, **settings) -> Result:
    if SIZED in steps:
        settings["target"] = 'file = "out"\nname = "all.jsonl"\nappend = true'
    async with open_harness(configure(steps, **settings)) as harness:
        await harness.send("r", body)
        await harness.advance(3)
        reasons = await harness.bus.store.query(lambda db: [reason for (reason,) in db.execute(HELD)])
        assert all("W481" in reason for reason in reasons), reasons
        problems = harness.bus.notices.list_open()
        return Result(len(harness.targets["out"].bodies), len(reasons), len(problems))


WITH_POINT = convert('decimal(body.kg, ".")')
NUMBERS = {
    "types": ([POINT, TYPES], [SPLIT]),
    "size": ([POINT, TYPES], [SIZED]),
    "sum": ([POINT, 'sum = { kg = "2501.75" }'], [SPLIT]),
    "filter": ([POINT, TYPES], [SPLIT, '{ keep = "body.kg != 1250", reason = "heavy" }']),
    "stop": ([POINT, TYPES], [SPLIT, ASK]),
    "no types": ([POINT], [SPLIT, convert("decimal(body.kg)")]),
    "declared text": ([POINT, TEXT], [SPLIT, convert("decimal(body.kg)")]),
    "argument": ([], [SPLIT, WITH_POINT]),
    "trimmed": ([TEXT], [SIZED, convert('decimal(body.kg.trim(), ".")')]),
    "stored as JSON": ([], [CHANGE, SPLIT, ASK, WITH_POINT]),
}


@pytest.mark.parametrize("way", NUMBERS)
@pytest.mark.soak(ci_step=3)
async def test_a_comma_of_thousands_is_held_only_with_found_semicolons(way: str) -> None:
    options, steps = NUMBERS[way]
    found = [read(*options), *steps, WRITE]
    usual = Result(sent=2 if way == "filter" else 3)
    assert await run(found, WEIGHTS) == Result(sent=2, held=1)
    assert await run(found, WEIGHTS.replace(";", "\t")) == usual
    assert await run([read(SEMICOLON, *options), *steps, WRITE], WEIGHTS) == usual


@pytest.mark.parametrize(
    ("steps", "body", "result"),
    [
        ([read(POINT, TYPES)], WEIGHTS, Result(held=1)),
        ([read(POINT, TYPES)], WEIGHTS.replace(";", "|"), Result(sent=1)),
        ([read(POINT, TYPES)], 'sku,kg\nA,"1,250"\n', Result(sent=1)),
        ([read(POINT, TEXT)], WEIGHTS, Result(sent=1)),
        ([read('decimal = ","', TYPES)], "sku;kg\nA;1,250\nB;1.250\n", Result(sent=1)),
        ([read(POINT, TYPES), SIZED], "sku;kg\n" + ("A;0\n" * 60 + "B;-1,250\n") * 2, Result(sent=120, held=2)),
        ([read(POINT, TYPES, "head = 1"), SPLIT], "rate;1,250\nsku;kg\nA;1\nB;2\n", Result(held=1)),
        ([read(POINT, TYPES, "foot = 1"), SPLIT], "sku;kg\n" + "A;1\n" * 2000 + "rate;1,250\n", Result(held=1)),
    ],
)
async def test_a_doubted_number_holds_its_row_or_its_file(steps: list[str], body: str, result: Result) -> None:
    assert await run([*steps, WRITE], body) == result


@pytest.mark.parametrize("steps", [[], [SPLIT], [SIZED], [SPLIT, ASK], [CHANGE, SPLIT], [CHANGE, SPLIT, ASK]])
@pytest.mark.parametrize(
    ("end", "body"), [("head", "rate;1,250\nsku;kg\nA;1\n"), ("foot", "sku;kg\nA;1\nrate;1,250;x\n")]
)
@pytest.mark.soak(ci_step=5)
async def test_a_comma_in_a_head_or_a_foot_is_doubted_where_it_is_read(steps: list[str], end: str, body: str) -> None:
    option = f"{TYPES}, {end} = 1"
    rest = [*steps, convert(f'decimal(source.{end}[0][1], ".")'), WRITE]
    assert await run([read(option), *rest], body) == Result(held=1)
    assert await run([read(option, SEMICOLON), *rest], body) == Result(sent=1)


@pytest.mark.parametrize(("dates", "held"), [("%m/%d/%Y", 1), ("%d/%m/%Y", 0)])
async def test_a_month_before_its_day_is_doubted_with_found_semicolons(dates: str, held: int) -> None:
    steps = [read(f'dates = "{dates}"', 'types = { due = "date" }'), SPLIT, WRITE]
    body = "sku;due\nA;03/04/2027\nB;04/04/2027\n"
    assert await run(steps, body) == Result(sent=2 - held, held=held)
    assert await run(steps, body.replace(";", ",")) == Result(sent=2)
    assert await run(steps, body.replace(";", "\t")) == Result(sent=2)


PAGE = "Stock list,,\nsku,name,kg\n"
REPORT = f"{PAGE}A,Pin,1\n{PAGE}B,Nut,5\nPrinted on Monday,,\n"


@pytest.mark.parametrize(
    ("body", "options", "sent"),
    [
        ("sku;kg\nB;1,250\n", [POINT, TYPES], []),
        ("sku;kg\nB;1,250\n", [POINT, TYPES, SEMICOLON], [b'{"sku":"B","kg":1250}']),
        ("sku;kg\nB;1,250\n", ['decimal = ","', TYPES], [b'{"sku":"B","kg":1.250}']),
        ("List\nsku,kg\nPins,\n", [TYPES], []),
        ("List\nsku,kg\nPins,\n", [TYPES, "foot = 1"], []),
        ("List\nsku,kg\nPins,\n", [TYPES, "skip_first = 1"], [b'{"sku":"Pins","kg":null}']),
    ],
)
async def test_a_release_sends_a_row_as_the_cure_says(body: str, options: list[str], sent: list[bytes]) -> None:
    async with open_harness(configure([read(POINT, TYPES), SPLIT, WRITE])) as harness:
        await harness.send("r", body)
        await harness.settled()
        await harness.apply_config(configure([read(*options), SPLIT, WRITE]))
        await release_held(create_control_bus(harness.bus), {"kind": "quarantine", "all": True, "reason": "test"})
        await harness.advance(3)
        assert list(harness.targets["out"].bodies) == sent


@pytest.mark.parametrize("format", ["csv", "xlsx"])
@pytest.mark.parametrize(
    ("steps", "text", "result"),
    [
        ([SPLIT], REPORT, Result(sent=2, held=2)),
        ([], REPORT, Result(held=1)),
        ([CHANGE, SPLIT], REPORT, Result(sent=2, held=2)),
        ([SPLIT], PAGE + "No data found,,\n", Result(held=1)),
        ([SPLIT], "sku,name,kg\nPins,,\n", Result(sent=1)),
        ([SPLIT], PAGE + "A1,,\nB,Nut,\n", Result(sent=2)),
        ([SPLIT, '{ keep = "body.kg != null", reason = "title" }'], REPORT, Result(sent=2)),
        ([SIZED], PAGE + ("Plant North,,\n" + "A,Pin,1\n" * 40) * 2, Result(sent=80, held=2)),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_later_line_like_the_found_title_is_a_doubt(format, steps, text, result) -> None:
    body = text if format == "csv" else workbook([line.split(",") for line in text.splitlines()])
    assert await run([f'{{ read = "{format}", {TYPES} }}', *steps, WRITE], body) == result


FORMS = {
    SEMICOLON: b"sku;kg\nA;1\n",
    "skip_first = 1": b"List\nsku,kg\nA,1\n",
    'encoding = "utf-16"': "sku,kg\nA,1\n".encode("utf-16"),
}


@pytest.mark.parametrize("option", FORMS)
async def test_a_found_form_that_is_sent_unchanged_is_held(option: str) -> None:
    body = FORMS[option]
    assert await run([read(TYPES)], body) == Result(held=1)
    assert await run([read(TYPES), SPLIT], body) == (Result(held=1) if option == SEMICOLON else Result(sent=1))
    assert await run([read(TYPES), '{ write = "csv" }'], body) == Result(sent=1)
    assert await run([read(TYPES, POINT, option)], body) == Result(sent=1)


@pytest.mark.parametrize(
    ("options", "body", "steps"),
    [
        *((options, body, []) for options, body in FORMS.items()),
        ('delimiter = "\\t", encoding = "utf-16", skip_first = 1', "List\nsku\tkg\nA\t1\n".encode("utf-16"), []),
        (SEMICOLON, FORMS[SEMICOLON], [SPLIT]),
    ],
)
async def test_a_release_names_the_options_of_a_found_form(options: str, body: bytes, steps: list[str]) -> None:
    async with open_harness(configure([read(TYPES), *steps])) as harness:
        await harness.send("r", body)
        await harness.settled()
        response = await release_held(create_control_bus(harness.bus), {"kind": "held", "all": True, "reason": "test"})
    [held] = response["held_again"]
    assert f'add {{ write = "csv" }} to send one form, or write {options} in the read' in held["reason"]
    assert await run([read(TYPES, options), *steps], body) == Result(sent=1)


@pytest.mark.parametrize("reason", ['write = "Meier" }', 'write = "csv" Meier"', '"a write = "csv" } Meier"'])
def test_a_value_that_resembles_the_advice_stays_hidden(reason: str) -> None:
    assert "Meier" not in hide_quoted(reason)


@pytest.mark.parametrize(("to", "source"), [("route:next", "route = true"), ("topic:stock", 'topic = "stock"')])
@pytest.mark.parametrize("steps", [[], [read(TYPES)], [read(TYPES), WRITE]])
async def test_a_found_form_may_go_to_a_route_that_writes_it_anew(to: str, source: str, steps: list[str]) -> None:
    more = f'[route.next]\nfrom = {{ {source} }}\ndo = [{", ".join(steps)}]\nto = ["out"]'
    result = await run([read(TYPES)], FORMS[SEMICOLON], to=f'to = ["{to}"]', more=more)
    assert result == (Result(sent=1) if WRITE in steps else Result(held=1))


ANEW = f"do = [{read(TYPES)}, {WRITE}]"
LAST_ROUTE = f'[route.last]\nfrom = {{ route = true }}\n{ANEW}\nto = ["out"]'


@pytest.mark.parametrize(
    ("rest", "target", "result"),
    [
        ('to = ["out"]', ANEW, Result(sent=1)),
        ('to = ["out", "other"]', ANEW, Result(held=1)),
        ('do = [{ tap = "other" }]\nto = ["out"]', ANEW, Result(held=1)),
        (f'to = ["route:last"]\n{LAST_ROUTE}', "", Result(sent=1)),
    ],
)
async def test_a_found_form_may_pass_a_route_if_each_way_reads_it(rest: str, target: str, result: Result) -> None:
    settings = {
        "to": 'to = ["route:next"]',
        "more": f"[route.next]\nfrom = {{ route = true }}\n{rest}",
        "target": f'memory = "out"\n{target}',
    }
    assert await run([read(TYPES)], FORMS[SEMICOLON], **settings) == result


MAIL = 'smtp = "smtp://127.0.0.1:1"\nfrom = "a@example.org"\nto = "b@example.org"\nsubject = "Stock"\n'
TAP = '{ tap = "out" }'
TO_OTHER = {"to": 'to = ["other"]'}


@pytest.mark.parametrize(
    ("steps", "settings", "result"),
    [
        ([SPLIT], {"target": 'http = "GET http://127.0.0.1:1/{body.sku}"'}, Result(sent=1)),
        ([SPLIT], {"target": 'http = "POST http://127.0.0.1:1/"'}, Result(held=1)),
        ([SPLIT], {"target": 'http = "DELETE http://127.0.0.1:1/{body.sku}"'}, Result(sent=1)),
        ([SPLIT], {"target": MAIL + 'text = "{body.sku}"'}, Result(sent=1)),
        ([SPLIT], {"target": MAIL}, Result(held=1)),
        (['{ reply = "{body}" }', WRITE], {}, Result(sent=1)),
        ([SPLIT, ASK, WRITE], {}, Result(sent=1)),
        ([TAP, WRITE], TO_OTHER, Result(held=1)),
        ([SPLIT, CHANGE, TAP, WRITE], TO_OTHER, Result(sent=1)),
        ([TAP, WRITE], {**TO_OTHER, "target": f'memory = "out"\ndo = [{WRITE}]'}, Result(sent=1)),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_found_form_counts_only_where_its_bytes_are_sent(steps, settings, result) -> None:
    assert await run([read(TYPES), *steps], FORMS[SEMICOLON], **settings) == result
