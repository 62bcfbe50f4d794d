"""The refusal of a date, an amount or an XML name offers a line with which its message flows."""

import json
import re

import pytest

from esb.errors import ExpressionError
from esb.expressions import Environment
from esb.testing.harness import open_harness

DATES = ["15/01/2027", "01/15/2027", "46402", 46402, "46402.5", "15-Mär-2027", "15. März 2027", "15 janvier 2027"]
DATE_CALLS = ['date(x, "%d.%m.%Y")', 'date(x, ["%d.%m.%Y", "%Y%m%d"])', "plainDate(x)", 'formatDate(x, "%F")']
AMOUNTS = ["$1250.50", "$1,250.50", "1.250,50 €", "USD 1250.50"]
CALL = re.compile(r"(?:Write|convert it with) (\w+\(.*\))")


def evaluate(text: str, value: object) -> object:
    return Environment().compile(re.sub(r"\bx\b", "body.v", text)).evaluate({"body": {"v": value}})


def cure(call: str, value: object) -> str:
    with pytest.raises(ExpressionError) as caught:
        evaluate(call, value)
    return CALL.search(str(caught.value).partition(" (at ")[0])[1]


def day_of(value: object) -> str:
    return "2027-03-15" if "Mär" in str(value) else "2027-01-15"


@pytest.mark.parametrize("call", DATE_CALLS)
def test_a_refused_date_names_the_call_that_reads_it(call: str) -> None:
    for value in DATES:
        assert str(evaluate(cure(call, value), value)) == day_of(value)


@pytest.mark.parametrize("call", ["decimal(x)", 'decimal(x, ".")', "double(x)"])
def test_a_refused_amount_names_a_call_that_still_refuses_another_currency(call: str) -> None:
    for value in AMOUNTS:
        assert str(evaluate(cure(call, value), value)) == "1250.50"
        with pytest.raises(ExpressionError):
            evaluate(cure(call, value), "£1250.50")


def test_a_date_with_two_readings_is_offered_both() -> None:
    assert re.findall('"(%.*?)"', cure("plainDate(x)", "03/04/2027")) == ["%d/%m/%Y", "%m/%d/%Y"]


async def send(steps: str, body: str) -> str:
    """Returns what the target gets, or else the reason of the hold."""
    route = f'[route.r]\nfrom.memory = "r"\nto = ["out"]\ndo = [{steps}]'
    async with open_harness(f'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n{route}') as bus:
        await bus.send("r", body)
        await bus.settled()
        [(reason,)] = await bus.bus.store.query(lambda db: db.execute("SELECT reason FROM message").fetchall())
        return b"".join(bus.targets["out"].bodies).decode() or reason


@pytest.mark.parametrize("name", ["csv", "json"])
@pytest.mark.parametrize(("kind", "value"), [("date", "46402"), ("date", "15-Mär-2027"), ("decimal", "$1250.50")])
async def test_a_refused_type_of_a_read_names_the_call_that_replaces_it(name: str, kind: str, value: str) -> None:
    body = f"n,v\n1,{value}\n" if name == "csv" else json.dumps({"v": value})
    reason = await send(f'{{ read = "{name}", types.v = "{kind}" }}, {{ write = "json" }}', body)
    assert "(body.v" in CALL.search(reason)[1]
    assert str(evaluate(CALL.search(reason)[1], value)) == (day_of(value) if kind == "date" else "1250.50")


async def test_a_refused_date_of_a_table_names_its_one_format() -> None:
    steps = '{ read = "csv", types.v = "date" }, { write = "json" }'
    [option] = re.findall('dates = ".*?"', await send(steps, "n,v\n1,15/01/2027\n"))
    assert "2027-01-15" in await send(steps.replace("types", f"{option}, types"), "n,v\n1,15/01/2027\n")


@pytest.mark.parametrize(
    ("name", "body"),
    [
        ("csv", "Order No,Unit Price\n7,2\n8,3\n"),
        ("json", '{"Order No": 7}'),
        ("json", '{"a": [{"b": {"Order No": 7}}]}'),
    ],
)
async def test_a_refused_xml_name_offers_the_steps_that_rename_it(name: str, body: str) -> None:
    read = f'{{ read = "{name}" }}'
    write = '{ write = "xml", root = "Orders" }'
    steps = re.search(r"\{ set = .*\] \}", await send(f"{read}, {write}", body))[0]
    assert "<Order_No>7</Order_No>" in await send(f"{read}, {steps}, {write}", body)


@pytest.mark.parametrize(
    ("first", "is_header"), [("Bolt,5,10", False), ("Bolt,2,15,40", False), ("Shoe,36,38,40", True)]
)
async def test_rising_numbers_name_columns_only_in_even_steps(first: str, is_header: bool) -> None:
    row = "Nut" + ",3" * first.count(",")
    result = await send('{ read = "csv" }, { write = "json" }', f"{first}\n{row}\n{row}\n")
    assert ("header = false" in result) != is_header


async def route_by_weight(field: str, value: str) -> str:
    """Returns the reason of the hold, or "" if the weight finds its row."""
    cases = f'cases = {{ table = "t.csv", when.kg = \'{field}\', otherwise = "park" }}'
    route = f'[route.r]\nfrom.memory = "r"\ndo = [{{ read = "json" }}]\n{cases}'
    text = f'esb = 2\ndefaults.owner = "a"\ntarget.out.memory = "out"\n{route}'
    async with open_harness(text, files={"lookups/t.csv": "kg,to\n> 30,out\n"}) as bus:
        await bus.send("r", json.dumps({"v": value}))
        await bus.settled()
        [(reason,)] = await bus.bus.store.query(lambda db: db.execute("SELECT reason FROM message").fetchall())
        return "" if bus.targets["out"].bodies else reason


async def test_a_table_offers_only_a_conversion_that_reads_the_value() -> None:
    assert (await route_by_weight("body.v", "heavy")).endswith("its value is a string")
    call = re.search("Write kg = '(.*)'", await route_by_weight("body.v", "2000 EUR"))[1]
    assert await route_by_weight(call, "2000 EUR") == ""
