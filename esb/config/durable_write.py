"""Writes files so that they survive a crash, and locks them against other processes."""

import errno
import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from uuid import uuid4

from esb.errors import StoreError, StoreFull

LEAVES_NO_FILES: ContextVar[bool] = ContextVar("leaves_no_files", default=False)
"""Set while a command looks at the data folder of another version. Readers then omit the files that they would
otherwise make or change in passing: the key of pseudonyms, and the -wal and -shm files of SQLite."""


def write_whole(path: Path, content: str | bytes, *, is_shared: bool = False) -> None:
    """Replaces the file in one step: a running bus may read it at any moment, and a crash leaves the old or the new
    content. `is_shared`: others may write it at the same time, so each needs a temporary file of its own, which a
    crash leaves behind. Raises OSError."""
    temporary = path.with_name(f".{path.name}.{uuid4().hex}.part" if is_shared else f".{path.name}.part")
    try:
        with temporary.open("wb") as file:
            if path.exists():
                with suppress(OSError):  # a member may set the group, only root the owner
                    os.chown(temporary, -1, path.stat().st_gid)
                    os.chown(temporary, path.stat().st_uid, -1)
                shutil.copymode(path, temporary)
            file.write(content.encode() if isinstance(content, str) else content)
            file.flush()
            os.fsync(file.fileno())
        temporary.rename(path)
    finally:
        temporary.unlink(missing_ok=True)
    fsync_folder(path.parent)


def create_whole(path: Path, content: bytes) -> None:
    """Creates a private file in one step. When another process was faster, its file stays. Raises OSError."""
    temporary = path.with_name(f".{path.name}.{uuid4().hex}")
    try:
        with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        with suppress(FileExistsError):
            os.link(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
    fsync_folder(path.parent)


def fsync_tree(folder: Path) -> None:
    """Fsyncs a folder and everything in it."""
    for path in (*folder.rglob("*"), folder):
        fsync_file(path)


@contextmanager
def open_descriptor(path: Path, flags: int = os.O_RDWR | os.O_CREAT) -> Iterator[int]:
    """Opens a file descriptor for the block, and closes it afterwards, which releases its lock. Only its owner may read
    a new file.
    """
    descriptor = os.open(path, flags, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def only_for_owner() -> Iterator[None]:
    """Keeps other users from the sockets that are created in the block. A later chmod would leave them a moment."""
    before = os.umask(0o177)
    try:
        yield
    finally:
        os.umask(before)


def fsync_file(path: Path) -> None:
    """Fsyncs a file that is written and closed."""
    with open_descriptor(path, os.O_RDONLY) as descriptor:
        os.fsync(descriptor)


def fsync_folder(folder: Path) -> None:
    """Fsyncs a folder: only then is a rename in it on disk."""
    fsync_file(folder)


def as_disk_error(error: OSError, what: str) -> StoreError:
    """The StoreError for an error of the operating system."""
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StoreFull(f"{what}: the disk is full")
    return StoreError(f"{what}: {error.strerror or error}")


def try_lock(descriptor: int) -> bool:
    """Tries to lock a file exclusively without waiting. Returns False while another process holds the lock."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
