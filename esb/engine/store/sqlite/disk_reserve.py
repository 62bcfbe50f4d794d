"""Disk space for the store: a reserved file is deleted when the disk is full, so that outcomes can still be written."""

import contextlib
import logging
import os
import time
from pathlib import Path

from esb.errors import StoreFull

log = logging.getLogger("esb.store")

RESERVE_BYTES = 64_000_000
"""Size of the reserved file."""
CHECK_INTERVAL_S = 1.0
"""Seconds between two checks of the disk."""


class DiskReserve:
    """Reserves disk space in a file that is deleted when the disk is full, and tracks whether there is room for new
    messages.

    `min_free_bytes` must be free (beside the reserve) or nothing new is accepted: a transaction and its copy into the
    file must still fit.
    """

    def __init__(self, folder: Path, reserve: int = RESERVE_BYTES) -> None:
        self._folder = folder
        self._file = folder / "reserve"
        self._size = reserve
        self.min_free_bytes = reserve // 4
        self._checked_at = 0.0
        self.is_full = False

    def make_room(self) -> None:
        """Releases the reserve before a start on a full disk: opening the database writes to it."""
        if self.free_bytes() < self.min_free_bytes:
            self.release()

    def prepare(self) -> None:
        """Creates the reserved file, where there is room for it."""
        if not self._size:
            self._file.unlink(missing_ok=True)
            return
        if self._file.exists() and self._file.stat().st_size == self._size:
            return
        self._file.unlink(missing_ok=True)
        if self.free_bytes() < self._size + self.min_free_bytes:
            self.is_full = True
            return
        try:
            with self._file.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, self._size)
        except OSError:
            self._file.unlink(missing_ok=True)

    def free_bytes(self) -> int:
        """Bytes left on the disk."""
        found = os.statvfs(self._folder)
        return found.f_bavail * found.f_frsize

    def admission_error(self) -> StoreFull | None:
        """The StoreFull error while the disk is full, else None. Checks the disk once a second, and resumes by
        itself."""
        now = time.monotonic()
        if now - self._checked_at >= CHECK_INTERVAL_S:
            self._checked_at = now
            self._check()
        return StoreFull(f"the disk of {self._folder} is full") if self.is_full else None

    def _check(self) -> None:
        free = self.free_bytes()
        if not self.is_full and free < self.min_free_bytes:
            log.critical("only %d MB left on the disk of the store: no messages are accepted", free // 1_000_000)
            self.is_full = True
        elif self.is_full and free >= self.min_free_bytes * 2 + (0 if self._file.exists() else self._size):
            self.is_full = False
            self.prepare()
            log.warning("the disk of the store has space again: messages are accepted again")

    def release(self) -> bool:
        """Deletes the reserved file after SQLite met a full disk; nothing new is accepted. False when it was already
        deleted."""
        self.is_full = True
        self._checked_at = time.monotonic()
        with contextlib.suppress(FileNotFoundError):
            self._file.unlink()
            log.critical("the disk of the store is full. The reserved space is released, so outcomes are still saved")
            return True
        return False
