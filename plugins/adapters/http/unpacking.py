"""Unpacks responses. Some servers and caches send packed ones to every client, whatever it accepts. Pure functions."""

from __future__ import annotations

from typing import Final

from esb_plugins.adapters.http.connection import Response

from esb import Decompressor

_PACKED_BEGINS: Final = (b"\x1f\x8b", b"x\x01", b"x\x9c", b"x\xda")


def unpack(response: Response, limit: int) -> Response:
    """Returns the response with its body unpacked, if it is gzip or deflate. The response is incomplete when its packed
    body is, or when the unpacked one is longer than `limit`. A body that is not packed stays as it is."""
    for header in ("transfer-encoding", "content-encoding"):
        if header in response.headers and response.body:
            coding = response.headers[header].lower().removesuffix("chunked").strip(", \t")
            if coding in Decompressor.CODINGS:
                body, is_complete = _inflate(response.body, coding, limit)
                headers = {
                    name: text for name, text in response.headers.items() if name not in (header, "content-length")
                }
                response = Response(response.status, headers, body, response.is_complete and is_complete)
    return response


def _inflate(data: bytes, coding: str, limit: int) -> tuple[bytes, bool]:
    """Returns at most `limit` bytes, and whether these are all."""
    body = bytearray()
    try:
        for piece in Decompressor(coding).unpack([data]):
            body += piece
            if len(body) > limit:
                return bytes(body[:limit]), False
    except ValueError:
        return (bytes(body), False) if body or data.startswith(_PACKED_BEGINS) else (data, True)
    return bytes(body), True
