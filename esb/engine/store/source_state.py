"""The part of a store that sources use beside their messages."""

from __future__ import annotations

from collections.abc import Mapping

from esb.engine.store.outbox import engine_queries, positions
from esb.engine.store.reader import Readers
from esb.engine.store.records import (
    SenderStatus,
)
from esb.engine.store.sqlite import cursor_table
from esb.engine.store.writer import Writer


class SourceState:
    """The checkpoints and positions of sources, and the status of a message for its sender."""

    def __init__(self, writer: Writer, readers: Readers) -> None:
        self._writer = writer
        self._readers = readers

    async def checkpoint(self, source: str, name: str = "") -> bytes | None:
        """The stored position of a source."""
        return await self._readers.read(cursor_table.read, source, name)

    async def save_checkpoint(self, source: str, checkpoint: bytes) -> None:
        """Commits the position of a source without a message."""
        await self._writer.enqueue_transaction(
            lambda transaction: cursor_table.save(transaction.db, source, "", checkpoint)
        )

    async def positions(self, source: str) -> Mapping[str, int]:
        """The offset of the last stored message of each partition of a source."""
        return await self._readers.read(positions.read_positions, source)

    async def save_positions(self, source: str, offsets: Mapping[str, int]) -> None:
        """Advances the positions of a source to messages that are stored already."""
        await self._writer.enqueue_transaction(lambda transaction: positions.advance(transaction, source, offsets))

    async def sender_status(self, uid: str) -> SenderStatus | None:
        """The status of a message for its sender; None when there is none (any more)."""
        return await self._readers.read(engine_queries.sender_status, uid)
