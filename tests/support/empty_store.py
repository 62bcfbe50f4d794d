"""A pytest plugin that makes new stores as copies of one empty store. That is faster than running the schema for each
of them. Stores of other processes are built as always."""

import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from uuid import uuid4

import pytest

from esb.config.durable_write import fsync_file
from esb.engine.store.sqlite import open_checks


@pytest.fixture(scope="session", autouse=True)
def empty_store_built_once(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    folder = tmp_path_factory.mktemp("empty")
    open_checks.create_database(folder, "node")
    empty = sqlite3.connect(folder / open_checks.DATABASE_NAME, isolation_level=None, check_same_thread=False)
    empty.execute("PRAGMA synchronous = OFF")
    in_use = threading.Lock()

    def copy(new_file: Path, node: str) -> None:
        with in_use:
            empty.execute("UPDATE node SET id = ?", (f"{node}-{uuid4().hex[:8]}",))
            new_file.write_bytes(empty.serialize())
        new_file.chmod(0o600)
        fsync_file(new_file)

    with closing(empty), pytest.MonkeyPatch.context() as patch:
        patch.setattr(open_checks, "_build_database", copy)
        patch.setattr("esb.engine.store.opening.RESERVE_BYTES", 1_000_000)  # a folder in memory would fill all 64 MB
        yield
