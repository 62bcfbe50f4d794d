"""Adding a `shape` to a read never makes a right result wrong in silence."""

import json
from pathlib import Path
from typing import Any

import pytest
from support import held_items
from support.small_configs import BEGIN, find_problems, registry, written
from support.written_bodies import route_config

from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

HELD = "held for a doubt"
READ = '{ read = "xml", shape = "r@1" }'
TABLES = """
[lookup.plain]
csv = "plain.csv"
key = "no"
value = "site"
[lookup.pairs]
csv = "pairs.csv"
key = ["no", "land"]
value = "site"
[decision.d]
csv = "plain.csv"
when = { no = 'body.R.a' }
"""


def schema(base: str, pattern: str = "") -> str:
    facet = f'<pattern value="{pattern}"/>' if pattern else ""
    return f"""<schema xmlns="http://www.w3.org/2001/XMLSchema" xmlns:r="urn:r" targetNamespace="urn:r">
      <simpleType name="T"><restriction base="{base}">{facet}</restriction></simpleType>
      <element name="R"><complexType><sequence>
        <element name="a" type="r:T"/><element name="b" type="r:T"/>
      </sequence></complexType></element></schema>"""


async def outcome(
    base: str, a: str, b: str, value: str, steps: str = READ, *, keys: str = "x", write: str = '"json"'
) -> Any:
    """The value of a map, HELD or the reason of the refusal. The rows have their keys as sites."""
    files = {
        "contracts/r@1.xsd": schema(base),
        "lookups/plain.csv": "no,site\n" + "".join(f"{key},at {key}\n" for key in keys.split()),
        "lookups/pairs.csv": "no,land,site\n" + "".join(f"{key},DE,at {key}\n" for key in keys.split()),
    }
    config = route_config(f'{steps}, {{ map = "m" }}, {{ write = {write} }}', f"[map.m]\nv = '{value}'\n{TABLES}")
    async with open_harness(config, files=files) as bus:
        await bus.send("r", f"<R><a>{a}</a><b>{b}</b></R>")
        await bus.advance(1)
        reasons = [item.reason for item in await held_items.found(bus.bus.store, "quarantine")]
        sent = [json.loads(body)["v"] if write == '"json"' else body for body in bus.targets["out"].bodies]
        assert not bus.bus.notices.list_open()
        return [*sent, *(HELD if "W481" in reason else reason for reason in reasons)][0]


@pytest.mark.soak(ci_step=4)
@pytest.mark.parametrize("value", ["body.R.a < body.R.b", "max(body.R.a, body.R.b)", "[body.R.a, body.R.b].sort()"])
@pytest.mark.parametrize(
    ("a", "b"),
    [("950.00", "1200.00"), ("31.12.2025", "01.01.2026"), ("2026-01-15T10:30:00+01:00", "2026-01-15T10:00:00Z")],
)
async def test_strings_have_no_order_where_letters_and_values_disagree(a: str, b: str, value: str) -> None:
    assert "strings of a schema" in await outcome("string", a, b, value)


@pytest.mark.parametrize(
    ("a", "b", "value", "wanted"),
    [
        ("950.00", "1200.00", "[decimal(body.R.a) < decimal(body.R.b), body.R.a < 1200]", [True, True]),
        ("950.00", "1200.00", "[string(body.R.a) < body.R.b, body.R.a == body.R.b]", [False, False]),
        ("0100", "0200", '[body.R.a < body.R.b, body.R.a < "M", body.R.a == "100"]', [True, True, False]),
        ("1.10", "1.1", "[body.R.a, body.R.b].sort().distinct()", ["1.1", "1.10"]),
        ("6.00", "6.0000", "body.R.a == body.R.b", HELD),
        ("6.00", "6.0000", "string(body.R.a) == body.R.b", False),
        ("2026-01-15T11:00:00+01:00", "2026-01-15T10:00:00Z", "body.R.a == body.R.b", True),
    ],
)
async def test_strings_keep_their_other_results(a: str, b: str, value: str, wanted: Any) -> None:
    assert await outcome("string", a, b, value) == wanted


async def test_a_stored_part_still_knows_the_strings_of_its_schema() -> None:
    steps = f"""{READ}, {{ set = {{ "header.x" = '"1"' }} }}, {{ split = "body.R", order_by = "{{body.a}}" }}"""
    assert "strings of a schema" in await outcome("string", "950", "1200", "body.a < body.b", steps)


async def test_types_are_the_word_of_the_user() -> None:
    read = '{ read = "xml", shape = "r@1", types = { "R.a" = "text", "R.b" = "int" } }'
    assert await outcome("string", "950", "1200", 'body.R.a < "1200"', read) == HELD
    assert await outcome("string", "950", "1200", 'string(body.R.a) < "1200"', read) is False
    assert await outcome("int", "03", "04", '"2026-" + body.R.a + "-" + body.R.b', read) == "2026-03-4"


async def test_a_text_of_a_number_has_no_leading_zero() -> None:
    assert await outcome("int", "03", "3", '"2026-" + body.R.a') == "2026-3"


async def test_a_string_like_an_amount_is_held_beside_a_decimal_comma() -> None:
    write = '"csv", decimal = ",", delimiter = ";", header = false, columns = ["v"]'
    assert await outcome("string", "7.155", "", "body.R.a", write=write) == HELD
    assert (await outcome("string", "7.155", "", "string(body.R.a)", write=write)).strip() == b"7.155"


FINDERS = [
    ('lookup("plain", body.R.a, "none")', ""),
    ('lookup("pairs", [body.R.a, "DE"], "none")', ""),
    ('translate(body.R.a, CODES, "none")', ""),
    ('CODES[?body.R.a].orValue("none")', ""),
    ('default(local.site, "none")', ', { enrich = "plain", with = "{body.R.a}", into = "local.site", miss = "null" }'),
    ("local.row.site", ', { decide = "d", into = "local.row", miss = { site = "none" } }'),
]


async def site(base: str, sent: str, keys: str, value: str, step: str, read: str = READ) -> Any:
    codes = json.dumps({key: f"at {key}" for key in keys.split()})
    return await outcome(base, sent, "", value.replace("CODES", codes), read + step, keys=keys)


@pytest.mark.parametrize(("value", "step"), FINDERS)
async def test_a_type_loses_no_row(value: str, step: str) -> None:
    for base, sent in (("integer", "0100"), ("decimal", "01.50"), ("boolean", "1"), ("integer", "+49")):
        assert await site(base, sent, f"{sent} 1000", value, step) == f"at {sent}"
    read = '{ read = "xml", types = { "R.a" = "date" } }'
    assert await site("string", "20260301", "20260301 1000", value, step, read) == "at 20260301"
    assert await site("integer", "0300", "0100 1000", value, step) == "none"
    assert 'can be the key "100' in await site("integer", "0100", "0100 100", value, step)
    assert await site("string", "1.10", "1.1 1000", value, step) == HELD


@pytest.mark.parametrize("value", [value for value, step in FINDERS if not step])
async def test_a_string_of_a_number_has_its_zero_only_with_the_type_text(value: str) -> None:
    value = value.replace("body.R.a", "string(body.R.a)")
    assert await site("integer", "0100", "0100", value, "") == "none"
    assert await site("integer", "100", "100", value, "") == "at 100"
    as_text = '{ read = "xml", shape = "r@1", types = { "R.a" = "text" } }'
    assert await site("integer", "0100", "0100", value, "", as_text) == "at 0100"


async def test_the_refusal_of_a_computed_key_names_a_remedy_that_ends_it() -> None:
    read, value = '{ read = "xml" }', 'lookup("plain", KEY, "none")'
    refusal = await site("string", "00100", "0100 100", value.replace("KEY", "int(body.R.a)"), "", read)
    assert "string(int(body.R.a))" in refusal
    assert (
        await site("string", "00100", "0100 100", value.replace("KEY", "string(int(body.R.a))"), "", read) == "at 100"
    )


async def test_a_number_finds_its_row_after_a_map() -> None:
    steps = f'{READ}, {{ map = "first" }}'
    value = """lookup("plain", body.no, "none")'\n[map.first]\nno = 'body.R.a"""
    assert await outcome("int", "0100", "", value, steps, keys="0100") == "at 0100"


async def test_a_number_without_types_still_misses_a_code_and_is_held() -> None:
    steps = ', { write = "json" }, { read = "json" }'
    assert await site("int", "100", "0100", FINDERS[0][0], steps) == HELD


async def test_a_typed_column_of_a_split_file_finds_its_row() -> None:
    steps = '{ read = "csv", types = { no = "int" } }, { split = "rows" }, { map = "m" }, { write = "json" }'
    rules = """[map.m]\nsite = 'translate(body.no, {"0100": "north"}, "none")'"""
    async with open_harness(route_config(steps, rules)) as bus:
        await bus.send("r", "no,qty\n0100,1\n")
        await bus.advance(1)
        assert bus.targets["out"].bodies == [b'{"site":"north"}']


async def test_a_key_that_is_declared_on_one_side_and_misses_its_number_is_held() -> None:
    value = 'lookup("plain", string(body.R.a), "none")'
    assert await site("string", "4711.0", "4711", value, "", '{ read = "xml" }') == HELD


AMOUNT = r"[0-9]{1,9}(\.[0-9]{2,4})?"
COMMA = '"csv", decimal = ","'


@pytest.mark.parametrize(
    ("base", "pattern", "value", "write", "is_warned"),
    [
        ("string", AMOUNT, "body.R.a == body.R.b", '"json"', True),
        ("string", AMOUNT, 'body.R.a != "0.00"', '"json"', True),
        ("string", AMOUNT, "body.R.a", COMMA, True),
        ("string", AMOUNT, "body.R.a", '"xlsx"', True),
        ("int", "", "left(body.R.a, 2)", '"json"', True),
        ("int", "[0-9]{2}", '"2026-" + body.R.a', '"json"', True),
        ("string", AMOUNT, "decimal(body.R.a) == decimal(body.R.b)", '"json"', False),
        ("string", AMOUNT, "string(body.R.a)", COMMA, False),
        ("string", AMOUNT, "body.R.a", COMMA + ', text_columns = ["v"]', False),
        ("string", AMOUNT, "body.R.a", '"json"', False),
        ("string", r"[0-9]+\.[0-9]{2}", "body.R.a == body.R.b", '"json"', False),
        ("string", r"[0-9]+\.[0-9]+", "body.R.a", COMMA, False),
        ("string", r"[0-9]{3}\.[0-9]{2}", "body.R.a", COMMA, False),
        ("string", "", "body.R.a == body.R.b", COMMA, False),
        ("int", "", '"No " + body.R.a', '"json"', False),
    ],
)
def test_check_warns_where_the_schema_shows_the_doubt(
    base: str, pattern: str, value: str, write: str, is_warned: bool, tmp_path: Path
) -> None:
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts/r@1.xsd").write_text(schema(base, pattern))
    for types, wanted in (("", is_warned), (', types = { "R.a" = "text", "R.b" = "text" }', False)):
        do = f'[{{ read = "xml", shape = "r@1"{types} }}, {{ map = "m" }}, {{ write = {write} }}]'
        text = f"""{BEGIN}[map.m]\nv = '{value}'\n[route.a]\nfrom = {{ memory = "in" }}\ndo = {do}\nto = ["erp"]\n"""
        problems = find_problems(written(tmp_path, text), registry())
        assert [problem.code for problem in problems if problem.code != "W322"] == ["W443"] * wanted, problems
