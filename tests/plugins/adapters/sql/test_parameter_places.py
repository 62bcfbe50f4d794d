"""A parameter is followed to each column, variable and argument that gets it. The probe names the other parameters.

The forms of T-SQL follow MERGE, UPDATE, DECLARE @local_variable and "CAST and CONVERT" in Microsoft's reference."""

from pathlib import Path

import pytest
from esb_plugins.adapters.sql import TARGET, dialects
from esb_plugins.adapters.sql.columns import fit
from esb_plugins.adapters.sql.options import SqlTarget
from esb_plugins.adapters.sql.parameter_columns import column_of_type
from esb_plugins.adapters.sql.parameter_places import ArgumentPlace, ColumnPlace, Use, find_uses
from esb_plugins.adapters.sql.statement_columns import statement_key, table_of
from esb_plugins.adapters.sql.statement_nodes import DeclaredType
from esb_plugins.adapters.sql.statements import bind_names
from support.plugin_context import FakeServices, make_context, options_of
from support.servers.databases import sqlite_file

UPSERT = "WHEN MATCHED THEN UPDATE SET t.x = s.a WHEN NOT MATCHED THEN INSERT (k, x) VALUES (s.k, s.a);"
MERGED = "a>t.x k>t.k"


def spelled(use: Use) -> str:
    match use.place:
        case ColumnPlace(tables, key):
            return f"{'|'.join(tables)}.{key}"
        case ArgumentPlace(procedure, key):
            return f"{procedure}({key})"
        case DeclaredType(name, sizes):
            return name + "".join(f":{size}" for size in sizes)
    return "?"


# `a>t.x` says that the column x of t gets :a, `a+t.x` that :a is added to it, and `a>?` that the place is unknown.
USES = [
    (f"MERGE t WITH (HOLDLOCK) AS t USING (SELECT :k AS k, :a AS a) AS s ON t.k = s.k {UPSERT}", MERGED),
    (f"MERGE TOP (1) INTO t USING (VALUES (:k, :a)) s (k, a) ON t.k = s.k {UPSERT}", MERGED),
    (f"MERGE INTO t USING (SELECT :k k, :a a FROM dual) s ON (t.k = s.k) {UPSERT}", MERGED),
    (f"MERGE t USING (SELECT k = :k, a = :a) s ON t.k = s.k {UPSERT}", MERGED),
    (f"WITH s (k, a) AS (SELECT :k, :a) MERGE t USING s ON t.k = s.k {UPSERT}", MERGED),
    (f";WITH q AS (SELECT :k k, :a a), r AS (SELECT * FROM q) MERGE t USING r s ON t.k = s.k {UPSERT}", MERGED),
    (f"MERGE t USING (SELECT :k k, :a a UNION ALL SELECT 1, :b) s ON t.k = s.k {UPSERT}", "a>t.x b>t.x k>t.k"),
    (f"MERGE t USING (SELECT :k k, CAST(:a AS dec(5, 1)) a) s ON 1 = 1 {UPSERT}", "a>dec:5:1 a>t.x k>t.k"),
    (f"MERGE t USING (VALUES (:k::int, :a::numeric)) s (k, a) ON true {UPSERT}", "a>numeric a>t.x k>int k>t.k"),
    (f"MERGE t USING (SELECT :k k, :a * 2 a) s ON t.k = s.k {UPSERT}", "a>? k>t.k"),
    ("MERGE t USING (SELECT :k k, :a a) s ON t.k = s.k WHEN MATCHED THEN UPDATE SET x = t.x + a, y = a", "a+t.x a>t.y"),
    ("MERGE t USING (SELECT :k k) s ON 1 = 0 WHEN NOT MATCHED THEN INSERT (t.k) VALUES (k) OUTPUT $action;", "k>t.k"),
    ("UPDATE t SET x = :a WHERE k = :k; IF @@ROWCOUNT = 0 INSERT u (k) VALUES (:k)", "a>t.x k>u.k"),
    ("UPDATE t SET x = :a IF @@ROWCOUNT = 0 BEGIN INSERT u (y) SELECT :b END", "a>t.x b>u.y"),
    ("IF EXISTS (SELECT 1 FROM t WHERE k = :k) UPDATE t SET x = :a ELSE INSERT t (y) VALUES (:b)", "a>t.x b>t.y"),
    ("SET NOCOUNT ON BEGIN TRY UPDATE t SET x = :a END TRY BEGIN CATCH THROW END CATCH", "a>t.x"),
    ("DELETE t WHERE k = :k INSERT t WITH (TABLOCK) (x) VALUES (:a) SELECT :b", "a>t.x"),
    ("BEGIN UPDATE t SET x = :a; IF SQL%ROWCOUNT = 0 THEN INSERT INTO u VALUES (:b); END IF; END;", "a>t.x b>u.0"),
    ("BEGIN NOT ATOMIC DECLARE v int DEFAULT :a; INSERT INTO t SET x = v; END", "a>int a>t.x"),
    ("DECLARE v number(9, 2) := :a; w date; BEGIN w := :b; book(v); END;", "a>number:9:2 b>date a>book(0)"),
    ("DECLARE @a AS money = :a, @b nchar(2) SET @b = :b UPDATE t SET x = @A", "a>money b>nchar:2 a>t.x"),
    ("DECLARE @a int; SELECT @a = :a; EXEC @code = dbo.book 1, @a", "a>int a>dbo.book(1)"),
    ("UPDATE t SET x = :a EXECUTE book @n = :b, @m = :c OUTPUT", "a>t.x b>book(@n) c>book(@m)"),
    ('{CALL "dbo"."book"(:a, :b)}', "a>dbo.book(0) b>dbo.book(1)"),
    ("CALL book(city => :a)", "a>book(city)"),
    ("UPDATE i SET i.x = :a FROM u JOIN dbo.items AS i WITH (UPDLOCK) ON i.k = u.k WHERE u.k = :k", "a>dbo.items.x"),
    ("UPDATE TOP (1) erp..t WITH (ROWLOCK) SET x += :a, y = ISNULL(y, 0) - :b", "a+erp..t.x b+erp..t.y"),
    ("UPDATE [dbo].[A$B] SET [No.] = :a", "a>dbo.A$B.No."),
    ("UPDATE t SET x = s.a FROM (VALUES (:k, :a)) s (k, a) WHERE t.k = s.k", "a>t.x"),
    ("UPDATE t JOIN u v ON v.k = t.k SET v.x = :a, y = :b", "a>u.x b>t|u.y"),
    ("UPDATE t SET (x, y) = (:a, :b), end = :c, z = IF(z, 1, 2), w = :d", "a>t.x b>t.y c>t.end d>t.w"),
    ("INSERT t (x, y) OUTPUT inserted.k INTO @keys (k) SELECT TOP 1 :a AS a, :b FROM u WHERE k = :k", "a>t.x b>t.y"),
    ("INSERT INTO t (x) SELECT * FROM (SELECT :a AS a) s ON DUPLICATE KEY UPDATE y = s.a", "a>t.x a>t.y"),
    ("INSERT INTO t (x) VALUES (:a), (:b) ON CONFLICT (k) DO UPDATE SET y = :c", "a>t.x b>t.x c>t.y"),
    ("WITH h AS (INSERT INTO t (x) VALUES (:a) RETURNING k) INSERT INTO u (k, y) SELECT k, :b FROM h", "a>t.x b>u.y"),
    ("INSERT INTO t (x, y) VALUES ((SELECT k FROM u WHERE code = :a), round(:b, 2))", ""),
    ("UPDATE t SET x = CASE WHEN :a > 0 THEN :b ELSE 0 END, y = CAST(:c AS date)", "b>? c>?"),
    ("INSERT INTO t SELECT u.*, :a FROM u", "a>?"),
    ("INSERT INTO #t (x) VALUES (:a)", "a>.x"),
    ("SET NOCOUNT ON INSERT t (x) VALUES (:a) SET XACT_ABORT ON UPDATE t SET y = :b OPTION (MAXDOP 1)", "a>t.x b>t.y"),
    ("INSERT INTO t (output, y, z) SELECT 2 * IF(n, 1, 0), :a, :b FROM u", "a>t.y b>t.z"),
    (
        "EXEC book @from = :a OUTPUT, @b = @x OUT, @c = :c; CALL book(order => :d)",
        "a>book(@from) c>book(@c) d>book(order)",
    ),
    ("WITH t AS (SELECT :a AS 'a') INSERT INTO t (x) SELECT a FROM t", "a>t.x"),
    ("DELETE FROM t WHERE k = :k", ""),
]


def test_each_parameter_is_followed_to_the_places_that_get_it() -> None:
    for statement, expected in USES:
        sql, names = bind_names(statement, "odbc")
        found = [f"{names[use.number]}{'+' if use.is_added else '>'}{spelled(use)}" for use in find_uses(sql, "odbc")]
        assert " ".join(found) == expected, statement


def test_no_beginning_of_a_statement_breaks_the_parser() -> None:
    for statement, _ in USES[::3]:
        sql, names = bind_names(statement, "odbc")
        words = sql.split()
        for end in range(len(words)):
            assert {use.number for use in find_uses(" ".join(words[:end]), "odbc")} <= set(range(len(names)))


def test_the_table_of_an_alias_and_the_key_of_the_first_statement_are_found() -> None:
    statement = "UPDATE i SET x = :a FROM dbo.items i WHERE k = :k UPDATE u SET y = :b WHERE k = :k"
    options = SqlTarget(sql="odbc:DSN=erp", statement=statement)
    assert (table_of(options), statement_key(options)) == ("dbo.items", ("k",))


@pytest.mark.parametrize(
    ("declared", "fits", "is_changed"),
    [
        (DeclaredType("varchar", is_variable=True), "a", "ab"),
        (DeclaredType("nvarchar"), "a" * 30, "a" * 31),
        (DeclaredType("nchar", ("2",)), "Łó", "a\U0001f600"),
        (DeclaredType("decimal"), "2", "2.5"),
        (DeclaredType("numeric", ("9", "2")), "1.01", "1.005"),
        (DeclaredType("money"), "1.0005", "1.00005"),
        (DeclaredType("datetime"), "2026-03-01T10:00:00.997", "2026-03-01T10:00:00.999"),
        (DeclaredType("datetime2", ("0",)), "2026-03-01T10:00:01", "2026-03-01T10:00:01.5"),
    ],
)
def test_a_type_of_sql_server_refuses_what_it_would_change(declared: DeclaredType, fits: str, is_changed: str) -> None:
    column = column_of_type(declared, dialects.SQL_SERVER)
    fit(fits, column)
    with pytest.raises(ValueError):
        fit(is_changed, column)


async def test_the_probe_names_each_unchecked_field_once(tmp_path: Path) -> None:
    db = sqlite_file(tmp_path / "shop.db")
    db.run("CREATE TABLE t (id int, price decimal(9,2), total decimal(9,2))")

    async def probe(statement: str) -> str:
        return await TARGET.probe(options_of(TARGET, sql=db.url, statement=statement), make_context(FakeServices()))

    assert await probe("UPDATE t SET price = :price WHERE id = :id + 1") == "connected"
    assert await probe("SELECT :a * 2") == "connected"
    text = await probe("UPDATE t SET price = :net * 2, total = :net * :count WHERE id = :id")
    assert text.startswith("connected; esb cannot learn the type for net, count, so")
    assert "for price, so" in await probe("INSERT INTO hidden (price) VALUES (:price)")
