"""Extracts an archive completely into a scratch folder, or refuses it completely. Extracted files are named by numbers:
a name from an archive never becomes a path."""

import hashlib
import re
import shutil
import stat
import struct
import tarfile
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final, Literal, Protocol, cast

from msgspec import Struct

from esb import DecodeError, Decompressor, MessageError, Size, file_of, open_zip

ArchiveKind = Literal["zip", "tar", "tar.gz", "gz"]

_ENDINGS: Final[tuple[tuple[str, ArchiveKind], ...]] = (
    (".zip", "zip"),
    (".tar.gz", "tar.gz"),
    (".tgz", "tar.gz"),
    (".tar", "tar"),
    (".gz", "gz"),
)
_CHUNK_BYTES: Final = 65_536
_RATIO_FREE_BYTES: Final = 1_000_000
"""Extracted size up to which the ratio is not checked: a small file of blanks is harmless."""
_MAX_TAR_HEADER_BYTES: Final = 1_000_000
"""Limit for one read by tarfile, which otherwise reads as much as a header declares."""
_MAX_NAME_CHARS: Final = 1000
_TAR_BLOCK_BYTES: Final = 512
_DIRECTORY_END: Final = b"PK\x05\x06"
_ZIP64_LOCATOR: Final = b"PK\x06\x07"
_ZIP_ENTRY_BYTES: Final = 400
"""Allowed average size of an entry in the zip directory: 46 bytes, plus name, extra field and comment."""
_DRIVE_LETTER: Final = re.compile(r"[A-Za-z]:")
_READ_ERRORS: Final = (
    zipfile.BadZipFile,
    tarfile.TarError,
    zlib.error,
    EOFError,
    NotImplementedError,
    RuntimeError,
    struct.error,
    UnicodeError,
    ValueError,
    OverflowError,
)
"""Exceptions that the readers raise for a damaged or truncated archive."""


class Readable(Protocol):
    """A stream of bytes that can be read in chunks."""

    def read(self, size: int, /) -> bytes: ...


class Unpack(Struct, frozen=True, forbid_unknown_fields=True):
    """The limits for unpacking one archive.

    `files` limits the number of members, and `size` the unpacked bytes. `ratio` limits how many times larger the
    unpacked content is than the archive; it applies from 1 MB on.
    """

    files: int = 10_000
    size: Size = Size(1_000_000_000)
    ratio: int = 200


class Member(Struct, frozen=True):
    """An extracted file: its name in the archive, its path in the scratch folder, its size and its SHA-256 in hex."""

    name: str
    path: Path
    size: int
    sha256: str

    @property
    def base_name(self) -> str:
        """The name of the member without its folders."""
        return _name_parts(self.name)[-1]


def archive_kind(name: str) -> ArchiveKind | None:
    """Returns the archive type by the ending of a file name, or None for another file."""
    lowered = name.lower()
    return next((kind for ending, kind in _ENDINGS if lowered.endswith(ending) and lowered != ending), None)


def unpack(path: Path, name: str, scratch: Path, limits: Unpack) -> list[Member]:
    """Extracts all members into a new scratch folder and returns them in the archive's order.

    Raises MessageError M296 for an archive that is damaged or exceeds a limit; then no member may be used. Raises
    OSError when the disk fails.
    """
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir()
    extraction = _Extraction(limits, path.stat(follow_symlinks=False).st_size)
    try:
        members = list(_extract(path, name, scratch, extraction))
    except _READ_ERRORS as error:
        raise _archive_error(f"it cannot be read: {error or type(error).__name__}") from error
    if not members:
        raise _archive_error("there is no file in it")
    return members


def _archive_error(why: str) -> MessageError:
    return MessageError(f"the archive is refused: {why}", code="M296")


def _extract(path: Path, name: str, scratch: Path, extraction: _Extraction) -> Iterator[Member]:
    """Extracts the members with the reader that the ending of `name` calls for."""
    match archive_kind(name):
        case "zip":
            yield from _extract_zip(path, scratch, extraction)
        case "tar":
            yield from _extract_tar(path, scratch, extraction)
        case "tar.gz":
            inner = scratch / "tar"
            with _open_gzip(path) as packed:
                _write_counted(packed, inner, extraction.tar_byte_counter())
            yield from _extract_tar(inner, scratch, extraction)
            inner.unlink()
        case _:
            with _open_gzip(path) as packed:
                yield extraction.extract(packed, name[: -len(".gz")], scratch)


@contextmanager
def _open_gzip(path: Path) -> Iterator[Readable]:
    with path.open("rb") as file:
        yield file_of(Decompressor("gzip").unpack(iter(lambda: file.read(65_536), b"")))


class _Extraction:
    """Extracts members and enforces the limits. It counts the bytes that are really extracted, not the declared
    sizes."""

    def __init__(self, limits: Unpack, packed: int) -> None:
        self._limits = limits
        self._packed = max(packed, 1)
        self._names: set[str] = set()
        self._size = 0

    def check_member(self, name: str, size: int = 0) -> None:
        """Checks the name of a member, and the limits with its declared size. Raises MessageError."""
        _check_name(name)
        normalized = "/".join(_name_parts(name))
        if normalized in self._names:
            raise _archive_error(f"two members are called {_display_name(name)}")
        self._names.add(normalized)
        if len(self._names) > self._limits.files:
            raise _archive_error(f"it has over {self._limits.files} members (option unpack: files)")
        self._check_size(self._size + size)

    def extract(self, data: Readable, name: str, scratch: Path, declared_size: int = 0) -> Member:
        """Writes a member into the scratch folder, under its number."""
        self.check_member(name, declared_size)
        target = scratch / f"{len(self._names):06}"
        size, digest = _write_counted(data, target, self._add_bytes)
        return Member(name, target, size, digest)

    def check_directory_size(self, size: int) -> None:
        """Raises MessageError if the directory of a zip file is too large for the allowed number of members."""
        if size > _ZIP_ENTRY_BYTES * (self._limits.files + 100):
            raise _archive_error(
                f"it has a directory of {size} bytes, which suggests over {self._limits.files} members "
                "(option unpack: files)"
            )

    def tar_byte_counter(self) -> Callable[[int], None]:
        """Returns a counter for the bytes of a tar file that gzip decompresses. It subtracts an allowance for the tar
        headers, which are not part of the members."""
        seen = 0

        def count(more: int) -> None:
            nonlocal seen
            seen += more
            self._check_size(max(0, seen - _TAR_BLOCK_BYTES * 4 * (self._limits.files + 1)))

        return count

    def _add_bytes(self, more: int) -> None:
        self._size += more
        self._check_size(self._size)

    def _check_size(self, size: int) -> None:
        """Raises MessageError if so many unpacked bytes exceed the limit `size` or `ratio`."""
        if size > self._limits.size:
            raise _archive_error(f"it has over {self._limits.size} unpacked (option unpack: size)")
        if size > _RATIO_FREE_BYTES and size > self._packed * self._limits.ratio:
            raise _archive_error(
                f"it is over {self._limits.ratio} times larger unpacked than packed (option unpack: ratio)"
            )


def _name_parts(name: str) -> list[str]:
    """Splits a member name into its parts. Windows tools write backslashes."""
    return [part for part in name.replace("\\", "/").split("/") if part not in ("", ".")]


def _check_name(name: str) -> None:
    """Raises MessageError for an absolute name, one with `..`, and one that no file can have."""
    parts = _name_parts(name)
    if name.startswith(("/", "\\")) or _DRIVE_LETTER.match(name):
        raise _archive_error(f"the member {_display_name(name)} has an absolute name")
    if ".." in parts:
        raise _archive_error(f"the member {_display_name(name)} leads out of the archive, because its name has ..")
    if not parts or "\0" in name or len(name) > _MAX_NAME_CHARS:
        raise _archive_error(f"the member {_display_name(name)} has a name that no file can have")


def _display_name(name: str) -> str:
    return repr(name if len(name) <= 80 else f"{name[:80]}...")


def _extract_zip(path: Path, scratch: Path, extraction: _Extraction) -> Iterator[Member]:
    _check_directory(path, extraction)
    try:
        archive = open_zip(path)
    except DecodeError as error:
        raise _archive_error(str(error)) from error
    with archive:
        for info in archive.infolist():
            _check_entry(info)
            _check_name(info.orig_filename)  # `filename` ends at a zero byte
            if info.is_dir() and not info.file_size:
                extraction.check_member(info.filename)
                continue
            with archive.open(info) as data:
                yield extraction.extract(data, info.filename, scratch, info.file_size)


def _check_directory(path: Path, extraction: _Extraction) -> None:
    """Refuses a zip directory that is too large, because zipfile creates all entry objects before it returns the
    first."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - 66_000))
        tail = file.read()
    at = tail.rfind(_DIRECTORY_END)
    if at < 0 or len(tail) < at + 22:
        raise zipfile.BadZipFile("it ends without a directory, so it may be cut off")
    (size,) = struct.unpack_from("<I", tail, at + 12)
    if at >= 76 and tail[at - 20 : at - 16] == _ZIP64_LOCATOR:
        (size,) = struct.unpack_from("<Q", tail, at - 76 + 40)
    extraction.check_directory_size(size)


def _check_entry(info: zipfile.ZipInfo) -> None:
    """Raises MessageError for a zip member that is encrypted, is a link or a device, or has an unsupported
    compression.
    """
    kind = stat.S_IFMT(info.external_attr >> 16)
    if info.flag_bits & 0x2041:
        raise _archive_error(f"the member {_display_name(info.filename)} is encrypted")
    if kind and kind not in (stat.S_IFREG, stat.S_IFDIR):
        raise _archive_error(f"the member {_display_name(info.filename)} is a link or a device, not a file")
    if info.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        raise _archive_error(
            f"the member {_display_name(info.filename)} is packed by method {info.compress_type}, not deflate"
        )


def _extract_tar(path: Path, scratch: Path, extraction: _Extraction) -> Iterator[Member]:
    with path.open("rb") as file:
        archive = tarfile.TarFile(fileobj=cast(IO[bytes], _BoundedReader(file)))
        previous_end = 0
        while (info := archive.next()) is not None:
            if archive.offset <= previous_end:
                raise tarfile.ReadError("a member of negative size")  # tarfile would loop for ever
            previous_end = archive.offset
            if info.isdir():
                extraction.check_member(info.name)
                continue
            data = archive.extractfile(info) if info.isreg() and not info.issparse() else None
            if data is None:
                raise _archive_error(f"the member {_display_name(info.name)} is a link or a device, not a file")
            yield extraction.extract(data, info.name, scratch, info.size)
        _check_end(file, archive.offset)


def _check_end(file: IO[bytes], at: int) -> None:
    """Checks the end of a tar file, because tarfile stops without an error at a truncated or damaged header, and at a
    second archive behind the first."""
    file.seek(at)
    if len(file.read(_TAR_BLOCK_BYTES)) < _TAR_BLOCK_BYTES:
        raise tarfile.ReadError("it ends without an end mark, so it may be cut off")
    file.seek(at)
    while chunk := file.read(_CHUNK_BYTES):
        if chunk.strip(b"\0"):
            raise tarfile.ReadError(f"the data at byte {at} is not a member of the archive")


class _BoundedReader:
    """Limits the size of one read, because tarfile loads a header of whatever size the header declares."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self.tell = file.tell

    def seek(self, at: int) -> int:
        if at < 0:
            raise tarfile.ReadError("a member of negative size")
        return self._file.seek(at)

    def read(self, size: int) -> bytes:
        if size > _MAX_TAR_HEADER_BYTES:
            raise tarfile.ReadError(f"a header of over {_MAX_TAR_HEADER_BYTES} bytes")
        return self._file.read(size)


def _write_counted(data: Readable, target: Path, count: Callable[[int], None]) -> tuple[int, str]:
    """Copies data into a new file; `count` sees each chunk's size before it is written. Returns the size and the
    SHA-256 in hex."""
    size = 0
    digest = hashlib.sha256()
    with target.open("xb") as file:
        while chunk := data.read(_CHUNK_BYTES):
            count(len(chunk))
            digest.update(chunk)
            file.write(chunk)
            size += len(chunk)
    return size, digest.hexdigest()
