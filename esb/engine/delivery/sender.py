"""Sends the deliveries of a lane to its own target. Other senders serve a group's members, or another node."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import Any, Protocol

from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.delivery_builder import DeliveryBuilder
from esb.engine.store.records import StoredDelivery
from esb.errors import Unavailable
from esb.features.counters.numbering import Numberer
from esb.message.causes import Cause
from esb.message.message import Delivery
from esb.plugin.interfaces import Receipt


class NotAttempted(Unavailable):
    """No target was available. The delivery waits, and this counts as no attempt."""

    cause: Cause = ""


class Sender(Protocol):
    """Sends one delivery of a lane."""

    def send(self, row: StoredDelivery, task: asyncio.Task[Any], /) -> Awaitable[Receipt | None]:
        """Returns when the receiver has the delivery. Raises a DeliveryError when it has not, or may not have it."""


class DirectSender:
    """Sends to the target of the lane."""

    def __init__(self, connection: TargetConnection, builder: DeliveryBuilder, numberer: Numberer) -> None:
        self._connection = connection
        self._builder = builder
        self._numberer = numberer

    def send(self, row: StoredDelivery, task: asyncio.Task[Any], is_checked: bool = False) -> Awaitable[Receipt | None]:
        """Builds the delivery from its row and gives it to the target."""
        if row.content is None and not is_checked:
            return self._check_and_send(row, task)
        if self._numberer.applies_to(row.media):
            return self._numberer.send(self._builder.build(row), (row,), partial(self._connection.deliver, task=task))
        return self._connection.deliver(self._builder.build(row), task)

    async def _check_and_send(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Receipt | None:
        await self._builder.check_body(row)
        return await self.send(row, task, is_checked=True)


async def contains_mark(delivery: Delivery, mark: bytes) -> bool:
    """Searches in chunks: a large file that is only passed on must not be loaded."""
    is_found, tail = False, b""
    async for chunk in delivery.chunks():
        is_found = is_found or mark in tail + chunk
        tail = chunk[-len(mark) :]
    return is_found
