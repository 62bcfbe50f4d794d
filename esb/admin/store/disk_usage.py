"""The size of a store and the free space of its disk over the last days, and the forecast from them."""

import shutil
import sqlite3
from collections.abc import Sequence
from pathlib import Path
from statistics import linear_regression
from typing import Final

import msgspec
from msgspec import Struct

from esb.engine.store.outbox.transaction import Transaction
from esb.engine.store.retention import count_used_bytes
from esb.engine.store.sqlite import cursor_table

DAY_S: Final = 86400.0
HISTORY_S: Final = 7 * DAY_S
"""A whole week, so that the trend has working days and a weekend."""
MIN_HISTORY_S: Final = 3 * 3600.0
"""A shorter history gives no forecast: one large file would decide it."""
MAX_FORECAST_DAYS: Final = 3650.0
"""A slower trend counts as none."""

_SAMPLES = ("table", "disk")


class DiskSample(Struct, frozen=True, array_like=True):
    """The size of the store, and the free and total bytes of its disk, at one time."""

    at: float
    used: int
    free: int
    total: int


class DiskForecast(Struct, frozen=True):
    """The trend of a store's size and of the free space on its disk.

    `samples` end with the present. The store's `growth` and the free space's `shrinkage` are in bytes a day; both are
    None while the history is too short.
    """

    samples: Sequence[DiskSample]
    growth: float | None = None
    shrinkage: float | None = None

    @property
    def full_in_days(self) -> float | None:
        """The days until the disk is full if the trend goes on; None without a trend, or when the disk does
        not fill."""
        if self.shrinkage is None or self.shrinkage <= 0:
            return None
        days = self.samples[-1].free / self.shrinkage
        return days if days <= MAX_FORECAST_DAYS else None


def forecast(samples: Sequence[DiskSample]) -> DiskForecast:
    """Computes the growth of the store and the loss of free space by least squares. Other programs that fill the disk
    count too.
    """
    if samples[-1].at - samples[0].at < MIN_HISTORY_S:
        return DiskForecast(samples)
    days = [(item.at - samples[0].at) / DAY_S for item in samples]
    growth = linear_regression(days, [item.used for item in samples]).slope
    return DiskForecast(samples, growth, linear_regression(days, [-item.free for item in samples]).slope)


def read_samples(db: sqlite3.Connection, folder: Path, now: float) -> list[DiskSample]:
    """The history and a sample of the present. Samples from a disk of another size are left out: it was enlarged, or
    the store was moved."""
    disk = shutil.disk_usage(folder)
    row = cursor_table.read(db, *_SAMPLES)
    saved = [] if row is None else msgspec.msgpack.decode(row, type=list[DiskSample])
    history = [
        item for item in saved if now - HISTORY_S <= item.at < now and abs(item.total - disk.total) <= disk.total / 20
    ]
    return [*history, DiskSample(now, count_used_bytes(db), disk.free, disk.total)]


def read_forecast(db: sqlite3.Connection, folder: Path, now: float) -> DiskForecast:
    """The forecast for the store in this folder."""
    return forecast(read_samples(db, folder, now))


def save_samples(transaction: Transaction, samples: Sequence[DiskSample]) -> None:
    """Saves these samples of the store's size and the free disk space in place of the earlier ones."""
    cursor_table.save(transaction.db, *_SAMPLES, msgspec.msgpack.encode(samples))
