"""Empty stores of earlier formats, made from the first schema and the migrations."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from esb.engine.store.sqlite import migrations, open_checks

FIRST_SCHEMA = Path(__file__).with_name("first_schema.sql")
_TOKEN = re.compile(r"--.*|'[^']*'|\w+|\S")


def create_old_schema(db: sqlite3.Connection, version: int) -> None:
    """Makes an empty database a store of this format."""
    db.executescript(f"""BEGIN; {FIRST_SCHEMA.read_text()}
    INSERT INTO node (id, generation) VALUES ('node-0a1b2c3d', 1);
    PRAGMA application_id = {migrations.APPLICATION_ID}; PRAGMA user_version = 1; COMMIT""")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(migrations, "MIGRATIONS", migrations.MIGRATIONS[: version - 1])
        migrations.migrate(db)


def create_old_database(folder: Path, version: int) -> None:
    """Creates the file of a store of this format."""
    file = folder / open_checks.DATABASE_NAME
    with closing(sqlite3.connect(file, isolation_level=None)) as db:
        db.execute(f"PRAGMA page_size = {open_checks.PAGE_BYTES}")
        db.execute("PRAGMA auto_vacuum = INCREMENTAL")
        db.execute("PRAGMA synchronous = OFF")
        create_old_schema(db, version)
        db.execute("PRAGMA journal_mode = WAL")
    file.chmod(0o600)


def read_schema(file: Path) -> list[str]:
    """Returns the statements that make a store, without comments and layout. The indexes and the triggers of a table
    keep their order, because SQLite chooses among indexes and runs triggers by it."""
    with closing(sqlite3.connect(file)) as db:
        rows = db.execute("SELECT coalesce(sql, name) FROM sqlite_schema ORDER BY tbl_name, type, rowid").fetchall()
    return [" ".join(token for token in _TOKEN.findall(sql) if not token.startswith("--")) for (sql,) in rows]
