"""A row that a target refuses makes its file faulty, and a target that overwrites takes each list whole."""

import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from esb_plugins.file_kit.rejected_files import format_rejected
from support import held_items
from support.encryption import encrypting

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.store import message_queries
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.staged import faulty_files
from esb.features.page.figures import build_overview
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
[target.copy]
sql = "sqlite:///shop.db"
table = "copy"
[map.row]
sku = 'body.sku'
n = 'int(body.n)'
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv" }, { split = "rows" }, { map = "row" }, { write = "json" }]
to = ["db"]
"""
TABLES = """CREATE TABLE stock (sku TEXT, n INTEGER CHECK (n >= 0)); CREATE TABLE copy (sku TEXT, n INTEGER);
CREATE TABLE latest (sku TEXT PRIMARY KEY, n INTEGER CHECK (n >= 0))"""
SIZE = ('"rows"', '"rows", size = 50')
UPSERT = ('table = "stock"', 'table = "latest"\nupsert = "sku"')
BOTH = ('["db"]', '["db", "copy"]')
STATEMENT = 'statement = "INSERT INTO latest (sku, n) VALUES (:sku, :n) ON CONFLICT (sku) DO UPDATE SET n = {}"'
with_and_without_size = pytest.mark.parametrize("size", [(), (SIZE,)], ids=["plain", "size"])


class Shop:
    def __init__(self, harness, folder):
        self.harness, self.folder = harness, folder

    async def send(self, text):
        return await self.harness.send("stock", text, about={"name": "a.csv", "path": "in/a.csv", "size": len(text)})

    async def load(self, *numbers):
        await self.send("sku,n\n" + "".join(f"A{at},{n}\n" for at, n in enumerate(numbers)))
        await self.harness.settled()
        await self.harness.advance(2)

    async def returned(self, uid):
        await self.harness.settled()
        found = await self.harness.bus.services.next_refused("route.stock", None)
        assert await self.harness.bus.services.next_refused("route.stock", found) is None
        return found.rejected if found and found.message == uid else ()

    async def reasons(self, kind):
        return [item.reason for item in await held_items.found(self.harness.bus.store, kind)]

    def numbers(self, table="stock"):
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            return sorted(n for (n,) in db.execute(f"SELECT n FROM {table}"))


@asynccontextmanager
async def open_shop(folder, *changes, encrypt=False):
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.executescript(TABLES)
    text = encrypting(CONFIG, folder) if encrypt else CONFIG
    for old, new in changes:
        text = text.replace(old, new)
    async with open_harness(text, folder=folder, real=["db", "copy"]) as harness:
        yield Shop(harness, folder)
        assert (await harness.bus.store.query(check_accounting_now)).balanced


@with_and_without_size
@pytest.mark.parametrize(("fourth", "encrypt"), [(4, False), ("many", False), (4, True)])
@pytest.mark.soak(ci_step=5)
async def test_the_correction_of_a_refused_row_repeats_no_other_row(tmp_path, size, fourth, encrypt):
    async with open_shop(tmp_path, *size, encrypt=encrypt) as shop:
        await shop.load(1, -2, 3, fourth, 5)
        await shop.load(1, 2, 3, 4, 5)
        assert shop.numbers() == [1, 2, 3, 4, 5]
        assert await shop.reasons("dead") == []


@pytest.mark.slow
@with_and_without_size
@pytest.mark.parametrize("next_list", [(1, 2, 3, 4), (1, 2, 3, 44)], ids=["same rows", "similar rows"])
@pytest.mark.parametrize("verb", ["discard", "release"])
async def test_the_next_list_is_new_once_no_refused_row_waits(tmp_path, size, verb, next_list):
    async with open_shop(tmp_path, *size) as shop:
        await shop.load(1, 2, 3, 4, -5)
        with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
            db.executescript("DROP TABLE stock; CREATE TABLE stock (sku TEXT, n INTEGER)")
        await act_on_dead(shop, verb, all=True)
        await shop.load(*next_list)
        assert ([n for n in shop.numbers() if n > 0], await shop.reasons("held")) == ([*next_list], [])


async def act_on_dead(shop, verb, **selection):
    request = {"kind": "dead", "actor": "ada", "reason": "discontinued", **selection}
    await find_endpoint("POST", "/held/{kind}/" + verb).handler(create_control_bus(shop.harness.bus), request)
    await shop.harness.settled()


async def test_a_correction_is_recognised_while_one_of_the_refused_rows_waits(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.load(1, -2, -3, 4)
        await act_on_dead(shop, "discard", ids=[(await held_items.found(shop.harness.bus.store, "dead"))[0].id])
        await shop.load(1, 2, 3, 4)
        assert shop.numbers() == [1, 2, 3, 4]


@with_and_without_size
async def test_a_correction_is_recognised_after_a_second_refusal(tmp_path, size):
    async with open_shop(tmp_path, *size) as shop:
        await shop.load(1, -2, 3)
        await shop.load(1, -22, 3)
        await shop.load(1, 2, 3)
        assert shop.numbers() == [1, 2, 3]


async def test_a_refusal_is_forgotten_after_once_for(tmp_path):
    async with open_shop(tmp_path, ("to = ", 'once_for = "1s"\nto = ')) as shop:
        await shop.load(1, -2, 3)
        await shop.load(1, 2, 3)
        assert shop.numbers() == [1, 1, 2, 3, 3]


@with_and_without_size
async def test_a_correction_waits_if_another_target_has_the_refused_row(tmp_path, size):
    async with open_shop(tmp_path, BOTH, *size) as shop:
        await shop.load(1, -2, 3)
        await shop.load(1, 2, 3)
        assert (shop.numbers(), shop.numbers("copy")) == ([1, 3], [-2, 1, 3])
        assert sum("release the held delivery instead" in reason for reason in await shop.reasons("parked")) == 1


@pytest.mark.parametrize(
    ("changes", "is_loaded"),
    [
        ([UPSERT], True),
        ([UPSERT, SIZE], True),
        ([(UPSERT[0], UPSERT[1] + '\norder_by = "all"\nwhen_stuck = "skip"')], True),
        ([(UPSERT[0], STATEMENT.format("excluded.n"))], True),
        ([(UPSERT[0], STATEMENT.format("n + excluded.n"))], False),
        ([UPSERT, BOTH], False),
    ],
)
@pytest.mark.soak(ci_step=5)
async def test_the_next_list_is_loaded_where_every_target_overwrites(tmp_path, changes, is_loaded):
    async with open_shop(tmp_path, *changes) as shop:
        await shop.load(1, "many", 3, 4, 5)
        await shop.load(1, 2, 3, 4, 55)
        assert shop.numbers("latest") == ([1, 2, 3, 4, 55] if is_loaded else [1, 3, 4, 5])
        assert len(await shop.reasons("parked")) == (0 if is_loaded else 5)


@with_and_without_size
@pytest.mark.parametrize(("fourth", "returned"), [(4, ["A1"]), ("many", ["A1", "A3"])])
async def test_a_refused_row_is_returned_and_its_returned_correction_is_recognised(tmp_path, size, fourth, returned):
    async with open_shop(tmp_path, *size) as shop:
        accepted = await shop.send(f"sku,n\nA0,1\nA1,-2\nA2,3\nA3,{fourth}\n")
        text = format_rejected(await shop.returned(accepted.id)).decode()
        assert [line[:2] for line in text.splitlines()[1:]] == returned
        assert "CHECK constraint" in text
        await shop.send(text.replace("A1,-2", "A1,2").replace("A3,many", "A3,4"))
        await shop.harness.settled()
        assert shop.numbers() == [1, 2, 3, 4]
        assert await shop.reasons("dead") == []


@with_and_without_size
async def test_a_row_that_another_target_has_is_not_returned(tmp_path, size):
    async with open_shop(tmp_path, BOTH, *size) as shop:
        accepted = await shop.send("sku,n\nA0,1\nA1,-2\n")
        assert not await shop.returned(accepted.id)
        await shop.harness.settled()
        assert len(await shop.reasons("dead")) == 1


def with_key(key):
    return UPSERT[0], f"{UPSERT[0]}\n{key}"


async def pause(shop):
    request = {"scope": "target", "name": "db", "actor": "ada", "reason": "maintenance"}
    await find_endpoint("POST", "/pause").handler(create_control_bus(shop.harness.bus), request)


async def test_a_refused_row_waits_at_most_a_minute_for_the_other_rows(tmp_path):
    async with open_shop(tmp_path, with_key('order_by = "all"')) as shop:
        accepted = await shop.send("sku,n\nA0,-1\nA1,2\nA2,3\n")
        assert not await shop.returned(accepted.id)
        await shop.harness.advance(61)
        assert [line for line, _, _ in await shop.returned(accepted.id)] == [2]


ONCE = ('"rows"', '"rows", once = "{body.sku}"')


@pytest.mark.parametrize("changes", [[], [with_key('order_by = "{body.sku}"')]], ids=["plain", "ordered"])
async def test_a_correction_takes_the_key_of_a_refused_row(tmp_path, changes):
    async with open_shop(tmp_path, ONCE, *changes) as shop:
        await shop.load(1, -2, 3)
        await shop.load(1, -2, 3)
        assert len(await shop.reasons("dead")) == 1
        await shop.load(1, 2, 3)
        assert shop.numbers() == [1, 2, 3]
        assert await shop.reasons("dead") == await shop.reasons("quarantine") == []


async def test_a_refused_row_keeps_its_key_if_another_target_has_it(tmp_path):
    async with open_shop(tmp_path, ONCE, BOTH) as shop:
        await shop.load(1, -2)
        await shop.load(1, 2)
        assert (shop.numbers(), shop.numbers("copy")) == ([1], [-2, 1])
        assert len(await shop.reasons("dead")) == len(await shop.reasons("quarantine")) == 1


async def test_a_corrected_row_goes_on_behind_the_dead_letter_of_its_order_key(tmp_path):
    async with open_shop(tmp_path, with_key('order_by = "{body.sku}"')) as shop:
        await shop.load(1, -2, 3)
        await shop.load(1, 2, 3)
        assert shop.numbers() == [1, 2, 3]


async def test_a_refusal_costs_the_same_after_many_others(tmp_path, monkeypatch):
    costs, add_refusal = [], faulty_files.add_refusal

    def measured(transaction, delivery):
        steps = []
        transaction.db.set_progress_handler(lambda: steps.append(1), 1)
        add_refusal(transaction, delivery)
        transaction.db.set_progress_handler(None, 1)
        costs.append(len(steps))

    monkeypatch.setattr(faulty_files, "add_refusal", measured)
    async with open_shop(tmp_path) as shop:
        await shop.load(*[-1] * 18)
    assert len(costs) == 18
    assert costs[-1] < costs[2] + 15


async def test_a_fault_in_the_memory_of_files_does_not_fail_the_settlement(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(faulty_files, "add_late_fault", lambda *_, **__: 1 / 0)
    async with open_shop(tmp_path) as shop:
        await shop.load(1, -2)
        assert len(await shop.reasons("dead")) == 1
    assert "its corrected file may repeat rows" in caplog.text


async def read_figures(shop):
    control = create_control_bus(shop.harness.bus)
    status, traffic = [await find_endpoint("GET", path).handler(control, {}) for path in ("/status", "/traffic")]
    overview = build_overview(status, traffic, {}, shop.harness.bus.clock.now())
    (route,), target = overview.routes, next(row for row in overview.targets if row.name == "db")
    return (
        [route.route[name] for name in ("accepted", "open", "states")],
        [target.target[name] for name in ("delivered", "parked", "dead")],
        target.target["waiting"],
        (overview.today, overview.rates.per_minute, target.rates.per_minute, target.rates.error_rate),
    )


@with_and_without_size
async def test_people_see_the_same_figures_with_and_without_size(tmp_path, size):
    async with open_shop(tmp_path, *size) as shop:
        await shop.load(-1, "many", *range(58))
        states = {"dead": 1, "done": 58, "quarantined": 1, "split": 1}
        assert await read_figures(shop) == ([61, 0, states], [58, 0, 1], 0, (61, 61, 58, 1 / 59))
        await pause(shop)
        await shop.load(*range(100, 160))
        assert (await read_figures(shop))[:3] == ([122, 60, states | {"split": 2}], [58, 0, 1], 60)
        listed = await create_control_bus(shop.harness.bus).query(message_queries.messages, limit=1)
        assert listed[0].place == "line 61"
