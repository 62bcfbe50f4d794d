"""The memory of a process that runs a bus: settings of the garbage collector, and the return of free memory.

A full collection over a configuration of 500 routes holds the event loop for 0.4 s and frees nothing. The C library
keeps small blocks for ever, for example after a large XML document, and from SQLite's cache.
"""

import asyncio
import ctypes
import gc
import mmap
import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final

MIN_RESIDENT_BYTES: Final = 64_000_000
"""A smaller process has little to return."""
MAPPED_BYTES: Final = 1024 * 1024
"""A larger block has pages of its own, which return to the system when it is freed."""
MAX_HEAPS: Final = 2
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8

YOUNGEST: Final = 0
OLDEST: Final = 2
"""The generations of Python's garbage collector."""
GC_THRESHOLDS = (20_000, 20, 20)
"""Allocations between two collections, and their ratio for older generations. With Python's default of 700, collecting
costs a tenth of the time of each message."""
BUILDS_PER_CHECK: Final = 20
"""A reload has two builds: it loads a configuration, and compiles it."""
MAX_GROWTH: Final = 1.01
"""The factor by which the number of Python's memory blocks may grow before frozen objects are collected. Python rarely
returns their pages, so the process keeps the size that it had before the collection."""


def release_large_blocks_at_once() -> None:
    """Makes glibc return large freed blocks to the system at once, by fixing two of its thresholds.

    By default glibc raises them with each large block, up to 32 MB. It then keeps the freed copies of large bodies,
    separately for each thread. Settings in the environment are left as they are.
    """
    options = {_M_MMAP_THRESHOLD: MAPPED_BYTES, _M_TRIM_THRESHOLD: 4 * MAPPED_BYTES}
    _set_heap_options(options, unless_set="MALLOC_MMAP_THRESHOLD_")


def share_heaps_among_threads() -> None:
    """Limits the number of glibc's heaps (arenas). Call it before the process starts its threads.

    By default each thread gets a heap, up to eight for each core. `malloc_trim` leaves the free end of such a heap in
    memory, so a bus would grow for months, until each of its threads has had a large task.
    """
    _set_heap_options({_M_ARENA_MAX: MAX_HEAPS}, unless_set="MALLOC_ARENA_MAX")


def _set_heap_options(options: Mapping[int, int], *, unless_set: str) -> None:
    """Sets options of glibc's heap with `mallopt`.

    Does nothing if the environment has the variable `unless_set` or tunes glibc's heap, and with another C library.
    """
    is_set = unless_set in os.environ or "glibc.malloc" in os.environ.get("GLIBC_TUNABLES", "")
    set_option = getattr(ctypes.CDLL(None), "mallopt", None)
    if set_option and not is_set:
        for option, value in options.items():
            set_option(option, value)


async def release_free_memory() -> None:
    """Returns the free memory of the C heap to the operating system.

    Does nothing in a small process, and with another C library than glibc.
    """
    if resident_bytes() <= MIN_RESIDENT_BYTES:
        return
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim:
        await asyncio.to_thread(trim, 0)


def resident_bytes() -> int:
    """The memory that the process uses; 0 when the system does not report it."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    except OSError:
        return 0


def tune_gc(generation: int = OLDEST) -> None:
    """Collects the objects up to a generation that are not frozen yet, freezes all others, and collects less often."""
    gc.collect(generation)
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


class FrozenGarbage:
    """Decides when frozen objects are collected too.

    A frozen object is freed when its last reference ends, but not in a reference cycle. The configuration has none of
    its own. Those of plugins, and of connections and errors that were alive at a reload, add up slowly."""

    def __init__(self) -> None:
        self._builds = 0
        self._usual_blocks = 0

    def collect_if_grown(self) -> None:
        """Collects all objects when the process has grown. It looks only once in `BUILDS_PER_CHECK` calls."""
        self._builds += 1
        if self._builds % BUILDS_PER_CHECK:
            return
        if self._usual_blocks:  # until the first check the bus grows on purpose, by its older configurations
            if sys.getallocatedblocks() <= self._usual_blocks * MAX_GROWTH:
                return
            gc.unfreeze()
            tune_gc()
        self._usual_blocks = sys.getallocatedblocks()


_frozen_garbage = FrozenGarbage()


@contextmanager
def building_config() -> Iterator[None]:
    """Excludes the objects that the block creates from garbage collection, unless the block raises an error.

    Does nothing in a process that has not called `tune_gc`.
    """
    if gc.get_threshold() != GC_THRESHOLDS:
        yield
        return
    gc.disable()
    try:
        yield
        tune_gc()
        _frozen_garbage.collect_if_grown()
    finally:
        gc.enable()
