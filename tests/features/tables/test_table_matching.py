"""The form "Which row wins?" gives the answer of the bus, to everybody who may read the table."""

import pytest
from support.table_bus import open_table_bus
from support.table_depots import CONFIG
from support.users import bearer

pytestmark = pytest.mark.slow
TABLE = "depots.csv"
ROWS = """country,postcode,kg,to
DE,01000-09999,> 30,leipzig
AT,,,lyon
DE,,<= 30,hamburg
"""
PREFIXES = "country,postcode,kg,to\n,(starts with) 01,,leipzig\n,(starts with) 10,,hamburg\n"
TARGETS = ("leipzig", "hamburg", "lyon")
FIELDS = {"country": "country", "postcode": "zip", "kg": "kg"}


def open_depots(folder, text=CONFIG, rows=ROWS):
    return open_table_bus(folder, text, {f"lookups/{TABLE}": rows.encode()})


async def ask(tables, **values):
    """The target or the outcome of each answer, by its assumption."""
    found = await tables.post("/match", table=TABLE, values=values)
    return {item["given"]: item["outcome"] or item["rows"][0]["results"]["to"] for item in found["answers"]}


async def route(tables, **values):
    """The target to which the bus sends an order, or "held"."""
    before = {name: len(tables.harness.targets[name].bodies) for name in TARGETS}
    await tables.order(1, **{FIELDS[name]: value for name, value in values.items()})
    return next((name for name in TARGETS if len(tables.harness.targets[name].bodies) > before[name]), "held")


def shorten(answer):
    return "held" if "is held" in answer else answer.rpartition(" ")[2]


@pytest.mark.parametrize(
    "text",
    [
        CONFIG,
        CONFIG.replace('"park"', '{ to = ["lyon"] }').replace("[route.orders]", '[route.orders]\nmissing = "false"'),
        CONFIG.replace('"body.kg"', '"default(body.kg, 40)"'),
        CONFIG.replace("[route.orders]", '[route.orders]\nmissing = "park"'),
    ],
    ids=["default", "otherwise", "expression", "missing"],
)
async def test_the_form_and_the_bus_agree(tmp_path, text):
    orders = [
        ("DE", "01067", "45"),
        ("DE", "1067", "45"),
        ("DE", "50667", "45"),
        ("de", "50667", "1"),
        ("DE", "01067", "heavy"),
        ("DE", "01067", ""),
        ("DE", "", "45"),
        ("AT", "", "5"),
    ]
    async with open_depots(tmp_path, text) as tables:
        for order in orders:
            values = dict(zip(FIELDS, order, strict=True))
            usual, *_ = (await ask(tables, **values)).values()
            assert shorten(usual) == await route(tables, **values), order


async def test_each_form_of_a_value_that_changes_the_choice_has_its_answer(tmp_path):
    async with open_depots(tmp_path, rows=PREFIXES) as tables:
        answers = await ask(tables, country="DE", postcode="10115", kg="1")
        assert {given: shorten(answer) for given, answer in answers.items()} == {
            "postcode is a text": await route(tables, postcode="10115"),
            "postcode is a number": await route(tables, postcode=10115),
        }
        assert "leading zeros" in answers["postcode is a number"]
        assert await ask(tables, postcode="01067") == {"": "leipzig"}
        assert list(await ask(tables)) == ["postcode is empty", "postcode is not in the message"]


async def test_an_expression_with_one_type_has_one_answer(tmp_path):
    async with open_depots(tmp_path, CONFIG.replace('"body.zip"', '"int(body.zip)"')) as tables:
        assert await ask(tables, country="DE", postcode="1067", kg="45") == {"": "leipzig"}


async def test_a_waived_doubt_holds_nothing(tmp_path):
    waiver = '[[waive]]\ncode = "W481"\nat = "route.orders"\ndoubt = "number-or-code"\nreason = "known"\n'
    async with open_depots(tmp_path, CONFIG + waiver) as tables:
        order = {"country": "DE", "postcode": "1067", "kg": "45"}
        assert await ask(tables, **order) == {"": await route(tables, **order)} == {"": "leipzig"}


async def test_each_route_with_the_table_has_its_own_otherwise(tmp_path):
    section = CONFIG[CONFIG.index("[route.orders]") : CONFIG.index("[target.")]
    returns = section.replace("orders", "returns").replace('"in"', '"back"').replace('"park"', '{ to = ["lyon"] }')
    async with open_depots(tmp_path, CONFIG + returns) as tables:
        assert await ask(tables, country="FR", postcode="69001", kg="1") == {
            "the route is orders": "no row matches, so the message is held",
            "the route is returns": "no row matches, so the message goes to lyon",
        }
        assert await ask(tables, country="AT", postcode="1010", kg="1") == {"": "lyon"}


async def test_a_viewer_has_the_form_on_the_table_and_on_its_review(tmp_path):
    async with open_depots(tmp_path) as tables:
        draft = (await tables.post("/edit", table=TABLE, edits=[{"op": "move", "row": 1}]))["draft"]
        for path in ("", f"/review?draft={draft['id']}"):
            page = await tables.client.get(f"/ui/tables/{TABLE}{path}", headers=bearer("vera"))
            assert "Which row wins" in await page.text()
