"""Returned bad rows have the age of their file, and an older file overwrites no newer one."""

import json
import sqlite3
from contextlib import asynccontextmanager, closing
from datetime import UTC, datetime
from io import BytesIO

import openpyxl
import pytest
from esb_plugins.file_kit.rejected_files import rejected_files
from support.bus_process import ESB, BusProcess
from support.encryption import encrypting
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.store.dead_letter_queries import read_dead_letters
from esb.engine.store.outbox.newer_values import NewerValues
from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[target.db]
sql = "sqlite:///shop.db"
table = "prices"
{job}
[map.row]
sku = 'body.sku'
n = 'int(body.n)'
[route.r]
from = {{ file = "in"{order} }}
do = [{{ read = "{form}" }}, {{ split = "rows"{split} }}, {{ map = "row" }}, {{ write = "json" }}]
to = ["db"]
retain = {{ body = "1h", journey = "1h" }}
"""
UPSERT, REPLACE = 'upsert = "sku"\n', 'replace = "all"\n'
SIZE = ", size = 50"


class Shop:
    def __init__(self, harness, file, form):
        self.harness, self.file, self.form = harness, file, form
        self.watch = OutdatedWatch(harness.bus)

    async def put(self, name, body, age_s=0):
        """Returns the file of bad rows, if there is one."""
        mtime = datetime.fromtimestamp(self.harness.bus.clock.now() - age_s, UTC)
        about = {"name": name, "path": f"in/{name}", "size": len(body), "mtime": mtime}
        accepted = await self.harness.send("r", body, about=about)
        await self.harness.settled()
        rejected = await self.harness.bus.store.staged.rejected_parts(accepted.id)
        return rejected and next(iter(rejected_files(name, rejected, self.form).items()))

    async def send(self, rows, stem="prices", age_s=0):
        lines = ["sku,n", *rows.split()]
        if self.form == "jsonl":
            lines = [json.dumps({"sku": row[0], "n": row[2:]}) for row in rows.split()]
        return await self.put(f"{stem}.{self.form}", "\n".join([*lines, ""]).encode(), age_s)

    async def put_back(self, bad, n):
        return await self.put(bad[0].replace(".bad.csv", ".csv"), bad[1].replace(b"ask", n).replace(b"-1", n))

    async def put_back_with_reasons(self, bad, n):
        """Only with its unchanged reasons does a file end the rows that it corrects."""
        return await self.put("prices.csv", bad[1].replace(b",ask", b"," + n).replace(b",-1", b"," + n))

    async def repair(self, verb, kind, **fields):
        request = {"kind": kind, "all": True, "reason": "test", **fields}
        await find_endpoint("POST", f"/held/{{kind}}/{verb}").handler(create_control_bus(self.harness.bus), request)
        await self.harness.settled()

    async def list_reasons(self):
        """The reasons of all held items."""
        return [item.reason for item in await self.harness.bus.store.query(read_dead_letters, "held")]

    async def prune(self):
        bus = self.harness.bus
        await self.watch.check()
        for _ in range(4):
            await self.harness.advance(3700)
            await bus.store.maintenance.run({"r": bus.config.routes["r"].retain})

    def allow_negative_prices(self):
        with closing(sqlite3.connect(self.file)) as db:
            db.executescript(
                """CREATE TABLE free (sku TEXT PRIMARY KEY, n INTEGER); INSERT INTO free SELECT * FROM prices;
                DROP TABLE prices; ALTER TABLE free RENAME TO prices"""
            )

    def prices(self):
        return read_prices(self.file)


def create_prices(folder):
    with closing(sqlite3.connect(file := folder / "shop.db")) as db:
        db.execute("CREATE TABLE prices (sku TEXT PRIMARY KEY, n INTEGER CHECK (n >= 0))")
    return file


def read_prices(file):
    with closing(sqlite3.connect(file, timeout=60)) as db:
        return dict(db.execute("SELECT sku, n FROM prices"))


@asynccontextmanager
async def open_shop(folder, job=UPSERT, split="", form="csv", order="", config=CONFIG):
    file = create_prices(folder)
    text = config.format(job=job, split=split, form=form, order=order)
    async with open_harness(text, folder=folder, real=["db"]) as harness:
        yield Shop(harness, file, form)


@pytest.mark.parametrize(
    ("split", "form", "fault", "discarded"),
    [("", "csv", "ask", "quarantine"), (SIZE, "csv", "ask", ""), (SIZE, "csv", "-1", "dead"), ("", "jsonl", "ask", "")],
)
async def test_returned_rows_overwrite_newer_values_only_if_the_operator_insists(
    tmp_path, split, form, fault, discarded
):
    async with open_shop(tmp_path, split=split, form=form) as shop:
        await shop.send("A,0 B,0 C,0")
        bad = await shop.send(f"A,1 B,{fault} C,{fault}")
        if discarded:
            await shop.repair("discard", discarded)
        await shop.send("B,2 D,none E,none")
        await shop.put_back(bad, b"1")
        await shop.repair("release", "dead", keep_newer=True)
        assert shop.prices() == {"A": 1, "B": 2, "C": 1}
        await shop.repair("release", "dead", keep_newer=False)
        assert shop.prices()["B"] == 1


@pytest.mark.parametrize(("split", "fault"), [("", "ask"), (SIZE, "-1")])
async def test_returned_rows_overwrite_no_newer_value_that_was_pruned(tmp_path, split, fault):
    async with open_shop(tmp_path, split=split) as shop:
        bad = await shop.send(f"A,1 B,{fault} C,{fault}")
        await shop.send("B,2")
        await shop.prune()
        await shop.put_back(bad, b"1")
        await shop.repair("release", "dead", keep_newer=True)
        assert shop.prices() == {"A": 1, "B": 2, "C": 1}


@pytest.mark.parametrize(("stem", "last"), [("prices", "A,2"), ("prices", "D,none"), ("other", "A,2")])
async def test_rows_of_a_pruned_file_are_older_than_all_stored_values(tmp_path, stem, last):
    async with open_shop(tmp_path) as shop:
        bad = await shop.send("A,1 B,ask C,ask")
        await shop.repair("discard", "quarantine")
        await shop.prune()
        await shop.send("B,2", stem)
        await shop.send(last, stem)
        await shop.put_back(bad, b"1")
        assert (shop.prices()["B"], shop.prices()["C"]) == (2, 1)


async def test_rows_that_come_back_in_another_folder_have_the_age_of_their_file(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.send("B,0 C,0")
        _, bad = await shop.send("A,1 B,ask C,ask")
        await shop.send("B,2")
        await shop.put_back(("fixes/prices.csv", bad), b"1")
        assert shop.prices() == {"A": 1, "B": 2, "C": 1}


async def test_a_returned_workbook_has_the_age_of_its_file_under_any_name(tmp_path):
    def workbook(*rows):
        book, content = openpyxl.Workbook(), BytesIO()
        for row in ["sku,n", *rows]:
            book.active.append(row.split(","))
        book.save(content)
        return content.getvalue()

    async with open_shop(tmp_path, form="xlsx") as shop:
        _, bad = await shop.put("monday.xlsx", workbook("A,1", "B,ask", "C,ask"))
        await shop.put("tuesday.xlsx", workbook("B,2", "D,none"))
        book, content = openpyxl.load_workbook(BytesIO(bad)), BytesIO()
        book.active["B2"] = book.active["B3"] = 1
        book.save(content)
        await shop.put("corrected.xlsx", content.getvalue())
        assert shop.prices() == {"A": 1, "B": 2, "C": 1}


async def test_a_returned_row_does_not_bring_back_what_a_later_list_lacks(tmp_path):
    async with open_shop(tmp_path, UPSERT + REPLACE) as shop:
        bad = await shop.send("A,1 B,ask")
        await shop.send("A,2")
        await shop.put_back(bad, b"1")
        assert shop.prices() == {"A": 2}


async def test_a_row_that_is_bad_each_night_can_be_corrected_twice(tmp_path):
    async with open_shop(tmp_path, UPSERT + REPLACE) as shop:
        await shop.send("A,1 B,ask")
        bad = await shop.send("A,2 B,ask")
        for n in (20, 2):
            await shop.put_back(bad, b"%d" % n)
            assert shop.prices() == {"A": 2, "B": n}
            await shop.watch.check()


async def test_a_row_keeps_its_place_in_its_file_also_when_it_is_returned_twice(tmp_path):
    async with open_shop(tmp_path) as shop:
        bad = await shop.send("A,1 A,ask B,ask B,4")
        await shop.put_back(await shop.put_back(bad, b"-1"), b"3")
        assert shop.prices() == {"A": 3, "B": 4}


@pytest.mark.parametrize(("job", "split"), [(UPSERT, ""), (UPSERT, SIZE), (REPLACE, ""), (UPSERT + REPLACE, "")])
async def test_an_older_file_does_not_overwrite_a_newer_one(tmp_path, job, split):
    async with open_shop(tmp_path, job, split) as shop:
        await shop.send("A,2 B,2", "april", 3600)
        await shop.send("A,1 B,1", "march", 90000)
        assert "would overwrite the values of a newer file" in (await shop.list_reasons())[0]
        assert shop.prices() == {"A": 2, "B": 2}


@pytest.mark.parametrize(
    ("job", "rows", "age_s", "order"),
    [
        (UPSERT, "B,1", 90000, ""),
        ('replace = ["sku"]', "B,1", 90000, ""),
        (UPSERT, "A,1", 30, ""),
        (UPSERT, "A,1", 90000, ', order = "filename"'),
    ],
)
async def test_other_keys_a_few_seconds_and_a_stated_order_of_names_are_no_problem(tmp_path, job, rows, age_s, order):
    async with open_shop(tmp_path, job, order=order) as shop:
        await shop.send("A,2", "a")
        await shop.send(rows, "b", age_s)
        assert (await shop.list_reasons(), shop.prices()[rows[0]]) == ([], 1)


async def test_a_parked_list_does_not_hide_a_later_older_file(tmp_path):
    async with open_shop(tmp_path, REPLACE) as shop:
        await shop.send("A,2 B,2")
        await shop.send("")
        await shop.send("A,1 B,1", age_s=90000)
        assert shop.prices()["A"] == 2


async def test_a_correction_is_not_newer_than_the_next_file(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.put_back(await shop.send("A,1 B,ask", age_s=90000), b"1")
        await shop.send("B,2", age_s=3600)
        assert shop.prices()["B"] == 2


async def test_a_bad_row_that_comes_again_with_its_once_key_keeps_its_age(tmp_path):
    """The later row of B is a duplicate in the second and the third file, so its value does not become newer."""
    async with open_shop(tmp_path, split=', once = "{body.sku}/{body.n}"') as shop:
        for n in range(3):
            await shop.send(f"A,{n} B,-1 B,2 C,-1")
        shop.allow_negative_prices()
        await shop.repair("release", "dead", keep_newer=True)
        assert shop.prices() == {"A": 2, "B": 2, "C": -1}


async def test_a_refused_row_that_comes_again_does_not_overwrite_the_duplicates_after_it(tmp_path):
    async with open_shop(tmp_path, split=', once = "{body.sku}/{body.n}"') as shop:
        await shop.send("B,-1 B,2 C,-1 D,-1")
        shop.allow_negative_prices()
        await shop.send("B,-1 B,2 C,-1 D,-1 D,3")
        assert shop.prices() == {"B": 2, "C": -1, "D": 3}
        await shop.repair("release", "dead", keep_newer=False)
        assert shop.prices() == {"B": -1, "C": -1, "D": 3}


@pytest.mark.parametrize(
    "steps",
    [
        "",
        '{{ read = "json" }}, {{ set = {{ "body.rows" = "[body]" }} }}, {{ split = "body.rows" }}, {{ write = "json" }}',
    ],
)
async def test_a_bad_row_that_comes_again_is_guarded_in_the_next_route_too(tmp_path, steps):
    config = CONFIG.replace("int(body.n)", 'source.name == "first.csv" && body.n == "1" ? int(body.sku) : int(body.n)')
    config = config.replace('to = ["db"]', 'to = ["route:next"]')
    config += "[route.next]\nfrom = {{ route = true }}\n"
    config += f'do = [{steps}]\nto = ["db"]\n'
    async with open_shop(tmp_path, split=', once = "{body.sku}/{body.n}"', config=config) as shop:
        await shop.send("B,1 B,2 C,1", "first")
        assert shop.prices() == {"B": 2}
        await shop.send("B,1 B,2 C,1", "second")
        assert shop.prices() == {"B": 2, "C": 1}


@pytest.mark.parametrize("fault", ["ask", "-1"])
@pytest.mark.parametrize("split", ["", SIZE, ', once = "{body.id}"'])
async def test_a_row_of_a_corrected_file_does_not_overwrite_the_duplicates_after_it(tmp_path, split, fault):
    """The second target does not overwrite, so the file is not simply the newest list. It gets only the first row."""
    cases = """cases = [{{ name = "a", when = 'body.sku == "A"', to = "log" }}, {{ name = "b", otherwise = true, to = "db" }}]"""
    config = CONFIG.replace('to = ["db"]', cases) + '[target.log]\nsql = "sqlite:///log.db"\ntable = "log"\n'
    rows = "id,sku,n\n1,A,1\n2,B,{0}\n3,B,2\n4,C,0\n5,C,{0}\n"
    async with open_shop(tmp_path, split=split, config=config) as shop:
        await shop.put("prices.csv", rows.format(fault).encode())
        await shop.put("prices.csv", rows.format(1).encode())
        assert shop.prices() == {"B": 2, "C": 1}
        await shop.repair("release", "dead", keep_newer=False)
        assert shop.prices() == {"B": 1, "C": 1}


async def test_encrypted_workers_guard_a_corrected_file_under_any_name(tmp_path):
    file, quickly = create_prices(tmp_path), ', settled = "100ms", every = "100ms"'
    text = CONFIG.format(job=UPSERT, split=', once = "{body.id}"', form="csv", order=quickly)
    write_config(tmp_path, encrypting(text, tmp_path), {})
    (tmp_path / "in").mkdir()

    async def put(name, sku, n, expected):
        (tmp_path / name).write_text(f"id,sku,n\n{sku}1,{sku},{n}\n{sku}2,{sku},2\n")
        (tmp_path / name).rename(tmp_path / "in" / name)

        async def has_ended():
            targets = (await bus.ask("/status"))[1]["targets"]
            return [(it["delivered"], it["dead"]) for it in targets if it["name"] == "db"] == [expected]

        await until(has_ended, pause=0.1)

    async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"]).running() as bus:
        for done, sku in enumerate("ABCD"):
            await put(f"{sku}.csv", sku, "ask", (done + 1, done))
            await put(f"{sku}-corrected.csv", sku, 1, (done + 1, done + 1))
        assert bus.stop() == 0
    assert read_prices(file) == dict.fromkeys("ABCD", 2)


async def test_a_row_that_a_filter_has_dropped_before_is_new(tmp_path):
    config = CONFIG.replace("{{ map =", """{{ keep = 'body.n != "draft"', reason = "draft" }}, {{ map =""")
    async with open_shop(tmp_path, split=', once = "{body.id}"', config=config) as shop:
        await shop.put("monday.csv", b"id,sku,n\n1,A,draft\n2,A,2\n3,B,ask\n")
        await shop.put("friday.csv", b"id,sku,n\n1,A,5\n3,B,1\n")
        assert shop.prices() == {"A": 5, "B": 1}


ONCE = ', once = "{body.id}"'
COLLECTION = '[target.crm]\nhttp = "PUT https://crm.example.org/customers"\n'


async def list_states(shop):
    return await shop.harness.bus.store.read(lambda db: [it for (it,) in db.execute("SELECT state FROM delivery")])


@pytest.mark.parametrize(
    ("job", "split", "old", "new"),
    [
        (UPSERT + 'order_by = "all"', ONCE, "", ""),
        (COLLECTION, "", '["db"]', '["crm"]'),
    ],
)
async def test_rows_of_other_records_do_not_outdate_a_corrected_row(tmp_path, job, split, old, new):
    async with open_shop(tmp_path, job, split, config=CONFIG.replace(old, new)) as shop:
        await shop.put("prices.csv", b"id,sku,n\n1,A,ask\n2,B,1\n3,C,1\n")
        before = len(await list_states(shop))
        await shop.put("prices.csv", b"id,sku,n\n1,A,1\n2,B,1\n3,C,1\n")
        assert set((await list_states(shop))[before:]) == {"delivered"}


async def test_the_new_rows_of_a_corrected_file_are_joined_for_a_target_that_does_not_overwrite(tmp_path):
    """A and B are linked to their bad rows, so each has its own delivery. C has one from the first file."""
    async with open_shop(tmp_path, "", SIZE) as shop:
        await shop.send("A,ask B,ask C,1")
        await shop.send(" ".join(f"{sku},1" for sku in "ABCDEFGHIJKLMNOPQRST"))
        assert (len(shop.prices()), await list_states(shop)) == (20, ["delivered"] * 4)


async def test_a_refused_row_that_each_poll_finds_starts_no_search_for_newer_values(tmp_path, monkeypatch):
    searches = []
    monkeypatch.setattr(NewerValues, "has_later", lambda *_: searches.append(1))
    async with open_shop(tmp_path, split=ONCE) as shop:
        for n in range(3):
            await shop.harness.send("r", b"id,sku,n\nx,A,-1\n%d,B,%d\n" % (n, n), about={"name": ""})
            await shop.harness.settled()
        assert (shop.prices(), len(await list_states(shop)), searches) == ({"B": 2}, 4, [])


async def test_a_corrected_row_does_not_hold_back_the_rows_that_it_is_gathered_with(tmp_path):
    config = CONFIG.replace("{{ write", '{{ gather = "split", whole = false }}, {{ write')
    async with open_shop(tmp_path, split=ONCE, config=config) as shop:
        await shop.put("monday.csv", b"id,sku,n\n1,A,ask\n2,B,1\n3,C,1\n")
        await shop.put("friday.csv", b"id,sku,n\n4,B,2\n1,A,1\n")
        assert shop.prices() == {"A": 1, "B": 2, "C": 1}


LOG = '[target.log]\nsql = "sqlite:///log.db"\ntable = "log"\n'
TO_BOTH = CONFIG.replace('["db"]', '["db", "log"]') + LOG
CASES = """[{{ name = "a", when = 'body.sku == "A"', to = "log" }}, {{ name = "b", otherwise = true, to = "db" }}]"""
TO_EITHER = CONFIG.replace('to = ["db"]', f"cases = {CASES}") + LOG


@pytest.mark.parametrize(("split", "first_try"), [("", b""), (SIZE, b""), ("", b"-1")])
async def test_a_correction_is_no_newer_value_in_a_route_with_another_effect(tmp_path, split, first_try):
    async with open_shop(tmp_path, split=split, config=TO_BOTH) as shop:
        bad = await shop.send("A,1 B,ask C,ask")
        await shop.send("C,2", "other")
        await shop.put_back_with_reasons(bad, first_try or b"1")
        if first_try:
            shop.allow_negative_prices()
            await shop.repair("release", "dead", keep_newer=True)
        assert shop.prices() == {"A": 1, "B": int(first_try or 1), "C": 2}


@pytest.mark.parametrize("fault", ["ask", "-1"])
async def test_a_correction_does_not_hide_a_newer_value_that_was_pruned(tmp_path, fault):
    async with open_shop(tmp_path, config=TO_EITHER) as shop:
        bad = await shop.send(f"A,1 B,{fault} C,{fault}")
        await shop.send("B,2", "other")
        await shop.prune()
        await shop.put_back_with_reasons(bad, b"1")
        assert shop.prices() == {"B": 2, "C": 1}


@pytest.mark.parametrize("fault", ["ask", "-1"])
async def test_a_row_whose_key_was_corrected_is_not_outdated_by_its_wrong_key(tmp_path, fault):
    async with open_shop(tmp_path) as shop:
        name, bad = await shop.send(f"A,1 B,{fault}")
        await shop.send("B,2", "other")
        await shop.watch.check()
        await shop.put_back((name, bad.replace(b"B,", b"Z,")), b"1")
        assert shop.prices() == {"A": 1, "B": 2, "Z": 1}


GATHERING = CONFIG.replace("{{ write", '{{ gather = "split", whole = false }}, {{ write')


@pytest.mark.parametrize(
    ("job", "config", "is_pruned"),
    [(UPSERT, GATHERING, False), (UPSERT + 'order_by = "all"', CONFIG, False), (UPSERT, CONFIG, True)],
    ids=["gather", "order_by", "pruned"],
)
async def test_a_corrected_row_does_not_overwrite_the_value_of_a_later_file(tmp_path, job, config, is_pruned):
    async with open_shop(tmp_path, job, ONCE, config=config) as shop:
        await shop.put("monday.csv", b"id,sku,n\n1,A,ask\n2,B,1\n")
        await shop.put("tuesday.csv", b"id,sku,n\n3,A,2\n")
        if is_pruned:
            await shop.prune()
        await shop.put("monday.csv", b"id,sku,n\n1,A,1\n2,B,1\n")
        assert shop.prices() == {"A": 2, "B": 1}


@pytest.mark.parametrize("fault", [b"ask", b"-1"])
async def test_the_correction_of_a_superseded_and_pruned_row_is_held(tmp_path, fault):
    async with open_shop(tmp_path, UPSERT, ONCE) as shop:
        await shop.put("monday.csv", b"id,sku,n\n1,A," + fault + b"\n2,B,1\n")
        await shop.put("tuesday.csv", b"id,sku,n\n3,A,2\n")
        await shop.prune()
        assert await shop.list_reasons() == []
        await shop.put("monday.csv", b"id,sku,n\n1,A,1\n2,B,1\n")
        assert shop.prices() == {"A": 2, "B": 1}
        assert len(await shop.list_reasons()) == 1


async def test_an_earlier_row_of_its_group_does_not_outdate_a_corrected_row(tmp_path):
    async with open_shop(tmp_path, split=ONCE, config=GATHERING) as shop:
        for n in (b"ask", b"2"):
            await shop.put("monday.csv", b"id,sku,n\n1,A,1\n2,A,%b\n3,B,1\n" % n)
        assert shop.prices() == {"A": 2, "B": 1}


async def test_corrected_rows_that_have_moved_in_their_file_overwrite_no_newer_value(tmp_path):
    async with open_shop(tmp_path, config=TO_EITHER) as shop:
        await shop.send("B,ask C,ask D,1")
        await shop.send("B,2", "other")
        await shop.send("D,1 C,1 B,1")
        assert shop.prices() == {"B": 2, "C": 1, "D": 1}


@pytest.mark.parametrize(
    ("job", "split", "config", "reason"),
    [
        (UPSERT, "", TO_EITHER, "cannot tell them from new rows"),
        (UPSERT, ', once = "{body.sku}"', GATHERING, "gathered"),
        (UPSERT + REPLACE, "", TO_BOTH, "a list is new"),
        (COLLECTION, ', once = "{body.sku}"', CONFIG.replace('["db"]', '["crm"]'), "no single record"),
    ],
    ids=["unpaired", "gather", "list", "collection"],
)
async def test_an_unguarded_correction_behind_another_file_is_held(tmp_path, job, split, config, reason):
    async with open_shop(tmp_path, job, split, config=config) as shop:
        await shop.send("B,ask C,1")
        await shop.send("D,2 F,2", "other")
        await shop.send("E,1 B,1 C,1")
        assert sum("W481" in text and reason in text for text in await shop.list_reasons()) == 1
        assert "B" not in shop.prices()


@pytest.mark.parametrize("job", [UPSERT, UPSERT + REPLACE], ids=["upsert", "list"])
@pytest.mark.parametrize("names", [["prices"] * 3, ["monday", "tuesday", "wednesday"]], ids=["one name", "dated"])
async def test_a_daily_export_that_mends_an_old_fault_is_not_held(tmp_path, job, names):
    async with open_shop(tmp_path, job, config=TO_EITHER) as shop:
        for name, rows in zip(names, ["B,ask C,1", "C,1 D,1", "E,1 B,1 C,1"], strict=True):
            await shop.send(rows, name)
        assert not any("W481" in text for text in await shop.list_reasons())
        assert shop.prices()["B"] == 1
