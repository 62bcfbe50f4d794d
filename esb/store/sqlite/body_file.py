"""The file of one large body. All code reads bodies through it, and none opens such a file itself."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from io import BufferedReader
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.errors import BodyDamaged

BODIES_FOLDER: Final = "bodies"
PIECE_BYTES: Final = 262_144
"""Bytes that are read or written at a time."""


class BodyFile(Struct, frozen=True):
    """A body by its folder and its name. The methods block, and raise OSError. Given a SHA-256, they raise BodyDamaged
    for a body that has another one."""

    folder: Path
    name: str

    def _open(self) -> BufferedReader:
        return (self.folder / self.name).open("rb")

    def pieces(self, size: int = PIECE_BYTES) -> Iterator[bytes]:
        with self._open() as file:
            while piece := file.read(size):
                yield piece

    def read(self, sha256: bytes | None = None) -> bytes:
        with self._open() as file:
            data = file.read()
        if sha256 is not None:
            self.compare(hashlib.sha256(data).digest(), sha256)
        return data

    def read_beginning(self, most: int) -> bytes:
        with self._open() as file:
            return file.read(most)

    def check(self, sha256: bytes | None) -> None:
        """Raises the errors of `read`, in constant memory."""
        digest = hashlib.sha256()
        for piece in self.pieces():
            digest.update(piece)
        self.compare(digest.digest(), sha256)

    def compare(self, found: bytes, sha256: bytes | None) -> None:
        if sha256 is not None and found != sha256:
            raise self.damaged()

    def damaged(self) -> BodyDamaged:
        return BodyDamaged(
            f"damaged body: {self.folder.name}/{self.name} has changed since it was accepted; restore it from a backup"
        )

    async def stream(self, sha256: bytes | None = None) -> AsyncGenerator[bytes, None]:
        """The body in pieces, which are read in a thread. Raises the errors of `read`, before the last piece."""
        digest = hashlib.sha256()

        def read_piece() -> bytes:
            digest.update(piece := file.read(PIECE_BYTES))
            return piece

        with self._open() as file:
            piece = await asyncio.to_thread(read_piece)
            while following := await asyncio.to_thread(read_piece):
                yield piece
                piece = following
        self.compare(digest.digest(), sha256)
        yield piece


class StoredBody(AsyncIterator[bytes]):
    """A stored body as the body of a new message. A store copies `file`, so the message can be offered again."""

    def __init__(self, file: BodyFile) -> None:
        self.file = file
        self._pieces = file.stream()

    async def __anext__(self) -> bytes:
        return await anext(self._pieces)


def body_file_of(store: Path, name: str) -> BodyFile:
    """A body of the store in this folder."""
    return BodyFile(store / BODIES_FOLDER, name)
