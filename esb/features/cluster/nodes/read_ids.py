"""Recognises the messages of a source that another node has stored.

Many sources begin before their checkpoint, to find late rows, and rely on the store to know their source message ids.
So the digests of the newest ids are a part of the position.
"""

import asyncio
import hashlib
import sys
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from esb.engine.ingress.forwarding import KnownOutcome
from esb.engine.ingress.ingress_context import ClosableAccept
from esb.engine.store.maintenance import MIN_RETAINED_IDS
from esb.message.ids import uid_of_source_id
from esb.plugin.sources import Accepted, Incoming, PlanResult

DIGEST_BYTES: Final = 8
MAX_IDS: Final = 500_000
"""Ids that a source passes on when it stops."""

# A running source publishes only the ids of its last positions, within these bounds, because it does so often.
RECENT_POSITIONS = 3600
MIN_RECENT_IDS = 2000
MAX_RECENT_IDS = 100_000

COMMIT_WAIT_S: Final = 2.0
"""Seconds that a cancelled source waits for its commit, whose ids would be missing otherwise."""

Results = Sequence[Accepted | Exception]


class ReadIds:
    """The digests of the source message ids that a source has read, here or at another node.

    `foreign` has the digests that came from another node, and `digests` those to pass on, the oldest first. A new
    `reset` changes all digests, so that it also brings back the messages of a lost disk. A source whose ids `expire`
    may use them again, so only as many count as a store keeps regardless of their age.
    """

    def __init__(self, foreign: bytes = b"", digests: bytes = b"", reset: str = "", *, expire: bool = False) -> None:
        self.digests = bytearray(digests)
        self.stored_count = 0
        self._foreign = array("Q", sorted(array("Q", foreign)))
        self._reset = reset
        self._expire = expire
        self._counts = deque([0], RECENT_POSITIONS)

    def digest_of(self, message: Incoming) -> bytes:
        """Returns the digest by which a message is recognised at another node. It is empty if there is none."""
        if message.source_id is None or message.position is not None or not isinstance(message.body, bytes):
            return b""
        name = ascii((self._reset, message.source_id)).encode()
        return hashlib.sha256(name if message.may_differ else name + message.body).digest()[:DIGEST_BYTES]

    def is_foreign(self, digest: bytes) -> bool:
        """Whether another node has already stored the message with this digest."""
        at = bisect_left(self._foreign, int.from_bytes(digest, sys.byteorder))
        is_known = bool(digest) and self._foreign[at : at + 1].tobytes() == digest
        return is_known and (not self._expire or digest in self.digests)

    def add(self, digests: Sequence[bytes], results: Results) -> None:
        """Remembers the digests of the source message ids of those messages that were committed."""
        for digest, result in zip(digests, results, strict=True):
            if digest and isinstance(result, Accepted):
                self.digests += digest
                self._counts[-1] += 1
                self.stored_count += not result.duplicate
        del self.digests[: -(MIN_RETAINED_IDS if self._expire else MAX_IDS) * DIGEST_BYTES]

    def take_recent(self) -> bytes:
        """Returns the digests of the newest source message ids, which are published with the next position of a running
        source.
        """
        self._counts.append(0)
        return bytes(self.digests[-min(max(sum(self._counts), MIN_RECENT_IDS), MAX_RECENT_IDS) * DIGEST_BYTES :])


class SkippingAccept(Struct, frozen=True):
    """Wraps a source's `accept`, so that a message which another node has stored counts as a duplicate.

    It passes the other messages on, with `id_suffix` behind their source message ids.
    """

    accept: ClosableAccept
    route: str
    ids: ReadIds
    save_checkpoint: Callable[[bytes], Awaitable[None]]
    id_suffix: str = ""

    def close(self) -> None:
        self.accept.close()

    async def __call__(self, message: Incoming, /) -> Accepted:
        async def accept_one(messages: Sequence[Incoming]) -> Results:
            return [await self.accept(messages[0])]

        (result,) = await self._finish([message], accept_one)
        assert isinstance(result, Accepted)
        return result

    async def many(self, messages: Sequence[Incoming], /) -> Results:
        return await self._finish(messages, self.accept.many)

    async def many_after(self, messages: Sequence[Incoming], earlier: Callable[[], Awaitable[object]], /) -> Results:
        await earlier()
        return await self.many(messages)

    async def _finish(
        self, messages: Sequence[Incoming], accept: Callable[[Sequence[Incoming]], Awaitable[Results]]
    ) -> Results:
        task = asyncio.ensure_future(self._accept_new(messages, accept))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.gather(asyncio.wait_for(task, COMMIT_WAIT_S), return_exceptions=True)
            raise

    async def _accept_new(
        self, messages: Sequence[Incoming], accept: Callable[[Sequence[Incoming]], Awaitable[Results]]
    ) -> Results:
        digests = [self.ids.digest_of(message) for message in messages]
        pairs = list(zip(messages, map(self.ids.is_foreign, digests), strict=True))
        new = [self._with_suffix(message) for message, is_foreign in pairs if not is_foreign]
        stored = iter(await accept(new) if new else ())
        results = [self._duplicate(message) if is_foreign else next(stored) for message, is_foreign in pairs]
        self.ids.add(digests, results)
        checkpoints = [(item.checkpoint, is_foreign) for item, is_foreign in pairs if item.checkpoint is not None]
        if checkpoints and checkpoints[-1][1] and all(isinstance(result, Accepted) for result in results):
            await self.save_checkpoint(checkpoints[-1][0])
        return results

    def _with_suffix(self, message: Incoming) -> Incoming:
        return message if message.source_id is None else replace(message, source_id=message.source_id + self.id_suffix)

    def _duplicate(self, message: Incoming) -> Accepted:
        if message.on_stored is not None:
            message.on_stored()
        uid = uid_of_source_id(self.route, message.id_seed or f"{message.source_id}{self.id_suffix}")
        return Accepted(id=uid, duplicate=True, planned=KnownOutcome(PlanResult(state="open")))
