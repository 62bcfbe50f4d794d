"""Opens a ZIP archive with the encoding that its names have."""

from pathlib import Path
from typing import IO, Final
lazy from zipfile import ZipFile, ZipInfo

from esb.errors import DecodeError

_UNIX_SYSTEMS: Final = (3, 19)
"""Unix and macOS, in the field "version made by" (PKWARE's APPNOTE, 4.4.2)."""
_UTF_8_FLAG: Final = 0x800


def open_zip(file: Path | IO[bytes]) -> ZipFile:
    """Opens a ZIP archive for reading. Names that declare no encoding are UTF-8 if the archive is from Unix, and else
    code page 437. Raises DecodeError for a name that is not valid, and the errors of `zipfile`.
    """
    try:
        archive = ZipFile(file)
        if not any(map(_has_undeclared_utf_8, archive.infolist())):
            return archive
        archive.close()
        return ZipFile(file, metadata_encoding="utf-8")
    except UnicodeDecodeError as error:
        name = repr(error.object[:80])[2:-1]
        message = f"the name {name} in the ZIP archive is not UTF-8. Ask the sender to pack it with names in UTF-8"
        raise DecodeError(message, offset=0) from error


def _has_undeclared_utf_8(entry: ZipInfo) -> bool:
    has_unicode_field = entry.filename != entry.orig_filename
    is_declared = has_unicode_field or bool(entry.flag_bits & _UTF_8_FLAG)
    return entry.create_system in _UNIX_SYSTEMS and not is_declared and not entry.filename.isascii()
