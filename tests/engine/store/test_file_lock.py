"""An open store keeps the locks that tell other programs that they are not its last user."""

import sqlite3
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from support.store_builders import NOW, accept, opened

from esb.admin.store.backup import back_up
from esb.admin.store.journal_offline import chain_offline
from esb.engine.store.reader import query_store
from esb.engine.store.sqlite.connection import WritingConnection
from esb.engine.store.sqlite.open_checks import check_header, check_store_keys, create_database
from esb.message.cipher import NO_CIPHER

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs the locks of Linux")]

BOTH_FILES = ["esb.db", "esb.db-shm"]
LIST_LOCKED = """
import fcntl, os
for name in ("esb.db", "esb.db-shm"):
    try:
        fcntl.lockf(os.open(name, os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        print(name)
    except FileNotFoundError:
        pass
"""
COUNT_MESSAGES = """
import sqlite3
db = sqlite3.connect("esb.db")
print(db.execute("SELECT count(*) FROM message").fetchone()[0])
db.close()
"""


def run_other_program(folder: Path, code: str) -> list[str]:
    return subprocess.check_output([sys.executable, "-S", "-c", code], cwd=folder, text=True).split()


async def test_the_lock_stays_when_the_connection_is_opened_again_beside_a_reader(tmp_path: Path) -> None:
    create_database(tmp_path, "node")
    connection = WritingConnection(tmp_path / "esb.db", durable=False)
    await connection.open()
    try:
        with closing(sqlite3.connect(tmp_path / "esb.db")) as reader:
            reader.execute("SELECT id FROM node").fetchall()
            await connection.reopen()
            assert run_other_program(tmp_path, LIST_LOCKED) == BOTH_FILES
    finally:
        await connection.close()


async def test_the_lock_stays_while_the_connection_cannot_be_opened_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*arguments: object, **options: object) -> None:
        raise sqlite3.OperationalError("disk I/O error")

    create_database(tmp_path, "node")
    connection = WritingConnection(tmp_path / "esb.db", durable=False)
    await connection.open()
    try:
        monkeypatch.setattr("aiosqlite.connect", fail)
        with pytest.raises(sqlite3.OperationalError):
            await connection.reopen()
        assert run_other_program(tmp_path, LIST_LOCKED) == BOTH_FILES
    finally:
        await connection.close()


async def test_nothing_is_lost_when_a_route_or_plugin_has_read_the_files_of_the_store(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await accept(store, "erp")
        for name in BOTH_FILES:
            (tmp_path / name).read_bytes()
        assert run_other_program(tmp_path, LIST_LOCKED) == BOTH_FILES
        assert run_other_program(tmp_path, COUNT_MESSAGES) == ["1"]
        await accept(store, "erp")
        assert run_other_program(tmp_path, COUNT_MESSAGES) == ["2"]


async def test_a_closed_store_has_no_lock_and_no_wal_file(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await accept(store, "erp")
    assert not (tmp_path / "esb.db-wal").exists()
    assert run_other_program(tmp_path, LIST_LOCKED) == []


async def test_a_database_that_is_a_link_to_another_folder_opens_and_is_locked(tmp_path: Path) -> None:
    volume = tmp_path / "volume"
    volume.mkdir()
    create_database(volume, "node")
    (tmp_path / "esb.db").symlink_to(volume / "esb.db")
    async with opened(tmp_path) as store:
        await accept(store, "erp")
        for name in BOTH_FILES:
            (volume / name).read_bytes()
        assert run_other_program(volume, LIST_LOCKED) == BOTH_FILES


READINGS: dict[str, Callable[[Path], object]] = {
    "header": lambda folder: check_header(folder / "esb.db"),
    "keys": lambda folder: check_store_keys(folder / "esb.db", NO_CIPHER),
    "query": lambda folder: query_store(folder, lambda db: db.execute("SELECT id FROM node").fetchall()),
    "journal": chain_offline,
    "backup": lambda folder: back_up(folder, folder / "backup", NOW),
}


@pytest.mark.parametrize("reading", READINGS)
def test_a_reader_of_another_store_keeps_its_lock_when_that_store_is_read_again(reading: str, tmp_path: Path) -> None:
    create_database(tmp_path, "node")
    with closing(sqlite3.connect(tmp_path / "esb.db")) as reader:
        reader.execute("SELECT id FROM node").fetchall()
        READINGS[reading](tmp_path)
        assert run_other_program(tmp_path, LIST_LOCKED) == BOTH_FILES
