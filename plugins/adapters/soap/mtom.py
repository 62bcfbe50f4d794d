"""MTOM: the content of elements travels as binary parts of `multipart/related`. Inside the bus it is Base64 in its
element, which is also the form that schemas and signatures apply to (XOP 1.0). Pure functions."""

from __future__ import annotations

import binascii
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator, Mapping, Sequence
from email.parser import HeaderParser
from email.utils import collapse_rfc2231_value
from itertools import islice
from typing import Final
from urllib.parse import unquote
from uuid import uuid4

from esb_plugins.adapters.soap.documents import XMIME
from esb_plugins.adapters.soap.envelope import Fault, local_name
from esb_plugins.formats.xml.parser import Element
from lxml import etree
from msgspec import Struct

from esb import Invalid

XOP: Final = "http://www.w3.org/2004/08/xop/include"
MULTIPART: Final = "multipart/related"
MAX_PARTS: Final = 1000
MAX_PART_HEAD_BYTES: Final = 8192
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]+/[\w.+-]+", re.ASCII)


class MimePart(Struct, frozen=True):
    id: str
    media_type: str
    content: bytes


def parameter(content_type: str, name: str) -> str:
    """A parameter of a Content-Type, or ""."""
    if name not in content_type.lower():
        return ""
    return collapse_rfc2231_value(HeaderParser().parsestr(f"Content-Type: {content_type}").get_param(name, ""))


def split_parts(content_type: str, body: bytes) -> tuple[MimePart, dict[str, bytes]]:
    """The part with the envelope, and the content of the other parts by their ids. Raises Fault."""
    parts = list(islice(_read_parts(parameter(content_type, "boundary"), body), MAX_PARTS + 2))
    if len(parts) > MAX_PARTS + 1:
        raise Fault("Sender", f"the message has over {MAX_PARTS} attachments")
    if len({part.id for part in parts}) < len(parts):
        raise Fault("Sender", "two parts of the message have the same Content-ID")
    start = parameter(content_type, "start").strip("<> ")
    root = next((part for part in parts if not start or part.id == start), None)
    if root is None:
        raise Fault("Sender", "the part with the envelope is missing")
    return root, {part.id: part.content for part in parts if part is not root}


def _read_parts(boundary: str, body: bytes) -> Iterator[MimePart]:
    if not boundary:
        raise Fault("Sender", "the Content-Type has no boundary")
    separator = re.compile(rb"\r\n--%b(--)?[ \t]*(?=\r?\n|$)" % re.escape(boundary.encode("latin-1", "replace")))
    data, begin = b"\r\n" + body, 0
    for found in separator.finditer(data):
        if begin:
            yield _read_part(data[begin : found.start()])
        if found[1]:
            return
        begin = found.end()
    raise Fault("Sender", "the multipart message breaks off")


def _read_part(part: bytes) -> MimePart:
    head, found, content = part.partition(b"\r\n\r\n")
    if not found or len(head) > MAX_PART_HEAD_BYTES:
        raise Fault("Sender", f"the headers of a part do not end within {MAX_PART_HEAD_BYTES} bytes")
    headers = HeaderParser().parsestr(head.decode("latin-1").lstrip())
    coding = headers.get("content-transfer-encoding", "binary").strip().lower()
    if coding not in ("binary", "8bit", "7bit", "base64"):
        raise Fault("Sender", f'the Content-Transfer-Encoding "{coding[:40]}" is not supported')
    try:
        content = b64decode(b"".join(content.split()), validate=True) if coding == "base64" else content
    except binascii.Error:
        raise Fault("Sender", "a part is not Base64, as its header says") from None
    return MimePart(headers.get("content-id", "").strip("<> \t\r\n"), headers.get("content-type", ""), content)


def inline_attachments(root: Element, attachments: Mapping[str, bytes], limit: int) -> None:
    """Replaces each xop:Include by its attachment. Raises Fault when one is missing or unused, and when they add up to
    more than `limit` bytes."""
    unused = set(attachments)
    for include in list(root.iter(f"{{{XOP}}}Include")):
        href, parent = include.get("href", ""), include.getparent()
        name = next((name for name in (unquote(href[4:]), href[4:]) if name in attachments), None)
        if name is None or not href.startswith("cid:"):
            raise Fault("Sender", f'the message has no attachment "{href[:100]}"')
        if parent is None or len(parent) > 1 or (parent.text or "").strip() or (include.tail or "").strip():
            raise Fault("Sender", "an xop:Include must be the only content of an element")
        if (limit := limit - len(attachments[name])) < 0:
            raise Fault("Sender", "the attachments are over the size limit; each counts as often as it is included")
        parent.remove(include)
        parent.text = b64encode(attachments[name])
        unused.discard(name)
    if unused:
        raise Fault("Sender", f'no xop:Include refers to the attachment "{min(unused)[:100]}"; it would be lost')


def find_attachments(body: Element, names: Sequence[str]) -> list[tuple[Element, bytes]]:
    """The elements of these names with their decoded content. Their text is written anew as a receiver will restore it,
    so that a signature holds. Raises Invalid."""
    found = []
    for element in body.iterdescendants(*(f"{{*}}{name}" for name in names)) if names else ():
        if element.text and not len(element):
            try:
                content = b64decode("".join(element.text.split()), validate=True)
            except ValueError:
                raise Invalid(f"{local_name(element.tag)} is named in mtom, but is not Base64", code="M232") from None
            element.text = b64encode(content)
            found.append((element, content))
    return found


def join_parts(root: Element, attachments: Sequence[tuple[Element, bytes]], media_type: str) -> tuple[bytes, str]:
    """Moves the attachments out of the envelope. Returns the multipart body and its Content-Type. `media_type` is the
    type of the envelope, with its action."""
    boundary, parts = uuid4().hex, []
    for number, (element, content) in enumerate(attachments, 1):
        element.text = None
        etree.SubElement(element, f"{{{XOP}}}Include", {"href": f"cid:{number}.{boundary}@esb"}, {"xop": XOP})
        declared = _MEDIA_TYPE.match(element.get(f"{{{XMIME}}}contentType", ""))
        parts.append((declared[0] if declared else "application/octet-stream", content))
    quoted = media_type.replace("\\", "\\\\").replace('"', '\\"')
    parts.insert(0, (f'application/xop+xml; charset=utf-8; type="{quoted}"', etree.tostring(root, encoding="utf-8")))
    pieces = []
    for number, (media, content) in enumerate(parts):
        head = f"Content-Type: {media}\r\nContent-Transfer-Encoding: binary\r\nContent-ID: <{number}.{boundary}@esb>"
        pieces += [f"--{boundary}\r\n{head}\r\n\r\n".encode(), content, b"\r\n"]
    parameters = f'type="application/xop+xml"; boundary="{boundary}"; start="<0.{boundary}@esb>"; start-info="{quoted}"'
    return b"".join([*pieces, f"--{boundary}--\r\n".encode()]), f"{MULTIPART}; {parameters}"
