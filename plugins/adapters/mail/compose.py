"""Makes the mail of a delivery (RFC 5322 and MIME). Pure functions: each attempt gives the same bytes.

Headers are written here, because `email.message.EmailMessage` decodes a value that looks like an encoded word. A text
of a message could bring in a line break that way.
"""

import base64
import binascii
import hashlib
import mimetypes
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from email.utils import formatdate
from typing import Final
from urllib.parse import quote

from esb_plugins.adapters.mail.addresses import Address, count_entries, parse_addresses
from esb_plugins.adapters.mail.content_ids import content_id, shown_names, with_content_ids
from esb_plugins.adapters.mail.options import SmtpTarget
from msgspec import Struct

from esb import ContentType, Delivery

MAX_NAME_BYTES: Final = 255
MAX_HEADER_CHARS: Final = 10_000
_CHUNK_BYTES: Final = 57 * 1024
"""Bytes that are encoded at a time; 57 fill a line of Base64."""
_WORD_BYTES: Final = 39
"""Bytes in one encoded word, so that its line stays within the 76 characters of RFC 2047."""
_NEEDS_NO_ENCODING: Final = re.compile(r"(?!.*=\?)[ -~]{0,900}")
_MEDIA_TYPE: Final = re.compile(r"(?!multipart/|message/)[a-z0-9.+_-]{1,100}/[a-z0-9.+_-]{1,100}")
_DECLARED: Final = re.compile(r"""\A(\ufeff?<\?xml\s[^>]{0,100}?encoding\s*=\s*["'])(?!(?i:utf-8))[\w.-]+""")
_ADDRESS_HEADERS: Final = frozendict({"from_": "From", "to": "To", "cc": "Cc", "reply_to": "Reply-To"})


class Mail(Struct, frozen=True):
    """An encoded mail that is ready to send, with the `sender` and the `recipients` of its SMTP envelope.

    `lacking` has the `cid:` names in its HTML for which there is no attachment.
    """

    sender: str
    recipients: list[str]
    message_id: str
    content: bytes
    lacking: Sequence[str] = ()


class File(Struct, frozen=True):
    """An attachment of an outgoing mail."""

    name: str
    media: ContentType
    content: bytes


class Composer:
    """Makes the mails of one target. `files` has the content of each `file` in its `attachments`."""

    def __init__(self, options: SmtpTarget, id_header: str | None, files: Mapping[str, bytes]) -> None:
        self._options = options
        self._files = files
        self._id_header = id_header
        self._most = {
            name: None if options.address_lists and name != "from_" else count_entries(text)
            for name, text in options.address_templates().items()
        }

    def size(self, delivery: Delivery) -> int:
        """Estimates the bytes of a mail's body and attachments, before their encoding."""
        size = delivery.size if self._options.uses_body else 0
        for number, item in enumerate(self._options.attachments):
            text, encoded = (delivery.values.get(f"attachments.{number}.{key}", "") for key in ("text", "base64"))
            size += len(self._files.get(item.file or "", text)) + len(encoded) * 3 // 4
        return size

    def compose(self, delivery: Delivery, body: bytes) -> Mail:
        """Builds the mail for a delivery. Raises ValueError for a value that cannot be used in a mail."""
        addresses = {name: self._addresses(name, delivery) for name in self._most}
        recipients = [item.mailbox for name in ("to", "cc", "bcc") for item in addresses.get(name, ())]
        for name in ("from_", "to"):
            if not addresses[name]:
                raise ValueError(f"{name.rstrip('_')} is empty")
        sender = addresses["from_"][0].mailbox
        message_id = f"<{quote(delivery.id, safe='')}@{sender.rpartition('@')[2]}>"
        headers = {
            title: ",\r\n ".join(map(_address, addresses[name]))
            for name, title in _ADDRESS_HEADERS.items()
            if addresses.get(name)
        }
        headers |= {"Date": formatdate(delivery.created, usegmt=True), "Message-ID": message_id}
        head = "".join(f"{name}: {value}\r\n" for name, value in (headers | self._text_headers(delivery)).items())
        content, lacking = self._content(delivery, body)
        return Mail(sender, list(dict.fromkeys(recipients)), message_id, head.encode() + content, lacking)

    def _addresses(self, name: str, delivery: Delivery) -> list[Address]:
        try:
            return parse_addresses(_limited(delivery.values[name]), self._most[name])
        except ValueError as error:
            raise ValueError(f"{name.rstrip('_')}: {error}") from None

    def _text_headers(self, delivery: Delivery) -> dict[str, str]:
        """Returns the encoded headers of a mail that have no addresses: the subject, the configured ones, and esb's
        own.
        """
        headers = {"Subject": delivery.values["subject"], "MIME-Version": "1.0", "Esb-Hops": str(delivery.hops + 1)}
        headers |= {name: delivery.values[f"headers.{name}"] for name in self._options.headers}
        if "auto-submitted" not in map(str.lower, headers):
            headers["Auto-Submitted"] = "auto-generated"  # RFC 3834: out-of-office replies are not sent to it
        if self._id_header and self._id_header.lower() not in map(str.lower, headers.keys() | {"message-id"}):
            headers[self._id_header] = delivery.id
        return {
            name: text if _NEEDS_NO_ENCODING.fullmatch(_limited(text)) else _encoded(text)
            for name, text in headers.items()
        }

    def _content(self, delivery: Delivery, body: bytes) -> tuple[bytes, list[str]]:
        """Builds the MIME parts of a mail. Returns them, and the `cid:` names in its HTML that have no attachment."""
        boundary = "=_" + hashlib.sha256(delivery.id.encode()).hexdigest()[:24]  # no transfer encoding writes "=_"
        texts = _texts(delivery, body)
        files = list(self._attachments(delivery, body))
        shown = shown_names(texts.get("html", ""))
        pictures = {file.name: file for file in files if file.name in shown}
        forms = [_text(texts["plain"], "plain")] if "plain" in texts else []
        if "html" in texts:
            html = _text(with_content_ids(texts["html"], pictures), "html")
            related = [html, *(_attachment(file, is_shown=True) for file in pictures.values())]
            forms.append(_multipart('related; type="text/html"', f"{boundary}r", related) if pictures else html)
        content = _multipart("alternative", f"{boundary}a", forms) if len(forms) == 2 else forms[0]
        if others := [_attachment(file) for file in files if pictures.get(file.name) is not file]:
            content = _multipart("mixed", f"{boundary}m", [content, *others])
        return content, [name for name in shown if name not in pictures]

    def _attachments(self, delivery: Delivery, body: bytes) -> Iterator[File]:
        values = delivery.values
        unknown = ContentType.parse("")
        if "attachment" in values:
            yield File(values["attachment"], ContentType.parse(delivery.media_type), body)
        for number, item in enumerate(self._options.attachments):
            name = values.get(f"attachments.{number}.name", item.default_name)
            if item.file is not None:
                yield File(name, unknown, self._files[item.file])
            elif item.text is not None:
                yield _text_file(name, values[f"attachments.{number}.text"])
            else:
                yield File(name, unknown, _decoded(name, values[f"attachments.{number}.base64"]))


def _texts(delivery: Delivery, body: bytes) -> dict[str, str]:
    """Returns the texts of a mail by their subtypes, "plain" and "html": the options, or else the body. There is at
    least one.
    """
    values = delivery.values
    media = ContentType.parse(delivery.media_type)
    texts = {kind: values[name] for name, kind in (("text", "plain"), ("html", "html")) if name in values}
    if texts or "attachment" in values:
        return texts or {"plain": ""}
    return {"html" if media.name == "text/html" else "plain": _body_text(body, media)}


def _text_file(name: str, text: str) -> File:
    """Makes an attachment in UTF-8 of a text, and corrects an XML declaration that names another encoding."""
    if not text:
        raise ValueError(f"the attachment {name} is empty")
    kind = mimetypes.guess_type(name)[0] or "text/plain"
    return File(name, ContentType.parse(f"{kind}; charset=utf-8"), _DECLARED.sub(r"\1UTF-8", text).encode())


def _decoded(name: str, text: str) -> bytes:
    with suppress(ValueError):
        if content := base64.b64decode("".join(text.split()), validate=True):
            return content
    raise ValueError(f"the attachment {name} is empty, or is not in Base64")


def _limited(text: str) -> str:
    """Returns the text of a header, or raises ValueError if it is too long."""
    if len(text) > MAX_HEADER_CHARS:
        raise ValueError(f"a header has over {MAX_HEADER_CHARS} characters")
    return text


def _encoded(text: str) -> str:
    """The text as encoded words (RFC 2047), each with whole characters."""
    words = [b""]
    for letter in map(str.encode, text):
        if len(words[-1]) + len(letter) > _WORD_BYTES:
            words.append(b"")
        words[-1] += letter
    return "\r\n ".join(f"=?utf-8?b?{base64.b64encode(word).decode()}?=" for word in words)


def quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _address(address: Address) -> str:
    if not address.name:
        return address.mailbox
    is_ascii = len(address.name) <= MAX_NAME_BYTES and _NEEDS_NO_ENCODING.fullmatch(address.name)
    return f"{quoted(address.name) if is_ascii else _encoded(address.name)} <{address.mailbox}>"


def _body_text(body: bytes, media: ContentType) -> str:
    encoding = media.encoding or "utf-8"
    try:
        return body.decode(encoding).removeprefix("\ufeff")
    except UnicodeError:
        raise ValueError(f'the body is not a text in {encoding}. Send it with attachment = "NAME"') from None


def _text(text: str, kind: str) -> bytes:
    """Encodes a text as a MIME part of the subtype `kind`, in UTF-8 and quoted-printable."""
    lines = binascii.b2a_qp(re.sub(r"\r\n?", "\n", text).encode()).replace(b"\n", b"\r\n")
    head = f"Content-Type: text/{kind}; charset=utf-8\r\nContent-Transfer-Encoding: quoted-printable\r\n\r\n"
    return head.encode() + lines + (b"=\r\n" if lines and not lines.endswith(b"\n") else b"")


def _attachment(part: File, *, is_shown: bool = False) -> bytes:
    """Encodes a file as a MIME part in Base64. With `is_shown` it gets a Content-ID, so that the HTML can show it."""
    name = part.name
    media = part.media
    body = part.content
    if not 0 < len(name.encode()) <= MAX_NAME_BYTES:
        raise ValueError(f"the name of the attachment is empty, or has over {MAX_NAME_BYTES} bytes")
    is_untyped = not media.name or (is_shown and media.name == "application/octet-stream")
    kind = (mimetypes.guess_type(name)[0] or "") if is_untyped else media.name
    kind = kind if _MEDIA_TYPE.fullmatch(kind) else "application/octet-stream"
    charset = f"; charset={media.charset}" if re.fullmatch(r"[A-Za-z0-9_-]{1,40}", media.charset) else ""
    file = (
        f"filename={quoted(name)}" if _NEEDS_NO_ENCODING.fullmatch(name) else f"filename*=utf-8''{quote(name, safe='')}"
    )
    disposition = "inline" if is_shown and kind.startswith("image/") else "attachment"
    head = f"Content-Type: {kind}{charset}\r\nContent-Disposition: {disposition};\r\n {file}\r\n"
    head += f"Content-ID: <{content_id(name)}>\r\n" if is_shown else ""
    chunks = (body[at : at + _CHUNK_BYTES] for at in range(0, len(body), _CHUNK_BYTES))
    lines = (base64.encodebytes(chunk).replace(b"\n", b"\r\n") for chunk in chunks)
    return b"".join([f"{head}Content-Transfer-Encoding: base64\r\n\r\n".encode(), *lines])


def _multipart(kind: str, boundary: str, parts: Sequence[bytes]) -> bytes:
    line = f"\r\n--{boundary}".encode()
    head = f'Content-Type: multipart/{kind}; boundary="{boundary}"\r\n'.encode()
    return b"".join([head, *(piece for part in parts for piece in (line, b"\r\n", part)), line, b"--\r\n"])
