"""The index of the deliveries that were appended so long ago that the journal no longer lists them."""

import errno
import hashlib
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import batched
from pathlib import Path

MEMORY_S = 90 * 86400
"""Seconds for which an id is remembered."""
CLOCK_SKEW_S = 60
"""Seconds by which the clock of the file system may be behind."""
_MAX_PARAMETERS = 999
"""One statement takes many ids, because the thread waits for the interpreter's lock after each statement."""
_SCHEMA = """CREATE TABLE IF NOT EXISTS written (id BLOB PRIMARY KEY, at INTEGER NOT NULL) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS written_at ON written (at);"""


class WrittenIds:
    """An index on disk with the ids of the deliveries that have left the journal.

    It is needed because a store that is restored from a backup sends old deliveries again. The index is created with
    its first id. The caller must hold the lock of the journal. The methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._db: sqlite3.Connection | None = None
        self._close_db: Callable[[], object] = lambda: None
        self._stamp = (0, 0, 0)

    def add(self, ids: Iterable[str], at: float) -> None:
        """Saves the ids of deliveries that were written up to this time, and deletes old ones."""
        self.close()
        with self._open() as db:
            for digests in batched(sorted(map(_digest, ids)), _MAX_PARAMETERS, strict=False):
                values = ", ".join([f"(?, {int(at)})"] * len(digests))
                db.execute(f"INSERT OR REPLACE INTO written VALUES {values}", digests)
            db.execute("DELETE FROM written WHERE at < ?", (at - MEMORY_S,))
        self.close()

    def written(self, created: Mapping[str, float]) -> set[str]:
        """Returns the ids among the keys of `created` that are in the index.

        Each value is the time at which the message was accepted. A message that was accepted after the write is a new
        one: its `once` key, from which the id comes, was used again."""
        try:
            state = self._path.lstat()
        except FileNotFoundError:
            return set()
        stamp = (state.st_ino, state.st_size, state.st_mtime_ns)
        if stamp != self._stamp:
            self.close()
            self._stamp = stamp
        ids_by_digest = {_digest(delivery_id): delivery_id for delivery_id in created}
        rows = []
        with self._open() as db:
            for digests in batched(ids_by_digest, _MAX_PARAMETERS, strict=False):
                marks = ", ".join("?" * len(digests))
                rows += db.execute(f"SELECT id, at FROM written WHERE id IN ({marks})", digests).fetchall()
        return {
            ids_by_digest[digest]
            for digest, written_at in rows
            if written_at >= created[ids_by_digest[digest]] - CLOCK_SKEW_S
        }

    def close(self) -> None:
        """Closes the index, which stays open between lookups. The next call opens it again."""
        self._close_db()
        self._db = None

    @contextmanager
    def _open(self) -> Iterator[sqlite3.Connection]:
        """Yields the connection within a transaction, and raises the errors of SQLite as OSError."""
        try:
            with self._db or self._connect() as db:
                yield db
        except sqlite3.Error as error:
            self.close()
            raise OSError(errno.EIO, f"{self._path.name}: {error}") from error

    def _connect(self) -> sqlite3.Connection:
        if self._path.is_symlink():
            raise OSError(errno.ELOOP, f"{self._path.name} is a link")
        # The locks of SQLite fail on some network file systems.
        db = sqlite3.connect(f"{self._path.absolute().as_uri()}?nolock=1", uri=True, check_same_thread=False)
        self._db = db
        # A write may continue in its thread after the target has ended, so the target cannot close it.
        self._close_db = weakref.finalize(self, db.close)
        db.executescript(_SCHEMA)
        return db


def _digest(delivery_id: str) -> bytes:
    return hashlib.blake2b(delivery_id.encode(), digest_size=16).digest()


def index_name(name: str) -> str:
    """Returns the name of the index for a file name.

    A long name is hashed, because SQLite adds a suffix for its own journal."""
    encoded = name.encode(errors="surrogateescape")
    return f".esb-{name if len(encoded) < 200 else hashlib.sha256(encoded).hexdigest()}.ids"
