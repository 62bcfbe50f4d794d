"""Stand-ins for the other side of `http`, `poll` and the protocols on top of HTTP, for `esb plugin check`."""

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any, Final

from esb_plugins.adapters.peer_moves import next_move

from esb import Script, SourcePeer, Verdict, serve_streams

_STATUS_OF_MOVE: Final = frozendict({"yes": 200, "no": 422, "later": 503})
_JSON: Final = {"Content-Type": "application/json"}


async def read_http_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """Reads a request or a response, and returns its head and its body."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: *(\d+)", head)
    return head, await reader.readexactly(int(length[1]) if length else 0)


def http_message(first_line: bytes, body: bytes = b"", headers: Mapping[str, str] = _JSON) -> bytes:
    """Builds the bytes of an HTTP request or response with this first line."""
    fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items()).encode()
    return b"%b\r\nHost: check\r\n%bContent-Length: %d\r\n\r\n%b" % (first_line, fields, len(body), body)


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """Plays a server that answers each request as the script says. Yields the options of the target."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            _, body = await read_http_message(reader)
            move = await next_move(script, body)
            if move == "close":
                return
            if move != "silence":
                writer.write(http_message(b"HTTP/1.1 %d Status" % _STATUS_OF_MOVE[move]))

    async with serve_streams(serve) as address:
        yield {"http": f"POST http://{address}/orders/{{body.id}}"}


def posting_peer(
    options: Mapping[str, Any], write_request: Callable[[bytes], bytes], judge: Callable[[int, bytes], Verdict]
) -> SourcePeer:
    """Plays a client that posts each message on a new connection. `judge` gets the status and the whole response."""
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
            writer.write(write_request(message))
            try:
                answers.append(b"".join(await read_http_message(reader)))
            except OSError, EOFError:
                return "none"
        return judge(int(answers[-1].split()[1]), answers[-1])

    return SourcePeer(options, send, sections={"bus": {"http": f"{host}:{port}"}}, answers=answers)


def _judge_status(status: int, response: bytes) -> Verdict:
    if status < 300:
        return "yes"
    return "later" if status == 429 or status >= 500 else "no"


@asynccontextmanager
async def source_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Plays a client that posts JSON."""
    yield posting_peer({}, lambda message: http_message(b"POST /orders/north HTTP/1.1", message), _judge_status)


@asynccontextmanager
async def poll_peer(folder: Path) -> AsyncIterator[SourcePeer]:
    """Plays an API with numbered items. An item is acknowledged when a request asks only for later ones."""
    items: list[tuple[bytes, asyncio.Event]] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head, _ = await read_http_message(reader)
            match = re.search(rb"since=(\d+)", head)
            if match is None:
                return
            since = int(match[1])
            for _, acknowledged in items[:since]:
                acknowledged.set()
            writer.write(
                http_message(b"HTTP/1.1 200 OK", b'{"data":[%b]}' % b",".join(item for item, _ in items[since:]))
            )

    async def send(message: bytes) -> Verdict:
        items.append((b'{"updated":%d,"order":%b}' % (len(items) + 1, message), asyncio.Event()))
        await items[-1][1].wait()
        return "yes"

    async with serve_streams(serve) as address:
        url = f"GET http://{address}/orders?since={{state.since}}"
        yield SourcePeer({"poll": url, "every": "50ms", "start": {"since": 0}}, send)
