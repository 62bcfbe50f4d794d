"""No repair overwrites a newer value until the operator insists, and a release says what became of its items."""

import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support import held_items
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.held.dead_letter_commands import list_held, release_held, waive_rule
from esb.engine.store.journal_chain import OperatorAction
from esb.features.replay.handlers import list_replays, preview_replay, start_replay
from esb.plugin.targets import Reply
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "prices"
upsert = "sku"
[map.row]
sku = 'body.sku'
n = 'int(body.n)'
[route.r]
from = { memory = "r" }
do = [{ read = "csv" }, { split = "rows"SIZE }, { map = "row" }, { write = "json" }]
to = ["db"]
"""
SIZES = pytest.mark.parametrize("size", ["", ", size = 50"])
ALL = {"kind": "quarantine", "all": True}


class Shop:
    def __init__(self, harness, file):
        self.harness, self.file, self.control = harness, file, create_control_bus(harness.bus)

    async def send(self, rows):
        await self.harness.send("r", rows if isinstance(rows, bytes) else "sku,n\n" + rows.replace(" ", "\n") + "\n")
        await self.harness.settled()

    async def correct(self, *bodies):
        """Gives the quarantined messages these bodies."""
        store = self.harness.bus.store
        for item, body in zip(await held_items.found(store, "quarantine"), bodies, strict=True):
            await held_items.edit(store, item.id, body, OperatorAction(what="edit"))

    async def release(self, **fields):
        response = await release_held(self.control, {**ALL, **fields})
        await self.harness.settled()
        return response

    def prices(self):
        with closing(sqlite3.connect(self.file)) as db:
            return dict(db.execute("SELECT sku, n FROM prices"))


@asynccontextmanager
async def open_shop(folder, size=""):
    with closing(sqlite3.connect(file := folder / "shop.db")) as db:
        db.execute("CREATE TABLE prices (sku TEXT PRIMARY KEY, n INTEGER CHECK (n >= 0))")
    text = CONFIG.replace("SIZE", size)
    async with open_harness(text, folder=folder, real=["db"]) as harness:
        yield Shop(harness, file)


def row(sku, n):
    return f"sku,n\n{sku},{n}\n".encode()


@SIZES
async def test_an_outdated_row_stays_held_until_the_operator_insists(tmp_path, size):
    async with open_shop(tmp_path, size) as shop:
        await shop.send("A,1 B,x C,x")
        await shop.send("A,2 B,14")
        await shop.correct(row("B", 10), row("C", 3))
        b, c = (await list_held(shop.control, {"kind": "quarantine", "answers": "1"}))["messages"]
        assert ("discard it" in b["warning"], "warning" in c) == (True, False)
        assert (await preview_replay(shop.control, ALL))["warnings"] == [b["warning"]]
        response = await shop.release()
        assert (response["released"], response["outdated"], response["warnings"]) == (1, [b["id"]], [b["warning"]])
        assert shop.prices() == {"A": 2, "B": 14, "C": 3}
        assert (await shop.release(keep_newer=False))["released"] == 1
        assert shop.prices()["B"] == 10


@SIZES
async def test_of_a_released_file_only_the_outdated_rows_are_held_back(tmp_path, size):
    async with open_shop(tmp_path, size) as shop:
        await shop.send(b"sku,sku\n\xff\x00")
        await shop.send("B,14")
        await shop.correct(b"sku,n\nA,1\nB,10\nA,2\n")
        response = await shop.release()
        [again] = response["held_again"]
        assert (response["released"], again["kind"], again["reason"][:8]) == (0, "dead", "outdated")
        assert shop.prices() == {"A": 2, "B": 14}
        assert (await shop.release(kind="dead"))["outdated"] == [again["id"]]
        await shop.release(kind="dead", keep_newer=False)
        assert shop.prices() == {"A": 2, "B": 10}


async def test_a_released_value_is_as_old_as_its_file(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.send(b"sku,sku\n\xff\x00")
        await shop.send("B,x")
        await shop.correct(b"sku,n\nB,10\n", row("B", 14))
        for item in await held_items.found(shop.harness.bus.store, "quarantine"):
            assert (await shop.release(ids=[item.id]))["released"] == 1
        assert shop.prices() == {"B": 14}


async def test_a_replay_leaves_an_outdated_row_alone(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.send("B,x C,-1")
        await shop.send("B,14 C,5")
        await shop.correct(row("B", 10))
        for kind in ("quarantine", "dead"):
            await start_replay(shop.control, {"kind": kind, "all": True, "name": kind})

        async def have_ended():
            return all(run["phase"] == "done" for run in (await list_replays(shop.control, {}))["replays"])

        await until(have_ended)
        runs = (await list_replays(shop.control, {}))["replays"]
        assert [(run["replayed"], run["skipped"], "newer value" in run["note"]) for run in runs] == [(0, 1, True)] * 2


@pytest.mark.parametrize(("rows", "kind"), [("B,x", "quarantine"), ("B,-1", "dead")])
async def test_an_item_that_is_held_again_is_not_counted(tmp_path, rows, kind):
    async with open_shop(tmp_path) as shop:
        await shop.send(rows)
        response = await shop.release(kind=kind)
        assert (response["released"], [item["kind"] for item in response["held_again"]]) == (0, [kind])


@pytest.mark.parametrize(
    "target", ['http = "PUT http://127.0.0.1:9/p/{body.id}"', 'file = "out"\nname = "{body.id}"\nexists = "replace"']
)
@pytest.mark.parametrize("order", ["", 'order_by = "{body.n}"'])
async def test_a_message_that_asks_first_is_checked_when_its_delivery_is_made(target, order):
    steps = '{ read = "json" }, { enrich = "crm", with = "", into = "local.crm" }'
    route = f'[route.r]\nfrom = {{ memory = "r" }}\ndo = [{steps}]\nto = ["x"]\n{order}\n'
    text = CONFIG.partition("[target")[0] + f'[target.x]\n{target}\n[target.crm]\nhttp = "GET http://127.0.0.1:9/c"\n'
    async with open_harness(text + route) as harness:
        shop = Shop(harness, None)
        harness.targets["crm"].answer("400", *[Reply(status=200, body=b"{}")] * 2)
        await shop.send(b'{"id": 1, "n": 10}')
        await shop.send(b'{"id": 1, "n": 14}')
        assert [item["reason"][:8] for item in (await shop.release())["held_again"]] == ["outdated"]
        assert harness.targets["x"].bodies == [b'{"id": 1, "n": 14}']


async def test_a_waiver_overwrites_no_newer_value():
    route = '[route.r]\nfrom = { memory = "r" }\ndo = [{ read = "json" }, { check = "price@1" }]\nto = ["x"]\n'
    text = CONFIG.partition("[target")[0] + '[target.x]\nhttp = "PUT http://127.0.0.1:9/p/{body.id}"\n' + route
    contract = '{"type": "object", "properties": {"n": {"minimum": 11}}}'
    async with open_harness(text, files={"contracts/price@1.json": contract}) as harness:
        shop = Shop(harness, None)
        await shop.send(b'{"id": 1, "n": 10}')
        await shop.send(b'{"id": 1, "n": 14}')
        response = await waive_rule(shop.control, {"all": True, "rule": "body.n", "reason": "agreed"})
        assert [item["reason"][:8] for item in response["held_again"]] == ["outdated"]
        assert harness.targets["x"].bodies == [b'{"id": 1, "n": 14}']
