"""A cell that has lost its value holds the messages that read or send it, and no others."""

import json
from pathlib import Path

import pytest

from esb.testing.harness import open_harness

CONFIG = """esb = 2
defaults.owner = "tests"
target.out.memory = "out"
lookup.rows = { csv = "t.csv", key = "sku" TYPES }
lookup.prices = { csv = "t.csv", key = "sku", value = "price" TYPES }
decision.rules = { csv = "t.csv", when = { sku = "body.sku" } TYPES }
map.price.price = "body.row.price"
[route.r]
from.memory = "in"
do = [STEPS]
to = ["out"]
"""
TABLE = """sku,price,margin
good,1,2
small,2.5E-06,4E12
unread,1,#DIV/0!
error,#N/A,2
long,4.00638E+12,2
shifted,12,50,
"""
READ, WRITE = '{ read = "json" }', '{ write = "json" }'
ENRICH = '{ enrich = "rows", with = "{body.sku}", into = "body.row" }'
DECIDE = '{ decide = "rules", into = "body.row" }'
GATHER = '{ gather = "{body.sku}", until = { count = "1", idle = "1h" } }'
MAP = '{ map = "price" }'


def computing(expression: str) -> str:
    return f"{{ set = {{ 'body.x' = '{expression}' }} }}"


async def find_sent(steps: str, types: str = "", *, as_file: bool = False) -> list[str]:
    """Sends a message for each row, and returns the keys of those that are not held."""
    skus = [line.split(",")[0] for line in TABLE.splitlines()[1:]]
    sent = []
    async with open_harness(
        CONFIG.replace("STEPS", steps).replace("TYPES", types), files={"lookups/t.csv": TABLE}
    ) as bus:
        for sku in skus:
            before = len(bus.targets["out"].bodies)
            await bus.send("r", f"sku,n\n{sku},1\n{sku},2\n" if as_file else json.dumps({"sku": sku}))
            await bus.settled()
            if len(bus.targets["out"].bodies) > before:
                sent.append(sku)
    return sent


@pytest.mark.parametrize(
    "steps",
    [
        computing('lookup("rows", body.sku).price'),
        computing('lookup("rows", body.sku)["price"] == "1"'),
        computing('lookup("rows", body.sku).?price.orValue("") + "-"'),
        computing('lookup("prices", body.sku) == "1"'),
        f"{ENRICH}, {MAP}",
        f"{DECIDE}, {MAP}",
        f"{ENRICH}, {GATHER}, {{ set = {{ body = 'body.map(x, x.row.price)' }} }}",
    ],
)
async def test_only_a_message_that_reads_the_cell_is_held(steps: str) -> None:
    assert await find_sent(f"{READ}, {steps}, {WRITE}") == ["good", "small", "unread"]


async def test_a_type_of_the_column_does_not_stop_the_bus() -> None:
    steps = f"{READ}, {ENRICH}, {MAP}, {WRITE}"
    assert await find_sent(steps, ', types = { price = "decimal" }') == ["good", "small", "unread"]


@pytest.mark.parametrize(
    "steps",
    [
        ENRICH,
        f"{DECIDE}, {WRITE}",
        f"{computing('toJson(lookup(`rows`, body.sku))')}, {WRITE}".replace("`", '"'),
        f"""{ENRICH}, {{ set = {{ body = '[body.row]' }} }}, {{ write = "csv", delimiter = ";", decimal = "," }}""",
        f"""{ENRICH}, {{ set = {{ body = '[body.row]' }} }}, {{ split = "body" }}""",
        f"{ENRICH}, {GATHER}, {WRITE}",
        f"{ENRICH}, {GATHER}",
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_a_message_that_sends_the_whole_row_is_held(steps: str) -> None:
    assert await find_sent(f"{READ}, {steps}") == ["good", "small"]


async def test_the_rows_of_a_file_are_held_too() -> None:
    steps = f'{{ read = "csv" }}, {{ split = "rows" }}, {ENRICH}, {MAP}, {WRITE}'
    assert await find_sent(steps, as_file=True) == ["good", "small", "unread"]


async def test_a_new_export_holds_its_faulty_cell_and_its_correction_does_not(tmp_path: Path) -> None:
    steps = f"""{READ}, {{ keep = 'lookup("rows", body.sku).price != "0"', reason = "free" }}"""
    config = CONFIG.replace("STEPS", steps).replace("TYPES", "")
    async with open_harness(config, files={"lookups/t.csv": "sku,price\nA,1\n"}, folder=tmp_path) as bus:
        for cell, sent in (("1", 1), ("#REF!", 1), ("2", 2)):
            (tmp_path / "lookups/t.csv").write_text(f"sku,price\nA,{cell}\n")
            await bus.apply_config(config)
            await bus.send("r", '{"sku": "A"}')
            await bus.settled()
            assert len(bus.targets["out"].bodies) == sent
