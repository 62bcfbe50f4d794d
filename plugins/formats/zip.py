"""The codec `zip`: an archive whose files are the fields of the body."""

import io
import re
import stat
import struct
import zipfile
import zlib
from collections.abc import Mapping
from contextlib import nullcontext
from typing import Any, Final, Literal

from esb_plugins.formats.scalars import encode_value
from msgspec import Struct

from esb import Component, Decoded, DecodeError, EncodeError, Reach, Sample, hook, open_zip

_FILE_TIME: Final = (1980, 1, 1, 0, 0, 0)
"""The earliest time that ZIP has. A fixed time gives the same bytes on every attempt."""
_UNIX: Final = 3
_END_MARK: Final = b"PK\x05\x06"
_END_BYTES: Final = 22
_MAX_NAME_BYTES: Final = 1000
_MAX_UNPACKED_BYTES: Final = 64_000_000
_READ_ERRORS: Final = (zipfile.BadZipFile, zlib.error, struct.error, EOFError, RuntimeError, ValueError, OverflowError)
_FORBIDDEN_IN_NAME: Final = re.compile(r"[\x00-\x1f\\]|^[A-Za-z]:")


class Options(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The format has no options."""

    format: Literal["zip"] = "zip"


class ZipCodec:
    """Reads and writes ZIP archives. The tree has a field for each file, with its content."""

    wants_types = True
    media_type = "application/zip"

    def decode(self, body: bytes, /) -> Decoded:
        """Returns the bytes of each file by its name."""
        try:
            with open_zip(io.BytesIO(body)) as archive:
                _check_whole(archive, body)
                files = [file for file in archive.infolist() if not _name_of(file).endswith("/")]
                _check_readable(files)
                return Decoded({_name_of(file): _read_file(archive, file) for file in files})
        except _READ_ERRORS as error:
            raise DecodeError("the ZIP archive is damaged, or has a password", offset=0) from error

    def encode(self, tree: Any, memory: Any = None, /) -> bytes:
        """Writes each field as a file, in the order of the fields. A string is written in UTF-8."""
        if not isinstance(tree, Mapping):
            raise EncodeError("a ZIP archive is written from an object with a field for each file", place="body")
        buffer = io.BytesIO()
        with zipfile.ZipFile(buffer, "w") as archive:
            for name, value in tree.items():
                archive.writestr(_file_entry(name), _content(value, f"body.{name}"), zipfile.ZIP_DEFLATED)
        return buffer.getvalue()


def _name_of(file: zipfile.ZipInfo) -> str:
    """The path of a file. Some programs of Windows write it with backslashes."""
    return file.filename.replace("\\", "/")


def _check_whole(archive: zipfile.ZipFile, body: bytes) -> None:
    """Raises DecodeError for bytes around the archive, which `zipfile` ignores. They can be a second archive."""
    start = min((file.header_offset for file in archive.infolist()), default=len(body) - _END_BYTES)
    if start != 0 or not body[-_END_BYTES - len(archive.comment) :].startswith(_END_MARK):
        raise DecodeError("there are other bytes before or behind the ZIP archive", offset=0)


def _check_readable(files: list[zipfile.ZipInfo]) -> None:
    if len({_name_of(file) for file in files}) < len(files):
        raise DecodeError("two files in the ZIP archive have the same name", offset=0)
    if any(file.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) for file in files):
        raise DecodeError("a file in the ZIP archive has another compression than deflate", offset=0)
    if sum(file.file_size for file in files) > _MAX_UNPACKED_BYTES:
        message = f"the files have over {_MAX_UNPACKED_BYTES // 10**6} MB. Write unpack in the source instead"
        raise DecodeError(message, code="M215", offset=0)


def _read_file(archive: zipfile.ZipFile, file: zipfile.ZipInfo) -> bytes:
    with archive.open(file) as content:
        return content.read(file.file_size + 1)  # without a size it would unpack all, whatever the archive declares


def _file_entry(name: Any) -> zipfile.ZipInfo:
    """The entry of a file. Raises EncodeError for a name that could lead out of the receiver's folder."""
    is_path = isinstance(name, str) and {"", ".", ".."}.isdisjoint(name.split("/"))
    if not is_path or _FORBIDDEN_IN_NAME.search(name) or len(encode_value(name, "utf-8", "body")) > _MAX_NAME_BYTES:
        message = "a field's name is no relative path such as invoices/7.pdf"
        raise EncodeError(message, code="M224", place=f"body.{name}"[:200])
    entry = zipfile.ZipInfo(name, _FILE_TIME)
    entry.create_system = _UNIX
    entry.external_attr = (stat.S_IFREG | 0o644) << 16
    return entry


def _content(value: Any, place: str) -> bytes:
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return encode_value(value, "utf-8", place)
    hint = 'A name with a dot needs brackets in a path: body["order.xml"]'
    raise EncodeError(f"the content of a file must be bytes or a string. {hint}", place=place)


@hook
def esb_codecs() -> list[Component[Any]]:
    return [
        Component(
            kind="codec",
            name="zip",
            about="A ZIP archive, with a field for each file",
            options=Options,
            main="format",
            reach=Reach.nothing,
            traits=lambda options: ["pure", "record"],
            open=lambda options, context: nullcontext(ZipCodec()),
            sample=Sample(body=ZipCodec().encode({"order.txt": "A-1"})),
            example="""do = [{ read = "zip" }, { set = { 'body["note.txt"]' = '"seen"' } }, { write = "zip" }]""",
        )
    ]
