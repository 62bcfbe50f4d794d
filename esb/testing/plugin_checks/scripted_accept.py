"""An `accept` that can be blocked, and that refuses on demand."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from msgspec import Struct

from esb.errors import Busy, EsbError, MessageError
from esb.plugin.interfaces import Accepted, Incoming, PlanResult


class Offer(Struct, frozen=True):
    """A message as a source has passed it to `accept`. `claim` is its `source_id`, or its position."""

    body: bytes
    claim: str | None
    once: str | None


class ScriptedAccept:
    """An `accept` that waits while `gate` is closed, then raises `error` if there is one, or stores the message. An
    offer in `invalid` is always refused. `texts` has the metadata of all messages. With `room` it is busy once that
    many are stored. `crash` is called once after a message is stored, and that call of `accept` is cancelled."""

    def __init__(self) -> None:
        self.gate = asyncio.Event()
        self.gate.set()
        self.error: EsbError | None = None
        self.invalid: dict[Offer, EsbError] = {}
        self.room: int | None = None
        self.crash: Callable[[], object] | None = None
        self.offers: list[Offer] = []
        self.refused: list[Offer] = []
        self.stored: list[Offer] = []
        self.texts: list[object] = []
        self.source_fields: set[str] = set()
        self._checkpoint: bytes | None = None
        self._positions: dict[str, int] = {}

    async def __call__(self, message: Incoming, /) -> Accepted:
        return await self._accept(message, can_reject=True)

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        results: list[Accepted | Exception] = []
        earlier: EsbError | None = None
        for message in messages:
            has_position = message.position is not None
            try:
                results.append(await self._accept(message, message.can_reject and not has_position, earlier))
            except EsbError as error:
                results.append(error)
                if (has_position or message.in_order) and not isinstance(error, MessageError):
                    earlier = error
        return results

    async def checkpoint(self, source: str, name: str) -> bytes | None:
        """The cursor of the last stored message."""
        return None if name else self._checkpoint

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Stores a cursor without a message."""
        self._checkpoint = checkpoint

    async def positions(self, source: str, /) -> Mapping[str, int]:
        """The offset of the last stored message of each partition."""
        return dict(self._positions)

    async def _accept(self, message: Incoming, can_reject: bool, earlier: EsbError | None = None) -> Accepted:
        position = message.position
        claim = message.source_id if position is None else f"{position.partition}@{position.offset}"
        offer = Offer(await _read_body(message), claim, message.once)
        self.offers.append(offer)
        self.texts += [message.about, message.source_id, message.once, message.caller]
        self.source_fields.update(message.about)
        await self.gate.wait()
        await asyncio.sleep(0.001)  # a source that repeats at once must not keep the check from running
        error = earlier or self.error or self.invalid.get(offer)
        if self.room is not None and len(self.stored) >= self.room:
            error = Busy("check", retry_after=0.05)
        if error is not None and (can_reject or not isinstance(error, MessageError)):
            self.refused.append(offer)
            raise error.with_traceback(None)
        self.stored.append(offer)
        self._checkpoint = message.checkpoint or self._checkpoint
        if position is not None:
            self._positions[position.partition] = position.offset
        if (crash := self.crash) is not None:
            self.crash = None
            crash()
            raise asyncio.CancelledError
        if message.on_stored is not None:
            message.on_stored()
        return Accepted(id=f"check-{len(self.stored)}", planned=_planned)


async def _planned() -> PlanResult:
    return PlanResult(state="open")


async def _read_body(message: Incoming) -> bytes:
    if isinstance(message.body, Path):
        return await asyncio.to_thread(message.body.read_bytes)
    return message.body if isinstance(message.body, bytes) else b"".join([chunk async for chunk in message.body])
