"""The ZIP archive of a workbook. Its XML files are parsed as streams, within limits."""

import posixpath
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from os import SEEK_END
from typing import IO, Final, Protocol
from urllib.parse import unquote
from xml.parsers import expat
from zipfile import ZIP_DEFLATED, ZIP_STORED, BadZipFile

from esb import DecodeError, open_zip, refuse_other_format, sized_cache

CHUNK_BYTES: Final = 65_536
MAX_ITEM_BYTES: Final = 32_000_000
"""The XML of one row, of one text, or of a file that describes the workbook."""
MAX_RATIO: Final = 200
"""The most that a file of over `MAX_ITEM_BYTES` may grow when it is unpacked. Sheets grow 5 to 30 times."""
_DAMAGE: Final = (
    BadZipFile,
    zlib.error,
    expat.ExpatError,
    EOFError,
    ValueError,
    LookupError,
    NotImplementedError,
    OverflowError,
)
_END_RECORD_BYTES: Final = 18
_OPEN_DOCUMENT: Final = b"mimetypeapplication/vnd.oasis"
Attributes = dict[str, str]


class Handler(Protocol):
    """The callbacks for the start and end tags while an XML file of a workbook is parsed as a stream.

    `count` grows with each item that it has finished.
    """

    count: int
    texts: list[str]

    def start(self, name: str, attributes: Attributes, /) -> None: ...

    def end(self, name: str, /) -> None: ...


@sized_cache(512)
def local_name(name: str) -> str:
    """A name without its prefix. Programs differ in prefixes, and the strict form of the format in namespaces."""
    return name.rpartition(":")[2]


@contextmanager
def refusing_damage() -> Iterator[None]:
    """Turns the errors of a damaged archive or XML file into DecodeError."""
    try:
        yield
    except DecodeError:
        raise
    except _DAMAGE as error:
        raise damaged(str(error)[:100] or type(error).__name__) from error
    except OSError as error:
        raise DecodeError(f"the workbook cannot be unpacked: {error.strerror or error}", code="M210") from error


def damaged(cause: str) -> DecodeError:
    return DecodeError(f"the workbook is damaged or cut off: {cause}", code="M210")


class Archive:
    """The ZIP archive of a workbook. It finds its files by name, in any letter case."""

    def __init__(self, file: IO[bytes]) -> None:
        _check_signature(file.read(64))
        self._zip = open_zip(file)
        if min((item.header_offset for item in self._zip.infolist()), default=0) > 0:
            raise damaged("several files were joined, of which only the last could be read")
        self.has_bytes_behind = _has_bytes_behind(file, len(self._zip.comment))
        self._files = {item.filename.replace("\\", "/").lstrip("/").lower(): item for item in self._zip.infolist()}

    def __contains__(self, name: str) -> bool:
        return name.lower() in self._files

    def size_of(self, name: str) -> int:
        """The unpacked size of a file; 0 for a missing one."""
        return self._files[name.lower()].file_size if name in self else 0

    def chunks(self, name: str) -> Iterator[bytes]:
        """Unpacks a file. Its checksum is compared at the end."""
        if name not in self:
            raise damaged(f"{name[:80]} is missing")
        item = self._files[name.lower()]
        if item.flag_bits & 1 or item.compress_type not in (ZIP_STORED, ZIP_DEFLATED):
            raise damaged(f"{name[:80]} has a password or an unknown compression")
        if item.file_size > max(MAX_ITEM_BYTES, MAX_RATIO * item.compress_size):
            raise DecodeError(f"{name[:80]} grows over {MAX_RATIO} times when it is unpacked", code="M215")
        with self._zip.open(item) as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def parse(self, name: str, handler: Handler) -> Iterator[None]:
        """Parses an XML file of the archive into the handler, and yields after each chunk."""
        parser = expat.ParserCreate()
        parser.buffer_text = True
        parser.StartElementHandler = handler.start
        parser.EndElementHandler = handler.end
        parser.CharacterDataHandler = handler.texts.append
        parser.StartDoctypeDeclHandler = _refuse_doctype
        count = 0
        pending = 0
        for chunk in self.chunks(name):
            parser.Parse(chunk, False)
            count, pending = handler.count, pending + len(chunk) if handler.count == count else 0
            if pending > MAX_ITEM_BYTES:
                raise DecodeError(f"{name[:80]} has an item of over {MAX_ITEM_BYTES // 10**6} MB", code="M215")
            yield
        parser.Parse(b"", True)
        yield

    def visit(self, name: str, on_element: Callable[[str, str, Attributes], None]) -> None:
        """Calls a function with the name of the parent, the name and the attributes of each element of a file."""
        for _ in self.parse(name, _Visitor(on_element)):
            pass

    def links_of(self, name: str) -> dict[str, tuple[str, str]]:
        """The kind and the name of each file that a file refers to, by the id of the link. "" is the archive."""
        folder, file = posixpath.split(name)
        links: dict[str, tuple[str, str]] = {}

        def add(parent: str, element: str, attributes: Attributes) -> None:
            if element == "Relationship":
                target = posixpath.join(folder, unquote(attributes["Target"]).replace("\\", "/"))
                links[attributes["Id"]] = attributes["Type"].rpartition("/")[2], posixpath.normpath(target).lstrip("/")

        if (path := posixpath.join(folder, "_rels", f"{file}.rels")) in self:
            self.visit(path, add)
        return links


class _Visitor:
    """The `Handler` of `Archive.visit`, which calls a function for each start tag."""

    def __init__(self, on_element: Callable[[str, str, Attributes], None]) -> None:
        self.count = 0
        self.texts: list[str] = []
        self._on_element = on_element
        self._open = [""]

    def start(self, name: str, attributes: Attributes) -> None:
        self.texts.clear()
        self._on_element(self._open[-1], local_name(name), attributes)
        self._open.append(local_name(name))

    def end(self, name: str) -> None:
        self._open.pop()


def _refuse_doctype(*declaration: object) -> None:
    raise DecodeError("the workbook has a DOCTYPE, which no spreadsheet writes", code="M216")


def _has_bytes_behind(file: IO[bytes], comment_bytes: int) -> bool:
    """Whether more than padding follows the last record of an archive. The library looks for it in the last 64 kB."""
    file.seek(max(file.seek(0, SEEK_END) - 2 * CHUNK_BYTES, 0))
    return bool(file.read().rpartition(b"PK\x05\x06")[2][_END_RECORD_BYTES + comment_bytes :].strip(b"\0\r\n \x1a"))


def _check_signature(start: bytes) -> None:
    """Raises DecodeError unless these first bytes begin a ZIP file.

    The error names the format that they seem to have.
    """
    if start.startswith(b"\xd0\xcf\x11\xe0"):
        message = "this is an old Excel workbook (.xls), or one with a password. Save it as .xlsx without a password"
    elif _OPEN_DOCUMENT in start:
        message = "this is an OpenDocument file (.ods). Save it as .xlsx"
    elif start.startswith(b"PK"):
        return
    elif not start:
        message = "the file is empty"
    else:
        refuse_other_format(start)
        is_markup = start.lstrip(b"\xef\xbb\xbf \t\r\n").startswith(b"<")
        advice = "It is HTML or XML. Save it as .xlsx" if is_markup else 'For delimited text, write read = "csv"'
        message = f"this is not a workbook. {advice}"
    raise DecodeError(message, code="M210", offset=0)
