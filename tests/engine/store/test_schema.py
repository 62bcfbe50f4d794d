"""A new store, which schema.sql makes, equals one that all migrations have brought to today's format."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from support.old_stores import create_old_database, read_schema

from esb.engine.store.encryption.columns import KEY_TABLES, SEALED
from esb.engine.store.sqlite import migrations
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, create_database


@pytest.fixture(scope="module")
def new(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("new")
    create_database(folder, "node")
    return folder / DATABASE_NAME


@pytest.fixture(scope="module")
def migrated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("migrated")
    create_old_database(folder, migrations.schema_version())
    return folder / DATABASE_NAME


def read_content(file: Path) -> dict[str, list[tuple[object, ...]]]:
    """Returns the header and the rows of each table. The ID of the store, which is random, is left out."""
    with closing(sqlite3.connect(file)) as db:
        db.execute("UPDATE node SET id = ''")  # is not committed
        tables = db.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall()
        names = ["pragma_application_id", "pragma_user_version", *(name for (name,) in tables)]
        return {name: db.execute(f"SELECT * FROM {name}").fetchall() for name in names}


def test_both_have_the_same_columns_indexes_triggers_and_views_in_the_same_order(new: Path, migrated: Path) -> None:
    assert read_schema(new) == read_schema(migrated), "a change needs both its line in schema.sql and a migration"


def test_both_begin_with_the_same_header_and_rows(new: Path, migrated: Path) -> None:
    content = read_content(new)
    assert content == read_content(migrated)
    assert content["uid_sweep"] == [(0,)]


def test_both_have_each_sealed_column(new: Path, migrated: Path) -> None:
    sealed = {(table, column) for table, columns in SEALED.items() for column in columns}
    sealed |= {(table, column) for table in KEY_TABLES for column in ("scope", "key")}
    query = "SELECT t.name, c.name FROM sqlite_schema t, pragma_table_info(t.name) c WHERE t.type = 'table'"
    for file in (new, migrated):
        with closing(sqlite3.connect(file)) as db:
            assert sealed <= set(db.execute(query))
