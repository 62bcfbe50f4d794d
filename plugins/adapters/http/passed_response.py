"""Passes a response on to the caller: whole for a request that was passed on, else with some of its headers."""

import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from typing import Final
from urllib.parse import urlsplit

import msgspec
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.options import CONTROL_CHARACTER
from esb_plugins.adapters.http.outcome import describe_incomplete
from esb_plugins.adapters.http.passed_request import hop_by_hop
from msgspec.structs import replace

from esb import Context, Delivery, Receipt, Reply

_NOT_COPIED: Final = frozenset({"content-type", "set-cookie", "proxy-authenticate", "alt-svc"})
"""Headers that have a field of `Reply`, and those about the way to the backend, which is not the caller's."""
_OF_SERVER: Final = frozenset({"content-length", "content-type", "date", "server"})
"""Headers that esb writes for its own response."""
_USUAL_HEADERS: Final = re.compile(
    r"vary|via|age|pragma|expires|cache-control|accept-ranges|nel|report-to|server-timing|x-powered-by|x-aspnet.*"
    r"|x-(?:content-type|frame|download)-options|x-xss-protection|x-cache|strict-transport-security"
    r"|(?:access-control|cross-origin|cf)-.*|.*-policy|.*(?:request|trace|correlation)-?id"
)
"""Headers for browsers, caches and logs, which most servers send with every response. Only the trace names them."""
_MAX_LOGGED_NAMES: Final = 200


class ResponseHeaders:
    """Passes the headers that the option `response_headers` lists on to the caller.

    Without that option the log names each unusual header that is left out, once."""

    def __init__(self, patterns: Sequence[str] | None, context: Context) -> None:
        self._patterns = patterns
        self._log = context.logger("http")
        self._logged_names: set[str] = set()

    def add(self, receipt: Receipt, response: Response, delivery: Delivery) -> Receipt:
        """Returns the receipt with the listed headers in its reply. The record of the attempt names the others."""
        if (reply := receipt.reply) is None:
            return receipt
        others = response.headers.keys() - reply.headers.keys() - hop_by_hop(response.headers) - _OF_SERVER
        listed = {
            name
            for name in others - _NOT_COPIED
            for pattern in self._patterns or ()
            if fnmatchcase(name, pattern.lower())
        }
        passed = {
            name: _as_text(text)
            for name, text in response.headers.items()
            if name in listed and not CONTROL_CHARACTER.search(text)
        }
        delivery.exchange.note_left_out(others - passed.keys())
        left_out = sorted(name for name in others - _NOT_COPIED if not _USUAL_HEADERS.fullmatch(name))
        if (
            self._patterns is None
            and not self._logged_names.issuperset(left_out)
            and len(self._logged_names) < _MAX_LOGGED_NAMES
        ):
            self._logged_names.update(left_out)
            self._log.info(
                "D550 headers of the response are left out: %.500s. See the option response_headers",
                ", ".join(left_out),
            )
        return replace(receipt, reply=replace(reply, headers={**reply.headers, **passed})) if passed else receipt


def passed_receipt(response: Response, method: str, base: str, prefix: str) -> Receipt:
    """Returns a receipt with the whole response as its reply, whatever the status is.

    In the headers with a location, the target's URL `base` is replaced by `prefix`, under which the caller knows it."""
    received = {name: value if value.isascii() else _as_text(value) for name, value in response.headers.items()}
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
    """Decodes a header as UTF-8 where that is possible, so that the caller gets the same bytes.

    The client reads a header as Latin-1, and the server writes it as UTF-8."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def _for_caller(address: str, base: str, prefix: str) -> str:
    """Replaces the target's URL, or its path, at the beginning of an address. Any other address stays."""
    path = urlsplit(base).path.rstrip("/")
    base_match = re.match(rf"(?:{re.escape(base.rstrip('/'))}|(?=/){re.escape(path)})(?=[/?#]|$)", address)
    if base_match is None or address.startswith(("//", "/\\"), base_match.end()):
        return address
    return prefix + address[base_match.end() :] if prefix else "/" + address[base_match.end() :].removeprefix("/")


def _bad_gateway(reason: str) -> Receipt:
    """Returns a receipt that gives the caller a 502.

    An error would send the request again, although the backend has answered it."""
    problem = {"type": "urn:esb:D454", "title": "no usable response", "status": 502, "code": "D454", "detail": reason}
    reply = Reply(status=502, body=msgspec.json.encode(problem), media_type="application/problem+json")
    return Receipt(note=reason, reply=reply)
