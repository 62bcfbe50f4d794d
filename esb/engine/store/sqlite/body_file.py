"""The file of one large body. All code reads bodies through it, and none opens such a file itself."""

import asyncio
import errno
import hashlib
import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import ExitStack, suppress
from io import BufferedReader
from pathlib import Path
from typing import Final

from msgspec import Struct

from esb.config.store_key import find_cipher
from esb.engine.store.sqlite.encrypted_file import HEADER_BYTES, Checksum, Decryptor, key_id_of
from esb.errors import BodyDamaged

BODIES_FOLDER: Final = "bodies"
ENCRYPTED_SUFFIX: Final = ".enc"
"""The name tells an encrypted file from a plain one, because a plain body can begin with any bytes."""
PIECE_BYTES: Final = 262_144
"""Bytes that are read or written at a time."""


class BodyFile(Struct, frozen=True):
    """Reads the file of one large body, plain or encrypted, by its folder and its name.

    The methods block, and raise OSError. Given a SHA-256, they raise BodyDamaged for a body that has another one.
    """

    folder: Path
    name: str

    @property
    def plain_path(self) -> Path:
        return self.folder / self.name

    @property
    def encrypted_path(self) -> Path:
        return self.folder / f"{self.name}{ENCRYPTED_SUFFIX}"

    def _open_stored(self) -> tuple[BufferedReader, bool]:
        """Opens the file as it is stored, and returns it with a flag that says whether it is encrypted. A conversion
        makes the encrypted file before it removes the plain one, so trying the plain one first finds one of them at any
        moment.
        """
        with suppress(FileNotFoundError):
            return self.plain_path.open("rb"), False
        return self.encrypted_path.open("rb"), True

    def _open(self) -> BufferedReader:
        file, is_encrypted = self._open_stored()
        if not is_encrypted:
            return file
        with ExitStack() as on_error:
            on_error.callback(file.close)
            header = file.read(HEADER_BYTES)
            if (key_id := key_id_of(header)) is None:
                raise self.damaged()
            if (key := find_cipher(self.folder).keys.find(key_id)) is None:
                raise OSError(errno.ENOKEY, f"[bus] encrypt lacks its key, which has the id {key_id}")
            body: BufferedReader = BufferedReader(Decryptor(file, key, header, self.name, self.damaged))
            on_error.pop_all()
        return body

    def key_id(self) -> str | None:
        """The id of the key that has encrypted the file; None for a plain file, or one without a header."""
        file, is_encrypted = self._open_stored()
        with file:
            return key_id_of(file.read(HEADER_BYTES)) if is_encrypted else None

    def copy_to(self, folder: Path, sha256: bytes | None) -> None:
        """Copies and fsyncs the file as it is, and needs no key. An encrypted one is checked by its CRC."""
        copy = BodyFile(folder, self.name)
        digest = hashlib.sha256()
        checksum = Checksum(self.name)
        file, is_encrypted = self._open_stored()
        with file, (copy.encrypted_path if is_encrypted else copy.plain_path).open("wb") as target:
            while piece := file.read(PIECE_BYTES):
                target.write(piece)
                (checksum if is_encrypted else digest).update(piece)
            target.flush()
            os.fsync(target.fileno())
        if not is_encrypted:
            self.compare(digest.digest(), sha256)
        elif not checksum.is_right:
            raise self.damaged()
        (copy.plain_path if is_encrypted else copy.encrypted_path).unlink(missing_ok=True)  # of an earlier attempt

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
        """Reads the whole file in constant memory to verify it. Raises OSError, or BodyDamaged if it has another
        SHA-256.
        """
        digest = hashlib.sha256()
        for piece in self.pieces():
            digest.update(piece)
        self.compare(digest.digest(), sha256)

    def compare(self, found: bytes, sha256: bytes | None) -> None:
        if sha256 is not None and found != sha256:
            raise self.damaged()

    def damaged(self) -> BodyDamaged:
        return BodyDamaged(
            f"damaged body: {self.folder.name}/{self.name} has changed since it was accepted. Restore it from a backup"
        )

    async def stream(self, sha256: bytes | None = None) -> AsyncGenerator[bytes]:
        """The body in pieces, which are read in a thread. Raises the errors of `read`, before the last piece."""
        digest = hashlib.sha256()

        def read_piece() -> bytes:
            piece = file.read(PIECE_BYTES)
            digest.update(piece)
            return piece

        with self._open() as file:
            piece = await asyncio.to_thread(read_piece)
            while following := await asyncio.to_thread(read_piece):
                yield piece
                piece = following
        self.compare(digest.digest(), sha256)
        yield piece


class StoredBody(AsyncIterator[bytes]):
    """Streams a stored body file as the body of a new message. A store copies `file` instead of reading the stream, so
    the message can be offered again.
    """

    def __init__(self, file: BodyFile) -> None:
        self.file = file
        self._pieces = file.stream()

    async def __anext__(self) -> bytes:
        return await anext(self._pieces)


def body_file_of(store: Path, name: str) -> BodyFile:
    """Returns the file of the large body with this name, in the store with the folder `store`."""
    return BodyFile(store / BODIES_FOLDER, name)
