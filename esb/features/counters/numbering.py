"""Inserts control numbers into a delivery just before it is sent, and announces the acknowledgements that it waits
for. So planning uses up no number, and the numbers ascend in the order of sending."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from hashlib import sha256
from uuid import uuid4

from msgspec import Struct
from msgspec.structs import replace

from esb.config.specs.targets import TargetSpec
from esb.engine.delivery.sender import Deliver, DeliverMany, Result, SendWrapper, contains_mark
from esb.engine.routing.component_services import BusServices
from esb.engine.store.records import StoredDelivery
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES
from esb.errors import DecodeError, DeliveryError, MaybeSent, Rejected, Unavailable
from esb.features.counters.awaited import Sending
from esb.features.counters.requests import AskOwner, Count, Expect, Failed, make_ticket
from esb.message.bodies.content_type import ContentType
from esb.message.message import Delivery
from esb.plugin.declarations.numbering import Numbering
from esb.plugin.targets import Receipt

log = logging.getLogger("esb.delivery")

MAX_NOTED_NUMBERS = 4
"""Numbers that the note of a delivery names."""


class Prepared(Struct, eq=False):
    """A delivery with its control numbers inserted. `tickets` are the keys under which the owner of the counters
    remembers them.
    """

    delivery: Delivery
    tickets: Sequence[bytes] = ()
    note: str = ""
    sending: Sending | None = None

    def noted(self, receipt: Receipt | None) -> Receipt | None:
        """Adds the control numbers to the note of a delivery's receipt, because the stored body does not have them."""
        if not self.note:
            return receipt
        receipt = receipt or Receipt()
        return replace(receipt, note="; ".join(filter(None, (self.note, receipt.note))))


class Numberer(SendWrapper):
    """Inserts control numbers into the deliveries of one target as they are sent, and announces the acknowledgements
    that they wait for.
    """

    def __init__(self, spec: TargetSpec, services: BusServices, ask: AskOwner) -> None:
        super().__init__(spec, services)
        self._ask = ask
        self._has_warned = False

    async def send(self, delivery: Delivery, rows: Sequence[StoredDelivery], deliver: Deliver) -> Receipt | None:
        """Sends the delivery that is made of these rows, with its numbers."""
        prepared = await self._prepare(delivery, rows)
        try:
            return prepared.noted(await deliver(prepared.delivery))
        except DeliveryError as error:
            await self._report_failure(prepared, error)
            raise

    async def send_many(
        self, deliveries: Sequence[Delivery], rows: Sequence[StoredDelivery], deliver: DeliverMany
    ) -> Sequence[Result]:
        """Sends several deliveries in one call, each with its own numbers."""
        prepared = [await self._prepare(item, (row,)) for item, row in zip(deliveries, rows, strict=True)]
        try:
            results = await deliver([item.delivery for item in prepared])
        except DeliveryError as error:
            for item in prepared:
                await self._report_failure(item, error)
            raise
        outcomes = list(zip(prepared, results, strict=True))
        for item, result in outcomes:
            if isinstance(result, Exception):
                await self._report_failure(item, result)
        return [result if isinstance(result, Exception) else item.noted(result) for item, result in outcomes]

    async def _prepare(self, delivery: Delivery, rows: Sequence[StoredDelivery]) -> Prepared:
        """Inserts the control numbers into a delivery, and registers the acknowledgements that it waits for.

        Test messages and the copies of a tap keep their placeholders. Raises Unavailable while the counters cannot be
        used, and Rejected for a body that cannot be read.
        """
        if delivery.probe:
            return Prepared(delivery)
        if all(row.made == "tap" for row in rows):
            return Prepared(delivery, note=await self._describe_copy(delivery))
        # The time is part of it, because a message gets the id of an earlier one when their `once` key has expired.
        identity = [(row.uid, row.accepted_at, row.nr, row.round) for row in rows]
        ticket = make_ticket(identity, delivery.target)
        numbering = self.formats.get(ContentType.parse(delivery.media_type).name)
        try:
            prepared = Prepared(delivery)
            if numbering is not None and await contains_mark(delivery, numbering.mark):
                prepared = await self._insert_numbers(delivery, numbering, ticket, identity)
            if self.within_s is not None:
                prepared.sending = await self._announce(prepared.delivery, rows, ticket, self.within_s)
        except DecodeError as error:
            raise Rejected(f"its control numbers cannot be read: {error}", code="D801") from error
        return prepared

    async def _describe_copy(self, delivery: Delivery) -> str:
        """Returns the note for a tap's copy that has a placeholder in place of its control numbers. The first such copy
        is logged.
        """
        numbering = self.formats.get(ContentType.parse(delivery.media_type).name)
        if numbering is None or not await contains_mark(delivery, numbering.mark):
            return ""
        mark = numbering.mark.decode()
        if not self._has_warned:
            self._has_warned = True
            hint = 'To give it the numbers, name it in "to" of the route'
            log.warning("%s gets copies with %s in place of their control numbers. %s", delivery.target, mark, hint)
        return f"a copy: {mark} in place of its numbers"

    async def _insert_numbers(
        self, delivery: Delivery, numbering: Numbering, ticket: bytes, identity: object
    ) -> Prepared:
        """Gets numbers from the counters, and writes them into the delivery's body. A second ticket gives the same
        numbers to all targets that get the same bytes of a message.
        """
        body = await delivery.body()
        counters = await _run(numbering.counters, body)
        if not counters:
            return Prepared(delivery)
        tickets = [ticket, make_ticket(identity, sha256(body).digest())]
        numbers = (await self._ask(Count(tickets, counters))).numbers
        content = await _run(lambda data: numbering.insert(data, numbers), body)
        note = ", ".join(
            f"{name} {number}" for name, number in zip(counters[:MAX_NOTED_NUMBERS], numbers, strict=False)
        )
        numbered = replace(delivery, content=content, size=len(content), load=None, stream=None)
        return Prepared(numbered, tickets, f"numbers: {note}{', ...' if len(numbers) > MAX_NOTED_NUMBERS else ''}")

    async def _announce(
        self, delivery: Delivery, rows: Sequence[StoredDelivery], ticket: bytes, within_s: float
    ) -> Sending | None:
        """Tells the owner of the counters which acknowledgements a delivery waits for. Returns None if there are none.
        It tries every format, because a file that is only passed on has no known media type.
        """
        body = await delivery.body()
        parts = [part for numbering in self.formats.values() for part in await _run(numbering.awaited, body)]
        if not parts:
            return None
        sending = Sending(
            ticket=ticket,
            attempt=uuid4().hex,
            target=delivery.target,
            messages=[row.uid for row in rows],
            within_s=within_s,
            parts=parts,
        )
        await self._ask(Expect(sending))
        return sending

    async def _report_failure(self, prepared: Prepared, error: BaseException) -> None:
        """Reports a failed attempt. Without this report the acknowledgement becomes overdue, which is true as well."""
        if not prepared.tickets and prepared.sending is None:
            return
        is_unsent = isinstance(error, DeliveryError) and not isinstance(error, MaybeSent)
        try:
            await self._ask(Failed(prepared.tickets, prepared.sending if is_unsent else None))
        except Unavailable as reason:
            log.info("the failure of %s was not reported to the counters: %s", prepared.delivery.id, reason)


async def _run[T](call: Callable[[bytes], T], body: bytes) -> T:
    return call(body) if len(body) <= MAX_INLINE_BYTES else await asyncio.to_thread(call, body)
