"""Cuts and joins MIME entities as bytes. A signature covers them, so they are never parsed and written again."""

import binascii
import re
from collections.abc import Mapping, Sequence
from email import policy
from email.message import Message
from email.parser import HeaderParser
from pathlib import PureWindowsPath
from secrets import token_hex
from typing import Final, NamedTuple

from esb_plugins.adapters.mail.headers import UnreadableHeader, decode_valid_words, parameters

MAX_HEAD_BYTES: Final = 65_536
_END_OF_HEAD: Final = re.compile(rb"(?:^|\r?\n)\r?\n")
_LINE_END: Final = re.compile(rb"\r\n|\r|\n")
MAX_PARTS: Final = 3
"""A receipt has a text, its fields, and perhaps the headers of its message."""


class Unreadable(Exception):
    """A message or a receipt is damaged, or is not secured as agreed."""


class TooLarge(Unreadable):
    """A document is over the limit."""

    def __init__(self) -> None:
        super().__init__("the document is over the limit (max_body)")


class Entity(NamedTuple):
    """The headers of a MIME entity, and its body in the transfer encoding."""

    headers: Mapping[str, str]
    body: bytes

    @classmethod
    def parse(cls, raw: bytes) -> Entity:
        """Splits the bytes of an entity into its headers and its body. Raises Unreadable."""
        end = _END_OF_HEAD.search(raw, 0, MAX_HEAD_BYTES)
        if end is None:
            raise Unreadable("a MIME part has no end of its headers")
        return cls(parse_fields(raw[: end.end()]), raw[end.end() :])

    def to_bytes(self) -> bytes:
        lines = [f"{name}: {value}\r\n" for name, value in self.headers.items()]
        return "".join(lines).encode() + b"\r\n" + self.body

    def header(self, name: str) -> str:
        """Returns the value of a header, whose name is given in lower case, or ""."""
        return next((value for key, value in self.headers.items() if key.lower() == name), "")

    @property
    def media_type(self) -> str:
        """The content type without its parameters, in lower case."""
        return self._as_email().get_content_type()

    @property
    def file_name(self) -> str:
        """The decoded name without its folders; "" if there is none, or if it is not in the charset that it names."""
        try:
            name = parameters(f";{self.header('content-disposition')}").get("filename")
            name = name or parameters(self.header("content-type")).get("name", "")
        except UnreadableHeader:
            return ""
        return PureWindowsPath(decode_valid_words(name)).name

    @property
    def transfer_encoding(self) -> str:
        return self.header("content-transfer-encoding").lower()

    def _as_email(self) -> Message:
        message = Message()
        message["content-type"] = self.header("content-type")
        return message

    def decode(self) -> bytes:
        """Returns the body without its transfer encoding. Raises Unreadable."""
        if self.transfer_encoding == "quoted-printable":
            return binascii.a2b_qp(self.body)
        if self.transfer_encoding in ("", "binary", "7bit", "8bit"):
            return self.body
        if self.transfer_encoding != "base64":
            raise Unreadable("a MIME part has an unknown transfer encoding")
        try:
            return binascii.a2b_base64(self.body)
        except binascii.Error as error:
            raise Unreadable("a MIME part is not base64") from error

    def parts(self) -> list[bytes]:
        """Returns the exact bytes of each part of a multipart. Raises Unreadable."""
        boundary = self._as_email().get_boundary("").encode("utf-8", "replace")
        body = b"\r\n" + self.decode()
        mark = re.compile(rb"\n--" + re.escape(boundary) + rb"(--)?[ \t]*(\r?\n|\Z)")
        parts: list[bytes] = []
        found = mark.search(body) if boundary else None
        while found is not None and not found[1] and len(parts) < MAX_PARTS:
            start = found.end()
            has_crlf = found[2] == b"\r\n"
            found = mark.search(body, start - 1)
            if found is not None:
                # Between boundaries with a bare LF, a last CR belongs to the part.
                ends_with_cr = has_crlf and body[found.start() - 1 : found.start()] == b"\r"
                parts.append(body[start : found.start() - ends_with_cr])
        if found is None or not found[1]:
            raise Unreadable("a multipart is cut off, or has too many parts")
        return parts


def parse_fields(head: bytes) -> dict[str, str]:
    """Returns the fields of a head by their names in lower case, each value on one line.

    A head that is not UTF-8 is read as Latin-1, like that of an HTTP request.
    """
    try:
        text = head.decode()
    except UnicodeDecodeError:
        text = head.decode("latin-1")
    fields = HeaderParser(policy=policy.compat32).parsestr(text.lstrip("\r\n"))
    return {name.lower(): " ".join(str(value).split()) for name, value in fields.items()}


def as_attachment(name: str) -> str:
    """Returns the Content-Disposition for a file name. A name beyond ASCII has the form of RFC 2231."""
    message = Message()
    message.add_header("Content-Disposition", "attachment", filename=name)
    return str(message["Content-Disposition"])


def join_parts(content_type: str, parts: Sequence[bytes]) -> Entity:
    """Makes a multipart of entities that are bytes already."""
    boundary = token_hex(16)
    mark = b"--" + boundary.encode()
    pieces = [piece for part in parts for piece in (mark, part)]
    body = b"\r\n".join([*pieces, mark + b"--", b""])
    return Entity({"Content-Type": f'{content_type}; boundary="{boundary}"'}, body)


def with_crlf(raw: bytes) -> bytes:
    """Returns the canonical form of a text, in which each line ends with CR LF."""
    return _LINE_END.sub(b"\r\n", raw)


def quote_name(name: str) -> str:
    """Writes an AS2 name for a header (RFC 4130, 6.2)."""
    escaped = re.sub(r'["\\]', r"\\\g<0>", name)
    return name if escaped == name and " " not in name else f'"{escaped}"'


def unquote_name(text: str) -> str:
    """Reads an AS2 name from a header."""
    quoted = re.fullmatch(r'"(.*)"', text.strip())
    return text.strip() if quoted is None else re.sub(r"\\(.)", r"\1", quoted[1])
