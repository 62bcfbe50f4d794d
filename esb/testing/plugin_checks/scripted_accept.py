"""An `accept` that can be blocked, and that refuses on demand."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import Path

from msgspec import Struct

from esb.errors import EsbError, MessageError
from esb.plugin.interfaces import Accepted, Incoming, PlanResult


class Offer(Struct, frozen=True):
    """A message as a source has passed it to `accept`."""

    body: bytes
    claim: str | None
    once: str | None


class ScriptedAccept:
    """An `accept` that waits while `gate` is closed, then raises `error` if there is one, or stores the message. An
    offer in `invalid` is always refused. `texts` has the metadata of all messages."""

    def __init__(self) -> None:
        self.gate = asyncio.Event()
        self.gate.set()
        self.error: EsbError | None = None
        self.invalid: dict[Offer, EsbError] = {}
        self.offers: list[Offer] = []
        self.refused: list[Offer] = []
        self.stored: list[Offer] = []
        self.texts: list[object] = []
        self._checkpoint: bytes | None = None

    async def __call__(self, message: Incoming, /) -> Accepted:
        return await self._accept(message, can_reject=True)

    async def many(self, messages: Sequence[Incoming], /) -> Sequence[Accepted | Exception]:
        results: list[Accepted | Exception] = []
        for message in messages:
            try:
                results.append(await self._accept(message, can_reject=message.can_reject))
            except EsbError as error:
                results.append(error)
        return results

    async def checkpoint(self, source: str, name: str) -> bytes | None:
        """The cursor of the last stored message."""
        return None if name else self._checkpoint

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Stores a cursor without a message."""
        self._checkpoint = checkpoint

    async def _accept(self, message: Incoming, *, can_reject: bool) -> Accepted:
        offer = Offer(await _read_body(message), message.source_id, message.once)
        self.offers.append(offer)
        self.texts += [message.about, message.source_id, message.once, message.caller]
        await self.gate.wait()
        await asyncio.sleep(0.001)  # a source that repeats at once must not keep the check from running
        error = self.error or self.invalid.get(offer)
        if error is not None and (can_reject or not isinstance(error, MessageError)):
            self.refused.append(offer)
            raise error.with_traceback(None)
        self.stored.append(offer)
        self._checkpoint = message.checkpoint or self._checkpoint
        if message.on_stored is not None:
            message.on_stored()
        return Accepted(id=f"check-{len(self.stored)}", planned=_planned)


async def _planned() -> PlanResult:
    return PlanResult(state="open")


async def _read_body(message: Incoming) -> bytes:
    if isinstance(message.body, Path):
        return await asyncio.to_thread(message.body.read_bytes)
    return message.body if isinstance(message.body, bytes) else b"".join([chunk async for chunk in message.body])
