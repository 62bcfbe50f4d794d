"""Detects the format of a response body: by its Content-Type, and by its content where servers send JSON as text. Pure
functions."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

import msgspec
from esb_plugins.adapters.http.connection import Response

from esb import Codec, ContentType, DecodeError

_VAGUE_TYPES: Final = ("", "text/plain", "text/html", "application/octet-stream", "binary/octet-stream")
"""Types that small servers send with every response, whatever it contains."""
_BEGIN_OF_JSON: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*[{\[]")


def media_type_of(response: Response) -> str:
    """Returns the Content-Type of a response, or `application/json` for a JSON object or list that is called text."""
    declared = response.headers.get("content-type", "")
    if ContentType.parse(declared).name not in _VAGUE_TYPES or not _BEGIN_OF_JSON.match(response.body):
        return declared
    try:
        msgspec.json.decode(to_utf_8(response), type=msgspec.Raw)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return declared
    return "application/json"


def format_of(media: str) -> str:
    """Returns "json" or "xml" for a media type of these formats, else ""."""
    format = ContentType.parse(media).format
    return format if format in ("json", "xml") else ""


def parse_body(response: Response, media: str, codecs: Mapping[str, Codec]) -> Any:
    """Returns the tree of a body of this media type, if it is JSON or XML, else its text. Raises MessageError when the
    body is not in its format."""
    codec = codecs.get(format_of(media))
    body = to_utf_8(response)
    return body.decode("utf-8", "replace") if codec is None else codec.decode(body).tree


def to_utf_8(response: Response) -> bytes:
    """Returns the body so that a codec reads it in the charset of its header. A body that is not in this charset stays
    as it is, and the codec reports it."""
    try:
        return ContentType.parse(response.headers.get("content-type", "")).to_utf_8(response.body)
    except DecodeError:
        return response.body
