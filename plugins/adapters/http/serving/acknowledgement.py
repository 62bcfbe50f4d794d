"""Builds the response to an accepted message that has no reply.

This is the most frequent response, so its head is written as one text."""

from collections.abc import Mapping
from datetime import datetime
from http import HTTPStatus
from typing import Final
from zoneinfo import ZoneInfo

import msgspec
from aiohttp import HttpVersion11, web
from aiohttp.helpers import rfc822_formatted_time
from esb_plugins.adapters.http.serving.problems import build_response

from esb import Accepted, CaselessHeaders, Context, Incoming, MessageError, ReplyHeaders

MESSAGES_PATH: Final = "/messages/"
"""The path under which a sender reads the status of a message that was answered with 202, unless a route has it."""

_json: Final = msgspec.json.Encoder().encode
_HEADS: Final = {
    status: f"HTTP/1.1 {status} {HTTPStatus(status).phrase}\r\nContent-Type: application/json\r\nServer: esb\r\n"
    for status in (200, 201, 202)
}


class OwnHeaders:
    """Fills the `headers` of a source's `reply` for each request. The object is false if there are none."""

    def __init__(self, context: Context) -> None:
        self._headers = ReplyHeaders(context.reply_headers, context)
        self._context = context

    def __bool__(self) -> bool:
        return bool(self._headers)

    def fill(self, incoming: Incoming, uid: str = "") -> dict[str, str]:
        """Returns the headers with the values of this request and the message id `uid`.

        Raises MessageError. Call it before `accept` too, so that a request that lacks a value is not stored."""
        now = datetime.fromtimestamp(self._context.clock.now(), ZoneInfo(self._context.time_zone))
        message = {"header": CaselessHeaders(incoming.headers), "source": incoming.about, "message": {"id": uid}}
        return self._headers.fill({**message, "now": now, "today": now.date()})

    def add(self, incoming: Incoming, accepted: Accepted, bus_headers: dict[str, str]) -> None:
        """Adds the headers to `bus_headers`. A failure is only logged, because the message is stored already."""
        try:
            bus_headers.update(self.fill(incoming, accepted.id))
        except MessageError as error:
            self._context.logger("http").error("the reply of %s lacks its headers: %s", accepted.id, error.code)


def acknowledge(
    request: web.BaseRequest, status: int, accepted: Accepted, bus_headers: Mapping[str, str]
) -> web.StreamResponse:
    """Returns the response that tells a sender the id of its message.

    For a connection that stays open in HTTP/1.1 the bytes are built here. aiohttp builds all other responses."""
    body = _json({"id": accepted.id, "duplicate": accepted.duplicate})
    has_location = status == 202 and not (bus_headers and "location" in map(str.lower, bus_headers))
    query = f"?variant={accepted.variant}" if accepted.variant else ""
    if status in _HEADS and request.keep_alive and request.version == HttpVersion11 and request.method != "HEAD":
        location = f"Location: {MESSAGES_PATH}{accepted.id}{query}\r\n" if has_location else ""
        lines = (
            "".join([f"{name}: {text}\r\n" for name, text in bus_headers.items()]) + location
            if bus_headers
            else location
        )
        head = f"{_HEADS[status]}{lines}Content-Length: {len(body)}\r\nDate: {rfc822_formatted_time()}\r\n\r\n"
        return _WrittenResponse(head.encode() + body)
    headers = {"Location": MESSAGES_PATH + accepted.id + query, **bus_headers} if has_location else bus_headers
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
