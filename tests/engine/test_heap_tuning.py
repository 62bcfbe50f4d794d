"""The memory that threads have freed returns to the system, however many threads a bus has."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from support.command_bus import CommandBus

from esb.engine.process_memory import MAX_HEAPS

pytestmark = pytest.mark.slow

THREADS = 12
FREED_MB = 3
HEAP_BYTES = 64 * 2**20
CONFIG = """
esb = 2
defaults.owner = "it@example.org"
target.out = { file = "out" }
route.orders = { from = { file = "in" }, to = ["out"] }
"""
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


def count_heaps(pid: int) -> int:
    """glibc reserves an aligned range for each heap but the first, and makes only its used part writable."""
    maps = Path(f"/proc/{pid}/maps").read_text()
    ranges = re.findall(r"^(\w+)-(\w+) rw-p [ 0:]+\n\2-(\w+) ---p [ 0:]+$", maps, re.MULTILINE)
    return 1 + sum(int(end, 16) % HEAP_BYTES == 0 for _, _, end in ranges)


def test_a_running_bus_has_more_threads_than_heaps(tmp_path):
    bus = CommandBus(tmp_path, CONFIG)
    (tmp_path / "in").mkdir()
    with bus.running(fork=False) as process:
        pid = process.process.pid
        assert len(list(Path(f"/proc/{pid}/task").iterdir())) > MAX_HEAPS
        assert count_heaps(pid) == MAX_HEAPS
