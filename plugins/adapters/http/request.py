"""Parses and checks the headers and the query of a request. Pure functions."""

from __future__ import annotations

import codecs
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl

from aiohttp import web
from esb_plugins.adapters.http.header_syntax import CONTROL_CHARACTER
from esb_plugins.adapters.http.problems import RequestRefused

from esb import ContentType, Reply


def lowercase_headers(request: web.BaseRequest) -> dict[str, str]:
    """Returns the headers with names in lower case. Repeated ones are joined; values that are not UTF-8 are decoded as
    Latin-1."""
    headers: dict[str, str] = {}
    for name, value in request.headers.items():
        key = name.lower()
        if not value.isascii():
            value = _decode_header(value)
        headers[key] = f"{headers[key]}, {value}" if key in headers else value
    return headers


def _decode_header(value: str) -> str:
    try:
        value.encode()
    except UnicodeEncodeError:
        return value.encode("utf-8", "surrogateescape").decode("latin-1")
    return value


def parse_query(text: str) -> dict[str, Any]:
    """Parses the query. A field that occurs several times becomes a list. Raises RequestRefused."""
    if not text:
        return {}
    fields: dict[str, Any] = {}
    try:
        for name, value in parse_qsl(text, keep_blank_values=True, errors="strict", max_num_fields=1000):
            earlier = fields.get(name)
            fields[name] = value if earlier is None else [*(earlier if isinstance(earlier, list) else [earlier]), value]
    except ValueError as error:
        raise RequestRefused("A316", "the query is not UTF-8, or has over 1000 fields") from error
    return fields


def idempotency_key(request: web.BaseRequest, headers: Mapping[str, str]) -> str | None:
    """Returns the Idempotency-Key header, without the quotes that its draft standard requires. Raises RequestRefused
    for an invalid key and for two headers, which would be joined to a different key."""
    header = headers.get("idempotency-key")
    if header is None:
        return None
    if len(request.headers.getall("Idempotency-Key")) > 1:
        raise RequestRefused("A316", "a request has one Idempotency-Key")
    key = header.strip()
    if len(key) > 1 and key[0] == key[-1] == '"':
        key = key[1:-1]
    if not key or len(key) > 255:
        raise RequestRefused("A316", "an Idempotency-Key has 1 to 255 characters")
    return key


def check_charset(media: ContentType, wanted: str | None) -> None:
    """Raises RequestRefused when a charset is unknown, or another one than the route reads."""
    if not media.encoding:
        raise RequestRefused("A315", "the Content-Type's charset is unknown")
    if wanted is not None and media.encoding not in (codecs.lookup(wanted).name, "ascii"):
        raise RequestRefused("A315", f"this route reads {wanted}")


def check_transfer_coding(headers: Mapping[str, str]) -> None:
    """Raises RequestRefused for another coding than `chunked`, which the server would leave in the body."""
    if "transfer-encoding" in headers and headers["transfer-encoding"].strip().lower() != "chunked":
        raise RequestRefused("A322", "only chunked is read; send a packed body with Content-Encoding")


def is_writable(reply: Reply) -> bool:
    """Whether a reply is valid for HTTP: it has a final status, and no control character in a header."""
    headers = "".join((reply.media_type, *reply.headers, *reply.headers.values()))
    return 200 <= reply.status <= 599 and not CONTROL_CHARACTER.search(headers)
