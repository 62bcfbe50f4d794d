"""The ids by which Artemis drops a repeated message.

Artemis remembers an id before it looks for a queue, and so also the id of a message that it then refuses. It would
confirm the retry and drop it. Each id therefore ends with a mark, which changes after each refusal. The mark is one for
the target, since a refusal ends the connection, and the refusals of the frames behind it never arrive. Each node has
its own, since it does not know which ids of other nodes were refused.

A transaction would take the id back, but Artemis keeps a session for each one until the connection ends.
"""

import asyncio
import hashlib
from secrets import token_hex
from typing import Final

import msgspec
from esb_plugins.adapters.checkpoints import read_checkpoint

from esb import Context, Delivery

DUPLICATE_HEADER: Final = "_AMQ_DUPL_ID"
REREAD_S: Final = 1.0


class IdMark(msgspec.Struct, frozen=True):
    """The suffix of the ids by which Artemis detects duplicates, which changes each time Artemis refuses a message.

    `refused_at` is the time of the last refusal.
    """

    text: str = ""
    refused_at: float | None = None


class DuplicateIds:
    """Makes the ids by which Artemis drops the repeated messages of one target.

    Their suffix, the mark, changes after each refusal, and is on disk before it is used.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._mark = IdMark()
        self._read_at = 0.0
        self._lock = asyncio.Lock()

    async def make(self, delivery: Delivery, body: bytes, configured: str | None) -> str:
        """Returns the duplicate id for a delivery.

        The body counts too: a `once` key that is used again later gives the same delivery id. Other senders may share a
        `configured` id, so only a message that has waited during a refusal gets the mark.
        """
        mark = await self._current(is_retry=delivery.attempt > 1)
        if configured is None:
            return f"{delivery.id}/{hashlib.sha256(body).hexdigest()[:32]}/{mark.text}"
        has_waited = mark.refused_at is not None and delivery.created <= mark.refused_at
        return f"{configured}/{mark.text}" if has_waited else configured

    async def renew(self, refused: Delivery) -> None:
        """Gives all later attempts new ids. Raises StoreError."""
        async with self._lock:
            await self._save(max(self._context.clock.now(), refused.created))

    async def _current(self, *, is_retry: bool) -> IdMark:
        """Returns the current suffix of the duplicate ids, which is read from the store again for a retry.

        Another worker, or the sender from before a reload, may have had a refusal. A released delivery looks like a new
        one, so first attempts read the store from time to time too.
        """
        async with self._lock:
            now = self._context.clock.now()
            if is_retry or not self._mark.text or abs(now - self._read_at) > REREAD_S:
                saved = read_checkpoint(await self._context.checkpoint(), IdMark)
                self._read_at = now
                if not self._mark.text or (saved.refused_at or 0) > (self._mark.refused_at or 0):
                    self._mark = saved
            if not self._mark.text:
                await self._save(None)
            return self._mark

    async def _save(self, refused_at: float | None) -> None:
        self._mark = IdMark(token_hex(8), refused_at)
        await self._context.save_checkpoint(msgspec.json.encode(self._mark))
