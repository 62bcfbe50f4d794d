"""Reads and decompresses the body of a request, within limits for size and time."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from typing import Final

from aiohttp import web
from esb_plugins.adapters.http.serving.problems import BodyBroken, RequestRefused
from msgspec import Struct

from esb import Decompressor

MAX_INLINE_BYTES: Final = 65_536
"""Smaller bodies are passed on as bytes, larger ones as a stream."""

MIN_BYTES_PER_S: Final = 10_000
"""Rate at which a slow sender may go on after the body timeout."""


class BodyLimits(Struct, frozen=True):
    """The limits for reading the body of one request.

    `size` is the maximum in bytes, decompressed. `seconds` is the time limit, which MIN_BYTES_PER_S extends. Without
    `unpacks` a compressed body stays as it is."""

    size: int
    seconds: float
    unpacks: bool = True


def check_size(size: int, limit: int) -> None:
    """Raises RequestRefused if a size is over the limit."""
    if size > limit:
        raise RequestRefused("A313", f"at most {limit} bytes are taken")


def make_decompressor(request: web.BaseRequest) -> Decompressor | None:
    """Returns the decompressor for the Content-Encoding, or None. Raises RequestRefused for an unknown encoding."""
    encoding = request.headers.get("Content-Encoding")
    if encoding is None or encoding.strip().lower() in ("", "identity"):
        return None
    if encoding.strip().lower() not in Decompressor.CODINGS:
        raise RequestRefused(
            "A315", "the body's Content-Encoding is unknown", headers={"Accept-Encoding": "gzip, deflate"}
        )
    return Decompressor(encoding.strip().lower())


async def read_body(request: web.BaseRequest, limits: BodyLimits) -> bytes | AsyncGenerator[bytes]:
    """Returns the whole body, or a stream if it is larger than MAX_INLINE_BYTES. Raises RequestRefused; the stream
    raises BodyBroken."""
    decompressor = make_decompressor(request) if limits.unpacks else None
    check_size(request.content_length or 0, limits.size)
    if decompressor is None and request.content.is_eof():
        body = request.content.read_nowait()
        check_size(len(body), limits.size)
        return body
    pieces = _read_pieces(request, limits, decompressor)
    buffered: list[bytes] = []
    size = 0
    async for piece in pieces:
        buffered.append(piece)
        size += len(piece)
        if size > MAX_INLINE_BYTES:
            return _replay_and_continue(buffered, pieces)
    return b"".join(buffered)


async def read_whole_body(request: web.BaseRequest, limits: BodyLimits) -> bytes:
    """Reads the whole body into memory, which checking a signature needs. Raises RequestRefused."""
    return await collect(await read_body(request, limits))


async def check_beginning(
    body: bytes | AsyncGenerator[bytes], check: Callable[[bytes], None]
) -> bytes | AsyncGenerator[bytes]:
    """Calls `check` with the beginning of a body, and returns the body. Raises the errors of `check`."""
    begin, whole = await peek(body)
    try:
        check(begin)
    except RequestRefused:
        if not isinstance(body, bytes):
            await body.aclose()
        raise
    return whole


async def peek(body: bytes | AsyncIterator[bytes]) -> tuple[bytes, bytes | AsyncGenerator[bytes]]:
    """Returns the beginning of a body, and the whole body to read instead."""
    if isinstance(body, bytes):
        return body, body
    first = await anext(body, b"")
    return first, _put_back(first, body)


async def _put_back(first: bytes, rest: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    """Yields a piece that was read already, and then the rest of its stream."""
    try:
        yield first
        async for piece in rest:
            yield piece
    finally:
        if isinstance(rest, AsyncGenerator):
            await rest.aclose()


async def collect(body: bytes | AsyncGenerator[bytes]) -> bytes:
    """Reads a body into memory. Raises RequestRefused."""
    if isinstance(body, bytes):
        return body
    try:
        return b"".join([piece async for piece in body])
    except BodyBroken as broken:
        raise broken.refused from broken


async def _replay_and_continue(buffered: list[bytes], pieces: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Yields the buffered pieces and then the others. A refusal becomes BodyBroken, because `accept` is reading."""
    try:
        async with aclosing(pieces):
            while buffered:
                yield buffered.pop(0)
            async for piece in pieces:
                yield piece
    except RequestRefused as refused:
        raise BodyBroken(refused) from refused


async def _read_pieces(
    request: web.BaseRequest, limits: BodyLimits, decompressor: Decompressor | None
) -> AsyncGenerator[bytes]:
    """Yields the unpacked body as it arrives. Raises RequestRefused if it is too large, too slow or damaged."""
    loop = asyncio.get_running_loop()
    started = loop.time()
    received_bytes = unpacked_bytes = 0
    try:
        while True:
            deadline = started + limits.seconds + received_bytes / MIN_BYTES_PER_S
            data = await _read_piece(request, deadline - loop.time())
            if not data:
                break
            received_bytes += len(data)
            check_size(received_bytes, limits.size)
            pieces = [data] if decompressor is None else decompressor.feed(data)
            for piece in pieces:
                unpacked_bytes += len(piece)
                check_size(unpacked_bytes, limits.size)
                yield piece
        # Some clients send the header with every request, also with a GET.
        if decompressor is not None and (received_bytes or request.method in ("POST", "PUT", "PATCH")):
            decompressor.end()
    except ValueError as error:
        raise RequestRefused("A316", f"the body does not fit its Content-Encoding: {error}") from error


async def _read_piece(request: web.BaseRequest, timeout: float) -> bytes:
    """Returns the next bytes of the body, or none at its end. Raises RequestRefused."""
    try:
        async with asyncio.timeout(timeout):
            return await request.content.readany()
    except TimeoutError as error:
        raise RequestRefused("A317", "the body did not come in time") from error
    except RequestRefused:
        raise
    except Exception as error:  # aiohttp raises various errors for bad framing and for a lost connection
        raise RequestRefused("A316", "the body is not framed as its headers say, or broke off") from error
