"""The one folder for the temporary files of a process, and the removal of the folders that dead processes have left.

Each store has its own process, and so its own folder. The folder is in TMPDIR and not beside the store, because its
files are not encrypted. Its owner holds a lock in it, which the kernel releases at any death. Names and process ids
could not tell the dead from the living, because containers that share a volume have the same ones.
"""

import ctypes
import fcntl
import os
import shutil
import stat
import tempfile
import threading
import weakref
from contextlib import suppress
from pathlib import Path
from typing import IO, Final

from esb.errors import NoTemporaryFolder

PREFIX: Final = "esb-tmp-"
LOCK_NAME: Final = "lock"
SHORT_PARENT: Final = Path("/tmp")
MAX_PARENT_BYTES: Final = 60
"""The longest TMPDIR that leaves room for a socket, whose path has at most 107 bytes."""
_MFD_CLOEXEC: Final = 1


class _LockedFolder:
    """A new temporary folder that this process holds a lock on. Creating it may raise OSError.

    The folder is removed with the last reference to this object, or at the exit of the process.
    """

    def __init__(self, parent: Path) -> None:
        self.path = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent))
        descriptor = _open_lock(self.path, os.O_CREAT)
        weakref.finalize(self, _release, self.path, descriptor, os.getpid())
        with suppress(OSError):  # on a file system without locks no other process gets one either
            fcntl.flock(descriptor, fcntl.LOCK_EX)

    def touch(self) -> bool:
        """Marks the folder as used for the system's cleaner of old files, and returns whether it still exists."""
        try:
            os.utime(self.path / LOCK_NAME)
        except FileNotFoundError:
            return False
        return True


_FOLDERS: Final[dict[Path, _LockedFolder]] = {}
_FOLDERS_LOCK: Final = threading.Lock()


def temporary_folder(*, for_socket: bool = False) -> Path:
    """Returns the folder for temporary files, which esb removes at its end, or after a crash at the next start.

    Pass it as `dir` to the functions of `tempfile`, and ask again for each file. With `for_socket` its path has at
    most 77 bytes. Raises OSError if no folder can be written.
    """
    parent = _find_parent()
    if for_socket and len(os.fsencode(parent)) > MAX_PARENT_BYTES:
        parent = SHORT_PARENT
    try:
        with _FOLDERS_LOCK:
            while parent not in _FOLDERS or not _FOLDERS[parent].touch():
                _remove_abandoned_in(parent)
                _FOLDERS[parent] = _LockedFolder(parent)
            return _FOLDERS[parent].path
    except OSError as error:
        raise NoTemporaryFolder(f"{parent}: {error.strerror}") from error


def memory_file() -> IO[bytes]:
    """Opens a file that is only in memory, for a key that a program or library takes only as a file. Raises OSError."""
    # Portable builds of Python, such as conda-forge's, lack `os.memfd_create`.
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(b"esb", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return os.fdopen(descriptor, "w+b")


def remove_abandoned_folders() -> None:
    """Removes the temporary files that this user's dead processes have left, and never those of a living one."""
    parents = {SHORT_PARENT}
    with suppress(NoTemporaryFolder):
        parents.add(_find_parent())
    for parent in parents:
        _remove_abandoned_in(parent)


def _find_parent() -> Path:
    """Returns TMPDIR, or else the first usual folder that can be written. Raises NoTemporaryFolder."""
    try:
        return Path(tempfile.gettempdir())
    except FileNotFoundError as error:
        raise NoTemporaryFolder(f"{os.environ.get('TMPDIR') or SHORT_PARENT} is missing, read-only or full") from error


def _open_lock(folder: Path, flags: int = 0) -> int:
    """Opens the lock file of a folder. The lock of a folder itself would not reach other machines on a share."""
    return os.open(folder / LOCK_NAME, os.O_RDWR | os.O_NOFOLLOW | flags, 0o600)


def _release(folder: Path, descriptor: int, owner: int) -> None:
    if os.getpid() == owner:  # a fork of the process must leave the folder alone
        shutil.rmtree(folder, ignore_errors=True)
    os.close(descriptor)


def _remove_abandoned_in(parent: Path) -> None:
    with suppress(OSError):
        for path in parent.glob(f"{PREFIX}*"):
            with suppress(OSError):  # also raised while the owner holds the lock
                _remove_if_abandoned(path)


def _remove_if_abandoned(path: Path) -> None:
    state = path.lstat()
    if stat.S_ISDIR(state.st_mode) and _is_private(state) and _has_temporary_name(path):
        _remove_with_lock(path)


def _is_private(state: os.stat_result) -> bool:
    """Whether only this user has rights to a file, as `tempfile` makes it. A user's own file can have the same name."""
    return state.st_uid == os.geteuid() and not state.st_mode & (stat.S_IRWXG | stat.S_IRWXO)


def _has_temporary_name(path: Path) -> bool:
    """Returns whether `tempfile` has made this name from `PREFIX`. It adds eight characters."""
    return path.name[:-8] == PREFIX


def _remove_with_lock(folder: Path) -> None:
    """Removes a folder. Raises OSError while its process lives, or if it has no lock and so is not a folder of esb."""
    descriptor = _open_lock(folder)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        shutil.rmtree(folder, ignore_errors=True)
    finally:
        os.close(descriptor)
