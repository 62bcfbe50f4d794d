"""Clocks that leave out the wait for a processor, so that a busy machine makes esb slower but causes no timeouts."""

import os
import threading
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

PROC = "/proc"
_MIN_PERIOD_S: Final = 0.05
"""The shortest time between two readings of the kernel's files."""
_TICK_S: Final = 1 / os.sysconf("SC_CLK_TCK")


class ProcessClock:
    """Counts the seconds in which a process and its children compute, or wait by their own choice. It stands still
    while they wait for a processor, because the machine is busy or their share of it is used up.

    Linux has the length of each finished wait in `schedstat`, and shows a thread that still waits as runnable. Without
    `schedstat` only the second is used, and without `/proc` all time counts. The `ignored` threads are left out."""

    def __init__(self, pid: int, ignored: Collection[int | None] = ()) -> None:
        self._pid = pid
        self._ignored = ignored
        self._read_at = time.monotonic()
        self._seconds = 0.0
        self._share = 1.0
        self._totals: dict[str, float] = {}

    def seconds(self) -> float:
        """Returns the seconds that have counted since the clock was made.

        Ask often: only the state at each call is seen.
        """
        self.share()
        return self._seconds

    def share(self) -> float:
        """Returns the part of the time since the last reading that counts, from 0 to 1."""
        now = time.monotonic()
        if (passed_s := now - self._read_at) >= _MIN_PERIOD_S:
            computed_s, queued_s = self._read_usage()
            self._share = min(1.0, max(computed_s, passed_s - queued_s, 0.0) / passed_s)
            self._seconds += self._share * passed_s
            self._read_at = now
        return self._share

    def _read_usage(self) -> tuple[float, float]:
        """Returns the seconds since the last reading in which threads have computed, and have waited for a processor.

        The second value is infinite if another thread is runnable now, since the length of its present wait is not
        known.
        """
        computed_s = 0.0
        queued_s = 0.0
        pids = [self._pid]
        totals: dict[str, float] = {}

        def increase(name: str, total: float) -> float:
            totals[name] = total
            return total - self._totals.get(name, 0.0)

        for folder in (f"{PROC}/{pid}" for pid in pids):
            times = _read_stat_fields(folder)[11:15]  # user and system, of the process and of its ended children
            computed_s += increase(folder, sum(map(int, times)) * _TICK_S)
            for thread in _list_threads(folder):
                if int(thread) in self._ignored:
                    continue
                task = f"{folder}/task/{thread}"
                if int(thread) != threading.get_native_id() and _read_stat_fields(task)[:1] == [b"R"]:
                    self._totals |= totals
                    return computed_s, float("inf")
                queued_s += increase(task, queued_seconds(_read_proc_file(f"{task}/schedstat")))
                pids += map(int, _read_proc_file(f"{task}/children").split())
        self._totals = totals
        return computed_s, queued_s


class ThreadClock:
    """Reads the times of the thread that has entered it, with two system calls."""

    def __init__(self) -> None:
        self._schedstat: int | None = None

    def __enter__(self) -> ThreadClock:
        with suppress(OSError):
            self._schedstat = os.open(f"{PROC}/thread-self/schedstat", os.O_RDONLY)
        return self

    def __exit__(self, *error: object) -> None:
        descriptor = self._schedstat
        self._schedstat = None
        if descriptor is not None:
            os.close(descriptor)

    def read(self) -> tuple[float, float]:
        """Returns the seconds in which the thread has computed, and those in which it has waited for a processor."""
        return time.thread_time(), 0.0 if self._schedstat is None else queued_seconds(os.pread(self._schedstat, 99, 0))


def queued_seconds(schedstat: bytes) -> float:
    """Returns the time for which a thread has waited for a processor, or 0 for an empty file."""
    return int(schedstat.split()[1]) / 1e9 if schedstat else 0.0


def _read_stat_fields(folder: str) -> list[bytes]:
    """Returns the fields of `stat` after the name, which may have blanks and brackets. The first is the state."""
    return _read_proc_file(f"{folder}/stat").rpartition(b")")[2].split()


def _list_threads(folder: str) -> list[str]:
    with suppress(OSError):
        return [item.name for item in Path(folder, "task").iterdir()]
    return []


def _read_proc_file(file: str) -> bytes:
    """Reads a small file of the kernel, or returns b"" if the thread has ended or the system lacks the file.

    The built-in `open` would give up the interpreter lock twice as often.
    """
    with suppress(OSError):
        descriptor = os.open(file, os.O_RDONLY)
        try:
            return os.read(descriptor, 4096)
        finally:
            os.close(descriptor)
    return b""
