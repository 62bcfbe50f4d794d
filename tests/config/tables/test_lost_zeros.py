"""A message is held if it may only miss a row because a workbook has turned the key 01067 into a number."""

import json
from typing import Any

import pytest
from support.message_outcomes import fate
from support.workbooks import workbook

from esb.testing.harness import open_harness

HEAD = """esb = 2
defaults.owner = "tests@example.org"
target.found.http = "POST http://127.0.0.1:1/"
target.other.http = "POST http://127.0.0.1:1/"
"""
ROUTE = '[route.r]\nfrom = { http = "POST /r" }\ndo = [{ read = "json" }STEP]\n'
LOOKUP = 'lookup.t = { csv = "t.xlsx", key = "key", value = "to" }\n'
BY_RESULT = """cases = [
  { name = "found", when = 'RESULT == "found"', to = ["found"] },
  { name = "other", otherwise = true, to = ["other"] },
]"""
TABLE = 'cases = { table = "t.xlsx", KEY, otherwise = { to = ["other"] } }'
WAYS = {
    "lookup with a default": LOOKUP
    + ROUTE.replace("STEP", "")
    + BY_RESULT.replace("RESULT", 'lookup("t", body.zip, "none")'),
    "enrich with miss": LOOKUP
    + ROUTE.replace("STEP", ', { enrich = "t", with = "{body.zip}", into = "local.to", miss = "null" }')
    + BY_RESULT.replace("RESULT", 'default(local.to, "none")'),
    "two key columns": LOOKUP.replace('"key"', '["key", "country"]')
    + ROUTE.replace("STEP", "")
    + BY_RESULT.replace("RESULT", 'lookup("t", [body.zip, "DE"], "none")'),
    "decision": 'decision.t = { csv = "t.xlsx", when = { key = "body.zip" } }\n'
    + ROUTE.replace("STEP", ', { decide = "t", into = "local.row", miss = "null" }')
    + BY_RESULT.replace("RESULT", 'default(local.row.to, "none")'),
    "routing table with on": ROUTE.replace("STEP", "") + TABLE.replace("KEY", 'on = "body.zip"'),
    "routing table with when": ROUTE.replace("STEP", "") + TABLE.replace("KEY", 'when = { key = "body.zip" }'),
}


async def send_codes(text: str, keys: list[Any], codes: list[str]) -> list[str]:
    """Returns for each postcode the target that has got it, or the reason why it is held."""
    rows = [[key, "found", "DE", 5020] for key in keys]
    files = {"lookups/t.xlsx": workbook([["key", "to", "country", "remark"], *rows])}
    ends = []
    async with open_harness(HEAD + text, files=files) as bus:
        for code in codes:
            body = json.dumps({"zip": code}).encode()
            accepted = await bus.send("r", body)
            await bus.settled()
            state, reason = await fate(bus, accepted.id)
            targets = [name for name, target in bus.targets.items() if body in target.bodies]
            ends.append(targets[0] if targets else f"{state}: {reason}")
    return ends


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.soak(ci_step=5)
async def test_only_a_key_that_may_have_lost_its_zeros_is_held(way: str) -> None:
    keys = [1067, 50667, "5020", 4109, "04109"]
    held, *others = await send_codes(WAYS[way], keys, ["01067", "1067", "04109", "01069", "05020"])
    assert held.startswith("quarantined")
    assert "format the column as text" in held
    assert others == ["found", "found", "other", "other"]


@pytest.mark.parametrize("way", ["lookup with a default", "routing table with on", "routing table with when"])
async def test_int_finds_the_number(way: str) -> None:
    assert await send_codes(WAYS[way].replace("body.zip", "int(body.zip)"), [1067], ["01067"]) == ["found"]


async def test_a_row_with_a_number_holds_a_message_only_if_it_would_be_chosen() -> None:
    text = WAYS["routing table with when"]
    assert await send_codes(text, ["(starts with) 01", 1067], ["01067"]) == ["found"]
    assert "leading zeros" in (await send_codes(text, [1067, "(starts with) 01"], ["01067"]))[0]
    in_austria = text.replace('key = "body.zip"', """key = "body.zip", country = "'AT'" """)
    assert await send_codes(in_austria, [1067], ["01067"]) == ["other"]
