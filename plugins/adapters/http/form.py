"""Reads HTML forms: the bodies of `multipart/form-data` and `application/x-www-form-urlencoded`. Pure functions."""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterator, Mapping
from email.message import Message as Headers
from email.parser import HeaderParser
from email.utils import collapse_rfc2231_value
from typing import Any, Final
from urllib.parse import parse_qsl

from esb_plugins.adapters.http.options import MULTIPART, URLENCODED
from esb_plugins.adapters.http.problems import RequestRefused
from msgspec import Struct

from esb import ContentType

MAX_FIELDS: Final = 1000
_TREE_BEGINS: Final[Mapping[str, tuple[bytes, ...]]] = {"json": (b"{", b"[", b'"'), "xml": (b"<",)}
_LINE_TYPES: Final = ("text/csv", "text/plain")
"""Formats whose rows are lines."""


class FormField(Struct, frozen=True):
    """A field of a form. `file` is the name of an uploaded file, or None for a text."""

    name: str
    content: bytes
    file: str | None = None
    media_type: str = ""


def form_type(content_type: str) -> str:
    """Returns URLENCODED or MULTIPART for a form, else ""."""
    media = ContentType.parse(content_type).name
    return media if media in (URLENCODED, MULTIPART) else ""


def check_no_form(form: str, begin: bytes, accepted: str) -> None:
    """Raises RequestRefused when a route that reads another format gets a form.

    `begin` is the beginning of the body, `accepted` the media type that the route reads. curl calls every body
    URLENCODED. A body that is JSON, XML, or has line ends is none. But `curl --data` removes the line ends of a file,
    and then rows are lost.
    """
    media = ContentType.parse(accepted).name
    if not media:
        return
    if form == URLENCODED:
        begins = next((begins for name, begins in _TREE_BEGINS.items() if media.endswith(name)), ())
        if b"\n" in begin or begin.lstrip(b"\xef\xbb\xbf \t\r").startswith(begins):
            return
        if media not in _LINE_TYPES and b"=" not in begin:
            return
    raise RequestRefused(
        "A315",
        f"this route reads {media}, and the Content-Type says that the body is a form. "
        f'Send the file as it is: curl --data-binary @FILE -H "Content-Type: {media}"',
    )


def read_fields(content_type: str, body: bytes) -> dict[str, Any]:
    """Returns the fields of a form. A field that occurs several times is a list. A file is a map with its name, its
    type and its content in Base64. Raises RequestRefused."""
    fields: dict[str, Any] = {}
    for field in _read_form(content_type, body):
        value: Any
        if field.file is None:
            value = _decode(
                field.content,
                ContentType.parse(field.media_type).encoding or ContentType.parse(content_type).encoding or "utf-8",
            )
        else:
            value = {"name": field.file, "type": field.media_type, "content": b64encode(field.content).decode()}
        earlier = fields.get(field.name)
        fields[field.name] = (
            value if earlier is None else [*(earlier if isinstance(earlier, list) else [earlier]), value]
        )
    return fields


def read_file(content_type: str, body: bytes) -> FormField:
    """Returns the only file of a form. Raises RequestRefused."""
    files = [field for field in _read_form(content_type, body) if field.file is not None]
    if len(files) != 1:
        raise RequestRefused("A316", f"this route takes a form with one file, and this form has {len(files)}")
    return files[0]


def _read_form(content_type: str, body: bytes) -> list[FormField]:
    fields = list(_read_parts(content_type, body) if form_type(content_type) == MULTIPART else _read_pairs(body))
    if len(fields) > MAX_FIELDS:
        raise RequestRefused("A316", f"the form has over {MAX_FIELDS} fields")
    return fields


def _read_pairs(body: bytes) -> Iterator[FormField]:
    try:
        pairs = parse_qsl(body.decode("latin-1"), keep_blank_values=True, encoding="latin-1", max_num_fields=MAX_FIELDS)
    except ValueError as error:
        raise RequestRefused("A316", f"the form has over {MAX_FIELDS} fields") from error
    for name, value in pairs:
        yield FormField(_decode(name.encode("latin-1"), "utf-8"), value.encode("latin-1"))


def _read_parts(content_type: str, body: bytes) -> Iterator[FormField]:
    """Reads the parts of RFC 7578."""
    boundary = _parse_headers(f"Content-Type: {content_type}").get_param("boundary")
    if not isinstance(boundary, str) or not boundary:
        raise RequestRefused("A316", "the Content-Type of the form has no boundary")
    separator = re.compile(rb"\r\n--" + re.escape(boundary.encode("latin-1", "replace")) + rb"(--)?[ \t]*(?=\r\n|$)")
    data = b"\r\n" + body
    begin: int | None = None
    for found in separator.finditer(data):
        if begin is not None:
            yield _read_part(data[begin : found.start()])
        if found[1]:
            return
        begin = found.end() + 2
    raise RequestRefused("A316", "the form breaks off")


def _read_part(part: bytes) -> FormField:
    head, found, content = part.partition(b"\r\n\r\n")
    headers = _parse_headers(head.decode("utf-8", "replace"))
    name = headers.get_param("name", header="content-disposition")
    if not found or name is None:
        raise RequestRefused("A316", "a field of the form has no name")
    file = headers.get_filename()
    if not file and not content:
        file = None  # a browser sends this when no file was chosen
    return FormField(collapse_rfc2231_value(name), content, file, headers.get("content-type", ""))


def _parse_headers(text: str) -> Headers:
    return HeaderParser().parsestr(text)


def _decode(text: bytes, charset: str) -> str:
    """Decodes a value. Raises RequestRefused instead of changing letters."""
    try:
        return text.decode(charset)
    except ValueError as error:
        raise RequestRefused("A316", f"a value of the form is not {charset}") from error
