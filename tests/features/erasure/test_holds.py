"""A legal hold stops erasure, retention and the space limit, and data classes shorten the retention."""

import json
from pathlib import Path
from typing import Any

import pytest
from support.subject_bus import BEGIN, KEYS, READ, call, files_with, open_subject_bus, person

from esb.admin.request_parsing import BadRequest, NotFound, UnknownName
from esb.admin.store import message_queries
from esb.config.loader import load
from esb.config.tools.diff import compare_configs
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import Conflict
from esb.features.erasure.erasures import FINISH_INTERVAL_S, LIST_INTERVAL_S
from esb.features.erasure.store.erasure import OnHold
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, write_config

ANN, BOB, DAY = "Qzann7", "Qzbob7", 86400.0
ROUTES = f"""
[target.erp]
memory = "erp"
[route.orders]
from = {{ memory = "orders" }}
do = [{READ}]
{KEYS}
to = ["erp", "topic:order"]
[route.rows]
from = {{ memory = "rows" }}
do = [{READ}, {{ split = "body.rows", {KEYS} }}]
to = ["erp"]
"""
CONFIG = BEGIN + 'retain = { dead = "30d", sent = "1d" }' + ROUTES
HOLDS = [{"subject": f"customer={ANN}-id"}, {"route": "orders"}]


async def send(bus: Harness, mark: str, route: str = "orders", **more: Any) -> str:
    uid = (await bus.send(route, json.dumps(person(mark, **more)))).id
    await bus.settled()
    return uid


async def wait(bus: Harness, seconds: float) -> None:
    bus.clock.advance(seconds)
    await bus.settled()
    await bus.bus.maintenance.run_once()


async def has_body(bus: Harness, uid: str) -> bool:
    journey = await bus.bus.store.query(read_journey, uid)
    return journey is not None and journey.body_id is not None


@pytest.mark.slow
@pytest.mark.parametrize("scope", HOLDS)
async def test_retention_deletes_nothing_under_a_hold_until_its_release(tmp_path: Path, scope: dict[str, str]) -> None:
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        bus.targets["erp"].answer("400")
        held = [await send(bus, ANN), await send(bus, ANN)]
        other = await send(bus, BOB, "rows", rows=[person(BOB)])
        await call(bus, "hold", name="case-1", reason="lawsuit", **scope)
        held.append(await send(bus, ANN))
        for _ in ("parts", "whole"):
            await wait(bus, 200 * DAY)
        assert [await has_body(bus, uid) for uid in (*held, other)] == [True, True, True, False]
        exported = (await call(bus, "export", subject=f"customer={ANN}-id"))["exported"]
        assert all(one["sent"] for item in exported for one in item["deliveries"])
        assert sum(bool(item["body"]) for item in exported) == (6 if "subject" in scope else 3)

        await call(bus, "release", name="case-1", reason="closed")
        await wait(bus, 1)
        assert [await bus.bus.store.query(read_journey, uid) for uid in held] == [None] * 3
        assert (await bus.bus.store.query(check_accounting_now)).balanced


async def test_a_message_is_not_pruned_before_the_holds_have_looked_at_it(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, BEGIN + 'retain = { body = "1s" }' + ROUTES) as bus:
        await call(bus, "hold", name="case-1", reason="lawsuit", **HOLDS[0])
        uids = [await send(bus, ANN), await send(bus, BOB)]
        await wait(bus, 5)
        assert [await has_body(bus, uid) for uid in uids] == [True, True]
        await wait(bus, 100 * LIST_INTERVAL_S)
        assert [await has_body(bus, uid) for uid in uids] == [True, False]


@pytest.mark.slow
@pytest.mark.parametrize("scope", HOLDS)
async def test_a_hold_that_fills_the_space_loses_nothing_and_is_reported(tmp_path: Path, scope: dict[str, str]) -> None:
    async with open_subject_bus(tmp_path, BEGIN + 'retain = { space = "1MB" }' + ROUTES) as bus:
        await call(bus, "hold", name="case-1", reason="lawsuit", **scope)
        uids = [await send(bus, ANN, text="x" * 300_000) for _ in range(4)]
        await wait(bus, 3600)
        assert [await has_body(bus, uid) for uid in uids] == [True] * 4
        assert "the legal hold case-1 keeps messages" in bus.bus.maintenance.errors["retain.space"]

        await call(bus, "release", name="case-1", reason="closed")
        await wait(bus, 3600)
        assert not await has_body(bus, uids[0])
        assert "legal hold" not in bus.bus.maintenance.errors.get("retain.space", "")


@pytest.mark.slow
async def test_a_hold_refuses_the_erasure_of_its_subject_and_delays_that_of_shared_messages(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        whole = await send(bus, "file", "rows", rows=[person(ANN), person(BOB)])
        holds = await call(bus, "hold", name="case-1", reason=f"{ANN}-id sues", **HOLDS[0])
        with pytest.raises(OnHold, match="case-1"):
            await call(bus, "erase", **HOLDS[0])
        receipt = await call(bus, "erase", subject=f"customer={BOB}-id")
        assert [(item["id"], item["stays"]) for item in receipt["items"] if item["stays"]] == [
            (whole, "legal hold case-1")
        ]
        await wait(bus, FINISH_INTERVAL_S)
        assert await has_body(bus, whole)

        await call(bus, "release", name="case-1", reason="closed")
        await wait(bus, FINISH_INTERVAL_S)
        assert files_with(tmp_path / "var", BOB) == []
        assert (await call(bus, "find", **HOLDS[0]))["counts"]["messages"] == 1
        assert ANN not in repr([holds, await bus.bus.store.query(message_queries.actions)])


@pytest.mark.slow
async def test_a_hold_on_a_route_delays_an_erasure(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        uid = await send(bus, ANN)
        await call(bus, "hold", name="tax", reason="audit", route="orders")
        assert (await call(bus, "erase", **HOLDS[0]))["counts"]["waiting"] == 1
        assert await has_body(bus, uid)
        await call(bus, "release", name="tax", reason="closed")
        await wait(bus, FINISH_INTERVAL_S)
        assert files_with(tmp_path / "var", ANN) == []


async def test_a_wrong_hold_is_refused_and_the_same_one_changes_nothing(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, CONFIG) as bus:
        first = await call(bus, "hold", name="case", reason="lawsuit", **HOLDS[0])
        for error, fields in [
            (Conflict, HOLDS[1]), (BadRequest, {}), (BadRequest, HOLDS[0] | HOLDS[1]), (UnknownName, {"route": "oders"}),
            (BadRequest, HOLDS[0] | {"name": f"{ANN}-id"}), (BadRequest, HOLDS[1] | {"name": "a b"}),
        ]:  # fmt: skip
            with pytest.raises(error):
                await call(bus, "hold", **{"name": "case", "reason": "lawsuit", **fields})
        with pytest.raises(NotFound):
            await call(bus, "release", name="other", reason="closed")
        assert await call(bus, "hold", name="case", reason="again", **HOLDS[0]) == first


CLASSES = f"""{BEGIN}retain = {{ sent = "30d" }}
retain_by_class = {{ pii = {{ body = "2d", journey = "5d" }}, phi = {{ body = "1d", dead = "3d" }} }}
[target.erp]
memory = "erp"
[route.people]
from = {{ memory = "people" }}
do = [{READ}, {{ check = "person@1" }}]
to = ["erp", "topic:seen"]
[route.behind]
from = {{ topic = "seen" }}
to = ["erp"]
[route.visits]
from = {{ memory = "visits" }}
do = [{READ}, {{ check = "visit@1" }}]
to = ["erp"]
[route.plain]
from = {{ memory = "plain" }}
to = ["erp"]
"""
CONTRACTS = {
    "contracts/person@1.toml": '[field]\nmail = { class = "pii" }\n',
    "contracts/visit@1.json": json.dumps({"properties": {"mail": {"x-class": "pii"}, "ward": {"x-class": "phi"}}}),
}


@pytest.mark.slow
async def test_the_shortest_time_of_its_classes_holds_for_a_route_and_for_all_behind_it(tmp_path: Path) -> None:
    async with open_subject_bus(tmp_path, CLASSES, CONTRACTS) as bus:
        for route in ("people", "visits", "plain"):
            await send(bus, ANN, route)
        bus.targets["erp"].answer("400")
        dead = await send(bus, BOB, "visits")

        async def after(days: float, condition: str) -> set[str]:
            await wait(bus, days * DAY)
            query = f"SELECT route FROM message WHERE state = 'done' AND {condition}"
            return await bus.bus.store.query(lambda db: {route for (route,) in db.execute(query)})

        assert await after(1.1, "body IS NOT NULL") == {"people", "topic:seen", "behind", "plain"}
        assert await after(1, "body IS NOT NULL") == {"plain"}
        assert await after(0, "id IN (SELECT message FROM delivery d JOIN sent ON delivery = d.id)") == {"plain"}
        assert await has_body(bus, dead)
        assert await after(3, "1") == {"plain"}
        assert not await has_body(bus, dead)


@pytest.mark.parametrize(
    ("old", "new", "name", "text"),
    [
        ('dead = "3d"', 'dead = "1m"', "visits", "dead: 1m, was 3d"),
        ('"plain" }', f'"plain" }}\ndo = [{READ}, {{ check = "person@1" }}]', "plain", "body is new: 2d"),
    ],
)
def test_a_plan_names_each_route_whose_classes_change_its_retention(tmp_path, old, new, name, text):
    before, after = (
        load(write_config(tmp_path, config, CONTRACTS), load_plugins())
        for config in (CLASSES, CLASSES.replace(old, new))
    )
    changes = [(item.kind, item.name, item.text) for item in compare_configs(before, after)]
    assert ("route", name, f"retain_by_class: {text}") in changes


def test_a_plan_names_a_smaller_space_also_when_no_route_inherits_it(tmp_path):
    texts = [f'{BEGIN}retain = {{ space = "{space}" }}' for space in ("9GB", "1GB")]
    (change,) = compare_configs(*(load(write_config(tmp_path, text, {}), load_plugins()) for text in texts))
    assert (change.kind, change.text) == ("defaults", "retain.space: 1GB, was 9GB")
