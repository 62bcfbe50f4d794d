"""Writes and reads the bodies of messages and deliveries. A small body is in its row, and a large one in a file that
the row names.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from esb.engine.store.backlog import Backlog
from esb.engine.store.outbox import engine_queries
from esb.engine.store.reader import Readers
from esb.engine.store.records import NewBody, NewDelivery, NewMessage
from esb.engine.store.sqlite import body_table
from esb.engine.store.sqlite.body_files import MAX_INLINE_BYTES, BodyFiles
from esb.errors import StoreError
from esb.message.csv.flat_rows import KeptRows


def has_large_bodies(message: NewMessage) -> bool:
    """Whether bodies may have to be written to files: of deliveries, or of messages for other routes."""
    for item in message.deliveries:
        if item.body is not None and item.body.size > MAX_INLINE_BYTES:
            return True
    return bool(message.made_messages)


def body_files(message: NewMessage) -> list[str]:
    """The files of the large bodies of a message, of its deliveries, and of the messages that it hands on."""
    bodies = [message.body, *(item.body for item in message.deliveries)]
    own = [body.file for body in bodies if body is not None and body.file is not None]
    return own + [file for made in message.made_messages for file in body_files(made)]


@dataclass(eq=False, repr=False)
class BodyRows:
    """Moves the large bodies of new messages into files, and reads stored bodies from their row or their file."""

    _files: BodyFiles
    _readers: Readers
    _backlog: Backlog
    kept: KeptRows = field(default_factory=KeptRows)

    async def write_large(self, message: NewMessage) -> NewMessage:
        """Writes the large bodies of a planned message to files. Bodies that are written already stay as they are."""
        if not has_large_bodies(message):
            return message
        try:
            return await self.write_message(message)
        except BaseException:
            if message.body.file is not None:
                self._files.remove([message.body.file])
            raise

    async def write_message(self, message: NewMessage) -> NewMessage:
        """Writes the large bodies of a message, and of the messages that it hands on, to files. Returns the updated
        message."""
        message = message.before_turn()
        deliveries = (
            message.deliveries if message.made != "tap" else [self._drop_if_full(item) for item in message.deliveries]
        )
        return replace(
            message,
            body=await self._write_body(message.body),
            deliveries=await self.write_deliveries(deliveries),
            made_messages=[await self.write_message(item) for item in message.made_messages],
        )

    async def write_deliveries(self, deliveries: Sequence[NewDelivery]) -> list[NewDelivery]:
        """Returns the deliveries with their large bodies in files. A body that several share is written once."""
        bodies = {id(item.body): item.body for item in deliveries if item.body is not None}
        written = {key: await self._write_body(body) for key, body in bodies.items()}
        return [item if item.body is None else replace(item, body=written[id(item.body)]) for item in deliveries]

    def _drop_if_full(self, delivery: NewDelivery) -> NewDelivery:
        """Marks the delivery of a tapped copy as dropped if its target's backlog is full, because a copy must not hold
        up the message.
        """
        if delivery.target not in self._backlog.full:
            return delivery
        return replace(delivery, state="dropped", reason=f"the backlog of target {delivery.target} is full")

    async def _write_body(self, body: NewBody) -> NewBody:
        """Writes a body over the inline limit to a file."""
        if body.data is None or len(body.data) <= MAX_INLINE_BYTES:
            return body
        written = await self._files.write(body.data)
        self.kept.move(body.data, str(written.file))
        return replace(written, media=body.media)

    async def read_new(self, body: NewBody) -> bytes:
        """The bytes of a body that `BodyFiles.write` returned."""
        if body.data is not None:
            return body.data
        assert body.file is not None
        return await asyncio.to_thread(self._files.read, body.file)

    async def read(self, body_id: int) -> bytes:
        """The bytes of a body by its row number. Raises StoreError when it was pruned or is damaged."""
        data, file = await self._locate_body(body_id)
        return data if data is not None else await asyncio.to_thread(self._files.read, file, await self._sha256(file))

    async def check(self, file: str) -> None:
        """Raises BodyDamaged when the file of a body has changed, and StoreError when it is gone."""
        await asyncio.to_thread(self._files.check, file, await self._sha256(file))

    async def _sha256(self, file: str) -> bytes | None:
        return await self._readers.read(engine_queries.body_sha256, file)

    async def stream(self, body_id: int) -> AsyncIterator[bytes]:
        """A body in pieces, by its row number. Raises StoreError when it was pruned or is damaged."""
        data, file = await self._locate_body(body_id)
        if data is not None:
            yield data
            return
        async for piece in self._files.stream(file, await self._sha256(file)):
            yield piece

    async def _locate_body(self, body_id: int) -> tuple[bytes | None, str]:
        found = await self._readers.read(body_table.locate, body_id)
        if found is None:
            raise StoreError(f"body {body_id} is deleted")
        data, file = found
        return data, file or ""
