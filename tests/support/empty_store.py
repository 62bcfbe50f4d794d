"""A pytest plugin that makes new stores as copies of one empty store. All migrations for each of them would take a
tenth of the time of the tests. Stores of other processes, and of other versions, are built as always."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from uuid import uuid4

import pytest

from esb.engine.store.sqlite import migrations, open_checks


@pytest.fixture(scope="session", autouse=True)
def empty_store_built_once(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    folder, create_schema, usual = tmp_path_factory.mktemp("empty"), migrations.create_schema, migrations.MIGRATIONS
    open_checks.create_database(folder, "node")

    def copy_schema(db: sqlite3.Connection, node: str) -> None:
        if migrations.MIGRATIONS is not usual:
            create_schema(db, node)
            return
        with closing(sqlite3.connect(folder / open_checks.DATABASE_NAME)) as empty:
            empty.backup(db)
        db.execute("UPDATE node SET id = ?", (f"{node}-{uuid4().hex[:8]}",))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(migrations, "create_schema", copy_schema)
        patch.setattr("esb.engine.store.opening.RESERVE_BYTES", 1_000_000)  # a folder in memory would fill all 64 MB
        yield
