"""Reads the structure of a received mail (MIME). Pure functions that raise DecodeError.

A part is a view of the received bytes, and is decoded only when it is needed. The parser of the package `email` holds
a mail several times over.
"""

import binascii
import io
import re
from collections.abc import Iterator, Mapping
from typing import Final

from esb_plugins.adapters.mail.headers import TAKE_WHOLE, check_text, decode_name, encoding_of, parameters
from esb_plugins.adapters.mail.japanese_signs import WINDOWS_SIGNS
from msgspec import Struct

from esb import DecodeError, one_line

MAX_HEADER_CHARS: Final = 20_000
"""Maximum length that is read of one header."""
_CHUNK_BYTES: Final = 262_144
_FIELD: Final = re.compile(
    rb"^(content-(?:type|disposition|transfer-encoding|id|location)"
    rb"|from|to|cc|subject|date|message-id|esb-hops)[ \t]*:",
    re.IGNORECASE | re.MULTILINE,
)
_CONTINUED: Final = rb"[ \t]|(?:(?<=;\n)|(?<=;[\r ]\n)|(?<=; \r\n))(?i:(?:file)?name|charset|boundary)[*\d]*="
"""The beginning of a line that continues a header. Scripts often write a parameter there without white space."""
_FIELD_END: Final = re.compile(rb"\n(?!%s)" % _CONTINUED)
_NO_FIELD: Final = re.compile(rb"^(?!From |[!-9;-~]*:|(?i:content-[a-z-]+)[ \t]+:|%s)" % _CONTINUED, re.MULTILINE)
_EMPTY_LINE: Final = re.compile(rb"^\r?\n", re.MULTILINE)
_CONTENT_FIELD: Final = re.compile(rb"\ncontent-[a-z-]+:", re.IGNORECASE)
_BASE64_LETTERS: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/="
_PROSE: Final = re.compile(rb"\n\w{1,20} \w")
"""A line of words, such as the footer of a gateway. Its letters would be valid Base64."""
_UUENCODED: Final = re.compile(rb"^begin [0-7]+ .*\n", re.MULTILINE)


class MailPart(Struct, frozen=True, kw_only=True):
    """A mail, or a part of one. `headers` has those that esb reads. `kind` is the media type in lower case, `options`
    are its parameters. `name` is the file name without folders, or empty. `body` is still in its transfer encoding.

    Without `has_readable_name` the name does not fit its charset, and only its ASCII is known.
    """

    kind: str
    body: memoryview
    headers: Mapping[str, str] = {}
    options: Mapping[str, str] = {}
    name: str = ""
    is_attached: bool = False
    has_readable_name: bool = True

    @property
    def charset(self) -> str:
        return self.options.get("charset", "").partition("(")[0].strip().lower()

    @property
    def encoding(self) -> str:
        return re.split(r"[;(]", self.headers.get("content-transfer-encoding", ""))[0].strip(' \t"').lower()


def parse_part(data: bytes | memoryview, default_kind: str = "text/plain") -> MailPart:
    """Parses the headers of a mail or of one MIME part, and returns it with its body still encoded."""
    headers, body = read_head(data)
    media = headers.get("content-type", "")
    disposition = headers.get("content-disposition", "")
    kind = check_text(re.split(r"[;\s(]", media)[0].lower(), "a Content-Type")
    options = parameters(media, is_strict=False)
    written_name = parameters(f";{disposition}", is_strict=False).get("filename") or options.get("name", "")
    name, is_readable = decode_name(written_name)
    return MailPart(
        kind=kind if kind.count("/") == 1 else default_kind,
        body=body,
        headers=headers,
        options=options,
        name=base_name(name),
        has_readable_name=is_readable,
        is_attached=disposition.lower().startswith("attachment"),
    )


def read_head(data: bytes | memoryview) -> tuple[dict[str, str], memoryview]:
    """The headers that esb reads, and the body. A header keeps bytes that are not UTF-8 ("surrogateescape"), because
    they do no harm in a piece that nobody reads, such as the name before an address."""
    view = memoryview(data)
    view = view[3:] if bytes(view[:3]) == b"\xef\xbb\xbf" else view
    head, body = _divide(view)
    return _read_headers(head), body


def base_name(path: str) -> str:
    """Returns a file name without its folders, or "attachment" if a path leaves no usable name."""
    name = re.split(r"[/\\]", path)[-1].strip()
    return name if name.strip(".") else "attachment" if path else ""


def _divide(view: memoryview) -> tuple[memoryview, memoryview]:
    """Splits a mail or a part into its headers and its body.

    A line that is no header begins the body, unless headers of the content follow it: then it is the rest of a header
    that was folded wrongly.
    """
    other = _NO_FIELD.search(view)
    if other is None:
        return view, view[:0]
    at = other.start()
    empty = _EMPTY_LINE.search(view, other.start())
    if empty is not None and (empty.start() == at or (at and _is_within_headers(view[at : empty.start()]))):
        return view[: empty.start()], view[empty.end() :]
    return view[:at], view[at:]


def _is_within_headers(lines: memoryview) -> bool:
    return _CONTENT_FIELD.search(lines) is not None and not re.search(rb"(?m)^--", lines)


def _read_headers(head: memoryview) -> dict[str, str]:
    """Each header as one line of text. Of a repeated header the first counts, but all recipients do."""
    headers: dict[str, str] = {}
    for field in _FIELD.finditer(head):
        name = field[1].decode().lower()
        if name not in headers or (name in ("to", "cc") and len(headers[name]) < MAX_HEADER_CHARS):
            rest = head[field.end() : field.end() + MAX_HEADER_CHARS]
            end = _FIELD_END.search(rest)
            raw = bytes(rest[: end.start()] if end else rest).translate(None, b"\r\n\0").strip()
            text = raw.decode(errors="surrogateescape")
            headers[name] = f"{headers[name]}, {text}" if name in headers else text
    return headers


def split_parts(part: MailPart) -> Iterator[MailPart]:
    """The parts of a multipart. Text behind the last one comes as a part without a `kind`."""
    boundary = re.escape(part.options.get("boundary", "").rstrip().encode(errors="surrogateescape"))
    default_kind = "message/rfc822" if part.kind == "multipart/digest" else "text/plain"
    body = part.body
    start = None
    if boundary:
        for line in re.finditer(rb"--%s(--)?[ \t]*\r?(?:\n|\Z)" % boundary, body):
            if line.start() and body[line.start() - 1] != ord("\n"):
                if _hides_part(body, line):
                    break
                continue
            if start is not None and start < line.start():
                end = line.start() - (2 if body[line.start() - 2] == ord("\r") else 1)
                yield parse_part(body[start:end], default_kind)
            if line[1] and start is not None:
                if re.search(rb"\S", body[line.end() :]):
                    yield MailPart(kind="", body=body[line.end() :])
                return
            start = line.end()
    raise DecodeError("the mail breaks off, or the boundary of its parts is wrong")


def _hides_part(body: memoryview, boundary: re.Match[bytes]) -> bool:
    """Whether a boundary within a line begins a part, which would pass for the end of the text before it. It may also
    be the end of another boundary, or of the header that names that one."""
    before = bytes(body[max(boundary.start() - 100, 0) : boundary.start()]).rpartition(b"\n")[2].lower()
    is_other = before.startswith(b"-") or b"boundary=" in before
    return not is_other and _CONTENT_FIELD.match(body, boundary.end() - 1) is not None


def payload(part: MailPart) -> bytes:
    """The body without its transfer encoding."""
    try:
        match part.encoding:
            case "" | "7bit" | "8bit" | "binary" | "7-bit" | "8-bit":
                return bytes(part.body)
            case "base64":
                return _from_base64(part.body)
            case "quoted-printable":
                return binascii.a2b_qp(re.sub(rb"=[ \t]+(?=\r?\n)", b"=", part.body))
            case "x-uuencode" | "uuencode" | "x-uue":
                return _from_uuencode(part.body)
    except ValueError:
        encoding = part.encoding.capitalize()
        raise DecodeError(f"the {encoding} of {one_line(part.name or 'a part')} is damaged") from None
    raise DecodeError(f'the transfer encoding "{one_line(part.encoding, 40)}" is not known')


def _from_base64(body: memoryview) -> bytes:
    """Decodes Base64 in chunks, or raises ValueError. It allows white space, missing padding, and padding after each
    line.
    """
    if _PROSE.search(body):
        raise ValueError("not Base64")
    decoded = io.BytesIO()
    rest = b""
    for at in range(0, len(body), _CHUNK_BYTES):
        letters = rest + bytes(body[at : at + _CHUNK_BYTES]).translate(None, b" \t\r\n")
        if letters.translate(None, _BASE64_LETTERS):
            raise ValueError("not Base64")
        *padded, last = letters.split(b"=")
        whole = len(last) - len(last) % 4
        decoded.writelines(binascii.a2b_base64(piece + b"==") for piece in (*padded, last[:whole]) if piece)
        rest = last[whole:]
    decoded.write(binascii.a2b_base64(rest + b"=="))
    return decoded.getvalue()


def _from_uuencode(body: memoryview) -> bytes:
    """Decodes a uuencoded body. Raises ValueError if it lacks its line `begin` or `end`."""
    decoded = io.BytesIO()
    begin = _UUENCODED.search(body)
    if begin:
        for found in re.finditer(rb"[^\r\n]+", body[begin.end() :]):
            line = found[0]
            if line.strip() == b"end":
                return decoded.getvalue()
            decoded.write(binascii.a2b_uu(line[: (((line[0] - 32) & 63) * 4 + 5) // 3]))  # some programs pad a line
    raise ValueError("no beginning or no end")


def text_of(part: MailPart) -> str:
    """The text of a part, with LF at the end of its lines."""
    raw = payload(part)
    try:
        text = raw.decode(encoding_of(part.charset), WINDOWS_SIGNS).replace("\r\n", "\n")
    except UnicodeError, LookupError:
        charset = one_line(part.charset or "utf-8")
        raise DecodeError(f"the text of the mail cannot be read as {charset}. {TAKE_WHOLE}", code="M213") from None
    if part.kind == "text/plain" and part.options.get("format", "").lower() == "flowed":
        return _unflow(text, deletes_space=part.options.get("delsp", "").lower() == "yes")
    return text


def _unflow(text: str, *, deletes_space: bool) -> str:
    """Joins the lines that the sender's program has wrapped (RFC 3676, 4)."""
    joined = io.StringIO()
    open_quote = None
    for line in io.StringIO(text, newline="\n"):
        unquoted = line.lstrip(">")
        quote = line[: len(line) - len(unquoted)]
        content = unquoted.removeprefix(" ")
        if quote != open_quote:
            joined.write(("" if open_quote is None else "\n") + (line[: len(line) - len(content)] if quote else ""))
        is_flowed = content.endswith(" \n") and content != "-- \n"
        joined.write(content[: -2 if deletes_space else -1] if is_flowed else content)
        open_quote = quote if is_flowed else None
    return joined.getvalue()
