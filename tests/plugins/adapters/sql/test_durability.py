"""Rows count as delivered only when they are committed."""

from contextlib import closing

import pytest
from esb_plugins.adapters.sql.drivers.sqlite import SqliteDriver
from msgspec.structs import replace
from support.durable_targets import (
    assert_awaits_confirmation,
    is_delivered,
    ways_of,
)
from support.servers.databases import sqlite_file
from support.sql_targets import delivery, opened

WRITES = {
    "insert": {"table": "t"},
    "upsert": {"table": "t", "upsert": "id"},
    "statement": {"statement": "INSERT INTO t VALUES (:id)"},
    "returning": {"statement": "INSERT INTO t VALUES (:id) RETURNING id"},
    "lines": {"table": "t", "lines": {"lines": "line.head"}},
    "replace with upsert": {"table": "t", "replace": "all", "upsert": "id"},
}


async def test_the_target_sql_waits_for_the_answer_to_its_commit(tmp_path):
    await assert_awaits_confirmation("sql", tmp_path)


@pytest.mark.parametrize("write", WRITES)
async def test_the_target_sql_returns_when_another_connection_sees_the_row(tmp_path, write):
    db = sqlite_file(tmp_path / "shop.db")
    db.run("CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE line (head int REFERENCES t, n int)")
    async with opened(db, ignore=["*"], **WRITES[write]) as target:
        for number, way in enumerate(ways_of(target)):
            sent = delivery([{"id": number, "lines": [{"n": 1}]}])
            assert await is_delivered(target, way, replace(sent, wants_response=write == "returning"))
            assert db.run("SELECT max(id) FROM t") == [str(number)]


@pytest.mark.parametrize("way", ["deliver", "deliver_pipelined"])
@pytest.mark.parametrize("upsert", [(), "id"])
async def test_the_target_sql_returns_when_another_connection_sees_the_whole_list(tmp_path, way, upsert):
    db = sqlite_file(tmp_path / "shop.db")
    db.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)")
    async with opened(db, table="t", replace="all", upsert=upsert) as target:
        assert await is_delivered(target, way, replace(delivery([{"id": 1}, {"id": 2}]), values={"list": "whole"}))
        assert db.run("SELECT id FROM t ORDER BY id") == ["1", "2"]


def test_the_target_sql_lets_sqlite_sync_each_commit(tmp_path):
    connection, _ = SqliteDriver(sqlite_file(tmp_path / "shop.db").file, writes=True).connect()
    with closing(connection):
        assert connection.execute("PRAGMA synchronous").fetchone() == (2,)
