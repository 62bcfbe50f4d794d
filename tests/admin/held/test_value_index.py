"""A release and the status have one definition of a record, and know a newer value wherever the index has it."""

import json
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support import held_items
from support.encryption import NEW_KEY, OLD_KEY, encrypting
from support.subject_bus import call
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import list_held, release_held
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.config.loader import load
from esb.engine.store.outbox import value_index, value_indexing
from esb.engine.store.outbox.newer_values import NewerValues
from esb.engine.store.sqlite.disk_reserve import DiskReserve
from esb.engine.store.sqlite.selects import select_value
from esb.plugin.registry import load_plugins
from esb.plugin.targets import Reply
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

PUT = 'http = "PUT http://127.0.0.1:9/p/{body.sku}"'
BY_SHOP = PUT.replace('}"', '}?shop={body.shop}"')
PATCH = PUT.replace("PUT", "PATCH")
SQL = 'sql = "sqlite:///shop.db"\ntable = "prices"\nupsert = "sku"'
OLD = {"sku": "A1", "shop": "north", "n": 1}
SOUTH = {**OLD, "shop": "south"}
OTHER = {**OLD, "sku": "B2"}
NEW = {**OLD, "n": 2}


def ordered(target, key):
    return f'{target}\norder_by = "{key}"\nwhen_stuck = "skip"'


def config_of(target):
    return f"""esb = 2
[defaults]
owner = "tests@example.org"
retain = {{ body = "1m", journey = "1m" }}
[target.x]
{target}
[target.log]
memory = "log"
[route.r]
from = {{ memory = "r" }}
do = [{{ read = "json" }}]
to = ["x"]
[route.asks]
from = {{ memory = "asks" }}
do = [{{ read = "json" }}, {{ enrich = "x", with = "{{body}}", into = "local.x" }}]
keys = {{ sku = "{{body.sku}}", shop = "{{body.shop}}" }}
to = ["log"]
""".partition("[route.asks]" if "sql" in target else "\0")[0]


class Shop:
    def __init__(self, harness):
        self.harness = harness
        self.store = harness.bus.store

    async def send(self, body, answer=None, route="r"):
        self.harness.targets["x"].answer(answer or Reply(status=200, body=b"{}"))
        await self.harness.send(route, json.dumps(body))
        await self.harness.settled()

    async def watch(self):
        """Marks the outdated dead letters. They are edited first, so that they stay held."""
        await held_items.edit_unchanged(self.store, "dead")
        await OutdatedWatch(self.harness.bus).check()

    async def prune(self):
        await self.harness.advance(3700)
        await self.store.maintenance.run({name: it.retain for name, it in self.harness.bus.config.routes.items()})
        assert not await self.count("delivery WHERE state = 'delivered'")

    async def count(self, rows):
        return await self.store.query(select_value, f"SELECT count(*) FROM {rows}")

    async def verdict(self):
        """The verdict on the first dead letter, by the warning in the list."""
        listed = await list_held(create_control_bus(self.harness.bus), {"kind": "dead", "answers": "1"})
        warning = listed["deliveries"][0].get("warning", "newer")
        if "discard" in warning:
            return "outdated"
        return "unknown" if "may overwrite" in warning else warning


@asynccontextmanager
async def open_shop(folder, target, *keys):
    text = encrypting(config_of(target), folder, *keys) if keys else config_of(target)
    registry = load_plugins()
    config = load(write_config(folder, text, {}), registry)
    async with open_config_harness(config, registry, folder) as harness:
        yield Shop(harness)


RECORDS = {
    "same query": (BY_SHOP, NEW, "outdated"),
    "other query": (BY_SHOP, SOUTH, "unknown"),
    "other query in another line": (ordered(BY_SHOP, "{body.shop}"), SOUTH, "newer"),
    "other query in the same line": (ordered(BY_SHOP, "{body.sku}"), SOUTH, "unknown"),
    "other header": (PUT + '\nheaders = { Tenant = "{body.shop}" }', SOUTH, "unknown"),
    "other capitals": (SQL, {**OLD, "sku": "a1"}, "unknown"),
    "PATCH": (PATCH, NEW, "unknown"),
    "PATCH of other fields": (PATCH, {"sku": "A1", "gross": 1}, "unknown"),
    "other columns": (SQL, {"sku": "A1", "stock": 1}, "newer"),
    "some columns": (SQL, {"sku": "A1", "n": 2}, "unknown"),
    "one of many rows": (SQL, [OTHER, NEW], "outdated"),
    "many other rows": (SQL, [OTHER], "newer"),
    "other record in the line": (ordered(SQL, "{body.shop}"), OTHER, "newer"),
    "same record in another line": (ordered(SQL, "{body.shop}"), SOUTH, "outdated"),
    "collection": (PUT.replace("/{body.sku}", ""), OTHER, "unknown"),
}


@pytest.mark.parametrize("case", RECORDS)
@pytest.mark.soak(ci_step=4)
async def test_the_verdict_is_the_same_before_and_after_pruning_and_for_the_status(tmp_path, case):
    target, later, verdict = RECORDS[case]
    async with open_shop(tmp_path, target) as shop:
        await shop.send(OLD, "400")
        await shop.send(later)
        assert await shop.verdict() == verdict
        await shop.prune()
        assert await shop.verdict() == verdict
        await shop.watch()
        assert await shop.count("held WHERE is_outdated") == (verdict == "outdated")
        response = await release_held(create_control_bus(shop.harness.bus), {"kind": "held", "all": True})
        assert response["released"] == (verdict == "newer")


@pytest.mark.parametrize(("field", "is_passed"), [("stock", False), ("n", True)])
async def test_only_the_same_fields_prevent_the_correction_of_a_delivered_patch(tmp_path, field, is_passed):
    async with open_shop(tmp_path, PATCH) as shop:
        await shop.send(OLD)
        await shop.send({"sku": "A1", field: 2})
        first = await shop.store.query(select_value, "SELECT min(id) FROM delivery")
        found = await shop.store.query(NewerValues(shop.harness.bus.config).find, [first])
        assert bool(found) == is_passed


async def test_an_upsert_agrees_with_a_later_one_only_until_that_is_pruned(tmp_path):
    async with open_shop(tmp_path, SQL) as shop:

        def agrees(db):
            guard = NewerValues(shop.harness.bus.config)
            [write] = guard.records.of_output("x", {}, json.dumps(OLD).encode(), age=(1, 0))
            guard.index.load(db, [write])
            return guard.index.agrees_with_later(db, write)

        await shop.send(OLD, "400")
        await shop.send({"sku": "A1", "n": OLD["n"]})
        await shop.watch()
        assert await shop.store.query(agrees)
        await shop.prune()
        assert not await shop.store.query(agrees)


async def test_only_a_write_that_has_arrived_is_a_reason_to_discard(tmp_path):
    async with open_shop(tmp_path, PUT) as shop:
        await shop.send(OLD, "400")
        await shop.send(OLD, "400")
        await shop.send(OLD, "400", route="asks")
        await shop.watch()
        assert await shop.verdict() == "newer"
        await shop.send(NEW, "503")
        assert "overwrites a newer value" in await shop.verdict()
        await shop.send(OLD)
        assert await shop.verdict() == "newer"


LATER_VALUES = {
    "back again": (PUT, [NEW, OLD], True),
    "changed since": (PUT, [OLD, NEW], False),
    "row in another order": (SQL, [[OTHER, dict(reversed(OLD.items()))]], True),
    "twice in a list": (SQL, [[OLD, NEW]], False),
    "PATCH": (PATCH, [OLD], True),
    "its ID in a header": (PUT + '\nheaders = { Key = "{message.id}" }', [OLD], True),
}


@pytest.mark.parametrize("case", LATER_VALUES)
async def test_a_write_that_equals_the_newest_value_is_released_and_is_no_problem_before(tmp_path, case):
    target, later, is_equal = LATER_VALUES[case]
    async with open_shop(tmp_path, target, OLD_KEY) as shop:
        await shop.send(OLD, "400")
        for body in later:
            await shop.send(body)
        assert (await shop.verdict() == "newer") == is_equal
        await shop.watch()
        assert await shop.count("held WHERE is_outdated") == (target != PATCH)
        await shop.prune()
        response = await release_held(create_control_bus(shop.harness.bus), {"kind": "held", "all": True})
        assert response["released"] == is_equal


WITH_DELETE = f"""{PUT}
[target.gone]
{PUT.replace("PUT", "DELETE")}
[route.deletes]
from = {{ memory = "deletes" }}
do = [{{ read = "json" }}]
to = ["gone"]"""


@pytest.mark.parametrize(
    ("later", "verdict"),
    [
        ([("r", OLD), ("deletes", OLD)], "outdated"),
        ([("deletes", OLD), ("r", OLD), ("deletes", OTHER)], "newer"),
    ],
    ids=["deleted", "written again"],
)
async def test_an_equal_write_does_not_bring_back_what_another_target_has_deleted(tmp_path, later, verdict):
    async with open_shop(tmp_path, WITH_DELETE) as shop:
        await shop.send(OLD, "400")
        for route, body in later:
            await shop.send(body, route=route)
        assert await shop.verdict() == verdict
        await shop.prune()
        assert await shop.verdict() == verdict


async def test_an_equal_write_is_outdated_by_a_different_one_that_waits(tmp_path):
    async with open_shop(tmp_path, PUT) as shop:
        await shop.send(OLD, "400")
        await shop.send(OLD)
        await shop.send(NEW, "503")
        response = await release_held(create_control_bus(shop.harness.bus), {"kind": "held", "all": True})
        assert (response["released"], len(response["outdated"])) == (0, 1)


async def test_a_request_is_a_newer_value_also_after_pruning_and_a_rotation(tmp_path):
    async with open_shop(tmp_path, PUT, OLD_KEY) as shop:
        await shop.send(OLD, "400")
        await shop.send(NEW, route="asks")
        await shop.prune()
        with closing(sqlite3.connect(next(shop.store.folder.glob("*.db")))) as db:
            assert select_value(db, "SELECT key <> ? FROM newest_value", (value_index.digest("=a1"),))
    for keys in ((NEW_KEY, OLD_KEY), (NEW_KEY,)):
        async with open_shop(tmp_path, PUT, *keys) as shop:
            assert await shop.verdict() == "outdated"
            await until(lambda: not shop.store.keys.earlier)


@pytest.mark.parametrize(
    ("before", "after", "verdict"),
    [
        (ordered(SQL.replace('"sku"', '"shop"'), "all"), SQL, "outdated"),
        (BY_SHOP, PUT.replace("/p/", "/v2/"), "outdated"),
        (BY_SHOP, PUT.replace("body.sku", "string(body.sku)"), "unknown"),
    ],
)
async def test_the_index_follows_another_key(tmp_path, before, after, verdict):
    async with open_shop(tmp_path, before) as shop:
        await shop.send(OLD, "400")
        await shop.send(SOUTH)
        await shop.watch()
        await shop.harness.apply_config(config_of(after))
        assert await shop.verdict() == verdict
        await shop.watch()
        assert await shop.count("held WHERE is_outdated") == (verdict == "outdated")


async def test_the_index_has_only_what_an_older_item_needs_and_fits_its_space(tmp_path, monkeypatch):
    async with open_shop(tmp_path, PUT) as shop:
        await shop.send(OLD)
        await shop.watch()
        assert await shop.count("indexed_delivery") == 0
        await shop.send(OLD, "400")
        for _ in range(2):
            await shop.send(OTHER)
            await shop.prune()
        assert (await shop.count("newest_value"), await shop.verdict()) == (1, "newer")
        monkeypatch.setattr(value_indexing, "SPACE_PER_ENTRY_BYTES", 10**15)
        await shop.prune()
        assert await shop.verdict() == "unknown"


@pytest.mark.parametrize(("subject", "is_pruned"), [("shop=south", False), ("sku=B2", True)])
async def test_an_erasure_removes_the_key(tmp_path, subject, is_pruned):
    async with open_shop(tmp_path, ordered(PUT, "all")) as shop:
        await shop.send(OLD, "400")
        await shop.send({**SOUTH, "sku": "B2"}, route="asks")
        await (shop.prune() if is_pruned else shop.watch())
        entries = f"newest_value WHERE key = '{value_index.digest('=b2')}'"
        assert await shop.count(entries) == 1
        await call(shop.harness, "erase", subject=subject)
        assert await shop.count(entries) == 0


async def test_the_deliveries_of_a_key_that_are_not_read_leave_a_doubt(tmp_path, monkeypatch):
    monkeypatch.setattr(value_index, "MAX_READ_OF_KEY", 1)
    async with open_shop(tmp_path, SQL) as shop:
        await shop.send(OLD, "400")
        await shop.send(OLD)
        await shop.send({"sku": "A1", "stock": 1})
        assert await shop.verdict() == "unknown"


async def test_pruning_indexes_large_bodies_in_several_transactions(tmp_path, monkeypatch):
    monkeypatch.setattr(value_indexing, "PAGE_BYTES", 1)
    async with open_shop(tmp_path, SQL) as shop:
        await shop.send(OLD, "400")
        for row in (OTHER, NEW, OTHER):
            await shop.send([row])
        await shop.prune()
        assert await shop.verdict() == "outdated"


@pytest.mark.parametrize(("later", "verdict"), [(OLD, "newer"), (SOUTH, "outdated")])
async def test_a_dead_letter_that_blocks_its_line_is_passed_only_in_another_line(tmp_path, later, verdict):
    async with open_shop(tmp_path, SQL + '\norder_by = "{body.shop}"') as shop:
        await shop.send(OLD, "400")
        await shop.send(later)
        assert await shop.verdict() == verdict


async def test_of_a_large_body_the_watch_adds_only_the_keys_of_held_items(tmp_path, monkeypatch):
    monkeypatch.setattr(value_indexing, "LARGE_BODY_BYTES", 1)
    async with open_shop(tmp_path, SQL) as shop:
        watch = OutdatedWatch(shop.harness.bus)
        await shop.send(OLD, "400")
        await shop.send([OLD, OTHER])
        await watch.check()
        assert (await shop.count("newest_value"), await shop.count("held")) == (1, 0)


async def test_a_value_that_is_pruned_on_a_full_disk_keeps_a_release_held(tmp_path, monkeypatch):
    async with open_shop(tmp_path, PUT) as shop:
        await shop.send(OLD, "400")
        await shop.send(OTHER)
        with monkeypatch.context() as patch:
            patch.setattr(DiskReserve, "is_full", property(lambda _: True, lambda *_: None), raising=False)
            await shop.prune()
        response = await release_held(create_control_bus(shop.harness.bus), {"kind": "held", "all": True})
        assert response["released"] == 0
        assert "overwrite" in response["warnings"][0]


async def test_a_target_that_takes_any_order_is_guarded_too(tmp_path):
    async with open_shop(tmp_path, PUT + '\norder_by = "none"') as shop:
        await shop.send(OLD, "400")
        await shop.send(NEW)
        await shop.watch()
        response = await release_held(create_control_bus(shop.harness.bus), {"kind": "held", "all": True})
        assert response["released"] == 0
        assert "overwrite" in response["warnings"][0]


@pytest.mark.parametrize("keys", [(), (OLD_KEY,)])
async def test_an_erasure_finds_its_value_in_a_part_of_a_pruned_key(tmp_path, keys):
    async with open_shop(tmp_path, PUT.replace("/p/", "/{body.shop}/"), *keys) as shop:
        await shop.send(OLD, "400")
        for name in ("Anna@example.org", "bert@example.org"):
            await shop.send({**OLD, "shop": name}, route="asks")
        await shop.prune()
        assert await shop.count("newest_value WHERE route = 'asks'") == 2
        await call(shop.harness, "erase", subject="shop=Anna@example.org")
        assert await shop.count("newest_value WHERE route = 'asks'") == 1
