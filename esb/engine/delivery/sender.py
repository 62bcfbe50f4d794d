"""Sends the deliveries of a lane to its own target. Other senders serve a group's members, or another node."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.connection import TargetConnection
from esb.engine.delivery.delivery_builder import DeliveryBuilder
from esb.engine.delivery.expected_misses import accept_miss
from esb.engine.delivery.known_keys import KnownKeys
from esb.engine.delivery.unexpected_responses import accept_parked_response
from esb.engine.routing.component_services import BusServices
from esb.engine.store.records import StoredDelivery
from esb.message.bodies.content_type import ContentType
from esb.message.delivery_marks import MAY_MISS_KEY, MISS_IS_RESPONSE, PARKED_RESPONSE_KEY
from esb.message.message import Delivery
from esb.plugin.targets import NotAttempted, Receipt

Result = Receipt | Exception | None
"""The result of an attempt for one delivery. None is a success without a receipt."""
Deliver = Callable[[Delivery], Awaitable[Receipt | None]]
DeliverMany = Callable[[Sequence[Delivery]], Awaitable[Sequence[Result]]]


class Unmounted(NotAttempted):
    """A folder was on a mounted share, and no longer is."""

    code = "D475"
    cause = "unmounted"


class Unnumbered(NotAttempted):
    """Raised to postpone a delivery until the counters, which hand out control numbers, are available."""

    code = "D800"
    cause = "unnumbered"

    def __init__(self, reason: str) -> None:
        super().__init__(f"{self.code} {reason}")


class Sender(Protocol):
    """Sends one delivery of a lane."""

    def send(self, row: StoredDelivery, task: asyncio.Task[Any], /) -> Awaitable[Receipt | None]:
        """Sends a delivery, and returns when the receiver has it.

        Raises a DeliveryError when the receiver does not have it, or may not have it.
        """


class SendWrapper:
    """Wraps the call of a target for deliveries that need numbers from a counter, or expect an acknowledgement.

    A feature supplies a wrapper that completes such deliveries. This default lets them wait: the partner would get a
    mark instead of a number, or a missing acknowledgement would go unnoticed.
    """

    def __init__(self, spec: TargetSpec, services: BusServices) -> None:
        self.formats = services.numberings
        """The numbering of each media type that has one."""
        self.within_s = None if spec.acknowledged_within is None else float(spec.acknowledged_within)
        """The seconds in which the partner must acknowledge a delivery, if it must."""
        self._health = services.health

    def applies_to(self, media_type: str) -> bool:
        """Whether a delivery of this media type can lack control numbers, or can wait for an acknowledgement."""
        return ContentType.parse(media_type).name in self.formats or self.within_s is not None

    async def send(self, delivery: Delivery, rows: Sequence[StoredDelivery], deliver: Deliver) -> Receipt | None:
        """Sends the delivery that is made of these rows."""
        await self._require_complete(delivery, rows)
        return await deliver(delivery)

    async def send_many(
        self, deliveries: Sequence[Delivery], rows: Sequence[StoredDelivery], deliver: DeliverMany
    ) -> Sequence[Result]:
        """Sends several deliveries in one call."""
        for delivery, row in zip(deliveries, rows, strict=True):
            await self._require_complete(delivery, (row,))
        return await deliver(deliveries)

    async def _require_complete(self, delivery: Delivery, rows: Sequence[StoredDelivery]) -> None:
        """Raises Unnumbered when a delivery needs the counters. Probes and taps never do."""
        if delivery.probe or all(row.made == "tap" for row in rows):
            return
        numbering = self.formats.get(ContentType.parse(delivery.media_type).name)
        needs_counters = self.within_s is not None
        if not needs_counters and numbering is not None:
            needs_counters = await contains_mark(delivery, numbering.mark)
        if needs_counters:
            self._health("counters", "down", "deliveries wait for their numbers, but this esb has no counters")
            raise Unnumbered("the counters are not available: this esb has none")


@dataclass(eq=False, repr=False)
class DirectSender:
    """Sends to the target of the lane."""

    _connection: TargetConnection
    _builder: DeliveryBuilder
    _wrapper: SendWrapper
    _known_keys: KnownKeys

    def send(self, row: StoredDelivery, task: asyncio.Task[Any], is_checked: bool = False) -> Awaitable[Receipt | None]:
        """Builds the delivery from its row and gives it to the target.

        A body that is not in memory is checked first, unless it `is_checked`.
        """
        if row.is_released and not is_checked and PARKED_RESPONSE_KEY in row.values:
            return self._judge_or_send(row, task)
        if row.content is None and not is_checked:
            return self._check_and_send(row, task)
        sending = self._deliver(row, task)
        if MAY_MISS_KEY not in row.values and row.made != "call":  # a called route may pass a lookup on
            return sending
        if row.values.get(MAY_MISS_KEY) == MISS_IS_RESPONSE:
            sending = accept_miss(row, sending)
        return self._known_keys.look_up(row, sending, partial(self._deliver, task=task))

    def _deliver(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Awaitable[Receipt | None]:
        delivery = self._builder.build(row)
        if self._wrapper.applies_to(row.media):
            return self._wrapper.send(delivery, (row,), partial(self._connection.deliver, task=task))
        return self._connection.deliver(delivery, task)

    async def _judge_or_send(self, row: StoredDelivery, task: asyncio.Task[Any]) -> Receipt | None:
        """Sends a released delivery, unless the target now accepts the response for which it was parked."""
        return accept_parked_response(self._connection.target, row) or await self._check_and_send(row, task)

    async def _check_and_send(self, delivery: StoredDelivery, task: asyncio.Task[Any]) -> Receipt | None:
        await self._builder.check_body(delivery)
        return await self.send(delivery, task, is_checked=True)


async def contains_mark(delivery: Delivery, mark: bytes) -> bool:
    """Whether the body contains `mark`.

    Searches in chunks: a large file that is only passed on must not be loaded.
    """
    is_found = False
    tail = b""
    async for chunk in delivery.chunks():
        is_found = is_found or mark in tail + chunk
        tail = chunk[-len(mark) :]
    return is_found
