"""No action of an operator loses or doubles a row of a part, and no figure takes a part for one row."""

import json
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from support import held_items
from support.encryption import encrypting
from support.subject_bus import finish
from support.waiting import until
from support.workbooks import workbook

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.cli.repair import dead_letters
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.repairs import REPAIRS_BOOK
from esb.errors import StoreError
from esb.features.canary.control import start_configured
from esb.features.canary.queries import read_outcomes
from esb.features.canary.slot import CanarySlot
from esb.features.quality.commands import bad_share
from esb.features.replay import verb_commands
from esb.features.report.commands import _failed_share
from esb.testing.harness import open_harness

CONFIG = """
esb = 2
[bus]
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
id_column = "delivery_id"
[target.new]
sql = "sqlite:///shop.db"
table = "other"
[target.log]
file = "out"
name = "rows.txt"
append = true
[target.api]
memory = "api"
[map.row]
sku = 'body.sku'
n = 'int(body.n)'
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv" }, { split = "rows", size = 50 }, { map = "row" }, { write = "json" }]
keys = { sku = "{body.sku}" }
to = ["db"]
"""
TABLES = """CREATE TABLE stock (sku TEXT, n INTEGER CHECK (n >= 0), delivery_id TEXT UNIQUE);
CREATE TABLE other (sku TEXT, n INTEGER);
CREATE TABLE latest (sku TEXT PRIMARY KEY, n INTEGER CHECK (n >= 0))"""
LAYOUT = '[[field]]\nname = "sku"\nwidth = 9\n[[field]]\nname = "n"\nwidth = 2\n'
NO_SIGN = ("int(body.n)", "int(body.n) < 0 ? -int(body.n) : int(body.n)")
UPSERT = ('"stock"\nid_column = "delivery_id"', '"latest"\nupsert = "sku"')
BOTH = ('["db"]', '["db", "log"]')
WITHOUT_DB = (CONFIG[CONFIG.index("[target.db]") : CONFIG.index("[target.new]")], "")


@pytest.fixture(autouse=True)
def small_parts(monkeypatch):
    monkeypatch.setattr("esb.engine.staged.row_parts.MIN_PART_ROWS", 2)


def changed(text, changes):
    for old, new in changes:
        assert old in text
        text = text.replace(old, new)
    return text


class Shop:
    def __init__(self, harness, folder, text):
        self.harness, self.folder, self.text = harness, folder, text

    async def get(self, path, **fields):
        return await find_endpoint("GET", path).run(create_control_bus(self.harness.bus), fields)

    async def post(self, path, **fields):
        handler = find_endpoint("POST", path).run
        response = await handler(create_control_bus(self.harness.bus), {"actor": "ada", "reason": "a test", **fields})
        await self.harness.advance(2)
        return response

    async def send(self, body):
        await self.harness.send("stock", body)
        await self.harness.settled()

    async def load(self, *numbers):
        await self.send("sku,n\n" + "".join(f"A{at},{n}\n" for at, n in enumerate(numbers)))

    async def apply(self, *changes, **moved):
        self.text = changed(self.text, changes)
        await self.harness.apply_config(self.text, moved=moved)
        await self.harness.advance(2)

    async def replay(self, kind, **fields):
        name = f"r{len((await self.get('/replays'))['replays'])}"
        await self.post("/replays", kind=kind, all=True, name=name, **fields)
        while (await self.get("/replays/{name}", name=name))["phase"] == "running":
            await self.harness.advance(1)

    async def held(self, kind):
        return await held_items.found(self.harness.bus.store, kind)

    def numbers(self, table="stock"):
        with closing(sqlite3.connect(self.folder / "shop.db")) as db:
            return sorted(n for (n,) in db.execute(f"SELECT n FROM {table}"))

    def logged(self):
        return sorted(json.loads(line)["n"] for line in (self.folder / "out" / "rows.txt").read_text().splitlines())


@asynccontextmanager
async def open_shop(folder, *changes, encrypt=False):
    with closing(sqlite3.connect(folder / "shop.db")) as db:
        db.executescript(TABLES)
    text = changed(encrypting(CONFIG, folder) if encrypt else CONFIG, changes)
    async with open_harness(text, files={"row.toml": LAYOUT}, folder=folder, real=["db", "new", "log"]) as harness:
        yield Shop(harness, folder, text)
        assert (await harness.bus.store.query(check_accounting_now)).balanced


@pytest.mark.parametrize(("through", "encrypt"), [("now", False), ("sent", False), ("now", True)])
@pytest.mark.soak(ci_step=3)
async def test_a_row_that_has_left_its_part_is_not_replayed_with_it(tmp_path, through, encrypt):
    async with open_shop(tmp_path, encrypt=encrypt) as shop:
        await shop.load(1, -2, 3)
        await shop.apply(NO_SIGN)
        await shop.replay("dead")
        assert shop.numbers() == [1, 2, 3]
        await shop.replay("delivered", through=through)
        assert (shop.numbers(), await shop.held("dead")) == ([1, 1, 2, 2, 3, 3], [])


async def test_a_replay_of_changes_sends_only_the_changed_rows(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.load(1, -2, 3)
        await shop.apply(NO_SIGN)
        await shop.replay("delivered", changed=True)
        assert shop.numbers() == [1, 3]
        await shop.apply((": int(body.n)", ": int(body.n) * int(body.n)"))
        for _ in range(2):
            await shop.replay("delivered", changed=True)
            assert shop.numbers() == [1, 3, 9]
        await shop.replay("delivered", through="sent")
        assert shop.numbers() == [1, 1, 3, 9, 9]


async def test_the_key_of_one_row_replays_only_that_row(tmp_path, monkeypatch):
    async with open_shop(tmp_path) as shop:
        await shop.load(1, 2, 3)
        trace = await shop.get("/trace/{id}", id="A1")
        monkeypatch.setattr(verb_commands, "call_api", lambda *_, **__: trace)
        await shop.post("/send-again", id=verb_commands._choose(None, "A1", None, None))
        assert shop.numbers() == [1, 2, 2, 3]


async def test_a_damaged_part_is_listed_as_one_message_and_is_not_replayed(tmp_path):
    async with open_shop(tmp_path) as shop:
        await shop.load(1, 2, 3)
        await shop.send("sku,n\nB,4\nC,5\n")
        damage = "UPDATE body SET data = x'00' WHERE id = (SELECT body FROM message WHERE id = (SELECT min(message) FROM joined))"
        await shop.harness.bus.store.write(lambda transaction: transaction.db.execute(damage).rowcount)
        listed = (await shop.get("/messages"))["messages"]
        assert sorted(item["keys"]["sku"] for item in listed if item["keys"]) == ["A0, A1, A2", "B", "C"]
        with pytest.raises(StoreError, match="has many rows"):
            await shop.post("/send-again", id=f"{listed[-2]['id']}.db", through="sent")


async def test_a_moved_target_gives_its_successor_each_row_once(tmp_path):
    both = ('["db"]', '["db", "new"]')
    async with open_shop(tmp_path, both) as shop:
        await shop.load(1, -2)
        await shop.post("/pause", scope="target", name="db")
        await shop.post("/held/{kind}/release", kind="dead", all=True)
        await shop.apply(both[::-1])
        await shop.load(3, 4)
        await shop.apply(WITHOUT_DB, ('["db"]', '["new"]'), db="new")
        assert (shop.numbers("other"), await shop.held("dead")) == ([-2, 1, 3, 4], [])


@pytest.mark.parametrize(
    ("changes", "stock", "other", "parked"),
    [
        ([NO_SIGN], [1, 2], [], []),
        ([('["db"]', '["new"]')], [], [-2, 1], []),
        ([('["db"]', '["api"]'), (", size = 50", "")], [], [], []),
        ([("int(body.n)", "6 / (int(body.n) + 2)")], [2], [], ["db"]),
    ],
)
@pytest.mark.soak(ci_step=4)
async def test_each_row_of_a_waiting_part_is_updated_or_parked(tmp_path, changes, stock, other, parked):
    async with open_shop(tmp_path) as shop:
        await shop.post("/pause", scope="target", name="db")
        await shop.load(1, -2)
        await shop.apply(*changes)
        await shop.post("/waiting/update", target="db")
        await shop.post("/resume", scope="target", name="db")
        assert (shop.numbers(), shop.numbers("other")) == (stock, other)
        assert [item.target for item in await shop.held("parked")] == parked


async def test_a_waiting_part_is_divided_when_its_target_gets_batch(tmp_path):
    batch = ('table = "stock"', 'table = "stock"\nbatch = { count = 5, wait = "1s" }')
    async with open_shop(tmp_path) as shop:
        await shop.post("/pause", scope="target", name="db")
        await shop.load(1, 2)
        await shop.apply(batch, (", size = 50", ""))
        await shop.post("/resume", scope="target", name="db")
        assert shop.numbers() == [1, 2]


@pytest.mark.parametrize(
    ("more", "encrypt"), [("", False), ("B,5\nC,6\n", False), ("B,5\nC,6\n", True), ("C,6\nD,7\n", False)]
)
async def test_a_release_compares_the_keys_of_later_parts(tmp_path, more, encrypt):
    async with open_shop(tmp_path, UPSERT, encrypt=encrypt) as shop:
        await shop.send(f"sku,n\nA,1\nB,-2\n{more}")
        warnings = (await shop.post("/held/{kind}/release", kind="dead", all=True))["warnings"]
    assert ["overwrites a newer value" in text for text in warnings] == [True] * ("B" in more)


async def test_an_outdated_row_names_the_newer_row_of_a_later_part(tmp_path):
    async with open_shop(tmp_path, UPSERT) as shop:
        await shop.send("sku,n\nA,1\nB,-2\n")
        await shop.send("sku,n\nC,3\nD,4\nB,5\n")
        (warning,) = (await shop.post("/held/{kind}/release", kind="dead", all=True))["warnings"]
        newer = (await shop.get("/messages", key="sku=B"))["messages"][0]
    assert newer["id"] in warning


@pytest.mark.parametrize("size", [1, 50])
async def test_a_held_row_is_shown_with_its_line_once(tmp_path, capsys, size):
    async with open_shop(tmp_path, ("size = 50", f"size = {size}")) as shop:
        await shop.load(1, -1, 2)
        dead_letters._print_rows(await shop.get("/held/{kind}", kind="dead", all=True))
    assert capsys.readouterr().out.count("line 3: the database refuses") == 1


async def test_shares_of_failures_count_rows(tmp_path):
    async with open_shop(tmp_path, encrypt=True) as shop:
        await shop.load("x", *range(-1, 98))
        assert bad_share((await shop.get("/quality"))["routes"]) == 0.01
        assert _failed_share((await shop.get("/report"))["routes"][0]).split()[0] in ("2", "2.0")
        (counts,) = (await shop.harness.bus.store.query(read_outcomes, 0, ["stock"])).values()
        assert round(counts.failed / counts.sent, 2) == 0.02


@pytest.mark.parametrize("is_late", [False, True])
async def test_an_erasure_drops_no_waiting_row_of_others(tmp_path, is_late):
    key = ("keys = {", 'keys = { customer = "{body.customer}",')
    async with open_shop(tmp_path, *[key] * (not is_late)) as shop:
        await shop.post("/pause", scope="target", name="db")
        await shop.send("sku,n,customer\nA,1,\nB,2,anna-4711\nC,3,\n")
        await shop.apply(*[key] * is_late)
        await shop.post("/subject/erase", subject="customer=anna-4711")
        await shop.post("/resume", scope="target", name="db")
        assert shop.numbers() == [1, 3]


async def test_an_export_has_the_row_of_its_subject_and_no_other(tmp_path):
    async with open_shop(tmp_path, encrypt=True) as shop:
        await shop.load(1, 2, 3)
        exported = await shop.post("/subject/export", subject="sku=A1")
    assert [row["body"]["text"] for row in exported["exported"]] == ["sku,n\nA1,2\n"]


@pytest.mark.parametrize("is_late", [False, True])
async def test_an_erased_row_of_a_waiting_part_becomes_no_dead_letter(tmp_path, is_late):
    key = ("keys = {", 'keys = { customer = "{body.customer}",')
    async with open_shop(tmp_path, *[key] * (not is_late)) as shop:
        await shop.post("/pause", scope="target", name="db")
        await shop.send("sku,n,customer\nA,1,bob\nB,-2,anna-4711\nC,-3,carl\n")
        await shop.apply(*[key] * is_late)
        await shop.post("/subject/erase", subject="customer=anna-4711")
        await shop.post("/resume", scope="target", name="db")
        await finish(shop.harness)
        assert len(await shop.held("dead")) == 1


async def test_a_canary_that_only_changes_size_finds_no_difference(tmp_path):
    (tmp_path / "next.toml").write_text(CONFIG)
    canary = ("[bus]", '[bus]\ncanary = { config = "next.toml", share = "100%" }')
    async with open_shop(tmp_path, canary, ("size = 50", "size = 1")) as shop:
        await start_configured(shop.harness.bus)
        await shop.load(1, -2, "x", 4)
        evidence = shop.harness.bus.parts[CanarySlot].trial.evidence
        await until(lambda: evidence.total.compared)
        assert (evidence.total.differ, evidence.total.fails, shop.numbers()) == (0, 0, [1, 4])


async def test_each_repaired_row_is_counted_once(tmp_path):
    (tmp_path / "contracts").mkdir()
    (tmp_path / "contracts" / "row@1.json").write_text('{"properties": {"sku": {"pattern": "^[A-Z]"}}}')
    repair = """{ repair = "row@1", set = { "body.sku" = 'body.sku.upperAscii()' } }, { write"""
    async with open_shop(tmp_path, ("{ write", repair)) as shop:
        await shop.send("sku,n\na,1\na,-2\nC,3\nd,4\n")
        query = f"SELECT sum(n) FROM account WHERE book = '{REPAIRS_BOOK}'"
        assert await shop.harness.bus.store.query(lambda db: db.execute(query).fetchone()) == (3,)


async def test_max_bad_counts_rows(tmp_path):
    async with open_shop(tmp_path, ("size = 50", 'size = 50, max_bad = "25%"')) as shop:
        await shop.load(1, 2, "x", 3, 4)
        await shop.load(5, "x", "x", 6, 7)
        assert shop.numbers() == [1, 2, 3, 4]


ROWS = [("Zebulon-1", 1), ("Zebulon-2", -2), ("Zebulon-3", 3)]
FILES = {
    '"csv" }, { split = "rows"': lambda: "sku,n\n" + "\n".join(f"{a},{b}" for a, b in ROWS),
    '"fixed", layout = "row.toml" }, { split = "rows"': lambda: "".join(f"{a}{b:<2}\n" for a, b in ROWS),
    '"xml" }, { split = "body.r.i"': lambda: f"<r>{''.join(f'<i><sku>{a}</sku><n>{b}</n></i>' for a, b in ROWS)}</r>",
    '"xlsx" }, { split = "rows"': lambda: workbook([["sku", "n"], *map(list, ROWS)]),
}


@pytest.mark.parametrize("read", FILES, ids=lambda read: read.split('"')[1])
@pytest.mark.soak(ci_step=4)
async def test_a_hidden_field_is_hidden_in_each_row_also_under_another_name(tmp_path, read):
    changes = (next(iter(FILES)), read), ("[bus]", '[bus]\nhide = ["sku"]'), ("sku = 'b", "delivery_id = 'b")
    async with open_shop(tmp_path, *changes, ('id_column = "delivery_id"', "")) as shop:
        await shop.send(FILES[read]())
        assert shop.numbers() == [1, 3]
        assert "Zebulon" not in str(await shop.post("/subject/export", subject="sku=Zebulon-3"))
        for message in (await shop.get("/messages"))["messages"]:
            assert "Zebulon" not in str(await shop.get("/messages/{id}", id=message["id"], body="1"))
            assert "Zebulon" not in str(await shop.get("/explain/{id}", id=message["id"], steps="1"))
