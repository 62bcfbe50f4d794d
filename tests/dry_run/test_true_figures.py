"""The figures of a plan and of a review are those of a real run, for each target."""

import json
import random
from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from support.table_bus import open_table_bus
from support.users import USERS, user_section

from esb.admin.changes.config_plan import impact_json
from esb.dry_run.impact import impact_on

pytestmark = pytest.mark.slow

TARGETS = ("erp", "wms", "crm")
CONFIG = """esb = 2
[bus]
admin = "127.0.0.1:1"
[defaults]
owner = "ops"
[lookup.sites]
csv = "sites.csv"
key = "code"
editors = ["edda"]
[target.erp]
memory = "erp"
[target.wms]
memory = "wms"
[target.crm]
memory = "crm"
[map.line]
no = "body.no"
plant = 'lookup("sites", body.code).plant'
way = 'lookup("sites", body.code).way'
[map.short]
no = "body.no"
[route.orders]
from = { memory = "orders" }
once = "{body.no}"
do = [{ read = "json" }, { map = "line" }]
cases = CASES
[route.files]
from = { memory = "files" }
do = [{ read = "json" }, { split = "body.lines" }, { map = "line" }]
cases = CASES
[route.onward]
from = { route = true }
do = [{ read = "json" }, { write = "json" }]
to = ["wms"]
""".replace("CASES", """[
  { name = "one", when = "body.way == 'one'", do = WRITE, to = ["erp"] },
  { name = "both", when = "body.way == 'both'", do = WRITE, to = ["erp", "wms"] },
  { name = "twice", when = "body.way == 'twice'", do = WRITE, to = ["wms", "route:onward"] },
  { name = "handed", when = "body.way == 'handed'", do = WRITE, to = ["crm", "route:onward"] },
  { name = "short", when = "body.way == 'short'", do = [{ map = "short" }, { write = "json" }], to = ["crm"] },
  { name = "none", when = "body.way == 'none'", drop = "not wanted" },
  { name = "rest", otherwise = true, park = "unknown way" },
]""").replace("WRITE", '[{ write = "json" }]') + USERS + user_section("edda", "editor")  # fmt: skip
CALLED = '[route.called]\nfrom = { route = true }\ndo = [{ read = "json" }, { reply = "{body}" }]\n'
WAYS, CODES = ("one", "both", "twice", "handed", "short", "none", "unknown"), "ABCDEF"


def write_sites(rows: dict[str, tuple[str, str]]) -> dict[str, bytes]:
    lines = ["code,plant,way", *(",".join([code, *cells]) for code, cells in rows.items()), ""]
    return {"lookups/sites.csv": "\n".join(lines).encode()}


def make_messages(dice: random.Random) -> list[tuple[str, Any]]:
    lines = ({"no": number, "code": dice.choice(CODES)} for number in range(1000))
    orders = [("orders", next(lines)) for _ in range(8)]
    return [*orders, orders[0], *(("files", {"lines": [next(lines) for _ in range(size)]}) for size in (1, 3, 5))]


async def run_for_real(tables: Any, messages: list[tuple[str, Any]]) -> list[dict[str, Counter[bytes]]]:
    """What each target has got of each message."""
    found = []
    for route, body in messages:
        await tables.harness.send(route, json.dumps(body))
        await tables.harness.settled()
        found.append({name: Counter(tables.harness.targets[name].bodies) for name in TARGETS})
        for name in TARGETS:
            tables.harness.targets[name].forget()
    return found


def count_real(old: list[dict[str, Counter[bytes]]], new: list[dict[str, Counter[bytes]]]) -> tuple[Any, Any]:
    """The deliveries by target and difference, and the messages with different content by target."""
    deliveries, messages = Counter(), Counter()
    for before, after in zip(old, new, strict=True):
        for name in TARGETS:
            gone, fresh = (before[name] - after[name]).total(), (after[name] - before[name]).total()
            changed = min(gone, fresh)
            deliveries.update(
                {(name, "changed"): changed, (name, "added"): fresh - changed, (name, "removed"): gone - changed}
            )
            messages[f"to {name}"] += bool(changed)
    return +deliveries, +messages


def count_told(impact: Any) -> tuple[Any, Any]:
    deliveries = {
        (item["name"], word): item[word] for item in impact["targets"] for word in ("changed", "added", "removed")
    }
    messages = Counter()
    for group in impact["groups"]:
        messages[group["what"]] += group["count"] * (group["kind"] == "body")
    return +Counter(deliveries), +messages


@pytest.mark.parametrize("seed", range(4))
async def test_each_count_of_a_review_and_a_plan_is_what_a_real_run_sends(tmp_path: Path, seed: int) -> None:
    dice = random.Random(seed)
    old = {code: ("1000", dice.choice(WAYS)) for code in CODES}
    new = {code: (dice.choice(["1000", "3000"]), dice.choice([way, *WAYS[:4], way, way, dice.choice(WAYS)]))
           for code, (_, way) in old.items()}  # fmt: skip
    messages = make_messages(dice)
    async with (
        open_table_bus(tmp_path / "old", CONFIG, write_sites(old)) as before,
        open_table_bus(tmp_path / "new", CONFIG, write_sites(new)) as after,
    ):
        sent = await run_for_real(before, messages), await run_for_real(after, messages)
        edits = [{"op": "put", "cells": {"code": code, "plant": row[0], "way": row[1]}} for code, row in new.items()]
        draft = (await before.post("/edit", table="sites.csv", edits=edits))["draft"]
        review = (await before.get("/review", draft=draft["id"]))["impact"]
        sides = [(side.bus.config, side.bus.registry) for side in (before, after)]
        plan = impact_json(await impact_on([before.bus.store.folder], 100, *sides, frozenset(before.bus.config.routes)))
    for impact in (review, plan):
        assert count_told(impact) == count_real(*sent)
        assert impact["changed"] + impact["same"] == impact["looked"]
        assert impact["changed"] >= sum(was != now for was, now in zip(*sent, strict=True)) > 0


async def review_of(folder: Path, way: str, cells: dict[str, str], route: str, body: Any, config: str = CONFIG) -> Any:
    async with open_table_bus(folder, config, write_sites({"A": ("3900", way)})) as tables:
        await run_for_real(tables, [(route, body)])
        return await tables.get("/review", draft=(await tables.draft("sites.csv", code="A", **cells))["id"])


async def test_a_message_with_another_target_and_other_content_counts_for_both_but_only_once(tmp_path: Path) -> None:
    review = await review_of(tmp_path, "one", {"plant": "3000", "way": "both"}, "orders", {"no": 1, "code": "A"})
    assert [item["text"].removesuffix(" (route orders)") for item in review["effects"]] == [
        "the last message would also go to wms", "the last message would go to erp with different content in plant, way"
    ]  # fmt: skip
    impact = review["impact"]
    assert (impact["changed"], impact["counts"]["elsewhere"], impact["counts"]["body"]) == (1, 1, 1)


async def test_the_parts_of_a_file_are_counted_as_deliveries(tmp_path: Path) -> None:
    lines = [{"no": number, "code": "A"} for number in range(3)]
    review = await review_of(tmp_path, "one", {"plant": "3000"}, "files", {"lines": lines})
    assert review["summary"][1:] == [
        "target erp would get 3 deliveries with different content",
        "not compared: route orders: no compared message has reached it",
    ]


async def test_the_parts_whose_requests_change_are_counted(tmp_path: Path) -> None:
    steps = 'lines" }, { map = "line" }'
    config = CONFIG.replace(steps, steps + ', { enrich = "route:called", with = "{body}", into = "local.a" }')
    config = config.replace("[route.onward]", CALLED + "[route.onward]")
    lines = [{"no": number, "code": "A"} for number in range(3)]
    review = await review_of(tmp_path, "short", {"plant": "3000"}, "files", {"lines": lines}, config)
    assert review["summary"][1] == "3 rows of split messages would change"


async def test_an_editor_without_payloads_sees_the_field_but_no_value_and_no_key_from_a_message(tmp_path: Path) -> None:
    config = CONFIG.replace(
        "[map.short]", "prices = '{body.customer: lookup(\"sites\", body.code).plant}'\n[map.short]"
    )
    order = {"no": 1, "code": "A", "customer": "Meier"}
    review = await review_of(tmp_path, "one", {"plant": "3000"}, "orders", order, config)
    assert "different content in plant, prices.*" in review["effects"][0]["text"]
    assert "Meier" not in json.dumps(review)
    assert not review["effects"][0]["details"]
