"""Chooses the deliveries of a target that share an attempt.

`SingleDeliveries` takes one at a time. `batch_deliveries` and `pipelining` take several.
"""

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
    """Deliveries that are tried together, in the order of their rows."""

    id: str
    """The id that the target gets; empty when each delivery is a request of its own."""
    rows: Sequence[StoredDelivery]
    results: dict[int, Result] = {}
    """The results that are known before the attempt has ended, by position in `rows`."""


class Grouping(Protocol):
    """Takes deliveries from the queue of a lane, and sends those that belong together as one."""

    @property
    def queue(self) -> DeliveryQueue:
        """The queue from which the deliveries are taken."""

    @property
    def sender(self) -> Sender:
        """The `Sender` that passes a single delivery to the target."""

    @property
    def waiting(self) -> int:
        """Deliveries in memory that wait for others to fill their batch."""

    def open(self) -> int:
        """Prepares for the target that was just opened, and returns the number of workers that the lane should
        start.
        """

    async def next(self) -> Batch:
        """Takes the next batch, and waits until there is one."""

    def regroup(self, rows: Sequence[StoredDelivery], /) -> Batch:
        """Makes a new batch of the remaining rows of a batch that was not sent yet."""

    async def send(self, batch: Batch, task: asyncio.Task[Any], /) -> Sequence[Result]:
        """Sends a batch and returns the result of each delivery. Raises an error that all have in common."""

    def failed(self, batch: Batch, error: BaseException, started: float, outcomes: OutcomeWriter, /) -> None:
        """Records an error that all deliveries of the batch have in common."""

    def close(self) -> None:
        """Stops waiting for further deliveries to fill a batch, because the lane is stopping."""


@dataclass(eq=False, repr=False)
class SingleDeliveries:
    """The `Grouping` that tries each delivery by itself."""

    waiting = 0

    queue: DeliveryQueue
    sender: Sender
    _concurrency: int

    def open(self) -> int:
        return self._concurrency

    async def next(self) -> Batch:
        row = await self.queue.next()
        return Batch(id="", rows=(row,))

    def regroup(self, rows: Sequence[StoredDelivery]) -> Batch:
        return Batch(id="", rows=rows)

    async def send(self, batch: Batch, task: asyncio.Task[Any]) -> Sequence[Result]:
        receipt = await self.sender.send(batch.rows[0], task)
        return (receipt,)

    def failed(self, batch: Batch, error: BaseException, started: float, outcomes: OutcomeWriter) -> None:
        for row in batch.rows:
            outcomes.failures.failed(row, error, started)

    def close(self) -> None:
        """Does nothing: no delivery waits for a batch."""
