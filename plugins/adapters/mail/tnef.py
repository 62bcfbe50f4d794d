"""Reads the attachments in Outlook's winmail.dat (TNEF, MS-OXTNEF). Pure functions."""

import struct
from collections.abc import Iterator
from typing import Final

from esb_plugins.adapters.mail.headers import decode_header_text, decode_words
from esb_plugins.adapters.mail.mime import MailPart, base_name

from esb import DecodeError

KIND: Final = "application/ms-tnef"
_NAME_PLACE: Final = "a file name in winmail.dat"
_SIGNATURE: Final = b"\x78\x9f\x3e\x22"
_ATTACHMENT_LEVEL: Final = 2
_CODE_PAGE = 0x9007
_NEW_ATTACHMENT = 0x9002
_TITLE = 0x8010
_DATA = 0x800F
_PROPERTIES = 0x9005
_OBJECT_DATA = 0x3701
_SHORT_NAME = 0x3704
_LONG_NAME = 0x3707
_MEDIA_TYPE = 0x370E
_DISPLAY_NAME = 0x3001
_OBJECT = 0x0D
_STRING = 0x1E
_UNICODE = 0x1F
_BINARY = 0x102
_MULTIPLE = 0x1000
_HIDDEN: Final = 0x7FFE
_PICTURE_ENDINGS: Final = (".bmp", ".gif", ".jpeg", ".jpg", ".png", ".svg", ".webp")
_FIXED_BYTES: Final = {1: 4, 2: 4, 3: 4, 4: 4, 5: 8, 6: 8, 7: 8, 0x0A: 4, 0x0B: 4, 0x14: 8, 0x40: 8, 0x48: 16}
_GUID_BYTES: Final = 16

_Values = dict[int, tuple[int, memoryview]]
"""The attributes and properties of an attachment by their ids, each with its type."""


class _Reader:
    """Reads bytes and little-endian numbers from TNEF data. The methods raise ValueError at the end of the data."""

    def __init__(self, data: memoryview) -> None:
        self.rest = data

    def take(self, size: int) -> memoryview:
        if size > len(self.rest):
            raise ValueError("it breaks off")
        taken, self.rest = self.rest[:size], self.rest[size:]
        return taken

    def number(self, size: int = 4) -> int:
        return int.from_bytes(self.take(size), "little")

    def padded(self) -> memoryview:
        """Reads a value that has its length before it, and skips its padding to a multiple of four bytes."""
        value = self.take(self.number())
        self.rest = self.rest[-len(value) % 4 :]
        return value


def is_tnef(data: bytes | memoryview) -> bool:
    return data[:4] == _SIGNATURE


def attachments(data: bytes | memoryview) -> Iterator[MailPart]:
    """Yields the attachments in a winmail.dat as MIME parts.

    An attached mail is a part of the kind `KIND`, and a link to a file one of the kind message/external-body.
    A picture that Outlook shows only within the text is not `is_attached`. Raises DecodeError.
    """
    charset = ""
    values = None
    try:
        for level, name, value in _attributes(memoryview(data)):
            if name == _CODE_PAGE:
                charset = f"cp{_Reader(value).number()}"
            elif level == _ATTACHMENT_LEVEL:
                if values is not None and (name == _NEW_ATTACHMENT or name in values):
                    yield _part(values, charset)
                    values = None
                values = (values or {}) | (_properties(value) if name == _PROPERTIES else _known(name, value))
        if values is not None:
            yield _part(values, charset)
    except ValueError as error:
        raise DecodeError(f"winmail.dat is damaged: {error}") from None


def _known(name: int, value: memoryview) -> _Values:
    return {name: (_STRING, value)} if name in (_TITLE, _DATA) else {}


def _attributes(data: memoryview) -> Iterator[tuple[int, int, memoryview]]:
    """Yields the level, id and value of each attribute in a TNEF file. Only the checksums of attachment data are
    checked.

    Some programs write the other checksums wrongly, or not at all. Gateways add a line end to the file.
    """
    reader = _Reader(data)
    reader.take(6)
    while len(reader.rest) > 8 or bytes(reader.rest).strip(b"\r\n\0 "):
        level, name, _, size = struct.unpack("<BHHI", reader.take(9))
        value = reader.take(size)
        if name != _DATA:
            reader.rest = reader.rest[2:]
        elif reader.number(2) != sum(value) & 0xFFFF:
            raise ValueError("the checksum of an attachment is wrong")
        yield level, name, value


def _properties(data: memoryview) -> _Values:
    """Parses the MAPI properties of an attachment, and returns those that are needed."""
    reader = _Reader(data)
    found = {}
    for _ in range(reader.number()):
        kind = reader.number(2)
        name = reader.number(2)
        if name >= 0x8000:  # a named property: a GUID, then a number or a text
            reader.take(_GUID_BYTES)
            _ = reader.padded() if reader.number() else reader.take(4)
        single = kind & ~_MULTIPLE
        has_length = single in (_OBJECT, _STRING, _UNICODE, _BINARY)
        if not has_length and single not in _FIXED_BYTES:
            raise ValueError(f"a property has the unknown type {kind}")
        for _ in range(reader.number() if has_length or kind & _MULTIPLE else 1):
            value = reader.padded() if has_length else reader.take(_FIXED_BYTES[single])
            if name in (_OBJECT_DATA, _SHORT_NAME, _LONG_NAME, _MEDIA_TYPE, _DISPLAY_NAME, _HIDDEN):
                found[name] = single, value
    return found


def _part(values: _Values, charset: str) -> MailPart:
    """Builds the MIME part of one attachment from its attributes and properties."""

    def text(key: int) -> str:
        kind, value = values.get(key, (_STRING, memoryview(b"")))
        label = "utf-16-le" if kind == _UNICODE else charset
        decoded = decode_header_text(bytes(value[:2000]), label, _NAME_PLACE)
        return decode_words(decoded.partition("\0")[0], _NAME_PLACE)

    name = base_name(text(_LONG_NAME) or text(_TITLE) or text(_SHORT_NAME) or text(_DISPLAY_NAME))
    media = text(_MEDIA_TYPE).lower()
    contents = [values[key] for key in (_OBJECT_DATA, _DATA) if key in values]
    kind, body = max(contents, key=lambda content: len(content[1]) > 0, default=(0, memoryview(b"")))
    if not kind:
        media = "message/external-body"
    elif kind == _OBJECT:
        body = body[_GUID_BYTES:]
        media = KIND if is_tnef(body) else ""
    elif media.startswith("multipart/"):  # a signed mail, with its headers
        media = "message/rfc822"
    is_picture = media.startswith("image/") or name.lower().endswith(_PICTURE_ENDINGS)
    is_shown = is_picture and _HIDDEN in values and any(values[_HIDDEN][1][:2])
    headers, media = {"content-type": media}, media or "application/octet-stream"
    return MailPart(kind=media, body=body, headers=headers, name=name, is_attached=not is_shown)
