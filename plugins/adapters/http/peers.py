"""Stand-ins for the other side of `http` and `poll`, for `esb plugin check`."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move

from esb import Script, SourcePeer, Verdict, serve_streams

_STATUS_OF_MOVE: Final = {"yes": 200, "no": 422, "later": 503}


async def _read_http_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """Reads a request or a response, and returns its head and its body."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: *(\d+)", head)
    return head, await reader.readexactly(int(length[1]) if length else 0)


def _http_message(first_line: bytes, body: bytes = b"") -> bytes:
    """Builds the bytes of an HTTP request or response with this first line and a JSON body."""
    head = b"%b\r\nHost: check\r\nContent-Type: application/json\r\nContent-Length: %d" % (first_line, len(body))
    return head + b"\r\n\r\n" + body


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Plays a server that answers each request as the script says. Yields the options of the target."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            _, body = await _read_http_message(reader)
            move = await next_move(script, body)
            if move == "close":
                return
            if move != "silence":
                writer.write(_http_message(b"HTTP/1.1 %d Status" % _STATUS_OF_MOVE[move]))

    async with serve_streams(serve) as address:
        yield {"http": f"POST http://{address}/orders/{{body.id}}"}


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Plays a client that posts each message on a new connection."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        host, port = probe.getsockname()
    answers: list[bytes] = []

    async def send(message: bytes) -> Verdict:
        while True:
            try:
                reader, writer = await asyncio.open_connection(host, port)
                break
            except ConnectionRefusedError:  # the source is starting
                await asyncio.sleep(0.02)
        with closing(writer):
            writer.write(_http_message(b"POST /orders/north HTTP/1.1", message))
            try:
                answers.append(b"".join(await _read_http_message(reader)))
            except (OSError, EOFError):
                return "none"
        status = int(answers[-1].split()[1])
        if status < 300:
            return "yes"
        return "later" if status == 429 or status >= 500 else "no"

    yield SourcePeer({}, send, sections={"bus": {"http": f"{host}:{port}"}}, answers=answers)


@asynccontextmanager
async def poll_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Plays an API with numbered items. An item is acknowledged when a request asks only for later ones."""
    items: list[tuple[bytes, asyncio.Event]] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head, _ = await _read_http_message(reader)
            match = re.search(rb"since=(\d+)", head)
            if match is None:
                return
            since = int(match[1])
            for _, acknowledged in items[:since]:
                acknowledged.set()
            writer.write(
                _http_message(b"HTTP/1.1 200 OK", b'{"data":[%b]}' % b",".join(item for item, _ in items[since:]))
            )

    async def send(message: bytes) -> Verdict:
        items.append((b'{"updated":%d,"order":%b}' % (len(items) + 1, message), asyncio.Event()))
        await items[-1][1].wait()
        return "yes"

    async with serve_streams(serve) as address:
        url = f"GET http://{address}/orders?since={{state.since}}"
        yield SourcePeer({"poll": url, "every": "50ms", "start": {"since": 0}}, send)
