"""Converts the response to a request that was passed on to the reply for its caller. Pure functions."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import urlsplit

import msgspec
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.options import CONTROL_CHARACTER
from esb_plugins.adapters.http.outcome import describe_incomplete
from esb_plugins.adapters.http.passed_request import hop_by_hop

from esb import Receipt, Reply

_NOT_COPIED: Final = frozenset({"content-type", "set-cookie", "proxy-authenticate", "alt-svc"})
"""Headers that have a field of `Reply`, and those about the way to the backend, which is not the caller's."""


def passed_receipt(response: Response, method: str, base: str, prefix: str) -> Receipt:
    """The receipt with the response as its reply, whatever the status is. The caller knows the URL `base` of the target
    as `prefix`."""
    received = {name: _as_text(value) for name, value in response.headers.items()}
    if not response.is_complete:
        return _bad_gateway(f"answered {response.status}, but {describe_incomplete(response)}")
    if response.status > 599 or CONTROL_CHARACTER.search("".join(received.values())):
        return _bad_gateway(f"answered {response.status}, but HTTP does not allow its status or one of its headers")
    left_out = (hop_by_hop(received) | _NOT_COPIED) - ({"content-length"} if method == "HEAD" else set())
    headers = {name: value for name, value in received.items() if name not in left_out}
    for name in headers.keys() & {"location", "content-location"}:
        headers[name] = _for_caller(headers[name], base, prefix)
    reply = Reply(
        status=response.status,
        body=response.body,
        headers=headers,
        media_type=received.get("content-type", ""),
        cookies=tuple(map(_as_text, response.cookies)),
    )
    return Receipt(note=str(response.status), reply=reply)


def _as_text(value: str) -> str:
    """The client reads a header as Latin-1, and the server writes it as UTF-8."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def _for_caller(address: str, base: str, prefix: str) -> str:
    """Replaces the target's URL, or its path, at the beginning of an address. Any other address stays."""
    path = urlsplit(base).path.rstrip("/")
    own = re.match(rf"(?:{re.escape(base.rstrip('/'))}|(?=/){re.escape(path)})(?=[/?#]|$)", address)
    if own is None or address.startswith(("//", "/\\"), own.end()):
        return address
    return prefix + address[own.end() :] if prefix else "/" + address[own.end() :].removeprefix("/")


def _bad_gateway(reason: str) -> Receipt:
    """The backend has answered, so the request is not sent again."""
    problem = {"type": "urn:esb:D454", "title": "no usable response", "status": 502, "code": "D454", "detail": reason}
    reply = Reply(status=502, body=msgspec.json.encode(problem), media_type="application/problem+json")
    return Receipt(note=reason, reply=reply)
