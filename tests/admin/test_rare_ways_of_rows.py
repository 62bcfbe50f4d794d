"""Rows in parts behave like single rows also on the ways that the seeded comparison does not take."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing
from functools import partial
from math import inf

import pytest
from esb_plugins.adapters.sql.target import TableTarget
from support import held_items

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.serializers import to_plain
from esb.engine.store import retention
from esb.engine.store.body_rows import BodyRows
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.parts.dividing import divide
from esb.engine.store.sqlite.selects import select_value
from esb.errors import Rejected
from esb.features.cluster.nodes.homes import _hold_back
from esb.testing.harness import open_harness
from esb.testing.recordings.capture import read_traffic

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[target.db]
sql = "sqlite:///shop.db"
table = "stock"
upsert = "sku"
[target.log]
file = "out"
name = "rows.txt"
append = true
[map.row]
sku = 'body.sku'
n = 'int(body.n)'
[route.stock]
from = { memory = "stock" }
do = [{ read = "csv" }, { split = "rows", keys = { sku = "{body.sku}" } }, { map = "row" }, { write = "json" }]
"""
TO_TABLE = 'to = ["db"]\n'
BY_PARITY = """cases = [
  { name = "even", when = "body.n % 2 == 0", to = [EVEN] },
  { name = "odd", otherwise = true, to = [ODD] },
]
"""


def file_of(count, **others):
    return "sku,n\n" + "".join(f"A{n},{others.get(f'A{n}', n)}\n" for n in range(count))


def query(folder, sql):
    with closing(sqlite3.connect(folder / "shop.db")) as db, db:
        return db.execute(sql).fetchall()


def stock(folder):
    return dict(query(folder, "SELECT sku, n FROM stock"))


@asynccontextmanager
async def running(folder, text):
    query(folder, "CREATE TABLE stock (sku TEXT PRIMARY KEY, n INTEGER CHECK (n >= 0))")
    async with open_harness(text, folder=folder, real=["db", "log"]) as harness:
        yield harness
        assert (await harness.bus.store.query(check_accounting_now)).balanced


async def load(harness, text, source="stock"):
    await harness.send(source, text)
    await harness.settled()


async def ask(harness, method, path, **fields):
    fields |= {"actor": "ada", "reason": "a test"} if method == "POST" else {}
    return to_plain(await find_endpoint(method, path).run(create_control_bus(harness.bus), fields))


async def list_parts(harness):
    return await harness.bus.store.query(lambda db: [row for (row,) in db.execute("SELECT message FROM joined")])


async def test_rows_of_different_cases_are_appended_in_their_order(tmp_path):
    cases = BY_PARITY.replace("EVEN", '"log"').replace("ODD", '"log", "db"')
    async with running(tmp_path, CONFIG.replace('write = "json"', 'write = "csv"') + cases) as harness:
        await ask(harness, "POST", "/pause", scope="target", name="db")
        await load(harness, file_of(40))
    assert (tmp_path / "out" / "rows.txt").read_text() == file_of(40)


async def test_rows_that_are_too_few_for_a_part_are_listed_in_their_order(tmp_path):
    async with running(tmp_path, CONFIG + BY_PARITY.replace("EVEN", '"db"').replace("ODD", '"log"')) as harness:
        await load(harness, file_of(14))
        listed = (await ask(harness, "GET", "/messages", limit=14))["messages"]
    assert [message["keys"]["sku"] for message in reversed(listed)] == [f"A{n}" for n in range(14)]


async def test_a_row_does_not_overtake_one_that_reaches_its_table_through_another_route(tmp_path):
    cases = BY_PARITY.replace("EVEN", '"db"').replace("ODD", '"route:other"')
    other = "[route.other]\nfrom = { route = true }\n" + TO_TABLE
    rows = "".join(f"A{n},2\n" for n in range(20))
    async with running(tmp_path, CONFIG + cases + other) as harness:
        await load(harness, f"sku,n\n{rows}B,1\nB,2\n")
        assert await list_parts(harness)
    assert stock(tmp_path)["B"] == 2


@pytest.mark.parametrize("bad", [0, 7])
async def test_a_refused_row_blocks_the_later_lines_of_an_ordered_file(tmp_path, bad):
    file = tmp_path / "out" / "rows.txt"
    file.parent.mkdir()
    file.write_text("sku,n\nKäse,1\n", encoding="cp1252")
    text = CONFIG.replace("append = true", 'append = true\norder_by = "all"').replace('write = "json"', 'write = "csv"')
    async with running(tmp_path, text + 'to = ["log"]') as harness:
        await load(harness, file_of(20).replace(f"A{bad},", "Ä,"))
        assert len(await held_items.found(harness.bus.store, "dead")) == 1
        assert file.read_text("cp1252").splitlines()[2:] == file_of(bad).splitlines()[1:]
        await ask(harness, "POST", "/held/{kind}/discard", kind="dead", all=True)
        await harness.settled()
    assert file.read_text("cp1252").splitlines()[2:] == [f"A{n},{n}" for n in range(20) if n != bad]


async def test_rows_stay_single_if_a_refused_row_would_park_the_later_ones(tmp_path):
    ordered = 'append = true\norder_by = "all"\nwhen_stuck = "park-key"'
    async with running(tmp_path, CONFIG.replace("append = true", ordered) + 'to = ["log"]') as harness:
        await load(harness, file_of(20))
        assert await list_parts(harness) == []


async def test_a_part_that_is_divided_while_its_body_is_read_is_delivered(tmp_path, monkeypatch):
    read = BodyRows.read

    async def read_late(bodies, number):
        monkeypatch.undo()
        await harness.bus.store.write(lambda transaction: divide(transaction, part, {7}))
        return await read(bodies, number)

    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        await ask(harness, "POST", "/pause", scope="target", name="db")
        await load(harness, file_of(20).replace("A", "A" * 4000))
        [part] = await list_parts(harness)
        harness.bus.outbound.relay.windows["db"].clear()
        monkeypatch.setattr("esb.message.csv.flat_rows.KeptRows.take", lambda kept, body: (None, None))
        monkeypatch.setattr(BodyRows, "read", read_late)
        await ask(harness, "POST", "/resume", scope="target", name="db")
        await harness.settled()
        assert BodyRows.read is read
        assert len(stock(tmp_path)) == 20
        assert await harness.bus.store.query(lambda db: db.execute("SELECT * FROM attempt").fetchall()) == []


async def test_an_erasure_reports_a_row_that_is_under_way_in_its_part(tmp_path, monkeypatch):
    deliver = TableTarget.deliver_pipelined
    has_begun = asyncio.Event()
    may_end = asyncio.Event()

    async def deliver_slowly(target, deliveries, results):
        has_begun.set()
        await may_end.wait()
        await deliver(target, deliveries, results)

    monkeypatch.setattr(TableTarget, "deliver_pipelined", deliver_slowly)
    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        await harness.send("stock", file_of(20))
        await has_begun.wait()
        receipt = await ask(harness, "POST", "/subject/erase", subject="sku=A7")
        may_end.set()
        await harness.settled()
    assert receipt["targets"] == [{"target": "db", "received": 0, "dropped": 1, "queued": 1}]
    assert len(stock(tmp_path)) == 20


async def test_an_erasure_names_the_row_of_a_part_in_which_the_value_is_left(tmp_path):
    rows = "".join(f"A{n},{n},{'like anna-4711' if n == 7 else ''}\n" for n in range(20))
    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        await load(harness, "sku,n,remark\nanna-4711,1,\n")
        await load(harness, "sku,n,remark\n" + rows)
        receipt = await ask(harness, "POST", "/subject/erase", subject="sku=anna-4711")
        [row] = (await ask(harness, "GET", "/messages", key="sku=A7"))["messages"]
    [remainder] = receipt["remains"]
    assert (row["id"] in remainder["examples"], remainder["count"]) == (True, 2)  # the row and its file


async def test_erasing_the_first_row_of_a_part_leaves_the_newer_values_of_the_others_protected(tmp_path):
    def read_names(db):
        return {name for (name,) in db.execute("SELECT name FROM newest_value WHERE route <> ''")}

    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        query(tmp_path, "CREATE TRIGGER no BEFORE INSERT ON stock BEGIN SELECT RAISE(ABORT, 'no'); END")
        await load(harness, "sku,n\nA7,99\n")
        query(tmp_path, "DROP TRIGGER no")
        await load(harness, file_of(20))
        await OutdatedWatch(harness.bus).check()
        assert await list_parts(harness)
        names = await harness.bus.store.query(read_names)
        await ask(harness, "POST", "/subject/erase", subject="sku=A0")
        assert await harness.bus.store.query(read_names) == set(sorted(names)[1:])


async def test_each_row_of_a_part_that_is_left_behind_by_its_home_is_a_dead_letter(tmp_path):
    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        await ask(harness, "POST", "/pause", scope="target", name="db")
        await load(harness, file_of(20))
        rows = set(harness.bus.outbound.relay.windows["db"].rows)
        await harness.bus.store.write(lambda transaction: _hold_back(transaction, rows))
        assert len(await held_items.found(harness.bus.store, "dead")) == 20


async def test_a_recording_of_a_target_has_single_rows(tmp_path):
    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        await load(harness, file_of(20))
        recorded = read_traffic(harness.bus.store.folder, "target", "db", since=0, limit=2)
    assert [item.body for item in recorded] == [b'{"sku":"A18","n":18}', b'{"sku":"A19","n":19}']


async def test_a_hold_on_a_route_counts_its_rows(tmp_path):
    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        await load(harness, file_of(20))
        placed = await ask(harness, "POST", "/subject/hold", name="audit", route="stock")
    assert placed["holds"][0]["messages"] == 21


async def test_sending_a_delayed_part_now_counts_its_rows(tmp_path):
    async with running(tmp_path, CONFIG.replace("{ map =", '{ delay = "1h" }, { map =') + TO_TABLE) as harness:
        await load(harness, file_of(20))
        assert await list_parts(harness)
        assert (await ask(harness, "POST", "/now", target="db"))["now"] == 20


@pytest.mark.parametrize(("other", "kind"), [(2, "missing"), (15, "outdated")])
async def test_a_row_is_not_processed_again_behind_a_later_row_with_its_key_in_a_part(tmp_path, other, kind):
    text = CONFIG + BY_PARITY.replace("EVEN", '"log"').replace("ODD", '"db"')
    rows = [f"A{n},2\n" for n in range(20)]
    rows[7] = f"A{other},1\n"
    async with running(tmp_path, text) as harness:
        await load(harness, "sku,n\n" + "".join(rows))
        row = await harness.bus.store.query(select_value, "SELECT uid FROM message WHERE part = 8")
        await harness.apply_config(text.replace("% 2 == 0", "> 0"))
        compared = await ask(harness, "GET", "/process-again", ids=[row], target="log")
    assert [finding["kind"] for finding in compared["findings"] if finding["target"] == "log"] == [kind]


async def test_rows_that_were_refused_before_a_pause_are_tried_again_after_it(tmp_path, monkeypatch):
    async def refuse(target, deliveries, results):
        raise Rejected("the table takes nothing today")

    async with running(tmp_path, CONFIG + TO_TABLE) as harness:
        monkeypatch.setattr(TableTarget, "deliver_pipelined", refuse)
        await load(harness, file_of(100))
        dead = len(await held_items.found(harness.bus.store, "dead"))
        assert harness.bus.outbound.lanes["db"].flow.pause.cause == "rejections"
        monkeypatch.undo()
        await ask(harness, "POST", "/resume", scope="target", name="db")
        await harness.settled()
    assert len(stock(tmp_path)) == 100 - dead > 0


async def test_one_transaction_prunes_a_limited_number_of_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(retention, "CHUNK_ROWS", 40)
    async with running(tmp_path, CONFIG.replace('split = "rows"', 'split = "rows", size = 20') + TO_TABLE) as harness:
        await load(harness, file_of(100))
        pruned = []
        for prune in (retention.prune_bodies, retention.prune_journeys):
            step = partial(prune, route="stock", before=inf, parents=retention.WaitingParents())
            pruned += [await harness.bus.store.write(step) for _ in range(3)]
    assert [(item.bodies + item.journeys, item.more) for item in pruned] == [(2, True), (2, True), (1, False)] * 2
