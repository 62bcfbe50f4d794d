"""The processor time and the memory of a product with all its processes, from /proc."""

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True)
class Process:
    """`ticks` is its processor time, with that of the children whose end it has waited for."""

    pid: int
    parent: int
    group: int
    ticks: int


def family(leader: int) -> list[Process]:
    """A process, its group, and all their descendants. A child may have a group of its own."""
    running = set(_list_processes())
    found: set[Process] = set()
    generation = {process for process in running if leader in (process.pid, process.group)}
    while generation:
        found |= generation
        parents = {process.pid for process in generation}
        generation = {process for process in running - found if process.parent in parents}
    return sorted(found, key=lambda process: process.pid)


def cpu_seconds(leader: int) -> float:
    return sum(process.ticks for process in family(leader)) / TICKS_PER_S


def peak_memory(leader: int) -> list[float]:
    """In MB, for each running process, the largest first."""
    lines: list[str] = []
    for process in family(leader):
        with suppress(OSError):  # it has ended
            lines += Path(f"/proc/{process.pid}/status").read_text().splitlines()
    return sorted((int(line.split()[1]) / 1024 for line in lines if line.startswith("VmHWM")), reverse=True)


def _list_processes() -> Iterator[Process]:
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended
            yield _read_process(int(folder.name))


def _read_process(pid: int) -> Process:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return Process(pid, parent=int(fields[1]), group=int(fields[2]), ticks=sum(map(int, fields[11:15])))
