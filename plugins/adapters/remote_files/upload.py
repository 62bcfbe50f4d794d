"""One delivery on its way to a server: writes its body into a file, and compares files with it."""

import hashlib
import logging
from collections.abc import AsyncIterator
from posixpath import dirname, join
from typing import Literal

from esb_plugins.adapters.remote_files.download import measure
from esb_plugins.adapters.remote_files.session import CHUNK_BYTES, UNKNOWN_SIZE, Refused, Session

from esb import Delivery

log = logging.getLogger("esb.remote_files")


class Vanished(Refused):
    """A complete upload is no longer on the server."""


class Emptied(Vanished):
    """The server has confirmed an upload, but shows an empty file in its place."""


class Upload:
    """One attempt to upload the body of a delivery as a file.

    `token` is the same in each attempt that has the same body. `progress` is "begun" when the server has opened the
    file in this attempt, and "sent" from the last byte on, unless the server refuses the file. `name` may have
    subfolders.
    """

    def __init__(self, delivery: Delivery, folder: str, name: str, size: int, sha256: bytes) -> None:
        self.delivery = delivery
        self.name = name
        self.folder = folder
        self.size = size
        self.token = hashlib.sha256(delivery.id.encode() + sha256).hexdigest()[:32]
        self.part = join(folder, dirname(name), f".esb-{self.token}.part")
        self.progress: Literal["none", "begun", "sent"] = "none"
        self._sha256 = sha256

    async def write(self, session: Session, path: str, begun: int = 0) -> None:
        """Completes a file of which `begun` bytes exist. The last chunk is written again: its pieces were under way
        together, so it may have gaps. Creates the folder if the file cannot be opened. Raises Refused."""
        offset = max(begun - CHUNK_BYTES, 0) if begun <= self.size else 0
        if offset:
            try:
                await self._send(session, path, offset)
            except Refused as error:
                log.info("the upload of %s cannot be resumed, and begins again: %s", self.name, error)
            else:
                if await session.size(path) in (self.size, None):
                    return
        try:
            await self._send(session, path, 0)
        except Refused:
            if self.progress != "none":
                raise
            await session.make_folder(dirname(path))
            await self._send(session, path, 0)

    async def verify(self, session: Session, path: str, listed: int) -> None:
        """Raises Refused unless a file with the reported size `listed` is whole. Some servers report no size or a wrong
        one, so the file is then read back."""
        content = None
        try:
            if listed == self.size:
                return
            content = await measure(session, path)
            if content == (self.size, self._sha256):
                return
        except Refused:
            if listed == UNKNOWN_SIZE:
                return
        if listed == 0 and (content is None or content[0] == 0):
            raise Emptied
        found = "another content" if listed == UNKNOWN_SIZE else f"{listed} of {self.size} bytes"
        raise Refused(f"after the upload the server has {found}")

    async def is_at(self, session: Session, path: str, listed: int) -> bool:
        """Whether a file with the reported size `listed` has the whole body."""
        return (listed == self.size or listed <= 0) and await self._is_content(session, path)

    async def is_begun_at(self, session: Session, path: str, listed: int) -> bool:
        """Whether a file has only the beginning of the body."""
        if listed >= self.size:
            return False
        size, sha256 = await measure(session, path)
        return size < self.size and (size, sha256) == await measure_body(self.delivery, size)

    async def _is_content(self, session: Session, path: str) -> bool:
        return await measure(session, path) == (self.size, self._sha256)

    async def _send(self, session: Session, path: str, offset: int) -> None:
        try:
            await session.upload(path, self._chunks(offset, is_visible=path != self.part), offset)
        except Refused:
            if self.progress == "sent":
                self.progress = "begun"
            raise

    async def _chunks(self, offset: int, *, is_visible: bool) -> AsyncIterator[bytes]:
        """The body from `offset` on, in chunks as large as allowed, because each one waits for the server."""
        self.progress = "begun"
        if is_visible:
            self.delivery.exchange.is_unsent = False
        pending = bytearray()
        async for chunk in self.delivery.chunks():
            pending += chunk[offset:]
            offset = max(offset - len(chunk), 0)
            while len(pending) > CHUNK_BYTES:
                yield bytes(pending[:CHUNK_BYTES])
                del pending[:CHUNK_BYTES]
        self.progress = "sent"  # some servers pass a file on as soon as it is closed, whatever its name is
        self.delivery.exchange.is_unsent = False
        if pending:
            yield bytes(pending)


async def measure_body(delivery: Delivery, limit: int | None = None) -> tuple[int, bytes]:
    """The size and the SHA-256 of the body, or of its first `limit` bytes."""
    size = 0
    digest = hashlib.sha256()
    async for chunk in delivery.chunks():
        piece = chunk if limit is None else chunk[: limit - size]
        size += len(piece)
        digest.update(piece)
    return size, digest.digest()
