"""The format of an encrypted body file: the STREAM construction over AES-256-GCM, as in Tink and age.

    mark (4 bytes), id of the key (4), salt (16), chunk, ..., chunk, CRC-32 (4)

Each file has a key of its own, derived from the salt and the body's name. The nonce of a chunk is its number and
whether it is the last one, so a chunk that is changed, moved or missing is noticed. Only the last chunk is short, and
it may be empty. The CRC lets a backup notice damage without the key.
"""

import os
import zlib
from collections.abc import Buffer, Callable, Iterator
from io import BufferedReader, RawIOBase
from typing import Final

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM
lazy from cryptography.hazmat.primitives.hashes import SHA256
lazy from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from esb.keys import Key
from esb.message.cipher import BYTES_MARK, BYTES_PREFIX

CHUNK_BYTES: Final = 65_536
TAG_BYTES: Final = 16
SALT_BYTES: Final = 16
HEADER_BYTES: Final = BYTES_PREFIX + SALT_BYTES
CRC_BYTES: Final = 4


def key_id_of(header: bytes) -> str | None:
    """The id of the key in a file's header; None for bytes that are no header."""
    is_header = len(header) == HEADER_BYTES and header.startswith(BYTES_MARK)
    return header[len(BYTES_MARK) : BYTES_PREFIX].hex() if is_header else None


def _nonce(number: int, *, is_last: bool) -> bytes:
    return (2 * number + is_last).to_bytes(12)


def _file_key(key: Key, header: bytes, name: str) -> bytes:
    return HKDF(SHA256(), 32, salt=header, info=name.encode()).derive(key.derive("body files"))


class Encryptor:
    """Encrypts one body, piece by piece, into the bytes of its file."""

    def __init__(self, key: Key, name: str) -> None:
        self.header = BYTES_MARK + bytes.fromhex(key.id) + os.urandom(SALT_BYTES)
        self._gcm = AESGCM(_file_key(key, self.header, name))
        self._crc = zlib.crc32(name.encode() + self.header)
        self._number = 0
        self._rest = b""

    def add(self, piece: bytes) -> Iterator[bytes]:
        """Takes the next piece of the body, and yields the encrypted chunks that are full now."""
        data = memoryview(self._rest + piece)
        end = len(data) - len(data) % CHUNK_BYTES
        self._rest = bytes(data[end:])
        for at in range(0, end, CHUNK_BYTES):
            yield self._chunk(bytes(data[at : at + CHUNK_BYTES]), is_last=False)

    def finish(self) -> bytes:
        """Returns the end of the file: the last encrypted chunk and the CRC."""
        chunk = self._chunk(self._rest, is_last=True)
        return chunk + self._crc.to_bytes(CRC_BYTES)

    def _chunk(self, data: bytes, *, is_last: bool) -> bytes:
        chunk = self._gcm.encrypt(_nonce(self._number, is_last=is_last), data, None)
        self._number += 1
        self._crc = zlib.crc32(chunk, self._crc)
        return chunk


class Decryptor(RawIOBase):
    """Reads and decrypts the body from an encrypted file whose header has been read. It passes on only chunks that are
    verified, and raises the error of `damaged` at any other.
    """

    def __init__(
        self, file: BufferedReader, key: Key, header: bytes, name: str, damaged: Callable[[], Exception]
    ) -> None:
        self._file = file
        self._gcm = AESGCM(_file_key(key, header, name))
        self._invalid = InvalidTag
        self._damaged = damaged
        self._left = os.fstat(file.fileno()).st_size - HEADER_BYTES - CRC_BYTES
        self._number = 0
        self._has_ended = False
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer, /) -> int:
        if not self._rest and not self._has_ended:
            self._rest = memoryview(self._next_chunk())
        view = memoryview(buffer)
        part, self._rest = self._rest[: len(view)], self._rest[len(view) :]
        view[: len(part)] = part
        return len(part)

    def _next_chunk(self) -> bytes:
        chunk = self._file.read(max(0, min(self._left, CHUNK_BYTES + TAG_BYTES)))
        is_last = len(chunk) < CHUNK_BYTES + TAG_BYTES
        try:
            data = self._gcm.decrypt(_nonce(self._number, is_last=is_last), chunk, None)
        except self._invalid:
            raise self._damaged() from None
        self._left -= len(chunk)
        self._number += 1
        self._has_ended = is_last
        return data

    def close(self) -> None:
        self._file.close()
        super().close()


class Checksum:
    """Checks the bytes of an encrypted file without its key."""

    def __init__(self, name: str) -> None:
        self._crc = zlib.crc32(name.encode())
        self._end = b""

    def update(self, piece: bytes) -> None:
        data = self._end + piece
        self._crc, self._end = zlib.crc32(data[:-CRC_BYTES], self._crc), data[-CRC_BYTES:]

    @property
    def is_right(self) -> bool:
        return self._end == self._crc.to_bytes(CRC_BYTES)
