"""Settings of the garbage collector for a process that runs a bus. A full collection over a configuration of 500 routes
holds the event loop for 0.4 s and frees nothing."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

GC_THRESHOLDS = (20_000, 20, 20)
"""Allocations between two collections, and their ratio for older generations. With Python's default of 700, collecting
costs a tenth of the time of each message."""


def tune_gc() -> None:
    """Excludes all objects of the start from collection, and collects less often."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


@contextmanager
def building_config() -> Iterator[None]:
    """Excludes the objects that are created in the block from collection, unless it raises. Does nothing in a process
    without `tune_gc`."""
    if gc.get_threshold() != GC_THRESHOLDS:
        yield
        return
    gc.collect(1)  # Collect first: freeze() would keep this garbage for ever.
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        gc.enable()
