"""A held item ends once all its targets have got a newer value, or the same is held again, and only then."""

import re
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support import held_items
from support.encryption import encrypting
from support.page_bus import open_page_bus

from esb.admin.changes.applying import reload
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.dead_letter_commands import list_held, release_held
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.messages.message_trace import trace_message
from esb.admin.monitoring.incidents import find_incidents
from esb.admin.monitoring.status import read_status
from esb.engine.store.journal_chain import OperatorAction
from esb.engine.store.sqlite.selects import select_value
from esb.features.alerts.causes import read_causes
from esb.features.alerts.gauges import alarm_gauges, read_details
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

SQL = 'sql = "sqlite:///shop.db"\ntable = "prices"\nupsert = "sku"'
STEPS = '{ read = "csv" }, { split = "rows" }, { map = "row" }, { write = "json" }'
CONFIG = f"""esb = 2
[bus]
[defaults]
owner = "tests@example.org"
[target.db]
{SQL}
[target.log]
memory = "log"
[target.shop]
http = "PUT http://127.0.0.1:9/p/{{body.sku}}"
[map.row]
sku = 'body.sku'
n = 'int(body.n)'
[route.r]
from = {{ memory = "r" }}
do = [{STEPS}]
to = ["db"]
"""
TABLES = """CREATE TABLE prices (sku TEXT PRIMARY KEY, n INTEGER CHECK (n >= 0), stock INTEGER);
CREATE TABLE tiers (sku TEXT REFERENCES prices (sku), n INTEGER CHECK (n >= 0))"""
REFUSE_ONE = "CREATE TRIGGER refuse BEFORE INSERT ON counts WHEN new.n = 1 BEGIN SELECT RAISE(ABORT, 'no'); END"
UPSERT = 'upsert = "sku"'
SIZE = ('"rows"', '"rows", size = 50')
EQUAL = (UPSERT, UPSERT + '\nreplace = "all"')
WHOLE = (UPSERT, 'replace = "all"')
PUT = ('["db"]', '["shop"]')
BY_KEY = {
    "upsert": [],
    "size": [SIZE],
    "own order": [(UPSERT, UPSERT + '\norder_by = "all"\nwhen_stuck = "skip"')],
    "no order": [(UPSERT, UPSERT + '\norder_by = "none"')],
    "scopes": [(UPSERT, 'replace = ["sku"]')],
    "equal scopes": [(UPSERT, UPSERT + '\nreplace = ["sku"]')],
    "types": [('"csv"', '"csv", types = { n = "int" }')],
    "set": [('{ map = "row" }', '{ set = { "body.n" = "int(body.n)" } }')],
    "filter": [("{ write", '{ keep = "body.n != 0", reason = "free" }, { write')],
    "case": [('to = ["db"]', 'cases = [{ name = "priced", when = "body.n != 0", to = ["db"] }]')],
    "other route": [('to = ["db"]', 'to = ["route:s"]\n[route.s]\nfrom = { route = true }\nto = ["db"]')],
    "one list": [
        ('{ split = "rows" }, { map = "row" }', '{ map = "row", each = "body.rows" }'),
        ("'body.", "'item."),
        ("(body.", "(item."),
    ],
    "lines": [
        (UPSERT, UPSERT + '\nlines = { tiers = "tiers.sku" }'),
        ("n = 'int(body.n)'", "tiers = '[{\"n\": int(body.n)}]'"),
    ],
}


class Shop:
    def __init__(self, harness):
        self.harness, self.control, self.watch = harness, create_control_bus(harness.bus), OutdatedWatch(harness.bus)

    async def load(self, rows, name="a.csv"):
        """Returns whether a held item needs a person afterwards."""
        body = rows if isinstance(rows, bytes) else "\n".join(["sku,n", *rows.split(), ""])
        await self.harness.send("r", body, about={"name": name, "path": f"in/{name}", "size": len(body)})
        return await self.is_red()

    async def is_red(self):
        await self.harness.settled()
        await self.watch.check()
        return any(item.held for item in find_incidents(await read_status(self.control, {})))

    async def held(self, **selection):
        return await list_held(self.control, {"kind": "held", **selection})

    async def count_held(self):
        return sum(group["count"] for group in (await self.held())["groups"])

    async def keep_held(self):
        for queue in ("quarantine", "dead"):
            await held_items.edit_unchanged(self.harness.bus.store, queue)

    async def trace(self, item):
        return (await trace_message(self.control, {"id": item["id"]}))["journeys"][-1]

    async def only_item(self):
        held = await self.held()
        [item] = [*held["messages"], *held["deliveries"]]
        return item

    async def set_paused(self, verb, target):
        request = {"scope": "target", "name": target, "actor": "ada", "reason": "maintenance"}
        await find_endpoint("POST", verb).handler(self.control, request)


@asynccontextmanager
async def open_shop(folder, *changes, encrypt=False):
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.executescript(TABLES)
    text = encrypting(CONFIG, folder) if encrypt else CONFIG
    for old, new in changes:
        assert old in text
        text = text.replace(old, new)
    async with open_harness(text, folder=folder, real=["db"]) as harness:
        yield Shop(harness)


@pytest.mark.soak(ci_step=7)
@pytest.mark.parametrize("wrong", ["x", "-1"])
@pytest.mark.parametrize("job", BY_KEY)
async def test_only_a_delivered_newer_value_of_its_key_ends_the_problem(tmp_path, job, wrong):
    async with open_shop(tmp_path, *BY_KEY[job]) as shop:
        assert not await shop.load("A,1 B,1")
        assert await shop.load(f"A,2 B,{wrong}")
        assert await shop.load("A,3")
        assert not await shop.load("A,4 B,4")
        assert await shop.count_held() == 0


@pytest.mark.soak(ci_step=7)
@pytest.mark.parametrize("wrong", ["x", "-1"])
@pytest.mark.parametrize("job", BY_KEY)
async def test_a_list_that_brings_the_same_bad_row_again_adds_no_item(tmp_path, job, wrong):
    async with open_shop(tmp_path, *BY_KEY[job]) as shop:
        for _ in range(3):
            assert await shop.load(f"A,1 B,{wrong}")
            assert await shop.count_held() == 1


@pytest.mark.parametrize(("wrong", "encrypt"), [("x", False), ("-1", True)])
async def test_the_trace_of_a_replaced_row_keeps_its_reason_and_names_the_later_one(tmp_path, wrong, encrypt):
    async with open_shop(tmp_path, encrypt=encrypt) as shop:
        await shop.load(f"A,1 B,{wrong}")
        first = await shop.only_item()
        await shop.load(f"C,1 A,2 B,{wrong}", "b.csv")
        second = await shop.only_item()
        await shop.load("B,2", "c.csv")
        for item, note in ((first, f"by {second['id'][:36]}, which is the same"), (second, "a newer value")):
            traced = await shop.trace(item)
            assert traced["state"] == "superseded"
            assert (traced["deliveries"] or [traced])[0]["reason"] == item["reason"]
            assert note in traced["trace"]["notes"][0]


@pytest.mark.parametrize(
    ("changes", "lists"),
    [
        ([], ["B,x", "B,y"]),
        ([], ["B,-1", "B,-2"]),
        ([], ["B,x", "C,x"]),
        ([], ["B,x B,x"]),
        ([], [b"sku,n,name\nB,-1,bolt\n", b"sku,n,name\nB,-1,nut\n"]),
        ([PUT, ("PUT", "POST")], ["B,x", "B,x"]),
        ([PUT, ("PUT", "PATCH")], ["B,x", "B,x"]),
        ([('["db"]', '["db", "shop"]'), ("PUT", "POST")], ["B,x", "B,x"]),
    ],
    ids=["other value", "other refused value", "other key", "one list", "unsent field", "POST", "PATCH", "also POST"],
)
async def test_rows_that_may_be_two_bookings_both_stay_held(tmp_path, changes, lists):
    async with open_shop(tmp_path, *changes) as shop:
        for rows in lists:
            await shop.harness.send("r", rows if isinstance(rows, bytes) else "\n".join(["sku,n", *rows.split(), ""]))
            await shop.is_red()
        assert await shop.count_held() == 2


async def test_a_part_that_its_group_waits_for_stays_held_after_a_newer_value(tmp_path):
    async with open_shop(tmp_path, ("{ write", '{ gather = "split" }, { write')) as shop:
        await shop.load("A,1 B,x")
        await shop.load("A,1 B,x", "b.csv")
        await shop.load("B,2", "c.csv")
        assert await shop.count_held() == 2


async def test_a_message_that_conflicts_with_another_is_left_to_a_person(tmp_path):
    async with open_shop(tmp_path, ('"rows"', '"rows", once = "{body.id}"')) as shop:
        for number, row in enumerate(["1,B,1", "1,B,2", "2,B,3"]):
            await shop.load(f"id,sku,n\n{row}\n".encode(), f"{number}.csv")
        assert await shop.count_held() == 1


@pytest.mark.parametrize("wrong", ["x", "-1"])
async def test_the_correction_of_a_superseded_row_takes_its_once_key_and_keeps_its_age(tmp_path, wrong):
    async with open_shop(tmp_path, ('"rows"', '"rows", once = "{body.id}"')) as shop:
        assert not await shop.load(f"id,sku,n\n1,B,{wrong}\n2,B,2\n".encode())
        await shop.load(b"id,sku,n\n1,B,1\n2,B,2\n", "b.csv")
        assert (await shop.only_item())["reason"].startswith("outdated: ")


async def test_the_row_that_stays_is_released_after_the_other_values_before_it(tmp_path):
    async with open_shop(tmp_path, ('"prices"', '"counts"')) as shop:
        with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
            refuse_all = REFUSE_ONE.replace("= 1", "> 0")
            db.executescript(f"CREATE TABLE counts (sku TEXT PRIMARY KEY, n INTEGER); {refuse_all}")
            for n in (1, 2, 1):
                await shop.load(f"B,{n}")
            db.executescript("DROP TRIGGER refuse")
            assert (await release_held(shop.control, {"kind": "dead", "all": True}))["released"] == 2
            await shop.harness.settled()
            assert db.execute("SELECT * FROM counts").fetchall() == [("B", 1)]


@pytest.mark.parametrize("wrong", ["x", "-1"])
async def test_an_edited_item_is_not_ended_by_a_repeat(tmp_path, wrong):
    async with open_shop(tmp_path) as shop:
        await shop.load(f"B,{wrong}")
        await shop.keep_held()
        await shop.load(f"B,{wrong}", "b.csv")
        assert await shop.count_held() == 2


@pytest.mark.soak(ci_step=3)
@pytest.mark.parametrize("wrong", ["A,1 B,x C,1", "A,1 B,-1 C,1", "A,1 B,1,1 C,1", "", b"sku,sku\n\xff\x00"])
@pytest.mark.parametrize("job", [WHOLE, EQUAL], ids=["replace", "keep equal"])
async def test_a_newer_whole_list_outdates_also_the_rows_that_it_lacks(tmp_path, job, wrong):
    async with open_shop(tmp_path, job) as shop:
        assert not await shop.load("A,1 B,1 C,1")
        assert await shop.load(wrong)
        assert not await shop.load("A,2 C,2")


@pytest.mark.parametrize(("value", "is_red"), [("2", False), ("y", True)])
async def test_a_returned_row_takes_the_place_of_the_held_one_at_any_target(tmp_path, value, is_red):
    async with open_shop(tmp_path, ('["db"]', '["log"]')) as shop:
        assert await shop.load("A,1 B,x")
        (group,) = (await shop.held())["groups"]
        reason = group["reason"].replace('"', '""')
        assert await shop.load(f'sku,n,line,reason\nB,{value},3,"{reason}"\n'.encode()) == is_red
        assert sum(group["outdated"] for group in (await shop.held())["groups"]) == 1


async def test_a_file_that_only_seems_to_correct_a_row_does_not_outdate_it(tmp_path):
    async with open_shop(tmp_path, ('["db"]', '["log"]')) as shop:
        await shop.load("A,1 B,x")
        await shop.load("A,1 C,2")
        assert [group["outdated"] for group in (await shop.held())["groups"]] == [0, 0]


async def test_returned_rows_outdate_only_their_own_keys(tmp_path):
    async with open_shop(tmp_path, EQUAL) as shop:
        await shop.load("A,1 B,x C,-1")
        assert await shop.load("B,2", "a.bad.jsonl")
        assert not await shop.load("C,2", "a.bad.jsonl")


@pytest.mark.parametrize("changes", [[], [SIZE]])
async def test_a_newer_value_that_is_refused_outdates_nothing(tmp_path, changes):
    async with open_shop(tmp_path, *changes) as shop:
        await shop.load("B,x")
        await shop.load("A,1 B,-1 C,1")
        assert [group["outdated"] for group in (await shop.held())["groups"]] == [0, 0]


async def test_each_target_must_have_got_the_newer_value(tmp_path):
    async with open_shop(tmp_path, ('["db"]', '["db", "shop"]')) as shop:
        await shop.load("B,x")
        await shop.set_paused("/pause", "shop")
        assert await shop.load("B,2")
        await shop.set_paused("/resume", "shop")
        assert not await shop.is_red()


@pytest.mark.parametrize(
    "changes",
    [
        [('["db"]', '["db", "log"]')],
        [PUT, ("PUT", "PATCH")],
        [PUT, ("/{body.sku}", "")],
        [('table = "prices"\n' + UPSERT, 'statement = "UPDATE prices SET n = n + :n WHERE sku = :sku"')],
        [("'body.sku'", "'body.sku + string(int(body.n))'")],
    ],
    ids=["a target that appends", "PATCH", "a collection", "a sum", "an unknown key"],
)
async def test_a_row_stays_a_problem_if_a_later_one_may_not_replace_it(tmp_path, changes):
    async with open_shop(tmp_path, *changes) as shop:
        await shop.load("B,x")
        await shop.load("B,2")
        assert {group["outdated"] for group in (await shop.held())["groups"]} == {0}


async def test_the_address_of_a_put_is_compared_with_its_capitals(tmp_path):
    async with open_shop(tmp_path, PUT) as shop:
        shop.harness.targets["shop"].answer("400")
        await shop.load("B,1")
        assert await shop.load("b,2")
        assert not await shop.load("B,2")


async def test_an_unreadable_file_is_outdated_by_the_file_that_replaces_its_result(tmp_path):
    file = (SQL, 'file = "out"\nname = "{source.name}.json"\nexists = "replace"')
    async with open_shop(tmp_path, file, (STEPS, '{ read = "json" }')) as shop:
        await shop.load(b"{")
        assert await shop.load(b"{}", "other")
        assert not await shop.load(b"{}")


@pytest.mark.parametrize("encrypt", [False, True])
async def test_an_outdated_item_stays_in_its_group_but_is_no_cause_of_an_alert(tmp_path, encrypt):
    async with open_shop(tmp_path, encrypt=encrypt) as shop:
        await shop.load("B,x")
        await shop.keep_held()
        [before] = (await shop.held())["groups"]
        assert not await shop.load("B,2")
        assert await shop.control.query(read_causes, shop.control.config) == []
        assert await shop.load("C,x")
        assert [cause["count"] for cause in await shop.control.query(read_causes, shop.control.config)] == [1]
        for span in ({}, {"since": "2000-01-01T00:00:00Z"}):
            held = await shop.held(group=before["group"], **span)
            assert [(group["count"], group["outdated"]) for group in held["groups"]] == [(2, 1)]
            assert [item["outdated"] for item in held["messages"]] == [True, False]


async def test_an_edit_is_judged_anew_and_a_release_must_insist(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.load("B,-1")
        await shop.keep_held()
        await shop.load("B,2")
        [item] = (await shop.held())["deliveries"]
        for body, is_red in [(b'{"sku": "Z", "n": 1}', True), (b'{"sku": "B", "n": 1}', False)]:
            await held_items.edit(shop.harness.bus.store, item["id"], body, OperatorAction(what="edit"))
            assert await shop.is_red() == is_red
        request = {"kind": "held", "all": True}
        assert (await release_held(shop.control, request))["released"] == 0
        assert (await release_held(shop.control, {**request, "keep_newer": False}))["released"] == 1


async def test_a_new_watch_finds_earlier_corrections_and_then_reads_no_rows(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.load("B,x C,x")
        shop.watch = OutdatedWatch(shop.harness.bus)
        await shop.load("B,2")
        assert await shop.count_held() == 1
        await shop.watch.check()
        assert await shop.watch.check() == 0


async def test_the_pages_call_an_item_outdated(tmp_path):
    async with open_page_bus(tmp_path, CONFIG.replace("[bus]\n", "").replace(*PUT)) as bus:
        shop = Shop(bus.harness)
        await shop.load("B,x")
        await shop.keep_held()
        await shop.load("B,2")
        [item] = (await shop.held())["messages"]
        for address in ("/", "/ui/held/quarantine", f"/ui/held/quarantine/item/{item['id']}", "/ui/routes/r"):
            assert re.search(r"(1|is|has) outdated", await bus.text(address))


JSON = (STEPS, '{ read = "json" }, { set = { "local.n" = "int(default(body.n, 0))" } }')
MAPPED = '{ read = "json" }, { map = "row" }, { write = "json" }'
STOCK = ("[route.r]", '[route.stock]\nfrom = { memory = "stock" }\nto = ["db"]\n[route.r]')
RENAMED = '{ read = "json" }, { set = { "body.n" = "int(body.price)" } }, { remove = ["body.price"] }'
OPTIONAL = ("[map.row]", "[map.row]\nnote = 'body.?note'")


@pytest.mark.parametrize("wrong", [b'"x"', b"-1"])
@pytest.mark.parametrize(
    ("changes", "field"),
    [([JSON], b"n"), ([(STEPS, MAPPED), OPTIONAL], b"n"), ([(STEPS, RENAMED)], b"price")],
    ids=["as it came", "map", "set"],
)
async def test_an_upsert_of_other_columns_outdates_nothing(tmp_path, changes, field, wrong):
    async with open_shop(tmp_path, STOCK, *changes) as shop:
        assert await shop.load(b'{"sku": "B", "%s": %s}' % (field, wrong))
        await shop.harness.send("stock", '{"sku": "B", "stock": 5}')
        assert await shop.is_red()
        assert not await shop.load(b'{"sku": "B", "%s": 2}' % field)


async def test_several_upserts_together_outdate_the_columns_that_are_not_ignored(tmp_path):
    async with open_shop(tmp_path, JSON, (UPSERT, UPSERT + '\nignore = ["note"]')) as shop:
        await shop.load(b'{"sku": "B", "n": -1, "stock": 1, "note": ""}')
        assert await shop.load(b'{"sku": "B", "n": 2}')
        assert not await shop.load(b'{"SKU": "B", "Stock": 2}')


@pytest.mark.parametrize(("key", "other", "wrong"), [("B", "b", "x"), ("007", "7", "-1")])
async def test_the_key_of_a_row_is_compared_with_its_capitals_and_zeros(tmp_path, key, other, wrong):
    async with open_shop(tmp_path) as shop:
        await shop.load(f"{key},{wrong}")
        assert await shop.load(f"{other},2")
        assert not await shop.load(f"{key},2")


@pytest.mark.parametrize(("old", "new"), [("+5", "5"), ("5", "+05")])
async def test_a_release_does_not_overwrite_a_newer_value_whose_key_has_another_spelling(tmp_path, old, new):
    async with open_shop(tmp_path, ('"prices"', '"counts"')) as shop:
        with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
            db.executescript(f"CREATE TABLE counts (sku INT PRIMARY KEY, n INTEGER); {REFUSE_ONE}")
            await shop.load(f"{old},1")
            await shop.load(f"{new},2")
            db.executescript("DROP TRIGGER refuse")
            await release_held(shop.control, {"kind": "dead", "all": True, "actor": "ada"})
            await shop.harness.settled()
            assert db.execute("SELECT * FROM counts").fetchall() == [(5, 2)]


@pytest.mark.parametrize("tenant", ['?shop={body.shop}"', '"\nheaders = { shop = "{body.shop}", id = "{message.id}" }'])
async def test_a_put_for_another_tenant_outdates_nothing(tmp_path, tenant):
    async with open_shop(tmp_path, PUT, JSON, ('{body.sku}"', "{body.sku}" + tenant)) as shop:
        await shop.load(b'{"sku": "B", "shop": "north", "n": "x"}')
        assert await shop.load(b'{"sku": "B", "shop": "south", "n": 2}')
        assert not await shop.load(b'{"sku": "B", "shop": "north", "n": 2}')


async def test_a_message_that_no_case_takes_may_be_for_another_target(tmp_path):
    cases = ('to = ["db"]', """cases = [{ name = "price", when = 'body.kind == "price"', to = ["shop"] }]""")
    async with open_shop(tmp_path, JSON, cases) as shop:
        await shop.load(b'{"sku": "B", "kind": "recall"}')
        assert await shop.load(b'{"sku": "B", "kind": "price"}')


async def test_a_file_that_is_upserted_without_a_split_becomes_outdated(tmp_path):
    async with open_shop(tmp_path, (STEPS, '{ read = "csv" }, { write = "json" }')) as shop:
        await shop.load("A,1 B,-1")
        assert await shop.load("A,2")
        assert not await shop.load("A,2 B,2")


@pytest.mark.parametrize("wrong", ["-1", "7"])
async def test_a_release_must_insist_also_after_the_newer_delivery_was_pruned(tmp_path, wrong):
    brief = ("[route.r]", '[route.r]\nretain = { body = "1m", journey = "1m" }')
    async with open_shop(tmp_path, brief, ("'int(body.n)'", "'int(body.n) + 0 % (int(body.n) - 7)'")) as shop:
        bus = shop.harness.bus
        await shop.load(f"B,{wrong}")
        await shop.keep_held()
        assert not await shop.load("B,2")
        for _ in range(4):
            await shop.harness.advance(3700)
            await bus.store.maintenance.run({"r": bus.config.routes["r"].retain})
        assert not await bus.store.query(select_value, "SELECT count(*) FROM delivery WHERE state = 'delivered'")
        bus.config.file.write_text(bus.config.file.read_text().replace("- 7", "- 8"))
        await reload(bus)
        refused = await release_held(shop.control, {"kind": "held", "all": True})
        assert (refused["released"], len(refused["outdated"])) == (0, 1)
        assert ".db. Hint: to keep the newer value" in refused["warnings"][0]
        assert "outdated" not in await release_held(shop.control, {"kind": "held", "all": True, "keep_newer": False})


async def test_the_metrics_count_outdated_items(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.load("A,x B,x C,-1")
        await shop.keep_held()
        await shop.load("B,2 C,2")
        gauges = alarm_gauges(await read_status(shop.control, {}), await read_details(shop.control))
        found = {(it.name, *it.labels.values()): it.value for gauge in gauges for it in gauge.samples if it.value}
        assert {key: count for key, count in found.items() if "outdated" in key[0]} == {
            ("esb_outdated", "r", "", "quarantine"): 1,
            ("esb_outdated", "r", "db", "dead"): 1,
        }


@pytest.mark.parametrize("changes", [[], [WHOLE]], ids=["row", "list"])
async def test_an_outdated_item_that_fails_again_is_not_called_released_and_is_no_problem(tmp_path, changes):
    async with open_shop(tmp_path, *changes) as shop:
        await shop.load("A,1 B,x")
        await shop.keep_held()
        assert not await shop.load("A,2 B,2")
        response = await release_held(shop.control, {"kind": "quarantine", "all": True})
        assert (response["released"], len(response["held_again"]), response.get("outdated")) == (0, 1, None)
        assert not await shop.is_red()
