"""Finds the folders that only the bus can see, such as /tmp under systemd's PrivateTmp. They end with its process."""

import os
import re
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.engine.mounts.mount_table import AUTOFS, ROOT, MountTable, parse_mounts
from esb.engine.store.sqlite.locations import find_stores
from esb.engine.store.sqlite.machine_needs import NETWORK_FILE_SYSTEMS
from esb.engine.store.sqlite.open_checks import find_lock_holder

PROCESSES: Final = Path("/proc")
DEVICES: Final = Path("/dev")
"""PrivateDevices gives a service its own, but a device in it is the device of the machine."""
PRIVATE_TMP_PREFIX: Final = "systemd-private-"
MAX_LINKS: Final = 40
_PARENT_LINE: Final = re.compile(rb"^PPid:\s*(\d+)", re.MULTILINE)


class MountView(Struct, frozen=True):
    """The file system mounts of a bus, and the private mount points among them, which only the bus can see."""

    table: MountTable
    private: frozenset[Path] = frozenset()

    def find_private(self, path: Path) -> Path | None:
        """Returns the mount point that contains a path if only the bus can see it, as /tmp under systemd's PrivateTmp;
        else None. Follows links, and so blocks.
        """
        if not self.private:
            return None
        real = self._resolve(path.absolute(), MAX_LINKS)
        point = next((place for place in (real, *real.parents) if place in self.table.mounts), None)
        return point if point in self.private else None

    def _resolve(self, path: Path, links_left: int) -> Path:
        """Follows the links of a path up to the first share, because a share that hangs would hold up the status."""
        real = ROOT
        for index, part in enumerate(path.parts):
            real = Path(os.path.normpath(real / part))
            mount = self.table.mounts.get(real)
            if mount is not None and (mount.kind == AUTOFS or NETWORK_FILE_SYSTEMS.fullmatch(mount.kind)):
                break
            if links_left and os.path.islink(real):  # noqa: PTH114 - it also returns false without the right to look
                return self._resolve(Path(real.parent, real.readlink(), *path.parts[index + 1 :]), links_left - 1)
        return real


def read_view(process: int) -> MountView:
    """Reads the file system mounts of a process of the bus, and finds the private ones, which only the bus can see. No
    mount counts as private if the system does not show them.
    """
    table = _read_table(process)
    if table is None:
        return MountView(MountTable({}))
    starter = _find_starter(process)
    private = _find_private_tmp(table)
    if starter:  # the first process of a container has none
        private |= _find_own_tmpfs(table, _read_table(starter))
    return MountView(table, frozenset(private - {ROOT, DEVICES}))


def read_bus_view(data: Path) -> MountView:
    """Reads the file system mounts of the running bus that uses this data folder, and finds the private ones, which
    only the bus can see. No mount counts as private if the bus is stopped.
    """
    try:
        holders = [find_lock_holder(folder) for folder in find_stores(data).values()]
    except OSError:
        holders = []
    running = [int(holder) for holder in holders if holder.isdigit()]
    return read_view(running[0]) if running else MountView(MountTable({}))


def _find_private_tmp(table: MountTable) -> set[Path]:
    """Returns the mount points behind which systemd has put a folder of its own for this service."""
    return {point for point, source in table.sources.items() if source.root.parent.name.startswith(PRIVATE_TMP_PREFIX)}


def _find_own_tmpfs(table: MountTable, outside: MountTable | None) -> set[Path]:
    """Returns the file systems in memory that were mounted for this process alone.

    `outside` are the mounts of the process that has started it, or None if ProtectProc hides them. A container has
    another root than its starter, and its commands run within it."""
    root = table.sources.get(ROOT)
    if root is None:
        return set()
    in_memory = {point: table.sources[point] for point, mount in table.mounts.items() if mount.kind == "tmpfs"}
    if outside is None:
        return {point for point, source in in_memory.items() if root.is_inherited and not source.is_inherited}
    outer_root = outside.sources.get(ROOT)
    if outer_root is None or (outer_root.device, outer_root.root) != (root.device, root.root):
        return set()
    devices = {source.device for source in outside.sources.values()}
    return {point for point, source in in_memory.items() if source.device not in devices}


def _read_table(process: int) -> MountTable | None:
    text = _read_file(process, "mountinfo")
    return parse_mounts(os.fsdecode(text)) if text else None


def _find_starter(process: int) -> int:
    """Returns the id of the process that has started the bus, or 0. The parent of a worker is part of the bus."""
    parent = _find_parent(process)
    is_worker = b"--worker" in _read_file(process, "cmdline").split(b"\0")
    return _find_parent(parent) if is_worker else parent


def _find_parent(process: int) -> int:
    found = _PARENT_LINE.search(_read_file(process, "status"))
    return int(found[1]) if found else 0


def _read_file(process: int, name: str) -> bytes:
    """Returns a file about a process, which is empty if the process is gone or hidden."""
    try:
        return (PROCESSES / str(process) / name).read_bytes()
    except OSError:
        return b""
