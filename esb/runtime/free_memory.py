"""Returns free memory to the system. The C library keeps small blocks for ever, for example after a large XML document,
and from SQLite's cache."""

from __future__ import annotations

import asyncio
import ctypes
import mmap
from pathlib import Path
from typing import Final

MIN_RESIDENT_BYTES: Final = 64_000_000
"""A smaller process has little to return."""


async def release_free_memory() -> None:
    """Does nothing in a small process, and with another C library than glibc."""
    if resident_bytes() > MIN_RESIDENT_BYTES and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)):
        await asyncio.to_thread(trim, 0)


def resident_bytes() -> int:
    """The memory that the process uses; 0 when the system does not report it."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * mmap.PAGESIZE
    except OSError:
        return 0
