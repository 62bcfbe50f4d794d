"""Reads HTML forms: the bodies of `multipart/form-data` and `application/x-www-form-urlencoded`. Pure functions."""

import re
from base64 import b64encode
from codecs import BOM_UTF8
from collections.abc import Iterator
from email.message import Message as Headers
from email.parser import HeaderParser
from email.utils import collapse_rfc2231_value
from itertools import chain, islice
from typing import Any, Final
from urllib.parse import unquote_to_bytes

from esb_plugins.formats.form.writer import MULTIPART, URLENCODED, FormField

from esb import ContentType, DecodeError, refuse_other_format

MAX_FIELDS: Final = 1000
MAX_BYTES_BESIDE_FILE: Final = 65_536
"""These fields are stored with every part of the message, and are always in memory."""
_PIECE_BYTES: Final = 65_536
_PAIR: Final = re.compile(rb"[^&]+")
_FIRST_BOUNDARY: Final = re.compile(rb"\s*--([0-9A-Za-z'()+_,./:=? -]{1,70}?)(?:[ \t]*\r\n(?=.)|--\s*\Z)", re.DOTALL)
_NO_PAIRS: Final = re.compile(rb"\A\s*[\[{<]|\A[^=]+\Z|\A[^=]*[\r\n]|\0")


def read_untyped(body: bytes, encoding: str) -> dict[str, Any]:
    """Returns the fields of a form whose media type is not known, and tells its kind from the body. Raises DecodeError
    when it is no form.
    """
    if boundary := _FIRST_BOUNDARY.match(body):
        return read_fields(f'{MULTIPART}; charset={encoding}; boundary="{boundary[1].decode()}"', body)
    refuse_other_format(body)
    pairs = body.removeprefix(BOM_UTF8).strip()
    encoding = "utf-8" if body.startswith(BOM_UTF8) else encoding
    if _NO_PAIRS.search(pairs):
        raise DecodeError("this is no form: NAME=VALUE is expected", offset=0)
    return read_fields(f"{URLENCODED}; charset={encoding}", pairs)


def read_fields(content_type: str, body: bytes) -> dict[str, Any]:
    """Returns the fields of a form. A field that occurs several times is a list. A file is a map with its name, its
    type and its content in Base64. Raises DecodeError."""
    fields: dict[str, Any] = {}
    for field in _read_form(content_type, body):
        _add_field(fields, field, content_type)
    return fields


def read_file(content_type: str, body: bytes) -> tuple[FormField, dict[str, Any], list[str]]:
    """Returns the only file of a form, its other fields, and the names of those that are left out, each with its
    reason. Raises DecodeError."""
    found = _read_form(content_type, body)
    files = [field for field in found if field.file is not None]
    if len(files) != 1:
        raise DecodeError(f"this route takes a form with one file, and this form has {len(files)}")
    fields = dict[str, Any]()
    left_out = list[str]()
    room = MAX_BYTES_BESIDE_FILE
    for field in (field for field in found if field.file is None):
        try:
            if (size := len(field.name) + len(field.content)) > room:
                raise DecodeError(f"the fields have over {MAX_BYTES_BESIDE_FILE} bytes")
            _add_field(fields, field, content_type)
            room -= size
        except DecodeError as error:
            left_out.append(f"the field {field.name:.80}: {error}")
    return files[0], fields, left_out


def _add_field(fields: dict[str, Any], field: FormField, content_type: str) -> None:
    value: Any
    if field.file is None:
        encoding = ContentType.parse(field.media_type).encoding or ContentType.parse(content_type).encoding
        value = _decode(field.content, encoding or "utf-8")
    else:
        value = {"name": field.file, "type": field.media_type, "content": b64encode(field.content).decode()}
    earlier = fields.get(field.name)
    fields[field.name] = value if earlier is None else [*(earlier if isinstance(earlier, list) else [earlier]), value]


def _read_form(content_type: str, body: bytes) -> list[FormField]:
    media = ContentType.parse(content_type)
    encoding = media.encoding or "utf-8"
    found = _read_parts(content_type, body, encoding) if media.name == MULTIPART else _read_pairs(body, encoding)
    fields = list(islice(found, MAX_FIELDS + 1))
    if len(fields) > MAX_FIELDS:
        raise DecodeError(f"the form has over {MAX_FIELDS} fields")
    return fields


def _read_pairs(body: bytes, encoding: str) -> Iterator[FormField]:
    if body.count(b"&") >= MAX_FIELDS:
        raise DecodeError(f"the form has over {MAX_FIELDS} fields")
    for pair in _PAIR.finditer(body):
        begin, end = pair.span()
        equals = end if (found := body.find(b"=", begin, end)) < 0 else found
        yield FormField(_decode(_unescape(body, begin, equals), encoding), _unescape(body, equals + 1, end))


def _unescape(body: bytes, begin: int, end: int) -> bytes:
    """Decodes a span in pieces, because `unquote_to_bytes` makes an object of each escape."""
    pieces = []
    while begin < end:
        cut = min(begin + _PIECE_BYTES, end)
        if cut < end:
            escape = body.rfind(b"%", cut - 2, cut)
            if escape >= 0:
                cut = escape
        pieces.append(unquote_to_bytes(body[begin:cut].replace(b"+", b" ")))
        begin = cut
    return b"".join(pieces)


def _read_parts(content_type: str, body: bytes, encoding: str) -> Iterator[FormField]:
    """Reads the parts of RFC 7578."""
    boundary = _parse_headers(f"Content-Type: {content_type}").get_param("boundary")
    if not isinstance(boundary, str) or not boundary:
        raise DecodeError("the Content-Type of the form has no boundary")
    mark = b"--" + re.escape(boundary.encode("latin-1", "replace")) + rb"(--)?[ \t]*(?=\r\n|$)"
    first = re.match(mark, body)
    begin: int | None = None
    for found in chain([first] if first else [], re.compile(rb"\r\n" + mark).finditer(body)):
        if begin is not None:
            yield _read_part(body, begin, found.start(), encoding)
        if found[1]:
            return
        begin = found.end() + 2
    raise DecodeError("the form breaks off")


def _read_part(body: bytes, begin: int, end: int, encoding: str) -> FormField:
    if (blank := body.find(b"\r\n\r\n", begin, end)) < 0:
        raise DecodeError("a field of the form has no name")
    head = body[begin:blank]
    content = body[blank + 4 : end]
    headers = _parse_headers(head.decode(encoding, "replace"))
    name = headers.get_param("name", header="content-disposition")
    if name is None:
        raise DecodeError("a field of the form has no name")
    file = headers.get_filename()
    if not file and not content:
        file = None  # a browser sends this when no file was chosen
    return FormField(collapse_rfc2231_value(name), content, file, headers.get("content-type", ""))


def _parse_headers(text: str) -> Headers:
    return HeaderParser().parsestr(text)


def _decode(text: bytes, charset: str) -> str:
    """Decodes a value. Raises DecodeError instead of changing letters."""
    try:
        return text.decode(charset)
    except ValueError as error:
        raise DecodeError(f"a value of the form is not {charset}") from error
