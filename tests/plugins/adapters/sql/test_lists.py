"""With `replace` a table follows whole lists: it has the old one or the new one, and a part of a list deletes nothing."""

import json
from contextlib import asynccontextmanager
from datetime import UTC, datetime

import pytest
from esb_plugins.file_kit.rejected_files import rejected_files
from support import held_items
from support.encryption import encrypting
from support.servers.databases import PASSWORD, mariadb_server, pgbouncer_server, postgresql_server
from support.small_configs import found
from support.sql_drivers import MARKS, chosen_database

from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.request_parsing import BadRequest
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import ConfigError
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
db = "env:LISTS_PASSWORD"
[target.db]
LOGIN
table = "prices"
KEYS
[target.api]
memory = "api"
[map.price]
day = 'body.Day'
sku = 'body.Sku.upperAscii()'
n = 'int(body.N)'
[route.r]
from = { memory = "r" }
ROUTE
"""
STEPS = 'do = [{ read = "csv" }, { split = "rows" }, { map = "price" }, { write = "json" }]\n'
ROUTE = STEPS + 'to = ["db"]'
TABLE = "CREATE TABLE prices (day varchar(9), sku varchar(9) PRIMARY KEY, n integer CHECK (n >= 0), note varchar(9))"
REPLACE, BY_DAY, EQUAL = 'replace = "all"', 'replace = ["day"]', 'replace = "all"\nupsert = "sku"'
EQUAL_BY_DAY = 'replace = "day"\nupsert = "sku"'
BOTH = pytest.mark.parametrize("keys", [REPLACE, EQUAL], ids=["replace", "equal"])
SCOPED = pytest.mark.parametrize("keys", [BY_DAY, EQUAL_BY_DAY], ids=["replace", "equal"])
EVERYWHERE = pytest.mark.parametrize("db", [pytest.param(it, marks=MARKS[it]) for it in MARKS], indirect=True)

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with mariadb_server() as server:
        yield server


@pytest.fixture
def db(request, tmp_path, monkeypatch):
    monkeypatch.setenv("LISTS_PASSWORD", PASSWORD)
    server = chosen_database(request, tmp_path)
    server.run(f"DROP TABLE IF EXISTS ordered; DROP TABLE IF EXISTS prices; {TABLE}")
    return server


class Shop:
    def __init__(self, harness, db):
        self.harness, self.db = harness, db

    async def send(self, rows, end="\n"):
        """`A1` is the row with the sku A and the number 1, and `tue:A1` has another day."""
        cells = (row.rpartition(":") for row in rows.split())
        lines = [f"{day if colon else 'mon'},{row[0].lower()},{row[1:]}" for day, colon, row in cells]
        return await self.send_body("\n".join(["Day,Sku,N", *lines]) + end)

    async def send_body(self, body, **more):
        accepted = await self.harness.send("r", body, **more)
        await self.harness.settled()
        return accepted.id

    async def call(self, method, path, **fields):
        return await find_endpoint(method, path).handler(create_control_bus(self.harness.bus), fields)

    async def act(self, path, **fields):
        response = await self.call("POST", path, actor="ada", reason="a test", **fields)
        await self.harness.advance(2)
        return response

    async def release(self, kind, **fields):
        return await self.act("/held/{kind}/release", kind=kind, all=True, **fields)

    async def reasons(self, kind):
        return [item.reason for item in await held_items.found(self.harness.bus.store, kind)]

    async def account(self, uid):
        rows = (await self.call("GET", "/messages/{id}", id=uid))["rows"]
        assert rows.pop("read_to_end")
        return {name: count for name, count in rows.items() if count and name != "deleted"}

    async def deleted(self, uid):
        return (await self.call("GET", "/messages/{id}", id=uid))["rows"].get("deleted")

    def rows(self):
        return " ".join(row.replace("|", "") for row in self.db.run("SELECT sku, n FROM prices ORDER BY sku"))


@asynccontextmanager
async def open_shop(folder, db, keys, route=ROUTE, real=("db",), source='memory = "r"'):
    login = f'sql = "{db.url}"' + ("" if db.file else '\npassword = "secret:db"')
    text = CONFIG.replace("LOGIN", login).replace("KEYS", keys).replace("ROUTE", route)
    async with open_harness(text.replace('memory = "r"', source), folder=folder, real=real) as harness:
        yield Shop(harness, db)


@EVERYWHERE
@BOTH
async def test_the_table_follows_each_list(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B2 C3")
        db.run("UPDATE prices SET note = 'ours'")
        uid = await shop.send("A1 C4 D5")
        assert (shop.rows(), await shop.account(uid)) == ("A1 C4 D5", {"read": 3, "delivered": 3})
        assert await shop.deleted(uid) == (1 if keys == EQUAL else 3)
        assert db.run("SELECT count(note) FROM prices") == ["2" if keys == EQUAL else "0"]


@EVERYWHERE
@SCOPED
async def test_a_list_replaces_only_its_own_days(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B2 tue:C3 tue:D4 wed:E5 wed:F6")
        await shop.send("tue:C7 wed:G8 wed:H9")
        assert shop.rows() == "A1 B2 C7 G8 H9"
        await shop.send("tue:C7 :K1")
        for item in await held_items.found(shop.harness.bus.store, "dead"):
            assert "line 3: the row has no value for day" in f"{item.part}: {item.reason}"
        assert (shop.rows(), len(await shop.reasons("dead"))) == ("A1 B2 C7 G8 H9", 1 if keys == BY_DAY else 2)


async def test_a_list_with_an_empty_sole_key_leaves_the_table_also_after_a_release(tmp_path, db):
    async with open_shop(tmp_path, db, EQUAL, route='to = ["db"]') as shop:
        await shop.send_body('[{"sku": "A", "n": 1}, {"sku": "B", "n": 2}]')
        await shop.send_body('[{"sku": "A", "n": 3}, {"sku": "", "n": 4}]')
        (reason,) = await shop.reasons("parked")
        assert (shop.rows(), "W481" in reason) == ("A1 B2", True)
        await shop.release("parked")
        (reason,) = await shop.reasons("dead")
        assert (shop.rows(), "no value for sku" in reason) == ("A1 B2", True)


@pytest.mark.soak(ci_step=5)
@EVERYWHERE
@pytest.mark.parametrize(
    ("bad", "kind"), [("Cx", "quarantine"), ("C1,1", "quarantine"), ("C-1", "dead"), ("A7", "dead")]
)
async def test_a_bad_row_leaves_the_table_and_the_corrected_file_loads(tmp_path, db, bad, kind):
    async with open_shop(tmp_path, db, REPLACE) as shop:
        await shop.send("A1 B2")
        uid = await shop.send(f"A5 {bad} D6")
        (reason,) = await shop.reasons(kind)
        assert (shop.rows(), "nothing is replaced" in reason, "line 3" in reason) == ("A1 B2", True, True)
        if kind == "dead":
            assert await shop.account(uid) == {"read": 3, "held": 3}
        await shop.send("A5 C1 D6")
        assert (shop.rows(), await shop.reasons("parked")) == ("A5 C1 D6", [])


@EVERYWHERE
async def test_a_row_that_the_database_refuses_is_named_in_a_long_list(tmp_path, db):
    async with open_shop(tmp_path, db, REPLACE) as shop:
        await shop.send_body("Day,Sku,N\n" + "".join(f"mon,s{n},{-1 if n == 1100 else n}\n" for n in range(2, 1300)))
        assert (shop.rows(), "line 1100: the database refuses" in (await shop.reasons("dead"))[0]) == ("", True)


@pytest.mark.parametrize(("early", "named"), [(-1, "line 700: the database refuses"), (1, "line 1700: the field")])
@pytest.mark.postgres
@pytest.mark.parametrize("db", ["postgresql"], indirect=True)
async def test_the_first_of_two_bad_rows_is_named_though_the_list_is_read_ahead(tmp_path, db, early, named):
    db.run(f"DROP TABLE prices; {TABLE.replace('day varchar(9)', 'day date')}")
    lines = [f"{'never' if n == 1700 else '2026-03-01'},s{n},{early if n == 700 else n}\n" for n in range(2, 1800)]
    async with open_shop(tmp_path, db, REPLACE) as shop:
        await shop.send_body("Day,Sku,N\n" + "".join(lines))
        assert (shop.rows(), named in (await shop.reasons("dead"))[0]) == ("", True)


@EVERYWHERE
@pytest.mark.parametrize(("bad", "kind"), [("Bx", "quarantine"), ("B-1", "dead")])
async def test_the_row_of_a_held_key_stays(tmp_path, db, bad, kind):
    async with open_shop(tmp_path, db, EQUAL) as shop:
        await shop.send("A1 B2 C3 D4")
        uid = await shop.send(f"A5 {bad} C6")
        assert (shop.rows(), len(await shop.reasons(kind))) == ("A5 B2 C6", 1)
        assert await shop.account(uid) == {"read": 3, "delivered": 2, "held": 1}


@pytest.mark.parametrize(("rows", "end"), [("A5 B1,1 C6", "\n"), ("A5 C6 B", "")], ids=["unreadable", "cut off"])
async def test_nothing_is_deleted_while_a_key_is_unknown(tmp_path, db, rows, end):
    async with open_shop(tmp_path, db, EQUAL) as shop:
        await shop.send("A1 B2 C3 D4")
        await shop.send(rows, end)
        await shop.release("dead")
        (reason,) = await shop.reasons("dead")
        assert (shop.rows(), "nothing is deleted: line" in reason) == ("A5 B2 C6 D4", True)


async def test_a_released_row_deletes_nothing_and_the_later_of_two_rows_wins(tmp_path, db):
    async with open_shop(tmp_path, db, EQUAL) as shop:
        await shop.send("A1 Bx C3 A2")
        (item,) = await held_items.found(store := shop.harness.bus.store, "quarantine")
        await held_items.edit(store, item.id, b"Day,Sku,N\nmon,b,7\n", OperatorAction(what="edit"))
        await shop.release("quarantine")
        assert shop.rows() == "A2 B7 C3"


@BOTH
async def test_a_file_that_breaks_off_changes_nothing(tmp_path, db, keys):
    route = 'do = [{ read = "json" }, { split = "body" }]\nto = ["db"]'
    async with open_shop(tmp_path, db, keys, route) as shop:
        await shop.send_body('[{"sku": "A", "n": 1},\n {"sku": "B",\n "n": 2}]')
        await shop.send_body('[{"sku": "A", "n": 5}, {"sku": "C", "n": 6}, {"sku"')
        assert (shop.rows(), len(await shop.reasons("quarantine"))) == ("A1 B2", 1)


@pytest.mark.soak(ci_step=5)
@EVERYWHERE
@BOTH
@pytest.mark.parametrize("rows", ["", "A1 B2"])
async def test_a_short_list_deletes_nothing_until_an_operator_agrees(tmp_path, db, keys, rows):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B2 C3 D4 E5")
        await shop.send(rows)
        (reason,) = await shop.reasons("parked")
        assert f"the list has {len(rows.split())} rows, and would replace 5 rows" in reason
        assert shop.rows() == "A1 B2 C3 D4 E5"
        db.run("ALTER TABLE prices RENAME TO away")  # the agreement outlasts a failed attempt
        await shop.release("parked")
        db.run("ALTER TABLE away RENAME TO prices")
        await shop.harness.advance(600)
        assert (shop.rows(), await shop.reasons("parked")) == (rows, [])


@BOTH
@pytest.mark.parametrize("between", ["", '{ set = { "header.x" = "1" } }, '], ids=["streamed", "whole"])
async def test_a_list_without_its_last_line_end_shrinks_the_table_only_by_agreement(tmp_path, db, keys, between):
    async with open_shop(tmp_path, db, keys, ROUTE.replace("{ split", between + "{ split")) as shop:
        for rows in ("A1 B2 C345", "A1 B2 C345 D4", "A1 B2 C345 D4"):
            await shop.send(rows, end="")
        assert (shop.rows(), await shop.reasons("held")) == ("A1 B2 C345 D4", [])
        await shop.send("A1 B2 C3", end="")
        (reason,) = await shop.reasons("parked")
        assert ("no line end" in reason, "trigger" in reason) == (True, True)
        assert shop.rows() == ("A1 B2 C3 D4" if keys == EQUAL else "A1 B2 C345 D4")
        await shop.release("parked")
        assert shop.rows() == "A1 B2 C3"


@pytest.mark.parametrize(
    ("read", "source", "body"),
    [
        ('"csv"', 'file = "in", trigger = "NAME.ok"', b"Day,Sku,N\nmon,a,1"),
        ('"csv", foot = 1', 'memory = "r"', b"Day,Sku,N\nmon,a,1\nEND"),
        ('"csv", count = "1"', 'memory = "r"', b"Day,Sku,N\nmon,a,1"),
        ('"csv"', 'memory = "r"', b"Day,Sku,N\rmon,a,1\r"),
        ('"csv", encoding = "utf-16"', 'memory = "r"', "Day,Sku,N\nmon,a,1\n".encode("utf-16")),
        ('"jsonl"', 'memory = "r"', b'{"Day": "mon", "Sku": "a", "N": 1}'),
    ],
    ids=["trigger", "foot", "count", "return", "utf-16", "jsonl"],
)
async def test_a_list_that_shows_its_end_needs_no_agreement(tmp_path, db, read, source, body):
    db.run("INSERT INTO prices (sku, n) VALUES ('A', 5), ('B', 6)")
    (tmp_path / "in").mkdir()
    async with open_shop(tmp_path, db, REPLACE, ROUTE.replace('"csv"', read), source=source) as shop:
        await shop.send_body(body)
        assert (shop.rows(), await shop.reasons("held")) == ("A1", [])


@EVERYWHERE
@SCOPED
@pytest.mark.soak(ci_step=5)
async def test_each_day_of_a_list_is_tested_as_if_it_had_come_alone(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1 C1 D1 E1 F1")
        await shop.send("A1 tue:G1 B1 tue:H1 C1")
        assert (shop.rows(), await shop.reasons("held")) == ("A1 B1 C1 G1 H1", [])
        uid = await shop.send("tue:G1 A1 tue:H1")
        (reason,) = await shop.reasons("parked")
        assert 'would replace 3 rows of prices with day = "mon"' in reason
        assert (shop.rows(), await shop.deleted(uid)) == ("A1 B1 C1 G1 H1", 2 if keys == BY_DAY else 0)
        await shop.release("parked")
        assert (shop.rows(), await shop.deleted(uid)) == ("A1 G1 H1", 5 if keys == BY_DAY else 2)


@EVERYWHERE
@SCOPED
@pytest.mark.soak(ci_step=5)
async def test_only_a_short_day_waits_and_its_release_restores_nothing_of_the_others(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1 C1 tue:G1 tue:H1 tue:I1 tue:J1")
        await shop.send("tue:G2 tue:H2 A1 tue:I2 tue:K2")
        assert shop.rows() == "A1 B1 C1 G2 H2 I2 K2"
        uid = await shop.send("tue:G3 tue:H3 B1 tue:I3 tue:L3")
        assert shop.rows() == "A1 B1 C1 G3 H3 I3 L3"
        fates = {"delivered": 4, "held": 1} if keys == BY_DAY else {"delivered": 5}
        assert await shop.account(uid) == {"read": 5, **fates}
        await shop.send("tue:G4 tue:H4 tue:M4")
        await OutdatedWatch(shop.harness.bus).check()
        released = (await shop.release("parked"))["released"]  # only upsert has written a newer row of that day
        assert (released, shop.rows()) == (2 if keys == BY_DAY else 1, "B1 G4 H4 M4")


async def test_a_short_day_keeps_its_exact_values_in_an_encrypted_store(tmp_path, db):
    db.run("INSERT INTO prices (day, sku) VALUES ('mon', 'A'), ('mon', 'B'), ('mon', 'C')")
    text = CONFIG.replace("LOGIN", f'sql = "{db.url}"').replace("KEYS", BY_DAY).replace("ROUTE", 'to = ["db"]')
    body = '[{"day": "mon", "sku": "ä", "note": 1234567890123456789.10}, {"day": "tue", "sku": "D"}]'
    async with open_harness(encrypting(text, tmp_path), folder=tmp_path, real=("db",)) as harness:
        shop = Shop(harness, db)
        await shop.send_body(body)
        assert db.run("SELECT count(*) FROM prices") == ["4"]
        await shop.release("parked")
    assert db.run("SELECT sku, note FROM prices WHERE day = 'mon'") == ["ä|1234567890123456789.10"]


@SCOPED
@pytest.mark.parametrize("is_split", [True, False])
async def test_each_short_day_waits_alone_in_all_its_spellings(tmp_path, db, keys, is_split):
    async def send(**days):
        rows = [{"Day": day, "Sku": sku, "N": 1} for day, skus in days.items() for sku in skus]
        await shop.send_body(json.dumps(rows))
        return shop.rows().replace("1", "").replace(" ", "")

    db.run(f"DROP TABLE prices; {TABLE.replace('day varchar(9)', 'day text COLLATE NOCASE')}")
    route = ROUTE.replace("csv", "json").replace("rows", "body") if is_split else 'to = ["db"]'
    async with open_shop(tmp_path, db, keys, route) as shop:
        await send(mon="ABCDE", tue="FGH", wed="PQRS")
        assert await send(Mon="A", MON="B", tue="F", wed="PQRT") == "ABCDEFGHPQRT"
        await send(tue="GH")
        assert ((await shop.release("parked"))["released"], await send(wed="PQRT")) == (1, "ABGHPQRT")


@SCOPED
async def test_a_list_waits_as_a_whole_if_its_other_days_shrink_too(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1 C1 D1 E1 tue:G1 tue:H1 tue:I1")
        await shop.send("A1 tue:G1 B1 C1")
        assert (len(shop.rows().split()), len(await shop.reasons("parked"))) == (8, 1)


async def test_a_list_waits_as_a_whole_if_a_key_leaves_its_short_day(tmp_path, db):
    async with open_shop(tmp_path, db, BY_DAY) as shop:
        await shop.send("A1 B1 C1")
        await shop.send("A2 tue:B2 tue:C2")
        assert (shop.rows(), (await shop.release("parked"))["released"], shop.rows()) == ("A1 B1 C1", 1, "A2 B2 C2")


async def test_a_short_day_keeps_its_held_row_and_never_replaces_the_whole_table(tmp_path, db):
    async with open_shop(tmp_path, db, EQUAL_BY_DAY) as shop:
        await shop.send("A1 B1 C1 D1 E1")
        await shop.send("A2 Bx tue:G2 tue:H2")
        text = (tmp_path / "routes.toml").read_text()
        await shop.harness.apply_config(text.replace(EQUAL_BY_DAY, EQUAL))
        await shop.release("parked")
        assert shop.rows() == "A2 B1 C1 D1 E1 G2 H2"
        await shop.harness.apply_config(text)
        await shop.release("dead")
        assert shop.rows() == "A2 B1 G2 H2"


async def test_many_short_days_share_the_last_delivery(tmp_path, db, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.sql.short_groups.MAX_WAITING_LISTS", 2)
    async with open_shop(tmp_path, db, BY_DAY) as shop:
        for sizes in ((3, 3, 4500, 2000), (1, 1, 2200, 2001)):
            rows = [f"{day},{day}-{n},1\n" for day, size in enumerate(sizes) for n in range(size)]
            uid = await shop.send_body("Day,Sku,N\n" + "".join(rows))
        assert await shop.account(uid) == {"read": 4203, "delivered": 2001, "held": 2202}
        assert ((await shop.release("parked"))["released"], len(shop.rows().split())) == (2, 4203)


async def test_a_repeated_list_is_parked_if_its_short_day_finds_no_free_number(tmp_path, db, monkeypatch):
    monkeypatch.setattr("esb.engine.store.staged.deleted_rows.REQUESTS_PER_STEP", 3)
    async with open_shop(tmp_path, db, BY_DAY) as shop:
        await shop.send("A1 B1 C1 tue:G1")
        uid = await shop.send("A2 tue:G2")
        await shop.act("/held/{kind}/discard", kind="parked", all=True)
        await shop.act("/send-again", id=f"{uid}.db", through="sent")
        (reason,) = await shop.reasons("parked")
        assert (shop.rows(), "as a new message" in reason) == ("A1 B1 C1 G2", True)
        await shop.send("A3 B3 C3 tue:G3")
        assert shop.rows() == "A3 B3 C3 G3"


@pytest.mark.parametrize(("limit", "dead", "parked"), [(3, 1, 0), (2, 0, 1)])
async def test_rows_that_cannot_be_deleted_show_even_without_a_free_number(
    tmp_path, db, monkeypatch, limit, dead, parked
):
    monkeypatch.setattr("esb.engine.store.staged.deleted_rows.REQUESTS_PER_STEP", limit)
    async with open_shop(tmp_path, db, EQUAL) as shop:
        await shop.send("A1 B1 C1 D1")
        order(db, "CD")
        await shop.send("A2 B2")
        assert (len(await shop.reasons("dead")), len(await shop.reasons("parked"))) == (dead, parked)
        db.run("DROP TABLE ordered")
        await shop.release("held")
        assert shop.rows() == ("A2 B2" if parked else "A2 B2 D1")


@SCOPED
async def test_the_spellings_of_a_day_count_together_and_a_new_day_hides_no_cut(tmp_path, db, keys):
    db.run(f"DROP TABLE prices; {TABLE.replace('day varchar(9)', 'day text COLLATE NOCASE')}")
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1 C1")
        await shop.send("A2 Mon:B2 MON:C2")
        assert (shop.rows(), await shop.reasons("held")) == ("A2 B2 C2", [])
        await shop.send("tue:D1 tue:E1 A2 B2", end="")
        assert ("C2" in shop.rows(), ["no line end" in it for it in await shop.reasons("parked")]) == (True, [True])


def order(db, skus, mode=""):
    db.run(f"CREATE TABLE ordered (sku varchar(9), FOREIGN KEY (sku) REFERENCES prices (sku) {mode})")
    db.run("INSERT INTO ordered VALUES " + ", ".join(f"('{sku}')" for sku in skus))


@EVERYWHERE
@pytest.mark.parametrize("keys", [EQUAL, EQUAL_BY_DAY], ids=["at once", "deferred"])
@pytest.mark.soak(ci_step=5)
async def test_a_row_that_cannot_be_deleted_is_held_alone(tmp_path, db, keys, request, monkeypatch):
    monkeypatch.setattr("esb_plugins.adapters.sql.lists.PAGE_ROWS", 2)
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1 C1 D1 E1 F1")
        order(db, "DF", "" if keys == EQUAL or "mariadb" in request.node.name else "DEFERRABLE INITIALLY DEFERRED")
        uid = await shop.send("A2 B2 C2")
        assert (shop.rows(), await shop.deleted(uid)) == ("A2 B2 C2 D1 F1", 1)
        assert await shop.account(uid) == {"read": 3, "delivered": 3}
        assert sorted(reason.split('sku = "')[1][0] for reason in await shop.reasons("dead")) == ["D", "F"]
        db.run("DELETE FROM ordered WHERE sku = 'D'")
        await shop.release("dead")
        assert (shop.rows(), await shop.deleted(uid), len(await shop.reasons("dead"))) == ("A2 B2 C2 F1", 2, 1)
        await shop.send("A3 B3 C3 F3")
        db.run("DROP TABLE ordered")
        assert ((await shop.release("dead"))["released"], shop.rows()) == (0, "A3 B3 C3 F3")


async def test_rows_that_are_deleted_singly_pass_the_guard_and_may_refer_to_each_other(tmp_path, db):
    db.run(f"DROP TABLE prices; {TABLE.replace('note varchar(9)', 'note text REFERENCES prices (sku)')}")
    db.run("INSERT INTO prices (sku, n, note) VALUES ('A', 1, NULL), ('B', 1, 'A'), ('C', 1, 'B'), ('D', 1, NULL)")
    order(db, "D")
    async with open_shop(tmp_path, db, EQUAL, 'to = ["db"]') as shop:
        await shop.send_body('[{"sku": "E", "n": 2}]')
        assert shop.rows() == "A1 B1 C1 D1"
        await shop.release("parked")
        assert (shop.rows(), len(await shop.reasons("held"))) == ("D1 E2", 1)
        db.run("DROP TABLE ordered")
        await shop.harness.apply_config((tmp_path / "routes.toml").read_text().replace(EQUAL, BY_DAY))
        await shop.release("dead")
        assert (shop.rows(), "no upsert" in (await shop.reasons("dead"))[0]) == ("D1 E2", True)


async def test_a_key_that_is_read_back_as_another_deletes_no_listed_row(tmp_path, db):
    db.run(f"DROP TABLE prices; {TABLE.replace('sku varchar(9)', 'sku')}")
    db.run("INSERT INTO prices (sku, n) VALUES (x'000000', 1), ('D', 2)")
    order(db, "D")
    async with open_shop(tmp_path, db, EQUAL, 'to = ["db"]') as shop:
        await shop.send_body('[{"sku": "AAAA", "n": 3}, {"sku": "B", "n": 4}]')
        assert db.run("SELECT n FROM prices ORDER BY n") == ["1", "2"]
        assert ["one by one" in it for it in await shop.reasons("dead")] == [True]


@pytest.mark.parametrize("db", [pytest.param(it, marks=MARKS[it]) for it in MARKS if "postgresql" in it], indirect=True)
async def test_rows_are_deleted_singly_by_their_time_outside_utc(tmp_path, db, monkeypatch):
    monkeypatch.setenv("PGTZ", "Europe/Berlin")
    db.run("DROP TABLE prices; CREATE TABLE prices (at timestamptz PRIMARY KEY, sku varchar(9) UNIQUE, n integer)")
    rows = [{"at": f"2026-01-01T0{n}:00:00Z", "sku": sku, "n": n} for n, sku in enumerate("ABCD")]
    async with open_shop(tmp_path, db, EQUAL.replace("sku", "at"), 'to = ["db"]') as shop:
        await shop.send_body(json.dumps(rows))
        order(db, "D")
        await shop.send_body(json.dumps(rows[1:3]))
        assert (shop.rows(), len(await shop.reasons("dead"))) == ("B1 C2 D3", 1)


async def test_a_reason_hides_a_masked_key_and_day(tmp_path, db):
    async with open_shop(tmp_path, db, EQUAL_BY_DAY + '\n[bus]\nhide = ["sku", "day"]') as shop:
        await shop.send_body("Day,Sku,N\nprivate,a,1\nprivate,b,1\nprivate,hidden,1\n")
        order(db, ["HIDDEN"])
        await shop.send("private:A2 private:B2")
        await shop.send("private:A3 X3 Y3")
        assert ["HIDDEN" in it or "private" in it for it in await shop.reasons("held")] == [False, False]


@pytest.mark.parametrize(
    ("db", "size", "keys"),
    [
        *(pytest.param(name, "", "", marks=MARKS[name]) for name in MARKS),
        ("sqlite", ", size = 50", ""),
        ("sqlite", "", "batch = { count = 7 }"),
    ],
    indirect=["db"],
)
@pytest.mark.soak(ci_step=6)
async def test_refused_values_pause_no_target_but_a_missing_column_does(tmp_path, db, size, keys):
    async with open_shop(tmp_path, db, f'upsert = "sku"\n{keys}', ROUTE.replace('"rows"', f'"rows"{size}')) as shop:
        bad = "Day,Sku,N\n" + "".join(f"mon,s{n},-1\n" for n in range(21))
        for number in (1, 2):
            await shop.send_body(bad)
            await shop.harness.advance(60)
            if number == 2:
                db.run("ALTER TABLE prices ADD day varchar(9)")
            await shop.send(f"A{number}")
            await shop.harness.advance(60)
            assert shop.rows() == "A1"
            db.run("ALTER TABLE prices DROP COLUMN day")


@BOTH
async def test_a_line_of_totals_is_held(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send_body("Day,Sku,N\nmon,a,1\nmon,b,2\n,Total,3\n")
        assert ["foot = 1" in reason for reason in await shop.reasons("quarantine")] == [True]


@pytest.mark.mariadb
@pytest.mark.parametrize("db", ["mariadb"], indirect=True)
async def test_a_float_cannot_choose_the_rows_that_are_replaced(tmp_path, db):
    db.run("DROP TABLE prices; CREATE TABLE prices (Day float, sku varchar(9), n integer)")
    async with open_shop(tmp_path, db, BY_DAY) as shop:
        await shop.send("0.1:A1")
        await shop.send("0.1:A1")
        assert (shop.rows(), ["Day is a FLOAT" in it for it in await shop.reasons("dead")]) == ("", [True, True])


@BOTH
async def test_a_file_without_bytes_deletes_nothing(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1")
        await shop.send_body(b"")
        assert (shop.rows(), len(await shop.reasons("held"))) == ("A1", 1)


async def test_the_dead_letter_of_a_list_can_be_corrected(tmp_path, db):
    async with open_shop(tmp_path, db, REPLACE) as shop:
        await shop.send("A-1")
        (item,) = await held_items.found(store := shop.harness.bus.store, "dead")
        for lines, rows in ((b"[]", ""), (b"[2]", "A1")):
            body = b'{"esb list":"new","lines":%b,"rows":[{"sku":"A","n":1}]}' % lines
            await held_items.edit(store, item.id, body, OperatorAction(what="edit"))
            await shop.release("dead")
            assert shop.rows() == rows


async def test_a_double_gets_the_single_rows_of_a_list_without_a_fault(tmp_path, db):
    async with open_shop(tmp_path, db, REPLACE, real=()) as shop:
        await shop.send("A1 Bx")
        await shop.send("C3 D4")
        assert [json.loads(body)["sku"] for body in shop.harness.targets["db"].bodies] == ["C", "D"]


async def test_the_release_of_a_dead_letter_is_no_agreement(tmp_path, db):
    async with open_shop(tmp_path, db, REPLACE) as shop:
        await shop.send("A1 B2 C3")
        await shop.send("A-1")
        db.run("CREATE TABLE other AS SELECT * FROM prices; DROP TABLE prices; ALTER TABLE other RENAME TO prices")
        await shop.release("dead")
        assert (shop.rows(), len(await shop.reasons("parked"))) == ("A1 B2 C3", 1)


@BOTH
async def test_of_two_lists_that_wait_the_later_stays(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        db.run("ALTER TABLE prices RENAME TO away")
        first = await shop.send("A1 B2")
        assert await shop.account(first) == {"read": 2, "waiting": 2}
        db.run("ALTER TABLE away RENAME TO prices")
        await shop.send("A5 C6")
        await shop.harness.advance(600)
        assert shop.rows() == "A5 C6"


@pytest.mark.soak(ci_step=7)
@pytest.mark.parametrize("keys", [REPLACE, EQUAL, BY_DAY, EQUAL_BY_DAY])
@pytest.mark.parametrize(("old", "kind"), [("A1", "parked"), ("A1 B1 Zx C1", "quarantine"), ("A1 B1 Z-1 C1", "dead")])
async def test_a_held_item_does_not_bring_back_an_old_list(tmp_path, db, keys, old, kind):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1 C1")
        await shop.send(old)
        await shop.send("A2 B2 D2")
        if kind == "quarantine":
            (item,) = await held_items.found(store := shop.harness.bus.store, kind)
            await held_items.edit(
                store,
                item.id,
                b"Day,Sku,N\nmon,z,1\nmon,y,1\n"[: 18 if "upsert" in keys else None],
                OperatorAction(what="edit"),
            )
        response = await shop.release(kind)
        assert (shop.rows(), response["released"]) == ("A2 B2 D2", 0)
        assert "newer value" in json.dumps(response)


@pytest.mark.parametrize(
    ("keys", "lists"),
    [(EQUAL, ["A1 B{} C1 B2"]), (EQUAL_BY_DAY, ["A1 B{} C1", "tue:B2"])],
    ids=["in its own list", "in the list of another day"],
)
@pytest.mark.parametrize(("bad", "kind"), [("x", "quarantine"), ("-1", "dead")])
async def test_a_held_row_does_not_overwrite_a_later_row_of_its_key(tmp_path, db, keys, lists, bad, kind):
    mended = {"quarantine": b"Day,Sku,N\nmon,b,7\n", "dead": b'{"day": "mon", "sku": "B", "n": 7}'}
    async with open_shop(tmp_path, db, keys) as shop:
        for rows in lists:
            await shop.send(rows.format(bad))
        (item,) = await held_items.found(store := shop.harness.bus.store, kind)
        await held_items.edit(store, item.id, mended[kind], OperatorAction(what="edit"))
        response = await shop.release(kind)
        assert shop.rows() == "A1 B2 C1"
        assert "newer value" in json.dumps([response, await shop.reasons("dead")])


@BOTH
async def test_a_replay_of_a_list_is_never_planned_in_part_and_spares_a_later_list(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        old = f"{await shop.send('A1 B1')}.db"
        await shop.send("A2 C2")
        with pytest.raises(BadRequest, match="its rows go as one list"):
            await shop.act("/send-again", id=old)
        (warning,) = (await shop.act("/send-again", id=old, through="sent", dry=True))["warnings"]
        assert (shop.rows(), "overwrites a newer value" in warning) == ("A2 C2", True)
        with pytest.raises(BadRequest, match="would only delete" if keys == EQUAL else "--overwrite"):
            await shop.act("/send-again", id=old, through="sent")
        if keys == REPLACE:
            await shop.act("/send-again", id=old, through="sent", keep_newer=False)
        assert shop.rows() == ("A2 C2" if keys == EQUAL else "A1 B1")


@BOTH
async def test_a_replay_of_many_leaves_out_an_outdated_list_unless_the_operator_insists(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1")
        which = {"kind": "delivered", "through": "sent", "route": "r", "target": "db"}
        await shop.harness.advance(60)
        until = datetime.fromtimestamp(shop.harness.bus.clock.now() - 30, UTC).isoformat()
        await shop.send("A2 C2")
        await shop.act("/replays", name="careful", until=until, **which)
        run = await shop.call("GET", "/replays/{name}", name="careful")
        assert (shop.rows(), run["replayed"], "--overwrite" in run["note"]) == ("A2 C2", 0, True)
        await shop.act("/replays", name="insisting", until=until, keep_newer=False, **which)
        await shop.harness.advance(10)
        assert shop.rows() == "A1 B1"


@pytest.mark.parametrize(
    ("old", "new", "rows", "left"),
    [(REPLACE, EQUAL, "A5 B6", "A5 B6"), (EQUAL, REPLACE, "A5 Bx", "A1 B2 C3"), (REPLACE, "", "A5 B6", "A1 B2 C3")],
)
async def test_a_waiting_list_loses_no_row_by_a_change_of_its_target(tmp_path, db, old, new, rows, left):
    async with open_shop(tmp_path, db, old) as shop:
        await shop.send("A1 B2 C3")
        db.run("ALTER TABLE prices RENAME TO away")
        await shop.send(rows)
        await shop.harness.apply_config((tmp_path / "routes.toml").read_text().replace(old, new))
        db.run("ALTER TABLE away RENAME TO prices")
        await shop.harness.advance(600)
        assert (shop.rows(), bool(await shop.reasons("dead"))) == (left, left != rows)


@SCOPED
async def test_a_later_list_of_another_day_outdates_nothing(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys) as shop:
        await shop.send("A1 B1 C1")
        await shop.send("A2")
        await shop.send("tue:D3")
        await shop.release("parked")
        assert shop.rows() == "A2 D3"


@BOTH
async def test_rows_that_go_elsewhere_or_are_dropped_are_not_in_the_list(tmp_path, db, keys):
    steps = STEPS.replace("{ map", """{ keep = 'body.N != "0"', reason = "none" }, { map""")
    cases = """cases = [{ name = "big", when = 'body.n > 8', to = ["api"] }, { name = "other", otherwise = true, to = ["db"] }]"""
    async with open_shop(tmp_path, db, keys, steps + cases) as shop:
        await shop.send("A1 B2 C3")
        uid = await shop.send("A4 B9 C0 D5")
        assert (shop.rows(), await shop.account(uid)) == ("A4 D5", {"read": 4, "delivered": 3, "dropped": 1})
        uid = await shop.send("A4 C0 D6")
        assert (shop.rows(), await shop.account(uid)) == ("A4 D6", {"read": 3, "delivered": 2, "dropped": 1})


@EVERYWHERE
@BOTH
async def test_a_message_with_rows_is_a_list_and_one_row_is_not(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys, 'to = ["db"]') as shop:
        await shop.send_body('[{"sku": "A", "n": 1}, {"sku": "B", "n": 2}]')
        await shop.send_body('{"rows": [{"sku": "A", "n": 3}, {"sku": "C", "n": 4}]}')
        for body in ('{"sku": "D", "n": 5}', '[{"sku": "A", "n": 6}, {"sku": "D", "n": -1}]'):
            await shop.send_body(body)
        reasons = " ".join(await shop.reasons("dead"))
        assert (shop.rows(), "the body is one row" in reasons, "row 2: the data" in reasons) == ("A3 C4", True, True)


@BOTH
async def test_a_message_with_rows_waits_behind_the_list_of_a_split(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys, ROUTE + '\n[route.s]\nfrom = { memory = "s" }\nto = ["db"]') as shop:
        db.run("ALTER TABLE prices RENAME TO away")
        await shop.send("A1 B2")
        db.run("ALTER TABLE away RENAME TO prices")
        await shop.harness.send("s", '{"rows": [{"sku": "A", "n": 3}, {"sku": "C", "n": 4}]}')
        await shop.harness.advance(600)
        assert shop.rows() == "A3 C4"


@BOTH
async def test_of_two_lists_from_two_routes_the_later_stays(tmp_path, db, keys):
    async with open_shop(tmp_path, db, keys, f'{ROUTE}\n[route.s]\nfrom = {{ memory = "s" }}\n{ROUTE}') as shop:
        for route, first, count in (("r", 0, 2400), ("r", 300, 2000), ("s", 1000, 1400)):
            rows = "".join(f"mon,s{first + n},{count}\n" for n in range(count))
            await shop.harness.send(route, f"Day,Sku,N\n{rows}")
        await shop.harness.settled()
        assert db.run("SELECT n, count(*) FROM prices GROUP BY n") == ["1400|1400"]


@pytest.mark.parametrize(
    ("keys", "other", "is_warned"),
    [(EQUAL, 'to = ["db"]', True), (EQUAL, ROUTE, False), (REPLACE, 'to = ["db"]', True)],
)
def test_a_list_without_a_split_is_warned_of_beside_one_with_it(keys, other, is_warned):
    route = f'{ROUTE}\n[route.s]\nfrom = {{ memory = "s" }}\n{other}'
    text = CONFIG.replace("LOGIN", 'sql = "sqlite:///shop.db"').replace("KEYS", keys).replace("ROUTE", route)
    assert ["split" in item.hint for item in found(text) if item.code == "W993"] == [True] * is_warned


@pytest.mark.parametrize(
    ("sources", "is_warned"),
    [
        (['http = "POST /a"'], True),
        (['http = "POST /a", node = "one"'], False),
        (['file = "a"'], False),
        (['file = "a"', 'file = "b"'], True),
        (['file = "a", node = "one"', 'file = "b", node = "one"'], False),
    ],
)
def test_lists_that_several_nodes_accept_are_warned_of(sources, is_warned):
    text = CONFIG.partition("[route.r]")[0].replace("LOGIN", 'sql = "sqlite:///shop.db"').replace("KEYS", REPLACE)
    text += "".join(f"[route.r{at}]\nfrom = {{ {source} }}\n{ROUTE}\n" for at, source in enumerate(sources))
    for bus, count in (("", 0), ('[bus]\nname = "shop"\nhomes = false\nbroker = "amqp://127.0.0.1:9"\n', is_warned)):
        problems = found(text + bus)
        assert [item.message for item in problems if item.severity == "error"] == []
        assert ["node =" in item.hint for item in problems if item.code == "W785"] == [True] * count


LAYOUT = 'field = [{ name = "Day", width = 3 }, { name = "Sku", width = 1 }, { name = "N", width = 1 }]'


@pytest.mark.parametrize("keys", [EQUAL, REPLACE], ids=["equal", "replace"])
@pytest.mark.parametrize("form", ["csv", "xlsx", "fixed", "jsonl"])
async def test_returned_rows_are_no_list(tmp_path, db, keys, form):
    head = b"Day,Sku,N\nmon,"
    raws = {"csv": (head + b"b,7\n", head + b"c,8\n"), "fixed": (b"monb7", b"monc8")}
    raws["xlsx"] = raws["jsonl"] = (b'{"Day":"mon","Sku":"b","N":7}', b'{"Day":"mon","Sku":"c","N":8}')
    returned = rejected_files(f"prices.{form}", [(3, raws[form][0], "wrong"), (4, raws[form][1], "wrong")])
    db.run("INSERT INTO prices (sku, n) VALUES ('A', 1), ('B', 2), ('C', 3)")
    (tmp_path / "layout.toml").write_text(LAYOUT)
    read = '"fixed", layout = "layout.toml"' if form == "fixed" else f'"{form}"'
    async with open_shop(tmp_path, db, keys, ROUTE.replace('"csv"', read)) as shop:
        name, body = next(iter(returned.items()))
        await shop.send_body(body, about={"name": name, "path": name, "size": len(body)} if form == "jsonl" else {})
        assert (shop.rows(), await shop.reasons("parked")) == ("A1 B7 C8" if keys == EQUAL else "A1 B2 C3", [])
        assert {"only a part of a list" in it for it in await shop.reasons("dead")} == (
            {True} if keys == REPLACE else set()
        )


@EVERYWHERE
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL"])
async def test_replace_does_not_change_the_rows_that_refer_to_the_table(tmp_path, db, action):
    db.run("INSERT INTO prices (sku, n) VALUES ('A', 1)")
    db.run(f"CREATE TABLE stock (sku varchar(9), FOREIGN KEY (sku) REFERENCES prices (sku) ON DELETE {action})")
    try:
        db.run("INSERT INTO stock VALUES ('A')")
        async with open_shop(tmp_path, db, REPLACE) as shop:
            await shop.send("A2")
            assert (shop.rows(), db.run("SELECT sku FROM stock")) == ("A1", ["A"])
            assert "stock" in (await shop.reasons("dead"))[0]
    finally:
        db.run("DROP TABLE stock")


@EVERYWHERE
async def test_a_held_row_does_not_bring_its_day_into_the_list(tmp_path, db):
    async with open_shop(tmp_path, db, EQUAL_BY_DAY) as shop:
        await shop.send("A1 B2 C3 D4 tue:E5 tue:F6")
        await shop.send("A1 B2 tue:Cx tue:Ex")
        assert shop.rows() == "A1 B2 C3 E5 F6"


async def test_a_key_is_compared_as_its_index_does(tmp_path, db):
    db.run("DROP TABLE prices; CREATE TABLE prices (day, sku text, n, PRIMARY KEY (sku COLLATE NOCASE))")
    db.run("INSERT INTO prices (sku, n) VALUES ('a', 1), ('B', 2), ('C', 3), ('d', 4)")
    async with open_shop(tmp_path, db, EQUAL) as shop:
        await shop.send("A5 B6 C7")
        assert shop.rows() == "B6 C7 a5"


@pytest.mark.parametrize("rows", ["A1 A2 A3", "X-1 Y-1 Z-1"], ids=["one key", "refused keys"])
async def test_a_list_that_would_leave_few_rows_is_short(tmp_path, db, rows):
    async with open_shop(tmp_path, db, EQUAL) as shop:
        await shop.send("A3 B2 C1")
        await shop.send(rows)
        assert (shop.rows(), len(await shop.reasons("parked"))) == ("A3 B2 C1", 1)


@pytest.mark.parametrize(("bad", "kind"), [("Ax", "quarantine"), ("A-1", "dead")])
async def test_a_held_row_does_not_overwrite_a_later_row_of_its_list(tmp_path, db, bad, kind):
    async with open_shop(tmp_path, db, EQUAL) as shop:
        await shop.send(f"B2 {bad} C3 A9")
        (item,) = await held_items.found(store := shop.harness.bus.store, kind)
        body = b'{"day":"mon","sku":"A","n":1}' if kind == "dead" else b"Day,Sku,N\nmon,a,1\n"
        await held_items.edit(store, item.id, body, OperatorAction(what="edit"))
        await shop.release(kind)
        assert (shop.rows(), len(await shop.reasons("held"))) == ("A9 B2 C3", 1)


@pytest.mark.postgres
@pytest.mark.pgbouncer
@pytest.mark.parametrize("db", ["postgresql"], indirect=True)
async def test_a_pooler_keeps_no_table_of_keys(tmp_path, db):
    with pgbouncer_server(db, "transaction") as pooler:
        async with open_shop(tmp_path, pooler, EQUAL) as shop:
            for rows in ("A1 B2", "A1 C3", "C3 D4"):
                await shop.send(rows)
            assert shop.rows() == "C3 D4"


@pytest.mark.parametrize(
    ("keys", "route", "words"),
    [
        (f"{REPLACE}\nbatch = {{ count = 5 }}", ROUTE, "batch"),
        (f'{REPLACE}\norder_by = "{{body.sku}}"', ROUTE, "order_by"),
        (f'{REPLACE}\norder_by = "none"', ROUTE, "order_by"),
        (f'{REPLACE}\nid_column = "id"', ROUTE, "id_column"),
        ("replace = []", ROUTE, "no column"),
        (EQUAL, ROUTE.replace('"rows"', '"rows", once = "{body.Sku}"'), "once"),
        (EQUAL, f'bad = "drop"\n{ROUTE}', 'bad = "drop"'),
        (REPLACE, ROUTE.replace('"price"', '"price", bad = "drop"'), 'bad = "drop"'),
        (REPLACE, ROUTE.replace("{ write", '{ gather = "split" }, { write'), "gather"),
        (REPLACE, STEPS + 'to = ["route:s"]\n[route.s]\nfrom = { route = true }\nto = ["db"]', 'split in route "r"'),
        (f'{REPLACE}\n[target.both]\nany_of = ["db", "api"]', 'to = ["both"]', 'target "both"'),
    ],
)
async def test_a_way_for_a_part_of_a_list_is_refused(tmp_path, db, keys, route, words):
    with pytest.raises(ConfigError, match=words):
        async with open_shop(tmp_path, db, keys, route):
            pass


RELOAD = """esb = 2
[defaults]
owner = "tests@example.org"
[target.clear]
sql = "sqlite:///shop.db"
statement = "STATEMENT"
[target.sales]
sql = "sqlite:///shop.db"
table = "sales"
[route.days]
from = { memory = "days" }
ROUTE
"""
CLEAR = "DELETE FROM sales WHERE day = :day RETURNING sku"
ASK = 'do = [{ read = "json" }, { enrich = "clear", with = "{body.day}", into = "local.gone" }]\nto = ["sales"]'
IN_ONE = "WITH gone AS (DELETE FROM sales WHERE day = :day) INSERT INTO sales SELECT * FROM unnest(:list)"


@pytest.mark.parametrize(
    ("statement", "route", "is_warned"),
    [
        (CLEAR, ASK, True),
        ("UPDATE Sales SET old = 1 WHERE day = :day RETURNING sku", ASK, True),
        (CLEAR, 'order_by = "all"\nto = ["clear", "sales"]', True),
        (IN_ONE, 'to = ["clear"]', True),
        (CLEAR, f'order_by = "all"\n{ASK}', False),
        (CLEAR, f'order_by = "none"\n{ASK}', False),
        (CLEAR.replace("sales", "carts"), ASK, False),
    ],
)
def test_a_reload_by_statements_is_asked_for_an_order(statement, route, is_warned):
    problems = found(RELOAD.replace("STATEMENT", statement).replace("ROUTE", route))
    hints = [item.hint for item in problems if item.code in ("W780", "W784")]
    assert ["order_by" in hint for hint in hints] == [True] * is_warned
