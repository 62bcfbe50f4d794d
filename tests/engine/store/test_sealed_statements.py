"""Whatever a statement writes into a sealed column is sealed, and every column is known to be sealed or readable."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from support.encryption import OLD_KEY, cipher_of

import esb
from esb.engine.store.encryption.columns import KEY_TABLES, SEALED
from esb.engine.store.encryption.sealing import SealingConnection, read_stored
from esb.engine.store.encryption.statements import any_form, opened
from esb.engine.store.sqlite import migrations
from esb.errors import StoreError

READABLE = {
    "node": "id boot written_by",
    "definition": "hash kind",
    "body": "encoding key_id file",
    "message": "uid made tenant route table_hash stage state cause gathered_into",
    "hashed_uid": "prefix",
    "recent_uid": "prefix",
    "joined": "last_uid",
    "keyed": "name",
    "delivery": "target state holder origin batch cause",
    "attempt": "node class code batch",
    "ledger": "message state",
    "keyring": "node",
    "cursor": "source",
    "state": "route step table_hash",
    "item": "step",
    "timer": "kind ref",
    "account": "book name entry",
    "account_sum": "book name entry",
    "waiting": "target",
    "crash": "kind key",
    "pause": "scope name by cause",
    "action": "actor what digest hash plan",
    "action_head": "hash",
    "action_gap": "before before_last actor what digest",
    "receipt": "node",
    "answer": "target kept",
    "event": "topic",
    "subscription": "name pattern",
    "heard": "pair target message",
    "comparison": "target message",
    "sent": "route",
    "inherited_age": "uid age",
    "held": "target state route",
    "held_group": "state route target",
    "notice": "name route section settings",
    "notice_message": "notice uid whole",
    "retrying": "target",
    "counted": "ticket",
    "awaited": "id target messages attempt state",
    "draft": "id kind",
    "table_change": "id name",
    "row_use": "name",
    "newest_value": "target age name route",
    "indexed_delivery": "way",
    "partner": "key kind",
    "partner_name": "partner",
    "turn": "line mode",
    "caller_day": "source version",
    "folder_mount": "component folder mount_point file_system",
    "legal_hold": "name route",
    "on_hold": "hold",
    "erasure": "id",
    "store_key": "id",
}
"""Names from the configuration, ids, states and hashes. docs/tasks/encryption-at-rest.md lists them for users."""


@pytest.fixture
def db() -> Iterator[SealingConnection]:
    with closing(sqlite3.connect(":memory:", isolation_level=None, factory=SealingConnection)) as connection:
        migrations.create_schema(connection, "node")
        connection.use(cipher := cipher_of(OLD_KEY), cipher.key_id)
        yield connection


def test_each_column_of_text_or_bytes_is_sealed_or_known_to_be_readable(db: SealingConnection) -> None:
    query = """SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND c.type NOT IN ('INTEGER', 'REAL') AND t.name NOT LIKE 'sqlite%'"""
    sealed = {(table, column) for table, columns in SEALED.items() for column in columns}
    sealed |= {(table, column) for table in KEY_TABLES for column in ("scope", "key")}
    sealed |= {("held", "fingerprint"), ("held_group", "fingerprint")}
    readable = {(table, column) for table, columns in READABLE.items() for column in columns.split()}
    assert set(db.execute(query)) - sealed == readable, "add a new column to SEALED if it can hold a user's value"


@pytest.mark.parametrize(
    ("sql", "given"),
    [
        ("INSERT INTO pause (scope, name, reason) VALUES ('a', ?, ?)", ("b", "Jane")),
        ("insert or replace into main.pause values ('a', 'b', ?2, NULL, ?1, '')", ("me", "Jane")),
        ("REPLACE INTO pause (reason, scope, name) VALUES (:why, 'a, b', ')')", {"why": "Jane"}),
        ("INSERT INTO pause (scope, name, reason) SELECT 'a', 'b', 'Ja' || ? WHERE 1", ("ne",)),
        ("INSERT INTO pause (scope, name, reason) VALUES ('x', 'y', ?) ON CONFLICT DO UPDATE SET reason = ?", ("", "Jane")),
        ("INSERT INTO pause VALUES ('x', 'y', ?, 1, '', '') ON CONFLICT DO UPDATE SET reason = excluded.reason", ("Jane",)),
        ("UPDATE pause SET until = max(1, ?), reason = 'Jane' -- reason = ?\n WHERE scope = ?", (2, "x")),
        ("UPDATE pause SET reason = ?1 WHERE ?1 = 'Jane' RETURNING scope", ("Jane",)),
        ("WITH new (v) AS (VALUES (?)) UPDATE pause SET reason = new.v FROM new", ("Jane",)),
    ],
)  # fmt: skip
def test_a_written_value_is_sealed_once_and_read_as_it_was(db: SealingConnection, sql: str, given: Any) -> None:
    db.execute("INSERT INTO pause (scope, name, reason) VALUES ('x', 'y', '')")
    db.executemany(sql, [given]) if "RETURNING" not in sql else db.execute(sql, given).fetchall()
    db.execute("UPDATE pause SET reason = coalesce(NULL, reason)")
    assert db.execute("SELECT reason FROM pause WHERE reason <> ''").fetchall() == [("Jane",)]
    assert "Jane" not in str(read_stored(db, "SELECT * FROM pause", ()))


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO pause (scope, name, reason) VALUES ('a', 'b', ''), ('a', 'c', 'Jane')",
        "INSERT INTO pause SELECT * FROM (SELECT 'a', 'b', 'Jane', 1, '')",
        "INSERT INTO pause (scope, name, reason) SELECT 'a', 'b', '' UNION SELECT 'a', 'c', 'Jane'",
        "UPDATE pause SET (name, reason) = ('b', 'Jane')",
    ],
)
def test_a_write_of_an_unknown_shape_is_refused(db: SealingConnection, sql: str) -> None:
    with pytest.raises(StoreError, match="cannot be encrypted"):
        db.execute(sql)


def test_a_body_that_is_a_sealed_value_comes_back_sealed(db: SealingConnection) -> None:
    stolen = db.cipher.seal(b"Jane")
    db.execute("INSERT INTO body (id, size, data) VALUES (1, 4, ?)", (stolen,))
    assert db.execute("SELECT data FROM body").fetchall() == [(stolen,)]


def test_marked_comparisons_find_sealed_and_plain_values(db: SealingConnection) -> None:
    db.execute("INSERT INTO keyed VALUES (?, 'name', 1)", ("Jane",))
    read_stored(db, "INSERT INTO keyed VALUES ('Jane', 'name', 2)", ())
    for term in (f"value IN {any_form('?')}", f"{opened('value')} LIKE ?"):
        assert db.execute(f"SELECT message FROM keyed WHERE {term} ORDER BY 1", ("Jane",)).fetchall() == [(1,), (2,)]


def modules_with(pattern: str) -> list[str]:
    root = Path(esb.__file__).parent
    return sorted(path.name for path in root.rglob("*.py") if re.search(pattern, path.read_text()))


@pytest.mark.quick
def test_only_one_module_names_the_content_of_bodies() -> None:
    column = r"(?<![\w.])[bo]\.data\b|\bdata\b[^\n]*FROM body\b|(INTO|UPDATE) body\b|\"body \("
    assert modules_with(column) == ["body_table.py"]


@pytest.mark.quick
def test_only_the_codec_goes_past_the_sealing() -> None:
    """body_table.py only measures the bodies."""
    past = set(modules_with(r"run_sealed\(|db\.cursor\(|blobopen\("))
    assert past == {
        "sealing.py",
        "resealing.py",
        "bulk_insert.py",
        "lifecycle.py",
        "migrations.py",
        "older_encodings.py",
        "older_sequences.py",
        "body_table.py",
    }
