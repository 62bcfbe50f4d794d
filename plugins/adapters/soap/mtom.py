"""MTOM: the content of elements travels as binary parts of `multipart/related`. Inside the bus it is Base64 in its
element, which is also the form that schemas and signatures apply to (XOP 1.0). Pure functions."""

import binascii
import re
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from email.parser import HeaderParser
from email.utils import collapse_rfc2231_value
from itertools import islice
from typing import Final
from urllib.parse import quote, unquote
from uuid import uuid4

from esb_plugins.adapters.soap.documents import XMIME
from esb_plugins.adapters.soap.envelope import Fault, MimePart, local_name
from esb_plugins.formats.xml.parser import Element
from lxml import etree

from esb import Invalid

XOP: Final = "http://www.w3.org/2004/08/xop/include"
MULTIPART: Final = "multipart/related"
MAX_PARTS: Final = 1000
MAX_PART_HEAD_BYTES: Final = 8192
_PLAIN_NAME: Final = re.compile(r"[\w .()+-]*", re.ASCII)
_MEDIA_TYPE: Final = re.compile(r"[\w.+-]+/[\w.+-]+", re.ASCII)


def parameter(content_type: str, name: str) -> str:
    """A parameter of a Content-Type, or ""."""
    if name not in content_type.lower():
        return ""
    return collapse_rfc2231_value(HeaderParser().parsestr(f"Content-Type: {content_type}").get_param(name, ""))


def split_parts(content_type: str, body: bytes) -> tuple[MimePart, list[MimePart]]:
    """Splits a multipart/related body, and returns the part with the envelope and the other parts. Raises Fault."""
    parts = list(islice(_read_parts(parameter(content_type, "boundary"), body), MAX_PARTS + 2))
    if len(parts) > MAX_PARTS + 1:
        raise Fault("Sender", f"the message has over {MAX_PARTS} attachments")
    ids = [part.id for part in parts if part.id]
    if len(set(ids)) < len(ids):
        raise Fault("Sender", "two parts of the message have the same Content-ID")
    start = parameter(content_type, "start").strip("<> ")
    root = next((part for part in parts if not start or part.id == start), None)
    if root is None:
        raise Fault("Sender", "the part with the envelope is missing")
    return root, [part for part in parts if part is not root]


def _read_parts(boundary: str, body: bytes) -> Iterator[MimePart]:
    if not boundary:
        raise Fault("Sender", "the Content-Type has no boundary")
    mark = re.escape(boundary.encode("latin-1", "replace"))
    first = re.search(rb"--%b[ \t]*(\r?\n)" % mark, body)
    line_end = first[1] if first else b"\r\n"  # some servers write only LF
    separator = re.compile(rb"%b--%b(--)?[ \t]*(?=\r?\n|$)" % (line_end, mark))
    data = line_end + body
    begin = 0
    for found in separator.finditer(data):
        if begin:
            yield _read_part(data[begin : found.start()], line_end)
        if found[1]:
            return
        begin = found.end()
    raise Fault("Sender", "the multipart message breaks off")


def _read_part(part: bytes, line_end: bytes) -> MimePart:
    head, found, content = part.partition(line_end * 2)
    if not found or len(head) > MAX_PART_HEAD_BYTES:
        raise Fault("Sender", f"the headers of a part do not end within {MAX_PART_HEAD_BYTES} bytes")
    headers = HeaderParser().parsestr(head.decode("latin-1").lstrip())
    coding = headers.get("content-transfer-encoding", "binary").strip().lower()
    if coding not in ("binary", "8bit", "7bit", "base64", "quoted-printable"):
        raise Fault("Sender", f'the Content-Transfer-Encoding "{coding[:40]}" is not supported')
    try:
        content = b64decode(b"".join(content.split()), validate=True) if coding == "base64" else content
    except binascii.Error:
        raise Fault("Sender", "a part is not Base64, as its header says") from None
    return MimePart(
        headers.get("content-id", "").strip("<> \t\r\n"),
        " ".join(headers.get("content-type", "").split()),
        binascii.a2b_qp(content) if coding == "quoted-printable" else content,
        headers.get_filename(""),
        headers.get("content-location", "").strip(),
    )


def inline_attachments(root: Element, parts: Sequence[MimePart], limit: int) -> list[MimePart]:
    """Replaces each xop:Include by its attachment, and returns the other parts. Raises Fault when one is missing, and
    when they add up to more than `limit` bytes."""
    attachments = {part.id: part.content for part in parts if part.id}
    used = set()
    for include in list(root.iter(f"{{{XOP}}}Include")):
        href = include.get("href", "")
        parent = include.getparent()
        name = next((name for name in (unquote(href[4:]), href[4:]) if name in attachments), None)
        if name is None or not href.startswith("cid:"):
            raise Fault("Sender", f'the message has no attachment "{href[:100]}"')
        if parent is None or len(parent) > 1 or (parent.text or "").strip() or (include.tail or "").strip():
            raise Fault("Sender", "an xop:Include must be the only content of an element")
        if (limit := limit - len(attachments[name])) < 0:
            raise Fault("Sender", "the attachments are over the size limit. Each counts as often as it is included")
        parent.remove(include)
        parent.text = b64encode(attachments[name])
        used.add(name)
    return [part for part in parts if part.id not in used]


def find_attachments(body: Element, names: Sequence[str]) -> list[tuple[Element, bytes]]:
    """Finds the elements with these names that are to be sent by MTOM, and returns each with its decoded content.

    Their text is written anew as a receiver will restore it, so that a signature holds. Raises Invalid if it is not
    Base64.
    """
    if not names:
        return []
    found = []
    for element in body.iterdescendants(*(f"{{*}}{name}" for name in names)):
        if element.text and not len(element):
            try:
                content = b64decode("".join(element.text.split()), validate=True)
            except ValueError:
                raise Invalid(f"{local_name(element.tag)} is named in mtom, but is not Base64", code="M232") from None
            element.text = b64encode(content)
            found.append((element, content))
    return found


def extract_attachments(attachments: Sequence[tuple[Element, bytes]]) -> list[MimePart]:
    """Replaces the content of each element by an xop:Include. Returns the parts that these refer to."""
    parts = []
    for element, content in attachments:
        element.text = None
        name = f"{uuid4().hex}@esb"
        etree.SubElement(element, f"{{{XOP}}}Include", {"href": f"cid:{name}"}, {"xop": XOP})
        declared = _MEDIA_TYPE.match(element.get(f"{{{XMIME}}}contentType", ""))
        parts.append(MimePart(name, declared[0] if declared else "application/octet-stream", content))
    return parts


def join_parts(xml: bytes, parts: Sequence[MimePart], media_type: str, *, is_mtom: bool) -> tuple[bytes, str]:
    """Builds a multipart/related body from an envelope and its attachments, and returns it with its Content-Type.

    `media_type` is the type of the envelope, with its action. Raises Invalid for a part whose id or type cannot be a
    header.
    """
    boundary = uuid4().hex
    quoted = media_type.replace("\\", "\\\\").replace('"', '\\"')
    outer = f'type="{media_type.partition(";")[0]}"'
    inner = f"{media_type}; charset=utf-8"
    if is_mtom:
        outer = 'type="application/xop+xml"'
        inner = f'application/xop+xml; charset=utf-8; type="{quoted}"'
    pieces = []
    for part in (MimePart(f"0.{boundary}@esb", inner, xml), *parts):
        pieces += [f"--{boundary}\r\n{_head_of(part)}\r\n".encode(), part.content, b"\r\n"]
    parameters = f'{outer}; boundary="{boundary}"; start="<0.{boundary}@esb>"'
    parameters += f'; start-info="{quoted}"' if is_mtom else ""
    return b"".join([*pieces, f"--{boundary}--\r\n".encode()]), f"{MULTIPART}; {parameters}"


def _head_of(part: MimePart) -> str:
    is_plain = _PLAIN_NAME.fullmatch(part.name)
    name = f'filename="{part.name}"' if is_plain else f"filename*=utf-8''{quote(part.name, safe='')}"
    headers = {
        "Content-Type": part.media_type,
        "Content-Transfer-Encoding": "binary",
        "Content-ID": part.id and f"<{part.id}>",
        "Content-Location": part.location,
        "Content-Disposition": part.name and f"attachment; {name}",
    }
    if not "".join(headers.values()).isprintable():
        raise Invalid("the id, type or location of an attachment has a control character", code="M232")
    return "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value)
