"""An update changes or names each waiting delivery with an old value, however the value has reached it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.table_bus import TableBus, open_table_bus
from support.users import USERS, bearer, user_section

from esb.admin.changes.config_versions import list_outdated_plans
from esb.admin.changes.waiting_update import compare_waiting
from esb.admin.control_bus import create_control_bus

HEAD = """esb = 2
[bus]
admin = "127.0.0.1:1"
[defaults]
owner = "ops"
[lookup.sites]
csv = "sites.csv"
key = "code"
value = "plant"
editors = ["edda"]
[target.erp]
http = "POST http://127.0.0.1:1/erp"
[target.out]
memory = "out"
""" + (USERS + user_section("edda", "editor"))
FILES = {"lookups/sites.csv": b"code,plant\nA,wrong\nB,right\n"}
PLANT = """{ set = { "body.plant" = 'lookup("sites", "A")' } }"""
WRITE = '{ write = "json" }'


def route(name: str, steps: str, to: str, source: str = 'memory = "orders"') -> str:
    recipients = f'to = ["{to}"]\n' if to else ""
    return f'[route.{name}]\nfrom = {{ {source} }}\ndo = [{{ read = "json" }}, {steps}]\n{recipients}'


def ask(name: str) -> str:
    return f'{{ enrich = "{name}", with = "{{body}}", into = "body.got" }}'


PUBLISHER = route("orders", f"{PLANT}, {WRITE}", "topic:sold")
CALLED = route("next", PLANT + ', { reply = "{body}" }', "", "route = true")
WAYS = {
    "changes": route("orders", f"{PLANT}, {WRITE}", "erp"),
    "changes copy": route("orders", f'{PLANT}, {WRITE}, {{ tap = "erp" }}', "out"),
    "unfinished request": route("orders", f"{PLANT}, {ask('erp')}, {WRITE}", "out"),
    "changes event": PUBLISHER + route("next", WRITE, "erp", 'topic = "sold"'),
    "stale reply": route("orders", f"{ask('route:next')}, {WRITE}", "erp") + CALLED,
    "unread event": PUBLISHER + route("next", WRITE, "erp", 'topic = "sold"') + 'paused = "later"\n',
}
"""Routes by the finding of the update, and the way."""


@asynccontextmanager
async def open_with_order(folder: Path, routes: str, *, is_paused: bool = True) -> AsyncIterator[TableBus]:
    async with open_table_bus(folder, HEAD + routes, FILES) as tables:
        if is_paused:
            pause = {"scope": "target", "name": "erp", "reason": "wrong plant"}
            await tables.client.post("/pause", json=pause, headers=bearer("otto"), raise_for_status=True)
        await tables.order(1)
        yield tables


async def apply_and_compare(tables: TableBus, routes: str) -> dict[str, dict[str, int]]:
    """The findings for each target that the apply offers to update."""
    before = tables.bus.config
    await tables.harness.apply_config(HEAD + routes.replace('"A"', '"B"'))
    control = create_control_bus(tables.bus)
    targets = [item["target"] for item in await list_outdated_plans(tables.bus, before)]
    return {name: (await compare_waiting(control, {"target": name}))["counts"] for name in targets}


async def correct_table(tables: TableBus) -> dict[str, str]:
    return await tables.act("/apply", await tables.draft("sites.csv", code="A", plant="right"), update=True)


@pytest.mark.parametrize("way", WAYS)
async def test_an_apply_names_the_delivery(tmp_path: Path, way: str) -> None:
    async with open_with_order(tmp_path, WAYS[way]) as tables:
        assert (await apply_and_compare(tables, WAYS[way]))["erp"] == {way.split()[0]: 1}


@pytest.mark.parametrize("way", WAYS)
async def test_a_corrected_table_names_the_delivery(tmp_path: Path, way: str) -> None:
    async with open_with_order(tmp_path, WAYS[way]) as tables:
        applied = await correct_table(tables)
    assert "for erp" in str(applied["notes" if way.startswith("changes") else "warnings"])


@pytest.mark.parametrize("way", ["stale reply"])
async def test_a_sent_delivery_with_an_old_value_counts_as_left_out(tmp_path: Path, way: str) -> None:
    async with open_with_order(tmp_path, WAYS[way], is_paused=False) as tables:
        applied = await correct_table(tables)
        found = await tables.get("/process-again", table="sites.csv", change=applied["change"])
    assert (found["ready"], sum(found["left_out"].values())) == (0, 1)


@pytest.mark.parametrize(
    "routes",
    [
        route("orders", WRITE, "topic:sold") + route("next", f"{PLANT}, {WRITE}", "erp", 'topic = "sold"'),
        route("orders", f"{ask('route:next')}, {PLANT}, {WRITE}", "erp") + CALLED.replace('"A"', '"B"'),
    ],
    ids=["event", "reply"],
)
async def test_an_input_that_the_table_does_not_change_gives_no_warning(tmp_path: Path, routes: str) -> None:
    async with open_with_order(tmp_path, routes) as tables:
        applied = await correct_table(tables)
    assert (applied["notes"], applied["warnings"]) == (["1 waiting delivery for erp was updated"], [])


async def test_an_apply_that_changes_only_the_subscriber_does_not_doubt_its_events(tmp_path: Path) -> None:
    routes = route("orders", WRITE, "topic:sold") + route("next", f"{PLANT}, {WRITE}", "erp", 'topic = "sold"')
    async with open_with_order(tmp_path, routes) as tables:
        assert await apply_and_compare(tables, routes) == {"erp": {"changes": 1}}


async def test_an_apply_names_the_delivery_behind_a_second_topic(tmp_path: Path) -> None:
    routes = PUBLISHER + route("relay", WRITE, "topic:relayed", 'topic = "sold"')
    routes += route("next", WRITE, "erp", 'topic = "relayed"')
    async with open_with_order(tmp_path, routes) as tables:
        assert await apply_and_compare(tables, routes) == {"erp": {"changes": 1}}


async def test_a_message_that_waits_for_its_turn_is_named(tmp_path: Path) -> None:
    routes = WAYS["unfinished request"] + 'order_by = "{body.partner}"\n'
    async with open_with_order(tmp_path, routes) as tables:
        await tables.order(2)
        assert (await apply_and_compare(tables, routes))["out"] == {"unfinished": 1, "in_turn": 1}
