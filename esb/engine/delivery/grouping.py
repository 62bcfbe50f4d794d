"""Groups the deliveries of a target for an attempt: one at a time here, several in `batch_deliveries` and in
`pipelining`."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec import Struct

from esb.engine.delivery.lane_context import DeliveryQueue
from esb.engine.delivery.outcomes import OutcomeWriter
from esb.engine.delivery.sender import Result, Sender
from esb.engine.store.records import StoredDelivery


class Batch(Struct, frozen=True):
    """Deliveries that are tried together, in the order of their rows. `id` is "" when each is a request of its own.
    `results` are those that are known before the attempt has ended, by the place of their row."""

    id: str
    rows: Sequence[StoredDelivery]
    results: dict[int, Result] = {}


class Grouping(Protocol):
    """Takes deliveries from the queue of a lane, and sends those that belong together as one."""

    @property
    def queue(self) -> DeliveryQueue: ...

    @property
    def sender(self) -> Sender: ...

    @property
    def waiting(self) -> int:
        """Deliveries in memory that wait for others to fill their batch."""

    def open(self) -> int:
        """Called when the target was opened. Returns the number of workers."""

    async def next(self) -> Batch:
        """The next batch. Waits until there is one."""

    def regroup(self, rows: Sequence[StoredDelivery], /) -> Batch:
        """A batch of the remaining rows of a batch that was not sent yet."""

    async def send(self, batch: Batch, task: asyncio.Task[Any], /) -> Sequence[Result]:
        """The result of each delivery. Raises the error that all have in common."""

    def failed(self, batch: Batch, error: BaseException, started: float, outcomes: OutcomeWriter, /) -> None:
        """Records an error that all deliveries of the batch have in common."""

    def close(self) -> None:
        """Waits for no further deliveries to fill a batch."""


@dataclass(eq=False, repr=False)
class SingleDeliveries:
    """Each delivery is tried by itself."""

    waiting = 0

    queue: DeliveryQueue
    sender: Sender
    _concurrency: int

    def open(self) -> int:
        return self._concurrency

    async def next(self) -> Batch:
        return Batch("", (await self.queue.next(),))

    def regroup(self, rows: Sequence[StoredDelivery]) -> Batch:
        return Batch("", rows)

    async def send(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        return (await self.sender.send(batch.rows[0], task),)

    def failed(self, batch: Batch, error: BaseException, started: float, outcomes: OutcomeWriter) -> None:
        for row in batch.rows:
            outcomes.failed(row, error, started)

    def close(self) -> None:
        """Does nothing: no delivery waits for a batch."""
