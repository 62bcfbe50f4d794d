"""Reads the mounts of this process, and decides whether a folder has lost its share."""

import os
import re
from collections.abc import Collection, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.engine.store.sqlite.machine_needs import NETWORK_FILE_SYSTEMS

MOUNTINFO: Final = Path("/proc/self/mountinfo")
ROOT: Final = Path("/")
AUTOFS: Final = "autofs"
"""The kind of the placeholder that an automounter shows while its share is not mounted."""
_DISK_FILE_SYSTEMS: Final = re.compile(r"ext\d|xfs|btrfs|zfs|f2fs|overlay")


class Mount(Struct, frozen=True):
    """A mount point and the kind of its file system. The device and the source are left out: they change with a
    remount, a new container, or the failover of a server."""

    point: Path
    kind: str


class MountSource(Struct, frozen=True):
    """The device of a mount, and the folder of that device which it shows. A mount `is_inherited` if it follows a
    mount of another namespace, as all mounts of the machine do in a service of systemd."""

    device: str
    root: Path
    is_inherited: bool


class MountTable(Struct, frozen=True):
    """The mounts of a process: the topmost one at each mount point, and its source."""

    mounts: Mapping[Path, Mount]
    sources: Mapping[Path, MountSource] = {}

    def find(self, folder: Path) -> Mount:
        """The mount on which a folder is, or would be created. Follows links, and so blocks."""
        real = Path(os.path.realpath(folder))
        found = (self.mounts[place] for place in (real, *real.parents) if place in self.mounts)
        return next(found, Mount(ROOT, ""))

    def find_entrance(self, folder: Path) -> Path:
        """Returns the topmost folder of a path that is on the same mounted file system as its end: the mount point, or
        a link into that file system.
        """
        mount = self.find(folder)
        while folder != folder.parent and self.find(folder.parent) == mount:
            folder = folder.parent
        return folder


class _Line(Struct, frozen=True):
    """A line of `mountinfo`."""

    id: str
    parent: str
    source: MountSource
    mount: Mount

    def repeats(self, parent: _Line) -> bool:
        """Whether it binds a folder onto itself, as systemd does for `ReadWritePaths`."""
        if self.source.device != parent.source.device or not self.mount.point.is_relative_to(parent.mount.point):
            return False
        return self.source.root == parent.source.root / self.mount.point.relative_to(parent.mount.point)


def read_mounts() -> MountTable:
    """The present mounts; none on a system that does not show them. Raises OSError."""
    try:
        return parse_mounts(os.fsdecode(MOUNTINFO.read_bytes()))
    except FileNotFoundError, PermissionError:
        return MountTable({})


@lru_cache(maxsize=2)
def parse_mounts(text: str) -> MountTable:
    """Parses the text of `mountinfo`."""
    lines = {line.id: line for line in map(_parse_line, filter(None, text.split("\n")))}
    mounts: dict[Path, Mount] = {}
    sources: dict[Path, MountSource] = {}
    for line in sorted(lines.values(), key=lambda item: _count_parents(item, lines)):
        parent = lines.get(line.parent, line)
        if parent is line or not line.repeats(parent):
            mounts[line.mount.point] = line.mount
            sources[line.mount.point] = line.source
    return MountTable(mounts, sources)


def _count_parents(line: _Line, lines: Mapping[str, _Line]) -> int:
    """Returns the depth of a mount in the tree of mounts. A mount is the child of the one that it covers, and the order
    of the lines does not show that.
    """
    seen = {line.id}
    while line.parent in lines and line.parent not in seen:
        line = lines[line.parent]
        seen.add(line.id)
    return len(seen) - 1


def _parse_line(text: str) -> _Line:
    left, _, right = text.partition(" - ")
    number, parent, device, root, point, *options = left.split(" ")
    mount = Mount(_unescape(point), kind=right.partition(" ")[0])
    source = MountSource(device, _unescape(root), is_inherited=any(item.startswith("master:") for item in options))
    return _Line(id=number, parent=parent, source=source, mount=mount)


def _unescape(text: str) -> Path:
    return Path(re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), text))


def has_lost_share(before: Mount, now: Mount, own_disks: Collection[Path]) -> bool:
    """Whether a folder has fallen from its share onto the disk below. `own_disks` are mount points of no share."""
    if before == now or before.point in own_disks or before.kind == AUTOFS:
        return False
    if now.kind == AUTOFS:
        return True
    if now.point != before.point:
        return now.point in before.point.parents or now.point in own_disks
    # A container keeps its mount point when the host has lost the share. It then shows the disk of the host.
    return not (_DISK_FILE_SYSTEMS.fullmatch(before.kind) or NETWORK_FILE_SYSTEMS.fullmatch(now.kind))
