"""The locks that tell other programs that a store is in use.

Without them, a program such as `sqlite3` takes itself for the last user and deletes the -wal file with the newest
commits. SQLite's own locks do not suffice: a process loses them when it closes any descriptor of the file, for example
after a route or a plugin has read it. So the store also sets locks that belong to a descriptor of its own.
"""

import fcntl
import os
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

_LOCKED_BYTES: Final = frozendict({"": (0x40000002, 510), "-shm": (128, 1)})
"""The offset and length of SQLite's shared lock in each file (https://sqlite.org/walformat.html#locks)."""
_FLOCK: Final = struct.Struct("hhqqi0q")


class FileLock:
    """Holds SQLite's shared locks on a database and its -shm file, also while no connection is open."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._descriptors: dict[str, int] = {}

    def acquire(self) -> None:
        """Sets the locks. Call it when a connection has read the database. Raises OSError."""
        file = self._file.resolve()  # SQLite puts the -shm file beside the target of a link
        for ending, (offset, length) in _LOCKED_BYTES.items():
            if ending not in self._descriptors:
                self._descriptors[ending] = os.open(f"{file}{ending}", os.O_RDONLY)
            _set_lock(self._descriptors[ending], fcntl.F_RDLCK, offset, length)

    @contextmanager
    def releasing(self) -> Iterator[None]:
        """Ends the locks, so that the last connection, which the block closes, can remove the -wal file.

        The descriptors are closed after the block, because closing them ends the locks of that connection."""
        with ExitStack() as stack:
            while self._descriptors:
                ending, descriptor = self._descriptors.popitem()
                stack.callback(os.close, descriptor)
                _set_lock(descriptor, fcntl.F_UNLCK, *_LOCKED_BYTES[ending])
            yield


def _set_lock(descriptor: int, kind: int, offset: int, length: int) -> None:
    """Sets or ends a lock of an open file description. A system without such locks has only those of SQLite."""
    if sys.platform == "linux":
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _FLOCK.pack(kind, os.SEEK_SET, offset, length, 0))
