"""What a store needs from its machine, with the cure for each need. A start refuses a machine that lacks one of them,
and `esb doctor` shows the same list."""

import contextlib
import os
import re
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.errors import StoreError

MIN_SQLITE_VERSION: Final = (3, 37, 0)
NETWORK_FILE_SYSTEMS: Final = re.compile(
    "nfs4?|cifs|smb[23]?|smbfs|ncpfs|afs|ceph|glusterfs|davfs2?|lustre|gpfs|ocfs2|gfs2|beegfs"
)
HOST_FOLDERS: Final = ("virtiofs", "9p", "vboxsf", "vmhgfs", "prl_fs")
"""The file systems through which a virtual machine uses a folder of its host."""
LOCAL_FUSE_PROGRAMS: Final = ("fuse-overlayfs", "bindfs", "gocryptfs", "encfs", "mergerfs")
"""FUSE programs that are a layer over a local folder. Most others reach a server, and each chooses its own name."""


class UnfitMachine(StoreError):
    """The machine lacks something that the store needs. Another start would fail in the same way."""


class Need(Struct, frozen=True, kw_only=True):
    """One need of a store. `find_lack` takes the data folder, and says what is wrong; "" when the need is met."""

    name: str
    find_lack: Callable[[Path], str]
    cure: str


def file_system(folder: Path) -> str:
    """The type of the file system of a folder; "" when it cannot be found out."""
    with contextlib.suppress(OSError, ValueError):
        device = folder.resolve().stat().st_dev
        wanted = f"{os.major(device)}:{os.minor(device)}"
        for line in Path("/proc/self/mountinfo").read_text().splitlines():
            left, _, right = line.partition(" - ")
            if left.split(" ")[2] == wanted:
                return right.split(" ")[0]
    return ""


def nearest_existing(folder: Path) -> Path:
    """The folder itself, or else the folder in which it would be created."""
    return next(filter(os.path.exists, (folder, *folder.parents)), folder)


def _is_local(kind: str) -> bool:
    """Whether a type of file system, such as `ext4` or `fuse.sshfs`, keeps its files on this machine."""
    driver, _, program = kind.partition(".")
    if driver == "fuse":
        return program in LOCAL_FUSE_PROGRAMS
    return kind not in HOST_FOLDERS and not NETWORK_FILE_SYSTEMS.fullmatch(kind)


def _find_network_disk(folder: Path) -> str:
    """Names a file system that is not local, because SQLite's locks and fsync cannot be trusted there."""
    kind = file_system(nearest_existing(folder))
    return "" if _is_local(kind) else f"{folder} is on {kind}: the store needs a local disk"


def _find_old_sqlite(folder: Path) -> str:
    if sqlite3.sqlite_version_info >= MIN_SQLITE_VERSION:
        return ""
    return f"SQLite {sqlite3.sqlite_version} is too old: the store needs {'.'.join(map(str, MIN_SQLITE_VERSION))}"


LOCAL_DISK: Final = Need(name="file system", find_lack=_find_network_disk, cure="Set [bus] data to a local folder")
NEW_SQLITE: Final = Need(
    name="SQLite",
    find_lack=_find_old_sqlite,
    cure="Install esb with a Python that brings its own SQLite, or use the container: esb docs install",
)
NEEDS: Final = (LOCAL_DISK, NEW_SQLITE)


def list_lacks(folder: Path) -> dict[str, str]:
    """Lists the needs that a store in this folder would lack, by name, each with what is wrong and its cure."""
    lacks = ((need, need.find_lack(folder)) for need in NEEDS)
    return {need.name: f"{lack}. esb cannot start. {need.cure}" for need, lack in lacks if lack}


def require_needs(folder: Path) -> None:
    """Checks that the machine meets the needs of a store in this folder.

    Raises UnfitMachine with all that the store would lack.
    """
    if lacks := list_lacks(folder):
        raise UnfitMachine("\n".join(lacks.values()))


def require_local_disk(folder: Path) -> None:
    """Raises UnfitMachine for a folder on a network file system."""
    if lack := LOCAL_DISK.find_lack(folder):
        raise UnfitMachine(f"{lack}. {LOCAL_DISK.cure}")
