"""Reads and writes Avro's container files. Reads block by block in constant memory, and limits the unpacked size."""

import bz2
import lzma
import zlib
from collections.abc import Iterator
from hashlib import md5
from io import BytesIO
from typing import IO, Any, Final, NoReturn, Protocol, cast
lazy from compression import zstd  # Python can be built without it

import fastavro
from esb_plugins.formats.avro.schemas import InvalidSchema, parse_reading_schema, parse_schema
lazy from cramjam import snappy

from esb import DecodeError

MAGIC: Final = b"Obj\x01"
MAX_BLOCK_BYTES: Final = 64_000_000
_META_SCHEMA: Final = fastavro.parse_schema({"type": "map", "values": "bytes"})


class Readable(Protocol):
    """A binary file with a method `read`, which is all that `Container` needs."""

    def read(self, size: int, /) -> bytes: ...


class Container:
    """Reads one Avro container file: its header at once, and then block by block.

    `schema` is the schema in the file, with which its records were written.
    """

    def __init__(self, file: Readable) -> None:
        self._file = file
        self.offset = 0
        if self._read_exactly(4) != MAGIC:
            self._refuse("no Avro container: it does not begin with Obj and 1", 0)
        try:
            meta: Any = fastavro.schemaless_reader(cast("IO[bytes]", self), _META_SCHEMA, None)
            self.schema = parse_schema(meta["avro.schema"])
            self.reading_schema = parse_reading_schema(meta["avro.schema"])
        except InvalidSchema as error:
            self._refuse(str(error), code="M390")
        except Exception as error:  # the library raises many kinds of errors for invalid bytes
            self._refuse(f"its head is broken: {type(error).__name__}")
        self._codec = meta.get("avro.codec", b"null").decode("ascii", "replace")
        self._sync = self._read_exactly(16)

    def read(self, size: int) -> bytes:
        """Returns exactly `size` bytes, so that fastavro can read the header of the file. Raises DecodeError."""
        if size > MAX_BLOCK_BYTES:
            self._refuse("the head of the file has over 64 MB", code="M215")
        return self._read_exactly(size)

    def _read_exactly(self, size: int) -> bytes:
        data = self._file.read(size)
        self.offset += len(data)
        if len(data) < size:
            self._refuse("the file ends in the middle of a block")
        return data

    def _refuse(self, message: str, offset: int | None = None, code: str = "M210") -> NoReturn:
        at = self.offset if offset is None else offset
        raise DecodeError(f"{message} (byte {at})", code=code, offset=at)

    def blocks(self) -> Iterator[tuple[int, int, bytes]]:
        """Yields (offset, number of records, unpacked bytes) of each block."""
        while ahead := self._file.read(1):
            self.offset += 1
            start = self.offset - 1
            count = self._read_long(ahead)
            size = self._read_long(b"")
            if not 0 <= size <= MAX_BLOCK_BYTES or count < 0:
                self._refuse(f"a block of {size} bytes", start, "M215")
            data = self._unpack(self._read_exactly(size), start)
            if self._read_exactly(16) != self._sync:
                self._refuse("a block does not end with the file's mark", start)
            yield start, count, data

    def _read_long(self, first_byte: bytes) -> int:
        value = 0
        for shift in range(0, 70, 7):
            byte = (first_byte or self._read_exactly(1))[0]
            first_byte = b""
            value |= (byte & 127) << shift
            if byte < 128:
                break
        else:
            self._refuse("the file is damaged: a number does not end")
        return (value >> 1) ^ -(value & 1)

    def _unpack(self, data: bytes, offset: int) -> bytes:
        try:
            unpacked = _unpack_block(self._codec, data)
        except (zlib.error, OSError, lzma.LZMAError, ValueError, EOFError) as error:
            self._refuse(f"a block that {self._codec} cannot unpack: {str(error)[:80]}", offset)
        if unpacked is None:
            self._refuse(f"blocks packed by {self._codec} are not read", offset)
        if len(unpacked) > MAX_BLOCK_BYTES:
            self._refuse("a block unpacks to over 64 MB", offset, "M215")
        return unpacked


def _unpack_block(codec: str, data: bytes) -> bytes | None:
    """The unpacked bytes, at most one more than allowed; None for an unsupported compression."""
    match codec:
        case "null":
            return data
        case "deflate":
            return zlib.decompressobj(-15).decompress(data, MAX_BLOCK_BYTES + 1)
        case "bzip2":
            return bz2.BZ2Decompressor().decompress(data, MAX_BLOCK_BYTES + 1)
        case "xz":
            return lzma.LZMADecompressor(memlimit=2 * MAX_BLOCK_BYTES).decompress(data, MAX_BLOCK_BYTES + 1)
        case "snappy":
            return _unpack_snappy(data)
        case "zstandard":
            return _unpack_zstandard(data)
        case _:
            return None


def _unpack_zstandard(data: bytes) -> bytes:
    try:
        return zstd.ZstdDecompressor().decompress(data, MAX_BLOCK_BYTES + 1)
    except zstd.ZstdError as error:
        raise ValueError(str(error)) from None


def _unpack_snappy(data: bytes) -> bytes:
    length = shift = 0
    for byte in data[:5]:  # the unpacked length comes first
        length |= (byte & 127) << shift
        shift += 7
        if byte < 128:
            break
    if length > MAX_BLOCK_BYTES:
        return bytes(MAX_BLOCK_BYTES + 1)
    try:
        unpacked = bytes(snappy.decompress_raw(data[:-4]))
    except Exception as error:  # the library does not document its error class
        raise ValueError(str(error)) from None
    if zlib.crc32(unpacked) != int.from_bytes(data[-4:], "big"):
        raise ValueError("its checksum differs")
    return unpacked


def write_container(schema: Any, schema_json: bytes, records: list[Any], codec: str) -> bytes:
    """The bytes of a container with these records. The same records give the same bytes."""
    file = BytesIO()
    fastavro.writer(file, schema, records, codec=codec, sync_marker=md5(schema_json, usedforsecurity=False).digest())
    return file.getvalue()
