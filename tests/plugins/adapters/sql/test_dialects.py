"""Each part of the dialects of SQL Server and Oracle, with the maker's page and the words that it gives for it. No server
has run these statements here; `make test-odbc` runs them at a real one.

The guards of lists use ROW_NUMBER in the same way everywhere. See examples C and E of Microsoft's
t-sql/functions/row-number-transact-sql.md, and ROW_NUMBER in Oracle's SQL Language Reference 11.2 (E26088)."""

import pytest
from esb_plugins.adapters.sql import dialects
from esb_plugins.adapters.sql.statements import PARAMETER, Dialect, split_query
from msgspec.structs import asdict

MICROSOFT = "https://github.com/MicrosoftDocs/sql-docs/blob/live/docs/"
QUERIES = (MICROSOFT + "t-sql/queries/{}-transact-sql.md").format
STATEMENTS = (MICROSOFT + "t-sql/statements/{}-transact-sql.md").format
ELEMENTS = (MICROSOFT + "t-sql/language-elements/{}-transact-sql.md").format
VIEWS = (MICROSOFT + "relational-databases/system-catalog-views/sys-{}-transact-sql.md").format
HINTS = MICROSOFT + "t-sql/queries/hints-transact-sql-table.md"
ORACLE = "https://docs.oracle.com/"
RELEASES = ORACLE + "en/database/oracle/oracle-database/"
CONSTRAINTS = ORACLE + "cd/B28359_01/server.111/b28320/statviews_1044.htm"

PAGES = {
    "SQL_SERVER": [
        ("nests_queries", False, QUERIES("select-order-by-clause")),
        ("nests_queries", False, QUERIES("with-common-table-expression")),
        ("page", "SELECT TOP ({count}) ", QUERIES("top")),
        ("is_own_database", "DB_NAME()", MICROSOFT + "t-sql/functions/db-name-transact-sql.md"),
        ("compares_rows", False, QUERIES("from")),
        ("reads_dates_by_language", True, STATEMENTS("set-dateformat")),
        ("counts_changes", False, STATEMENTS("set-nocount")),
        ("language", "T-SQL", ELEMENTS("declare-local-variable")),
        (
            "code_page",
            "'CodePage'",
            MICROSOFT + "t-sql/functions/collation-functions-collationproperty-transact-sql.md",
        ),
        ("given_columns", "is_identity = 0 AND is_computed = 0", STATEMENTS("insert")),
        ("table_lock", "WITH (UPDLOCK, HOLDLOCK)", HINTS),
        ("writer_lock", "WITH (TABLOCKX, HOLDLOCK)", HINTS),
        (
            "before_export",
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",
            STATEMENTS("set-transaction-isolation-level"),
        ),
        ("has_return_codes", True, ELEMENTS("return")),
        ("outputs", "batch", ELEMENTS("execute")),
        ("block", "{}", MICROSOFT + "odbc/reference/develop-app/batches-of-sql-statements.md"),
        ("savepoint", "SAVE TRANSACTION piece", ELEMENTS("save-transaction")),
        ("to_savepoint", "ROLLBACK TRANSACTION piece", ELEMENTS("save-transaction")),
        ("end_savepoint", "", ELEMENTS("save-transaction")),
        ("temporary_prefix", "#", MICROSOFT + "t-sql/functions/object-id-transact-sql.md"),
        ("create_temporary", "INTO {name} FROM {table} WHERE 1 = 0 UNION", QUERIES("select-into-clause")),
        ("returning", "OUTPUT INSERTED.{first} INTO @head{place} {values}", QUERIES("output-clause")),
        ("table_facts", "sys.triggers WHERE parent_id", VIEWS("triggers")),
        ("table_facts", "default_object_id", VIEWS("columns")),
        ("obstacle", ", 'U') IS NULL", MICROSOFT + "t-sql/functions/object-id-transact-sql.md"),
        ("cascades", "delete_referential_action <> 0", VIEWS("foreign-keys")),
        ("primary_key", "key_ordinal > 0", VIEWS("index-columns")),
        ("referenced", "whole.referenced_object_id, whole.referenced_column_id", VIEWS("foreign-key-columns")),
    ],
    "ORACLE": [
        ("ping", "FROM dual", ORACLE + "cd/B19306_01/server.102/b14200/queries009.htm"),
        ("page", "FETCH FIRST {count} ROWS ONLY", RELEASES + "19/sqlrf/SELECT.html"),
        ("read_only", "SET TRANSACTION READ ONLY", RELEASES + "19/sqlrf/SET-TRANSACTION.html"),
        ("may_refuse_page", True, RELEASES + "19/sqlrf/Data-Types.html"),
        ("locks_pages", False, "http://oaktable.net/content/fetch-first-update"),
        ("has_empty_string", False, RELEASES + "19/sqlrf/Nulls.html"),
        ("language", "PL/SQL", RELEASES + "19/lnpls/plsql-data-types.html"),
        ("minus", "MINUS", ORACLE + "database/122/SQLRF/The-UNION-ALL-INTERSECT-MINUS-Operators.htm"),
        ("writer_lock", "IN EXCLUSIVE MODE", ORACLE + "cd/B19306_01/appdev.102/b14261/locktable_statement.htm"),
        (
            "block",
            "BEGIN {}; END;",
            ORACLE + "en/database/other-databases/timesten/22.1/plsql-developer/pl-sql-blocks.html",
        ),
        ("end_savepoint", "", ORACLE + "cd/B19306_01/appdev.102/b14261/savepoint_statement.htm"),
        ("temporary_prefix", "ORA$PTT_", RELEASES + "18/refrn/PRIVATE_TEMP_TABLE_PREFIX.html"),
        (
            "create_temporary",
            "ON COMMIT PRESERVE DEFINITION AS SELECT",
            "https://support.oracle.com/knowledge/Oracle%20Cloud/3045954_1.html",
        ),
        ("drop_temporary", "", RELEASES + "18/obeab/index.html"),
        ("returning", "RETURNING ROWID INTO", RELEASES + "19/lnpls/RETURNING-INTO-clause.html"),
        ("returning", "DBMS_SQL.RETURN_RESULT(", RELEASES + "26/lnpls/dbms_sql-package.html"),
        ("obstacle", "all_all_tables", RELEASES + "18/refrn/USER_ALL_TABLES.html"),
        ("cascades", "delete_rule <> 'NO ACTION'", CONSTRAINTS),
        ("primary_key", "constraint_type = 'P'", CONSTRAINTS),
        ("referenced", "all_cons_columns", ORACLE + "database/122/REFRN/ALL_CONS_COLUMNS.htm"),
    ],
}


@pytest.mark.parametrize("name", PAGES)
def test_each_part_of_a_dialect_has_its_page(name):
    dialect = getattr(dialects, name)
    parts, plain = asdict(dialect), asdict(Dialect('"', fold=dialect.fold))
    assert {part for part in parts if parts[part] != plain[part]} == {part for part, _, _ in PAGES[name]}
    for part, words, page in PAGES[name]:
        assert words in parts[part] if words and isinstance(words, str) else parts[part] == words, page
    assert [parts[part].count(PARAMETER) for part in ("obstacle", "cascades", "primary_key", "referenced")] == [
        2,
        2,
        2,
        5,
    ]


def test_sql_server_compares_rows_through_the_aliases_of_a_derived_table():
    expected = 'EXISTS (SELECT 1 FROM (q) listed (esb_0, esb_1) WHERE esb_0 = "a" AND esb_1 = "b")'
    assert dialects.SQL_SERVER.is_in(["a", "b"], "q") == expected, QUERIES("from")


@pytest.mark.parametrize(
    ("before", "kept", "dropped"),
    [
        ("", "select id, offset from t ", "order by id"),
        ("", "SELECT TOP (5) id FROM t WITH (NOLOCK) ORDER BY id", ""),
        ("", "SELECT id FROM t ORDER BY id OFFSET 5 ROWS", ""),
        ("", "SELECT [order], 'order by', RANK() OVER (ORDER BY id) r FROM t -- order by", ""),
        ("", "(SELECT id FROM t) UNION SELECT id FROM u ", "ORDER BY 1"),
        (
            "/* select */ ;WITH a (id) AS (SELECT TOP 1 ')' FROM t), b AS (SELECT 1 n) ",
            "SELECT * FROM a ",
            "ORDER BY id",
        ),
    ],
)
def test_a_derived_table_of_sql_server_gets_neither_with_nor_an_idle_order_by(before, kept, dropped):
    assert split_query(before + kept + dropped) == (before, kept), QUERIES("select-order-by-clause")
