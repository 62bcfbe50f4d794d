"""Reads how many cores, bytes and tasks the machine and the cgroups of this process leave for further processes.

Each cgroup above ours limits us too, so the smallest figure counts. A file that is missing sets no limit.
"""

import os
import re
from collections.abc import Iterator
from functools import cached_property
from math import inf
from pathlib import Path
from typing import Final

from msgspec import Struct

MIN_PROCESS_BYTES: Final = 100_000_000
RESERVED_BYTES: Final = 250_000_000
"""Stays free, so that the bus can grow between two readings."""
PROCESS_TASKS: Final = 4
RESERVED_TASKS: Final = 64
"""Stays free for the threads that the bus starts on demand."""


class Room(Struct, frozen=True, kw_only=True):
    """The memory and the tasks that the bus can spare. A negative figure is a lack."""

    spare_bytes: float = inf
    spare_tasks: float = inf
    process_bytes: float = MIN_PROCESS_BYTES

    def find_lack(self, processes: int) -> str:
        """The reason why that many further processes do not fit; empty if they do."""
        if self.spare_bytes < processes * self.process_bytes:
            return "too little memory is free"
        if self.spare_tasks < processes * PROCESS_TASKS:
            return "the limit of processes and threads is near"
        return ""


class Limits:
    """Reads the limits on cores, memory and tasks of this process, from the machine and from cgroups of version 1, 2 or
    both.
    """

    def __init__(self, proc: Path = Path("/proc")) -> None:
        self._proc = proc

    def count_cores(self) -> int:
        """The whole cores that the affinity and the quotas allow."""
        allowed = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
        return int(min([allowed, *map(_read_quota, self._groups["cpu"])]))

    def read_room(self) -> Room:
        """Returns the memory and the tasks that are free for further processes. It assumes that a process may get as
        large as the bus, and the bus as large as it has ever been.
        """
        own_kb = _read_figures(self._proc / "self/status")
        resident_bytes = own_kb.get("VmRSS", 0) * 1024
        regrowth_bytes = own_kb.get("VmHWM", 0) * 1024 - resident_bytes
        machine_bytes = _read_figures(self._proc / "meminfo").get("MemAvailable", inf) * 1024
        free_bytes = min([machine_bytes, *map(_read_free_bytes, self._groups["memory"])])
        free_tasks = min(map(_read_free_tasks, self._groups["pids"]), default=inf)
        return Room(
            spare_bytes=free_bytes - RESERVED_BYTES - max(regrowth_bytes, 0),
            spare_tasks=free_tasks - RESERVED_TASKS,
            process_bytes=max(resident_bytes, MIN_PROCESS_BYTES),
        )

    @cached_property
    def _groups(self) -> dict[str, list[Path]]:
        """The folders of our cgroup and of those above it, by controller. Version 2 has the empty name."""
        paths: dict[str, str] = {}
        for names, path in re.findall(r"^\d+:([^:]*):(.*)", _read(self._proc / "self/cgroup"), re.MULTILINE):
            paths |= dict.fromkeys(names.split(","), path)
        mounts = _read(self._proc / "self/mountinfo")
        groups = {}
        for controller in ("cpu", "memory", "pids"):
            name = controller if controller in paths else ""
            groups[controller] = list(_find_folders(mounts, name, Path(paths.get(name, "/"))))
        return groups


def _find_folders(mounts: str, controller: str, group: Path) -> Iterator[Path]:
    """Yields the folders of a cgroup and of those above it, for one controller. A container may have only its own part
    of the hierarchy mounted, while `group` is the path on its host.
    """
    found = re.findall(r"^\S+ \S+ \S+ (\S+) (\S+) .* - (cgroup2?) \S* (\S+)", mounts, re.MULTILINE)
    for escaped_root, mount_point, kind, options in found:
        controllers = options.split(",") if kind == "cgroup" else [""]
        if controller in controllers:
            root = _unescape(escaped_root)
            inner = group.relative_to(root) if group.is_relative_to(root) else Path()
            yield from (_unescape(mount_point) / level for level in (inner, *inner.parents))


def _unescape(path: str) -> Path:
    return Path(re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), path))


def _read_quota(group: Path) -> float:
    """Returns the CPU quota of a cgroup in cores, or infinity if it has none."""
    text = _read(group / "cpu.max") or f"{_read(group / 'cpu.cfs_quota_us')} {_read(group / 'cpu.cfs_period_us')}"
    times = re.fullmatch(r"(\d+) ([1-9]\d*)", text)
    return int(times[1]) / int(times[2]) if times else inf


def _read_free_bytes(group: Path) -> float:
    """Returns the memory that a cgroup may still use, or infinity if it has no limit.

    Cached files count as free: they fill each cgroup that has a store, and the kernel drops them on demand.
    """
    limit = min(_read_number(group / name, inf) for name in ("memory.max", "memory.high", "memory.limit_in_bytes"))
    if limit == inf:
        return inf
    figures = _read_figures(group / "memory.stat")
    inherited_limit = figures.get("hierarchical_memory_limit", inf)  # of version 1, from cgroups that are not mounted
    used = _read_number(group / "memory.current", 0) or _read_number(group / "memory.usage_in_bytes", 0)
    caches = ("active_file", "inactive_file", "slab_reclaimable")
    cached = sum(figures.get(f"total_{name}", figures.get(name, 0)) for name in caches)
    return min(limit, inherited_limit) - used + cached


def _read_free_tasks(group: Path) -> float:
    return _read_number(group / "pids.max", inf) - _read_number(group / "pids.current", 0)


def _read_number(file: Path, default: float) -> float:
    text = _read(file)
    return int(text) if text.isdecimal() else default


def _read_figures(file: Path) -> dict[str, float]:
    return {name: int(figure) for name, figure in re.findall(r"^(\w+):?[ \t]+(\d+)", _read(file), re.MULTILINE)}


def _read(file: Path) -> str:
    try:
        return os.fsdecode(file.read_bytes()).strip()
    except OSError:
        return ""
