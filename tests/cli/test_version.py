"""`esb --version` names the version of the package and the format of the store."""

import sqlite3
from contextlib import closing
from importlib.metadata import version
from pathlib import Path

from click.testing import CliRunner

from esb.cli import esb
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, create_database


def test_the_version_names_the_format_that_a_new_store_has(tmp_path: Path) -> None:
    create_database(tmp_path, "node")
    with closing(sqlite3.connect(tmp_path / DATABASE_NAME)) as db:
        (written,) = db.execute("PRAGMA user_version").fetchone()
    result = CliRunner().invoke(esb, ["--version"])
    assert (result.exit_code, result.output) == (0, f"esb, version {version('esb')} (store format {written})\n")
