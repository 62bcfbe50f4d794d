"""The jobs through a real ODBC driver. `make test-odbc` runs them at the server of a user, so each test uses only tables
and procedures that it creates under a new name, and removes."""

import json
import os
import re
from contextlib import aclosing, closing
from datetime import datetime
from decimal import Decimal

import pytest
from esb_plugins.adapters.sql.options import SqlSource
from esb_plugins.adapters.sql.reading.marked_rows import MarkedRows
from esb_plugins.adapters.sql.reading.pages import Pages
from msgspec.structs import replace
from support.odbc_site import ORDER, PRICES, UPSERTS_BY_HAND, Recording, Site, booking, rows
from support.plugin_context import FakeServices, make_context
from support.servers.databases import Server, mariadb_server, postgresql_server
from support.servers.virtuoso import virtuoso_server
from support.sql_drivers import ODBC_MARKS, chosen_database
from support.sql_targets import delivery, outcomes, response
from support.waiting import until

from esb import Rejected, Unauthorized, Unavailable
from esb.admin.changes.applying import begin
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.plugin.registry import load_plugins

pyodbc = pytest.importorskip("pyodbc", exc_type=ImportError)
odbc = pytest.importorskip("esb_plugins.adapters.sql.drivers.odbc")
pytestmark = pytest.mark.slow

OWN_ADDRESS = os.environ.get("ESB_TEST_ODBC")
MARKS = {**ODBC_MARKS, "virtuoso": [pytest.mark.virtuoso], "mariadb": [pytest.mark.mariadb], "own_server": []}
GENERATED = {odbc.SQL_SERVER: "IDENTITY", odbc.SQLITE: "", "MariaDB": "AUTO_INCREMENT"}


def on(*names):
    return pytest.mark.parametrize("site", [pytest.param(name, marks=MARKS[name]) for name in names], indirect=True)


with_dialect = on("own_server") if OWN_ADDRESS else on(*ODBC_MARKS)
everywhere = on("own_server") if OWN_ADDRESS else on(*ODBC_MARKS, "virtuoso")
on_servers = on("own_server") if OWN_ADDRESS else on("mariadb+odbc", "postgresql+odbc")
both_ways = pytest.mark.parametrize("upsert", [(), "SKU"], ids=["replace", "equal"])


@pytest.fixture(scope="module")
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="module")
def mariadb():
    with mariadb_server() as server:
        yield server


@pytest.fixture(scope="module")
def virtuoso():
    with virtuoso_server() as server:
        yield server


@pytest.fixture
def own_server():
    return Server("own", "odbc:" + OWN_ADDRESS.removeprefix("odbc:"))


@pytest.fixture
def site(request, tmp_path):
    site = Site(chosen_database(request, tmp_path))
    with closing(site.connection):
        yield site
        site.drop_all()


@pytest.fixture
def requests(site, monkeypatch):
    """The SQL of each request that esb sends from now on."""
    sent = []
    connect = pyodbc.connect
    monkeypatch.setattr(pyodbc, "connect", lambda *given, **options: Recording(connect(*given, **options), sent))
    return sent


def whole_list(text):
    return replace(delivery(rows(text)), values={"list": "whole"})


@with_dialect
@both_ways
@pytest.mark.parametrize(("scope", "left"), [("all", ""), ("SHOP", " X9")])
@pytest.mark.soak(ci_step=4)
async def test_a_table_follows_a_list(site, upsert, scope, left):
    table = await site.filled("A1 B2 C3 D4 X9")
    async with site.target(table, replace=scope, upsert=upsert) as target:
        for _ in range(2):
            await target.deliver(whole_list("A5 C6 D7 E8"))
            assert site.prices(table) == "A5 C6 D7 E8" + left


@with_dialect
@both_ways
@pytest.mark.soak(ci_step=4)
async def test_a_short_list_and_a_bad_row_change_nothing(site, upsert):
    table = await site.filled("A1 B2 C3 D4 E5")
    async with site.target(table, replace="all", upsert=upsert) as target:
        for text, reason in (("A1", "would replace 5 rows"), ("A7 B7 C-1 D7", "row 3: ")):
            with pytest.raises(Rejected, match=reason):
                await target.deliver(whole_list(text))
            assert site.prices(table) == "A1 B2 C3 D4 E5"


@with_dialect
@both_ways
@pytest.mark.soak(ci_step=4)
async def test_a_short_shop_needs_consent_also_after_a_later_list(site, upsert):
    table = await site.filled("A1 X1 Y1 Z1")
    async with site.target(table, replace="SHOP", upsert=upsert) as target:
        _, (group,) = (await target.deliver(whole_list("A2 X1"))).deletion
        await target.deliver(whole_list("X3 Y3"))
        with pytest.raises(Rejected, match="until you release it"):
            await target.deliver(replace(delivery(group.decode()), values={"list": "whole"}))
    assert site.prices(table) == "A2 X3 Y3"


@with_dialect
async def test_replace_sees_a_cascading_foreign_key(site):
    table = await site.filled("A1")
    stock = site.create(f'"SKU" varchar(9), FOREIGN KEY ("SKU") REFERENCES "{table}" ("SKU") ON DELETE CASCADE')
    async with site.target(table, replace="all") as target:
        await target.deliver(whole_list("A2"))
        site.run(f"""INSERT INTO "{stock}" VALUES ('A')""")
        with pytest.raises(Rejected, match=f"(?i)would change {stock}"):
            await target.deliver(whole_list("A3"))
    async with site.target(table, replace="SHOP") as target:
        for text in ("X1", "X2"):
            await target.deliver(whole_list(text))
        with pytest.raises(Rejected, match=f"(?i)would change {stock}"):
            await target.deliver(whole_list("X3 A3"))
    assert site.prices(table) == "A2 X2"


@with_dialect
async def test_lines_are_refused_only_if_a_row_refers_to_them(site):
    heads = site.create('"ID" integer PRIMARY KEY')
    lines = site.create(f'{PRICES}, "HEAD" integer')
    notes = site.create(f'"OF" varchar(9), FOREIGN KEY ("OF") REFERENCES "{lines}" ("SKU") ON DELETE SET NULL')
    async with site.target(heads, lines={"lines": f"{lines}.HEAD"}, upsert="ID") as target:
        await outcomes(target, [{"id": 1, "lines": rows("A1")}, {"id": 2, "lines": rows("B1")}])
        site.run(f"""INSERT INTO "{notes}" VALUES ('A')""")
        results = await outcomes(target, [{"id": 1, "lines": rows("A2")}, {"id": 2, "lines": rows("B2")}])
    assert (results, site.prices(lines)) == (["Rejected", "Receipt"], "A1 B2")


@with_dialect
@pytest.mark.parametrize(("upsert", "has_foreign_key"), [((), True), ("CODE", False)])
@pytest.mark.soak(ci_step=4)
async def test_lines_get_the_generated_id_of_their_head(site, upsert, has_foreign_key):
    generated = GENERATED.get(site.product, "GENERATED BY DEFAULT AS IDENTITY")
    heads = site.create(f'"ID" integer {generated} PRIMARY KEY, "CODE" varchar(9) UNIQUE')
    lines = site.create(
        f'{PRICES}, "HEAD" integer' + f', FOREIGN KEY ("HEAD") REFERENCES "{heads}" ("ID")' * has_foreign_key
    )
    orders = [("p", "A1 B2"), ("q", "C3 D-1"), ("r", "E5"), ("r", "F6")]
    async with site.target(heads, lines={"lines": f"{lines}.HEAD"}, upsert=upsert) as target:
        results = await outcomes(target, [{"code": code, "lines": rows(text)} for code, text in orders])
    assert results == ["Receipt", "Rejected", "Receipt", "Receipt" if upsert else "Rejected"]
    found = site.run(f'SELECT "CODE", "SKU" FROM "{heads}" LEFT JOIN "{lines}" ON "HEAD" = "ID" ORDER BY "SKU"')
    assert found == [("p", "A"), ("p", "B"), ("r", "F" if upsert else "E")]


@on("own_server") if OWN_ADDRESS else on("postgresql+odbc", "mariadb+odbc")
@pytest.mark.parametrize("upsert", [(), "CODE"], ids=["insert", "upsert"])
async def test_many_heads_with_their_lines_share_a_request(site, upsert, monkeypatch):
    if not site.dialect.table_facts:
        pytest.skip("this product gets each head by itself")
    generated = GENERATED.get(site.product, "GENERATED BY DEFAULT AS IDENTITY")
    heads = site.create(f'"ID" integer {generated} PRIMARY KEY, "CODE" varchar(9) UNIQUE')
    lines = site.create(
        f'"SKU" varchar(9), "N" integer, "HEAD" integer, FOREIGN KEY ("HEAD") REFERENCES "{heads}" ("ID")'
    )
    orders = [{"code": f"o{n}", "lines": [{"sku": f"o{n}", "n": n}, {"sku": f"o{n}"}]} for n in range(300)]
    requests = []
    execute = odbc.OdbcDriver.execute
    monkeypatch.setattr(odbc.OdbcDriver, "execute", lambda *given: requests.append(execute(*given)))
    async with site.target(heads, lines={"lines": f"{lines}.HEAD"}, upsert=upsert) as target:
        for _ in range(2 if upsert else 1):
            await target.deliver(delivery(orders))
    assert len(requests) < 50
    assert len(site.run(f'SELECT "SKU" FROM "{lines}" JOIN "{heads}" ON "HEAD" = "ID" AND "SKU" = "CODE"')) == 600


@everywhere
async def test_an_export_reads_all_pages_with_their_decimals(site):
    table, prices = site.create('"PRICE" decimal(9,2)'), [Decimal("-0.25"), Decimal("12.5"), Decimal(1000)]
    for price in prices:
        site.run(f'INSERT INTO "{table}" VALUES ({price})')
    query = site.quoted(f'SELECT "PRICE" FROM "{table}" ORDER BY "PRICE"')
    async with site.reading() as database, aclosing(database.pages(query, 2)) as pages:
        found = [[price for (price,) in (await anext(pages)).values] for _ in range(3)]
    assert found == [prices[:2], prices[2:], []]


@with_dialect
@pytest.mark.soak(ci_step=4)
async def test_the_query_of_a_source_may_have_with_and_order_by(site):
    table = await site.filled("A3 B1 C2")
    query = site.quoted(f'WITH few AS (SELECT * FROM "{table}" WHERE "N" > 1) SELECT "SKU" FROM few ORDER BY "N"')
    options = SqlSource(sql=site.db.url, query=query, growing="SKU", key="SKU", page=1)
    async with site.reading() as database:
        assert [row.values[0] async for page in Pages(options, database).scan(None) for row in page.rows] == ["A", "C"]


@with_dialect
@pytest.mark.soak(ci_step=4)
async def test_a_source_empties_an_outbox(site):
    table, taken = await site.filled("A1 B2 C3 D4"), []

    class Accept:
        async def many(self, messages):
            taken.extend(json.loads(message.body)["SKU"] for message in messages)
            return []

    options = SqlSource(sql=site.db.url, table=table, key="SKU", delete=True, page=2)
    async with site.reading() as database:
        await MarkedRows(options, make_context(FakeServices()), None).read(database, Accept(), is_poll=True)
    assert (taken, site.prices(table)) == (list("ABCD"), "")


@with_dialect
async def test_a_time_with_seven_digits_is_written(site):
    table = site.create('"SEEN" datetime2' if site.product == odbc.SQL_SERVER else '"SEEN" timestamp(6)')
    async with site.target(table) as target:
        await target.deliver(delivery({"seen": "2026-03-01T10:00:00.1230004"}))
    assert "10:00:00.123000" in str(site.run(f'SELECT * FROM "{table}"')[0][0])


@on("own_server") if OWN_ADDRESS else on(*ODBC_MARKS, "virtuoso", "mariadb")
@pytest.mark.parametrize("key", [["SKU"], ["SHOP", "SKU"]], ids=["one column", "two columns"])
@pytest.mark.soak(ci_step=4)
async def test_a_set_of_upserts_keeps_the_last_row_of_each_key(site, key, monkeypatch):
    table = await site.filled("A1 B1 C1")
    many = [{"sku": f"s{n}", "shop": 1, "n": n or None} for n in range(510)]
    async with site.target(table, upsert=key) as target:
        assert (await outcomes(target, rows("A2 D2 B-1 D3 E2 A3"))).count("Rejected") == 1
        monkeypatch.delattr("esb_plugins.adapters.sql.upserts.Upsert.write_singly")
        await target.deliver(delivery(rows("C4 F4 F5 G4 C5")))
        assert site.prices(table) == "A3 B1 C5 D3 E2 F5 G4"
        await target.deliver(delivery(many))
    assert int(site.run(f'SELECT COUNT(*) FROM "{table}"')[0][0]) == 517


@on("mariadb", "mariadb+odbc")
@pytest.mark.parametrize("index", ["PRIMARY KEY", ""])
async def test_a_set_of_upserts_compares_keys_as_the_database_does(site, index):
    table = site.create(f'"SKU" varchar(9) {index}, "SHOP" integer, "N" integer UNIQUE')
    async with site.target(table, upsert="SKU") as target:
        for text in ("A1 B2 a3 C4", "b5 D6 E7 F8", "C9 c10 G11 H12"):
            await target.deliver(delivery(rows(text)))
        assert await outcomes(target, [rows("I3 J20 K21 L22")]) == ["Rejected"]
    assert site.prices(table) == "A3 B5 C10 D6 E7 F8 G11 H12"


@on("mariadb+odbc", "virtuoso")
async def test_replace_refuses_a_table_without_transactions_and_an_unknown_product(site):
    table = site.create(PRICES, " ENGINE=MyISAM" * (site.db.kind == "mariadb"))
    async with site.target(table, replace="all") as target:
        with pytest.raises(Unavailable, match=r"has no transactions|are for SQL Server"):
            await target.deliver(whole_list("A1"))


@on("postgresql+odbc", "mariadb+odbc")
async def test_each_password_reaches_the_server_and_a_wrong_one_is_told_from_an_outage(site, monkeypatch):
    monkeypatch.setattr(odbc, "_names_psqlodbc", lambda text: False)
    for number, password in enumerate(("a+b%41", "a;b", "{a}", "a}b{=!", "a b", "a;}b")):
        user = f"user{number}"
        words = "@'127.0.0.1' IDENTIFIED BY" if site.db.kind == "mariadb" else " PASSWORD"
        site.db.run(f"CREATE USER {user}{words} '{password}'")
        address = site.address.replace("UID=esb", f"UID={user}").replace("=shop", "=information_schema")
        await (await odbc.connect_odbc(address, password, locks=False)).close()
    with pytest.raises(Unauthorized):
        await odbc.connect_odbc(site.address, "wrong+", locks=False)


@on("virtuoso")
async def test_a_driver_with_other_wide_characters_changes_no_text(site):
    table = site.create('"NARROW" varchar(9), "WIDE" nvarchar(9)')
    async with site.target(table) as target:
        assert await outcomes(target, [{"narrow": "Zoë", "wide": "Zoë"}, {"wide": "Ł"}]) == ["Receipt", "Rejected"]
    assert site.run(f'SELECT "NARROW", "WIDE", length("WIDE") FROM "{table}"') == [("Zoë", "Zoë", 3)]


@with_dialect
async def test_a_set_stores_the_values_that_single_rows_store(site):
    binary = {odbc.POSTGRESQL: "bytea", odbc.SQL_SERVER: "varbinary(9)", odbc.ORACLE: "raw(9)"}.get(
        site.product, "blob"
    )
    table = site.create(
        f'"ID" integer, "T" varchar(40), "D" decimal(15,4), "F" double precision, "B" {binary}, "ON" date'
    )
    values = [
        {
            "t": "it's \\'; ? -- {d} $1 Zoë\n",
            "d": "-12345678901.0001",
            "f": 0.1 + 0.2,
            "b": "ACdc/w==",
            "on": "2026-03-01",
        },
        {"t": "007\\", "d": 1, "f": -1e-30, "b": None, "on": None},
    ] * 2
    query = f'SELECT "T", "D", "F", "B", "ON" FROM "{table}" ORDER BY "ID"'
    async with site.target(table, upsert="ID") as target:
        for number, row in enumerate(values):
            await target.deliver(delivery({"id": number, **row}))
        singly = site.run(query)
        await target.deliver(delivery([{"id": number, **row} for number, row in enumerate(values * 2)]))
    assert site.run(query) == singly * 2


BOOKED = ("PO-1", Decimal("1.25"), 2, datetime(2026, 3, 4, 10))
CUT_VALUES = [{"p_number": "PO-2026-000123"}, {"p_number": "Łódź"}, {"p_amount": "1.005"}, {"p_count": "2.7"}]
ways_to_call = pytest.mark.parametrize("way", ["by place", "by name", "statement"])


async def outcome(target, body):
    (result,) = await outcomes(target, [body])
    return result


@on_servers
@ways_to_call
@pytest.mark.soak(ci_step=4)
async def test_a_procedure_gets_each_argument_unchanged_or_is_not_called(site, way):
    site.speak_british()
    table, options = booking(site, way)
    async with site.target(**options, time_zone="UTC") as target:
        await target.deliver(delivery(ORDER))
        await target.deliver(delivery({**ORDER, "p_number": "PO-2", "p_count": "", "p_due": ""}))
        assert site.run(f'SELECT * FROM "{table}" ORDER BY "NO"') == [BOOKED, ("PO-2", BOOKED[1], None, None)]
        for change in CUT_VALUES:
            site.run(f'DELETE FROM "{table}"')
            order = ORDER | change
            whole = (order["p_number"], Decimal(order["p_amount"]), Decimal(order["p_count"]), BOOKED[3])
            result = await outcome(target, order)
            assert (result, site.run(f'SELECT * FROM "{table}"')) in [("Rejected", []), ("Receipt", [whole])]


@on_servers
@ways_to_call
@pytest.mark.soak(ci_step=6)
async def test_a_procedure_that_reports_a_failure_leaves_no_row(site, way):
    failure = {
        odbc.SQL_SERVER: "; IF @p_count = 0 RETURN 3",
        odbc.MARIADB: "; IF @p_count = 0 THEN SIGNAL SQLSTATE '45000'; END IF",
        odbc.POSTGRESQL: "; IF @p_count = 0 THEN RAISE 'no items'; END IF",
    }
    table, options = booking(site, way, failure.get(site.product, ""))
    async with site.target(**options) as target:
        results = [await outcome(target, order) for order in ({**ORDER, "p_count": 0}, ORDER)]
    assert (results, site.run(f'SELECT * FROM "{table}"')) == (["Rejected", "Receipt"], [BOOKED])


@on_servers
async def test_the_outputs_of_a_procedure_are_its_response(site):
    procedure = site.create_procedure(
        ["@p_count int", "@p_total decimal(9,2) OUTPUT", "@p_note varchar(20) OUTPUT"],
        "SET @p_total = @p_total + @p_count; SET @p_note = 'booked'",
    )
    options = {"return_code": "check"} if site.product == odbc.SQL_SERVER else {}
    arguments = {"p_total": "total", "p_count": "n"}
    async with site.target(
        procedure=procedure, arguments=arguments, outputs=["p_note", "p_total"], **options
    ) as target:
        assert await response(target, {"total": "1.25", "n": 2}) == {"p_note": "booked", "p_total": 3.25}


@on("own_server") if OWN_ADDRESS else on("postgresql+odbc")
@pytest.mark.parametrize("form", UPSERTS_BY_HAND)
async def test_an_upsert_by_hand_changes_no_value(site, form):
    if site.product not in (odbc.SQL_SERVER, odbc.POSTGRESQL):
        pytest.skip(f"{site.product} has another form of these statements")
    table = site.create('"SKU" varchar(9) PRIMARY KEY, "PRICE" decimal(9,2)')
    price = ":price" if site.product == odbc.SQL_SERVER else "CAST(:price AS numeric)"
    async with site.target(statement=UPSERTS_BY_HAND[form].format(table, price), no_row="accept") as target:
        results = [await outcome(target, {"sku": "A", "price": price}) for price in ("1", "2.5", "1.005")]
        assert results == ["Receipt", "Receipt", "Rejected"]
        is_stored = await outcome(target, {"sku": "Łeba", "price": "3"}) == "Receipt"
    assert dict(site.run(f'SELECT * FROM "{table}"')) == {"A": Decimal("2.5")} | ({"Łeba": 3} if is_stored else {})


@on_servers
@pytest.mark.soak(ci_step=4)
async def test_a_time_in_a_condition_and_in_start_keeps_its_day_and_zone(site):
    site.speak_british()
    table = site.create(f'"ID" integer PRIMARY KEY, "SEEN" {site.time_type} NOT NULL')
    times = ["2026-03-03T22:30:00", "2026-03-03T23:30:00", "2026-03-20T10:00:00", "2026-04-05T10:00:00"]
    async with site.target(table, time_zone="UTC") as target:
        await target.deliver(delivery([{"id": number, "seen": time} for number, time in enumerate(times)]))
    query = site.quoted(f'SELECT "ID" FROM "{table}" WHERE "SEEN" >= :since ORDER BY "ID"')
    async with site.target(statement=query, time_zone="UTC") as target:
        assert await response(target, {"since": "2026-03-04T10:00:00"}) == [{"ID": 2}, {"ID": 3}]
    zones = {"time_zone": "UTC", "bus_zone": "Europe/Berlin"}
    found = await site.polled(3, table=table, key="ID", growing="SEEN", start="2026-03-04", **zones)
    assert [row["ID"] for row in found] == [1, 2, 3]


@on("own_server") if OWN_ADDRESS else on("postgresql+odbc")
async def test_fractions_and_offsets_of_times_are_kept(site):
    if site.product not in (odbc.SQL_SERVER, odbc.POSTGRESQL):
        pytest.skip(f"{site.product} or its driver lacks these types")
    zoned = "datetimeoffset" if site.product == odbc.SQL_SERVER else "timestamptz"
    table = site.create(f'"ID" integer PRIMARY KEY, "DUE" {zoned}, "OPENS" time')
    times = {"due": "2026-03-04T10:00:00.123456+02:00", "opens": "08:30:00.250001"}
    async with site.target(table) as target:
        await target.deliver(delivery([{"id": 1, **times}, {"id": 2, "due": None, "opens": None}]))
    found = await site.polled(2, table=table, key="ID", growing="ID")
    assert [row["DUE"] for row in found] == ["2026-03-04T08:00:00.123456Z", None]
    opens = site.run(f'SELECT LEFT(CAST("OPENS" AS varchar(30)), 15) FROM "{table}" ORDER BY "ID"')
    assert opens == [("08:30:00.250001",), (None,)]


@with_dialect
@pytest.mark.soak(ci_step=1)
async def test_a_long_text_arrives_whole(site):
    """SQL Server refuses `ntext` only in a database whose collation ends in _SC or _UTF8."""
    long_type = {odbc.SQL_SERVER: "nvarchar(max)", odbc.ORACLE: "nclob"}.get(site.product, "text")
    table = site.create(f'"ID" integer, "NOTE" {long_type}')
    notes = ["short", "x" * 300, "Łódź 📦 " * 1000]
    statement = site.quoted(f'INSERT INTO "{table}" ("ID", "NOTE") VALUES (:id, :note)')
    for options in ({"table": table}, {"statement": statement}):
        async with site.target(**options) as target:
            await target.deliver(delivery([{"id": len(note), "note": note} for note in notes]))
    assert site.run(f'SELECT "NOTE" FROM "{table}" ORDER BY "ID"') == [(note,) for note in notes for _ in range(2)]


@on_servers
@pytest.mark.parametrize("id_column", [None, "DELIVERY"])
@pytest.mark.soak(ci_step=4)
async def test_an_insert_sends_many_rows_in_a_request(site, requests, id_column):
    table = site.create('"ID" integer, "NAME" varchar(40), "DELIVERY" varchar(200)' + " UNIQUE" * bool(id_column))
    many = [{"id": number, "name": "x" * (1 + number % 40)} for number in range(500)]
    async with site.target(table, id_column=id_column) as target:
        assert set(await outcomes(target, many)) == {"Receipt"}
    assert 0 < sum("INSERT" in sql for sql in requests) <= len(many) / 40
    assert site.run(f'SELECT "NAME" FROM "{table}" ORDER BY "ID"') == [(row["name"],) for row in many]


@with_dialect
@pytest.mark.parametrize("way", [{"growing": "N"}, {"delete": True}, {"where": '"SHOP" = 1', "mark": '"SHOP" = 2'}])
@pytest.mark.soak(ci_step=9)
async def test_each_query_of_a_source_asks_for_one_page(site, requests, way):
    table = await site.filled("A1 B2 C3 D4 E5")
    requests.clear()
    options = {key: site.quoted(value) if key in ("where", "mark") else value for key, value in way.items()}
    found = await site.polled(5, table=table, key="SKU", page=2, **options)
    assert [row["SKU"] for row in found] == list("ABCDE")
    queries = [sql for sql in requests if table in sql and "ORDER BY" in sql]
    assert queries
    assert [sql for sql in queries if not re.search(r"\b(TOP|FETCH FIRST|LIMIT)\b", sql)] == []


@on_servers
@pytest.mark.parametrize("quotes", ["[]", '""', "``"])
@pytest.mark.soak(ci_step=9)
async def test_names_work_as_a_database_tool_writes_them(site, quotes):
    name = site.create('"No." varchar(9) PRIMARY KEY, "Entry No_" integer', suffix="$Sales Head")
    table, key, growing = (quotes[0] + plain + quotes[1] for plain in (name, "No.", "Entry No_"))
    if site.product == odbc.SQL_SERVER:
        table = f"[{site.run('SELECT SCHEMA_NAME()')[0][0]}].{table}"
    async with site.target(table, upsert=key) as target:
        for entry in (1, 2):
            await target.deliver(delivery({"No.": "A", "Entry No_": entry}))
    assert await site.polled(1, table=table, key=key, growing=growing) == [{"No.": "A", "Entry No_": 2}]


@everywhere
@pytest.mark.soak(ci_step=4)
async def test_a_lookup_reads_the_database(site, tmp_path):
    query = site.quoted(f'SELECT "SKU", "N" FROM "{await site.filled("A1 B2")}"')
    (tmp_path / "password").write_text(site.password or "")
    login = 'password = "secret:db"' if site.password and site.product != odbc.SQLITE else ""
    (tmp_path / "routes.toml").write_text(f"""esb = 2
defaults.owner = "tests@example.org"
secrets.db = "file:password"
[lookup.stock]
sql = {json.dumps(query)}
url = {json.dumps("odbc:" + site.address)}
key = "SKU"
{login}
""")
    registry = load_plugins()
    async with open_bus(load(tmp_path / "routes.toml", registry), registry) as bus:
        await begin(bus)
        await until(lambda: bus.config.lookups["stock"].rows, "the rows of the lookup")
        assert {key: int(row["N"]) for (key,), row in bus.config.lookups["stock"].rows.items()} == {"A": 1, "B": 2}
