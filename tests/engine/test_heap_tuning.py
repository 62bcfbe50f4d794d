"""The memory that threads have freed returns to the system, however many threads a bus has."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

THREADS = 12
FREED_MB = 3
PROGRAM = f"""
import asyncio, threading
from esb.engine import process_memory

process_memory.share_heaps_among_threads()
process_memory.release_large_blocks_at_once()
process_memory.MIN_RESIDENT_BYTES = 0
has_freed = threading.Barrier({THREADS} + 1)

def work():
    blocks = [b"x" * 100_000 for _ in range({FREED_MB} * 10)]
    del blocks
    has_freed.wait()
    threading.Event().wait()

before = process_memory.resident_bytes()
for _ in range({THREADS}):
    threading.Thread(target=work, daemon=True).start()
has_freed.wait()
asyncio.run(process_memory.release_free_memory())
print(process_memory.resident_bytes() - before)
"""


def test_idle_threads_keep_little_of_the_memory_that_they_have_freed() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], env={}, check=True, capture_output=True, text=True)
    assert int(done.stdout) < 2 * FREED_MB * 1_000_000
