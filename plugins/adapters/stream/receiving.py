"""Handles a received frame: stores the message, and responds if the dialect has responses."""

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec
from esb_plugins.adapters.stream.framing import Dialect
from msgspec.structs import replace

from esb import (
    Accept,
    Accepted,
    BrokenFrame,
    Connection,
    Context,
    EncodeError,
    Incoming,
    MessageError,
    OverLimit,
    Problem,
    Refusal,
    Reply,
    StoreError,
    describe,
)

RETRY_DELAY_S: Final = 0.2
"""Wait before a message that the bus could not take is offered again."""
MAX_BATCH: Final = 500
"""Messages of a sender that gets no answers are stored together, up to this number."""


async def store_patiently(
    messages: Sequence[Incoming], connection: Connection, accept: Accept, context: Context
) -> list[Accepted]:
    """Stores messages whose sender cannot be refused. Returns when all are on disk, however long the bus is busy.
    Invalid ones are quarantined."""
    stored: list[Accepted] = []
    has_waited = False
    try:
        while messages:
            urgent = connection.is_stopped
            results = await accept.many([replace(item, can_reject=False, urgent=urgent) for item in messages])
            stored += [result for result in results if isinstance(result, Accepted)]
            messages = [item for item, end in zip(messages, results, strict=True) if isinstance(end, Exception)]
            if error := next((result for result in results if isinstance(result, Exception)), None):
                if not isinstance(error, OverLimit):
                    has_waited = True
                    context.health("degraded", f"messages wait in memory: {describe(error)}")
                await asyncio.sleep(RETRY_DELAY_S)
    except asyncio.CancelledError:
        text = "%s ends: %d messages and %d further bytes of %s may not be stored"
        context.logger("network").error(text, context.name, len(messages), connection.unread, connection.peer)
        raise
    if has_waited:
        context.health("up")
    return stored


def unsent_reply(accepted: Accepted, cause: str) -> Problem:
    """The problem for the log when the reply of a route does not reach the sender."""
    return Problem("M781", f"the reply to {accepted.id} {cause}")


class Intake:
    """Stores the frames that a source receives, and answers each with `ack`, `nak` or the route's reply.

    Only a sender that understands `nak` can be refused. For any other, a message is held while the bus is busy, and
    quarantined when it is invalid.
    """

    def __init__(self, dialect: Dialect, context: Context) -> None:
        self._dialect = dialect
        self._context = context
        reply = context.reply or "202 after stored"
        self._waits = not reply.endswith(" after stored")
        self._relays = reply.startswith("from:")
        self._is_answering = bool(dialect.ack) or self._waits

    async def handle(self, message: bytes, connection: Connection, accept: Accept) -> None:
        if not self._is_answering:
            messages = [message, *connection.take_arrived(MAX_BATCH - 1)]
            await self._store([item for item in messages if item], connection, accept)
        elif not message:
            await connection.send_raw(self._dialect.ack)
        elif not self._dialect.nak:
            await self._answer((await self._store([message], connection, accept))[0], connection)
        else:
            try:
                accepted = await accept(Incoming(body=message, about={"peer": connection.peer}))
            except (MessageError, Refusal, StoreError) as error:
                self._context.logger("network").warning(
                    "%s: %s gets nak: %s %s", self._context.name, connection.peer, error.code, describe(error)
                )
                await connection.send_raw(self._dialect.nak)
            else:
                await self._answer(accepted, connection)

    async def refuse(self, error: BrokenFrame, connection: Connection) -> None:
        """Answers a frame that is too large. Without `nak`, a sender that waits learns it by the end of the
        connection."""
        if self._dialect.nak:
            await connection.send_raw(self._dialect.nak)
        elif self._is_answering:
            raise error

    async def _store(self, messages: Sequence[bytes], connection: Connection, accept: Accept) -> list[Accepted]:
        offers = [Incoming(body=body, about={"peer": connection.peer}) for body in messages]
        return await store_patiently(offers, connection, accept, self._context)

    async def _answer(self, accepted: Accepted, connection: Connection) -> None:
        """Sends `ack`, `nak` or the route's reply for a stored message.

        Every message gets exactly one answer, so that a sender never takes it for the answer to another message.
        """
        ack = self._dialect.ack
        nak = self._dialect.nak
        if not self._waits:
            await connection.send_raw(ack)
            return
        reply = accepted.reply or Reply(status=422, body=msgspec.json.encode({"id": accepted.id, "state": "refused"}))
        is_overdue = self._relays and reply.status == 202 and reply.headers.get("location", "").endswith(accepted.id)
        has_failed = reply.status >= 300 or is_overdue
        if has_failed and nak:
            await connection.send_raw(nak)
        elif ack and not self._relays:
            await connection.send_raw(b"" if has_failed else ack)
        else:
            try:
                await connection.send_raw(ack + self._dialect.frames.wrap(reply.body))
            except EncodeError as error:
                raise EncodeError(f"{accepted.id} is stored, but its reply does not fit a frame: {error}") from error
            if self._dialect.ends_with_connection:
                connection.close()
