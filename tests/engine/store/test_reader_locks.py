"""A bus that reads its own store keeps the locks of SQLite: https://sqlite.org/howtocorrupt.html, section 2.2."""

import subprocess
import sys

import pytest

from esb.engine.store.reader import open_reader
from esb.engine.store.sqlite.open_checks import DATABASE_NAME, is_closed
from esb.testing.harness import open_harness

LOOK = "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); db.execute('SELECT * FROM node').fetchall(); db.close()"


@pytest.mark.slow
async def test_another_program_that_looks_into_the_store_leaves_the_wal_file():
    async with open_harness("esb = 2") as harness:
        folder = harness.bus.config.data_folder
        with open_reader(folder) as reader:
            assert reader.node()
        subprocess.run([sys.executable, "-c", LOOK, folder / DATABASE_NAME], check=True)
        assert not is_closed(folder / DATABASE_NAME)
