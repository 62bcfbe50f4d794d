"""Records the size of the store and the free space of its disk, for the forecast."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from esb.admin.store import disk_usage
from esb.clock import Clock
from esb.engine.store.store import Store

FIRST_SAMPLE_S: Final = 600.0
"""Delay after the start: the backlog of the senders comes in first, and is no trend."""
SAMPLE_INTERVAL_S: Final = 3600.0


class DiskSampler:
    """A job of the maintenance."""

    def __init__(self, store: Store, clock: Clock, folder: Path) -> None:
        self._store = store
        self._clock = clock
        self._folder = folder
        self._due = clock.now() + FIRST_SAMPLE_S

    async def sample(self) -> None:
        """Adds a sample to the history when one is due."""
        now = self._clock.now()
        if now >= self._due:
            samples = await self._store.query(disk_usage.read_samples, self._folder, now)
            await self._store.write(partial(disk_usage.save_samples, samples=samples))
            self._due = now + SAMPLE_INTERVAL_S
