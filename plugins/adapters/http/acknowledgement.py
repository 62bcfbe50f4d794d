"""The response to an accepted message that has no reply. It is the usual one, so its head is written as one text."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

import msgspec
from aiohttp import HttpVersion11, web
from aiohttp.helpers import rfc822_formatted_time
from esb_plugins.adapters.http.problems import build_response

from esb import Accepted

MESSAGES_PATH: Final = "/messages/"
"""The path under which a sender reads the status of a message that was answered with 202, unless a route has it."""

_json: Final = msgspec.json.Encoder().encode
_HEADS: Final = {
    status: f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Type: application/json\r\nServer: esb\r\n"
    for status in (200, 201, 202)
}


def acknowledge(
    request: web.BaseRequest, status: int, accepted: Accepted, more: Mapping[str, str]
) -> web.StreamResponse:
    """Returns the response with the id of a message. aiohttp writes it unless the connection stays open in HTTP/1.1.
    `more` are headers of the bus."""
    body = _json({"id": accepted.id, "duplicate": accepted.duplicate})
    if status in _HEADS and request.keep_alive and request.version == HttpVersion11 and request.method != "HEAD":
        location = f"Location: {MESSAGES_PATH}{accepted.id}\r\n" if status == 202 else ""
        lines = "".join([f"{name}: {text}\r\n" for name, text in more.items()]) + location if more else location
        head = f"{_HEADS[status]}{lines}Content-Length: {len(body)}\r\nDate: {rfc822_formatted_time()}\r\n\r\n"
        return _WrittenResponse(head.encode() + body)
    headers = {"Location": MESSAGES_PATH + accepted.id, **more} if status == 202 else more
    return build_response(status, body, "application/json", headers)


class _WrittenResponse(web.StreamResponse):
    """A whole response as bytes, after which the connection stays open. It has only the members that the server uses to
    send it."""

    keep_alive = True

    def __init__(self, content: bytes) -> None:
        super().__init__()
        self._content = content

    async def prepare(self, request: web.BaseRequest) -> None:
        await request.writer.write_eof(self._content)

    async def write_eof(self, data: bytes = b"") -> None:
        """Does nothing: `prepare` has written the whole response."""
