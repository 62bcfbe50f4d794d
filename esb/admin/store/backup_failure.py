"""Remembers that the last backup has not succeeded.

A file in the data folder exists from the start of a backup until one succeeds. It is no row, because the store may be
the cause of the failure, may belong to an earlier release, or may be one of several."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from esb.config.durable_write import fsync_folder, open_descriptor, try_lock, write_whole
from esb.errors import describe

FILE_NAME: Final = "backup-failure"


@contextmanager
def recording_failure(data: Path) -> Iterator[None]:
    """Wraps the making of a backup. If the block fails or the process dies, the failure file stays."""
    with open_descriptor(data, os.O_RDONLY) as descriptor:
        fcntl.flock(descriptor, fcntl.LOCK_SH)
        with suppress(OSError):  # the store on a read-only disk can still be copied
            (data / FILE_NAME).touch(mode=0o600)
            fsync_folder(data)
        try:
            yield
        except Exception as error:
            record_failure(data, describe(error))
            raise
        with suppress(OSError):
            (data / FILE_NAME).unlink()


def record_failure(data: Path, reason: str) -> None:
    """Saves the reason, as far as the disk allows."""
    with suppress(OSError):
        write_whole(data / FILE_NAME, reason.encode(errors="replace"))


def is_backup_running(data: Path) -> bool:
    """Whether any process is within `recording_failure`."""
    with open_descriptor(data, os.O_RDONLY) as descriptor:
        return not try_lock(descriptor)


def read_failure(data: Path) -> str:
    """The reason why the last backup has failed; "" if it has not."""
    file = data / FILE_NAME
    reason = ""
    with suppress(OSError):
        reason = file.read_text(errors="replace")
    if reason or not file.exists() or is_backup_running(data):
        return reason
    return "it was interrupted, or the disk is full" if file.exists() else ""  # it may just have succeeded
