"""Durable file operations: writes, replaces, moves and locks files. Changes are on disk when a function returns."""

import errno
import fcntl
import filecmp
import hashlib
import logging
import os
import re
import shutil
import stat
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final
from uuid import uuid4

from esb_plugins.file_kit.file_modes import folder_mode
from esb_plugins.file_kit.numbered_names import Earlier, names_to_try
from msgspec import Struct

from esb import Rejected

PART_NAME = re.compile(r"\.[0-9a-f]{32}\.part")
"""Names of temporary files that are being written."""
STALE_PART_S = 3600.0
"""Age after which a temporary file is abandoned."""
log = logging.getLogger("esb.file")

_UMASK: Final = re.compile(rb"^Umask:\s*([0-7]+)", re.MULTILINE)


class FileState(Struct, frozen=True):
    """Name, size, modification time (ns) and inode of a file. A file is settled when they do not change."""

    name: str
    size: int
    mtime: int
    inode: int


def read_state(folder: Path, name: str) -> FileState | None:
    """Returns the current state of a regular file, or None if there is none of this name."""
    try:
        state = (folder / name).stat(follow_symlinks=False)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENAMETOOLONG):
            return None
        raise
    return FileState(name, state.st_size, state.st_mtime_ns, state.st_ino) if stat.S_ISREG(state.st_mode) else None


def read_file(path: Path, limit: int) -> tuple[str, bytes | None]:
    """Returns the SHA-256 of a file in hex, and its content if that has at most `limit` bytes."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    with os.fdopen(descriptor, "rb") as file:
        content = file.read(limit + 1)
        if len(content) <= limit:
            return hashlib.sha256(content).hexdigest(), content
        file.seek(0)
        return hashlib.file_digest(file, "sha256").hexdigest(), None


NO_HARD_LINK_ERRORS: Final = frozenset({errno.EPERM, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EMLINK})
"""The errors of file systems without hard links, such as vfat, exFAT and some shares.

There a file is renamed after a check that the new name is free."""


def link_file(path: Path, folder: Path, name: str, *, number: bool = True) -> Path:
    """Moves a file to a free name in a folder on the same device, and returns when that is on disk. It uses a hard
    link, which fails where a rename would overwrite. Raises FileExistsError when the name is in use and `number` is
    false."""
    new_path = _link_free_name(path, folder, name, number=number)
    sync_folder(new_path.parent)
    return new_path


def signal_closed(path: Path) -> None:
    """Tells the programs that watch a folder that a linked file is complete. They get no such event for a link."""
    with suppress(OSError):  # the receiver has taken the file, or its mode forbids writing
        os.close(os.open(path, os.O_WRONLY | os.O_NOFOLLOW | os.O_NONBLOCK))


def names_in(folder: Path, name: str, earlier: Earlier = "recent") -> Iterator[str]:
    """Yields the names to try for a new file: its own, and then numbered ones.

    `earlier` chooses which names that are in use are among them, because a crash may have left this very file under
    such a name."""
    return names_to_try(name, lambda candidate: os.path.lexists(folder / candidate), earlier=earlier)


def _link_free_name(path: Path, folder: Path, name: str, *, number: bool = True) -> Path:
    """Moves a file to the first free name, and returns its new path. Raises FileExistsError if there is none."""
    candidates = names_in(folder, name) if number else (name,)
    for candidate in candidates:
        is_moved = _try_link(path, folder / candidate)
        if is_moved:
            return folder / candidate
    raise FileExistsError(name)


def _try_link(path: Path, new_path: Path) -> bool:
    """Moves the file to `new_path`. Returns false if another file has that name."""
    try:
        os.link(path, new_path, follow_symlinks=False)
    except FileExistsError:
        # After a crash between the link and the unlink below, both names belong to the same file.
        if not _is_same_file(path, new_path):
            return False
    except OSError as error:
        if error.errno not in NO_HARD_LINK_ERRORS:
            raise
        if read_state(new_path.parent, new_path.name) is not None:
            return False
        path.rename(new_path)
        return True
    path.unlink()
    return True


def find_copy(path: Path, folder: Path, name: str, *, number: bool = True, earlier: Earlier = "recent") -> str | None:
    """Returns the name, numbered or not, of a file in the folder with the same content, or None."""
    candidates = names_in(folder, name, earlier) if number else (name,)
    for candidate in candidates:
        if read_state(folder, candidate) is None:
            return None
        if filecmp.cmp(folder / candidate, path, shallow=False):
            return candidate
    return None


def find_free_name(path: Path, folder: Path, name: str) -> str:
    """Returns a free name for the file in a folder: numbered if another file has the name."""
    return next(
        candidate
        for candidate in names_in(folder, name)
        if read_state(folder, candidate) is None or _is_same_file(path, folder / candidate)
    )


def _is_same_file(path: Path, other: Path) -> bool:
    return os.path.samestat(path.stat(follow_symlinks=False), other.stat(follow_symlinks=False))


def move_file(path: Path, folder: Path, name: str) -> Path:
    """Moves a file into a folder, numbered if the name is in use, and returns when that is on disk. Creates the
    folder."""
    new_path = move_unsynced(path, folder, name)
    sync_folder(folder)
    return new_path


def move_unsynced(path: Path, folder: Path, name: str) -> Path:
    """Moves a file, or copies it to another device. The caller must call `sync_folder` afterwards."""
    make_folder(folder)
    try:
        return _link_free_name(path, folder, name)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
    part = folder / f".{uuid4().hex}.part"
    try:
        shutil.copy2(path, part, follow_symlinks=False)
        sync_file(part)
        new_path = link_file(part, folder, name)
    finally:
        part.unlink(missing_ok=True)
    path.unlink()
    return new_path


def make_folder(folder: Path, file_mode: int | None = None) -> None:
    """Creates a folder, and returns when it is on disk. If a file is in its place, raises NotADirectoryError, which is
    retried, and not FileExistsError, which would reject a delivery."""
    if folder.is_dir():
        return
    missing = [level for level in (folder, *folder.parents) if not level.exists()]
    for level in reversed(missing):
        with suppress(FileExistsError):
            _create_folder(level, file_mode)
        with suppress(PermissionError):  # a folder may allow writing without reading
            sync_folder(level.parent)
        if not level.is_dir():
            break
    if not folder.is_dir():
        raise NotADirectoryError(errno.ENOTDIR, f"{folder} is no folder")


def make_parents(folder: Path, path: str, file_mode: int | None = None) -> Path:
    """Creates a folder and the subfolders of a file below it, and returns the last one. Raises Rejected when a file or
    a link has the name of a subfolder: other deliveries can go on."""
    make_folder(folder, file_mode)
    for level in path.split("/")[:-1]:
        folder /= level
        with suppress(FileExistsError):
            _create_folder(folder, file_mode)
        if not stat.S_ISDIR(folder.lstat().st_mode):
            raise Rejected(f"{level} already exists, and is a file or a link, not a folder", code="D471")
        sync_folder(folder.parent)  # also for one that exists: another thread may just have created it
    return folder


def create_empty(path: Path, mode: int | None = None) -> None:
    """Creates an empty file, unless there is a file of this name."""
    if mode is not None and not os.path.lexists(path):
        _link_empty(path, mode)
    elif read_state(path.parent, path.name) is None:
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | os.O_NONBLOCK, 0o666))
    sync_folder(path.parent)


def _link_empty(path: Path, mode: int) -> None:
    """Creates an empty file by way of a temporary one, so that no reader sees it with another mode."""
    part = write_part(path.parent, b"", mode)
    try:
        part.chmod(mode)
        _try_link(part, path)
    finally:
        part.unlink(missing_ok=True)


def remove_stale_parts(folder: Path, subfolders: str = "") -> None:
    """Removes temporary files that a killed process left behind, when they are older than STALE_PART_S. `subfolders`
    is a pattern such as `*/`."""
    for part in folder.glob(f"{subfolders}.*.part"):
        if PART_NAME.fullmatch(part.name) and time.time() - part.lstat().st_mtime > STALE_PART_S:
            part.unlink(missing_ok=True)


def open_part(folder: Path, mode: int | None = None) -> BinaryIO:
    """Opens a new file with a temporary name. Other accounts get at most the rights of `mode`."""
    path = folder / f".{uuid4().hex}.part"
    if mode is None:
        return path.open("xb")
    return open(path, "xb", opener=partial(os.open, mode=mode | stat.S_IWUSR))


def sync_part(file: BinaryIO) -> None:
    """Closes a file after its content is on disk."""
    with file:
        file.flush()
        os.fsync(file.fileno())


def write_part(folder: Path, data: bytes, mode: int | None = None) -> Path:
    """Writes data to a temporary file, fsynced, and returns its path. Removes the file when writing fails."""
    file = open_part(folder, mode)
    try:
        with file:
            file.write(data)
            sync_part(file)
    except OSError:
        Path(file.name).unlink(missing_ok=True)
        raise
    return Path(file.name)


@contextmanager
def open_descriptor(path: Path, flags: int) -> Iterator[int]:
    """Opens a file descriptor for the block. Closing it also releases a lock on the file."""
    descriptor = os.open(path, flags, 0o644)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def lock_file(path: Path) -> Iterator[None]:
    """Holds an exclusive lock on this lock file, against other processes. On a share it depends on the share's
    support."""
    with open_descriptor(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC) as descriptor:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        except OSError as error:
            if error.errno not in (errno.ENOLCK, errno.ENOTSUP, errno.EINVAL):
                raise
        yield


def write_new_file(folder: Path, name: str, data: bytes) -> None:
    """Writes a new file, numbered if the name is in use, and returns when it is on disk. Does nothing if there is a
    file of this name with the same content."""
    part = write_part(folder, data)
    try:
        if find_copy(part, folder, name) is None:
            link_file(part, folder, name)
    finally:
        part.unlink(missing_ok=True)


def replace_file(path: Path, data: bytes) -> None:
    """Replaces a file atomically: temporary name, fsync, rename, fsync of the folder."""
    write_part(path.parent, data).rename(path)
    sync_folder(path.parent)


def sync_file(path: Path) -> None:
    """Writes the content of a file to disk."""
    with open_descriptor(path, os.O_RDONLY) as descriptor:
        os.fsync(descriptor)


def sync_folder(folder: Path) -> None:
    """Writes the entries of a folder to disk, which makes renames durable."""
    with open_descriptor(folder, os.O_RDONLY | os.O_DIRECTORY) as descriptor:
        os.fsync(descriptor)


def _create_folder(folder: Path, file_mode: int | None) -> None:
    """Creates one folder that the readers of its files may enter. Raises FileExistsError if the name is in use.

    After any other OSError the folder is gone again, so that a retry does not take it for a finished one."""
    if file_mode is None or os.path.lexists(folder):
        folder.mkdir()
        return
    rights = folder_mode(file_mode, 0)
    # systemd's RestrictSUIDSGID refuses a chmod that keeps the set-group-ID bit, so mkdir must set the mode.
    needs_other_umask = folder.parent.stat().st_mode & stat.S_ISGID and rights & _read_umask()
    if not (needs_other_umask and _create_in_child(folder, rights)):
        folder.mkdir(rights)
    try:
        _correct_mode(folder, file_mode)
    except OSError:
        with suppress(OSError):
            folder.rmdir()
        raise


def _read_umask() -> int:
    """Returns the umask, or all bits if it is unknown. `os.umask` would change it for the other threads."""
    with suppress(OSError):
        if found := _UMASK.search(Path("/proc/self/status").read_bytes()):
            return int(found[1], 8)
    return 0o777


def _create_in_child(folder: Path, rights: int) -> bool:
    """Creates a folder in a process with its own umask, and returns whether that has worked."""
    try:
        done = subprocess.run(["mkdir", "--", folder], umask=0o777 & ~rights, capture_output=True, check=False)
    except OSError:
        return False
    return done.returncode == 0


def _correct_mode(folder: Path, file_mode: int) -> None:
    """Sets the permissions that the umask or a default ACL has changed."""
    present = stat.S_IMODE(folder.stat().st_mode)
    wanted = folder_mode(file_mode, present)
    if present == wanted:
        return
    try:
        folder.chmod(wanted)
    except PermissionError:
        if not wanted & stat.S_ISGID:
            raise
        log.warning(  # no retry would succeed
            "The new folder %s has the mode %o instead of %o, because esb may not change it. Other accounts have other "
            "rights than mode says. Correct the default ACL of its parent, or set RestrictSUIDSGID=no in the unit.",
            folder,
            present,
            wanted,
        )
