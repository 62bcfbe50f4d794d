"""The faults of SQLite's ODBC driver change no value and no lock."""

import sqlite3
from contextlib import aclosing, closing, nullcontext

import pytest

pytest.importorskip("pyodbc", exc_type=ImportError)
odbc = pytest.importorskip("esb_plugins.adapters.sql.drivers.odbc")
pytestmark = [pytest.mark.slow, pytest.mark.odbc]


@pytest.mark.parametrize("mode", ["auto_vacuum = NONE", "auto_vacuum = INCREMENTAL", "journal_mode = WAL"])
async def test_only_a_writer_of_sqlite_begins_with_the_write_lock(tmp_path, mode):
    with closing(sqlite3.connect(file := tmp_path / "a.db", timeout=0, isolation_level=None)) as other:
        other.executescript(f"PRAGMA {mode}; CREATE TABLE t (n); CREATE TABLE gone (n); DROP TABLE gone")
        for writes, outcome in ((False, nullcontext()), (True, pytest.raises(sqlite3.Error, match="locked"))):
            database = await odbc.connect_odbc(f"Driver=SQLite3;Database={file}", None, locks=False, writes=writes)
            await database.begin()
            with outcome:
                other.execute("INSERT INTO t VALUES (1)")
            await database.commit()
            other.execute("INSERT INTO t VALUES (2)")
            await database.close()


async def test_sqlite_gives_whole_integers_and_keeps_texts():
    database = await odbc.connect_odbc("Driver=SQLite3;Database=:memory:", None, locks=False)
    async with aclosing(database.pages("SELECT 5000000000 AS n, '1.50' AS code", 2)) as pages:
        page = await anext(pages)
    await database.close()
    assert (page.names, page.values) == (["n", "code"], [(5_000_000_000, "1.50")])
