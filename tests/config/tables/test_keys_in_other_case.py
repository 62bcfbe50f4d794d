"""A key in another letter case finds the only row that it can mean, in each kind of table."""

import json

import pytest

from esb.config.tables.lookup import Lookup
from esb.errors import MissingField
from esb.testing.harness import open_harness

HEAD = """esb = 2
defaults.owner = "tests@example.org"
target.row.memory = "row"
target.other.memory = "other"
"""
ROUTE = '[route.r]\nfrom = { memory = "r" }\n'
BY_RESULT = """cases = [{ when = 'body.to == "row"', to = ["row"] }, { otherwise = true, to = ["other"] }]\n"""
READ = 'do = [{ read = "json" }]\n'
KEYS = ("DE", "MW", "MB", "M", "Ulm", "ab-10", "GBP")


def with_step(step: str) -> str:
    return f'{ROUTE}do = [{{ read = "json" }}, {step}, {{ write = "json" }}]\n{BY_RESULT}'


def with_value(expression: str) -> str:
    return with_step(f"{{ set = {{ \"body.to\" = '{expression}' }} }}")


TABLES = {
    "lookup": '[lookup.t]\ncsv = "t.csv"\nkey = "key"\nvalue = "to"\n' + with_value('lookup("t", body.k, "other")'),
    "translate": with_value('translate(body.k, CODES, "other")'),
    "on": ROUTE + READ + """cases = { table = "t.csv", on = 'body.k', otherwise = { to = ["other"] } }\n""",
    "when": ROUTE + READ + """cases = { table = "t.csv", when.key = 'body.k', otherwise = { to = ["other"] } }\n""",
    "decision": """[decision.t]\ncsv = "rules.csv"\nwhen = { key = 'body.k' }\n"""
    + with_step("""{ decide = "t", into = "local.rule" }, { set = { "body.to" = 'local.rule.to' } }"""),
}
WAIVER = '[[waive]]\ncode = "W481"\ndoubt = "key-case"\nat = "{}"\nreason = "case counts"\nuntil = 2099-01-01\n'


async def route_values(kind: str, keys: tuple[str, ...], values: list[str], more: str = "") -> dict[str, list[str]]:
    """Returns the values that have reached each target. The others are held."""
    rows = "key,to\n" + "".join(f"{key},row\n" for key in keys)
    files = {"lookups/rules.csv": rows + ",other\n"} if kind == "decision" else {"lookups/t.csv": rows}
    text = HEAD + TABLES[kind].replace("CODES", json.dumps(dict.fromkeys(keys, "row"))) + more
    async with open_harness(text, files=files) as bus:
        for value in values:
            await bus.send("r", json.dumps({"k": value}))
        await bus.settled()
        return {name: sorted(json.loads(body)["k"] for body in bus.targets[name].bodies) for name in ("row", "other")}


@pytest.mark.parametrize("kind", TABLES)
async def test_a_plain_spelling_finds_its_row_and_a_telling_one_is_held(kind: str) -> None:
    found = [" de ", "AB-10", "DE", "ULM", "de", "ulm"]
    held = ["mW", "Mb", "m", "GBp"]
    assert await route_values(kind, KEYS, [*found, *held, "fr"]) == {"row": found, "other": ["fr"]}


@pytest.mark.parametrize("kind", TABLES)
async def test_two_keys_that_differ_only_in_case_keep_the_hold(kind: str) -> None:
    assert await route_values(kind, ("DE", "MW", "mW"), ["de", "mW"]) == {"row": ["mW"], "other": []}


@pytest.mark.parametrize("kind", TABLES)
async def test_a_key_with_other_letters_is_not_found(kind: str) -> None:
    assert await route_values(kind, ("MASSE", "ÖL"), ["Maße", "öl"]) == {"row": ["öl"], "other": []}


@pytest.mark.parametrize("kind", TABLES)
async def test_a_waiver_says_that_the_letter_case_counts(kind: str) -> None:
    waiver = WAIVER.format("lookup.t" if kind == "lookup" else "route.r")
    assert await route_values(kind, KEYS, ["de", "DE"], waiver) == {"row": ["DE"], "other": ["de"]}


async def test_all_columns_of_a_table_are_respelled_before_a_row_is_chosen() -> None:
    cases = "cases = { table = \"t.csv\", when = { by = 'body.by', speed = 'body.speed' } }"
    files = {"lookups/t.csv": "by,speed,to\nDHL,EXPRESS,row\n,,other\n"}
    async with open_harness(HEAD + 'defaults.unmatched = "park"\n' + ROUTE + READ + cases, files=files) as bus:
        await bus.send("r", '{"by": "dhl", "speed": "express"}')
        await bus.settled()
        assert len(bus.targets["row"].bodies) == 1


async def test_the_row_that_a_key_finds_in_another_case_is_counted() -> None:
    async with open_harness(HEAD + TABLES["on"], files={"lookups/t.csv": "key,to\nDE,row\n"}) as bus:
        await bus.send("r", '{"k": "de"}')
        assert bus.bus.planners.current("r").route.router.uses.take() == {("DE",): 1}


def test_counters_and_proposed_rows_have_the_letter_case_of_the_lookup() -> None:
    hits = []
    misses = []
    lookup = Lookup("t", ("by", "kg"), {("DHL", "1.5"): "a"}, on_hit=hits.append, on_miss=misses.append)
    assert lookup.find(["dhl", 1.5]) == "a"
    with pytest.raises(MissingField):
        lookup.find(["dhl", "2"])
    assert (hits, misses) == ([("DHL", "1.5")], [("DHL", "2")])
