"""Senders that misbehave get a bounded 4xx or a closed connection, and others are served."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

import pytest
from esb_plugins.adapters.http.source import SOURCE
from support.plugin_context import FakeAccept, FakeServices, make_context, make_listener, options_of, running
from support.waiting import pace, until


class OpenSource:
    """A listening route, and raw connections to it."""

    def __init__(self, port: int, accept: FakeAccept, server: Any) -> None:
        self.port = port
        self.accept = accept
        self.server = server

    async def open(self, first: bytes = b"") -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """`first` is sent before the listener accepts the connection, so that none of its timeouts can end earlier."""
        line = socket.create_connection(("127.0.0.1", self.port))
        line.setblocking(False)
        rest = first[line.send(first) :]
        reader, writer = await asyncio.open_connection(sock=line)
        if rest:
            writer.write(rest)
        return reader, writer

    async def say(self, first: bytes = b"", *pieces: bytes, pause: float = 0) -> bytes:
        """Everything that comes back until the connection is closed."""
        reader, writer = await self.open(first)
        with closing(writer):
            output = asyncio.ensure_future(_all(reader))
            with suppress(ConnectionError):
                for piece in pieces:
                    await pace(pause)
                    if writer.is_closing():
                        break
                    writer.write(piece)
                    await writer.drain()
            return await asyncio.wait_for(output, 60)

    async def serves(self) -> bool:
        """Somebody well-behaved is answered."""
        output = await self.say(b"POST /orders HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")
        return output.startswith(b"HTTP/1.1 202")


def status(output: bytes) -> int:
    """The status of the first answer."""
    return int(output.split(b" ", 2)[1])


async def _all(reader: asyncio.StreamReader) -> bytes:
    found = b""
    with suppress(ConnectionError):
        while data := await reader.read(65_536):
            found += data
    return found


@asynccontextmanager
async def open_source(options: dict[str, Any] | None = None, **listener: Any) -> AsyncIterator[OpenSource]:
    services = FakeServices(listeners={"default": make_listener(**listener)})
    accept = FakeAccept()
    made = options_of(SOURCE, http="POST /orders", **(options or {}))
    async with services, SOURCE.open(made, make_context(services)) as source, running(source, accept):
        shared = await services.shared(("http", "default"), lambda: None)
        await until(lambda: shared.port)
        yield OpenSource(shared.port, accept, shared._server)


HEAD = b"POST /orders HTTP/1.1\r\nHost: x\r\n"

MALFORMED = {
    "both lengths": HEAD + b"Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "te then cl": HEAD + b"Transfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
    "two lengths": HEAD + b"Content-Length: 5\r\nContent-Length: 6\r\n\r\nhello!",
    "length is no number": HEAD + b"Content-Length: five\r\n\r\nhello",
    "negative length": HEAD + b"Content-Length: -5\r\n\r\nhello",
    "signed length": HEAD + b"Content-Length: +5\r\n\r\nhello",
    "unknown coding": HEAD + b"Transfer-Encoding: xchunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n",
    "chunk size overflow": HEAD + b"Transfer-Encoding: chunked\r\n\r\nFFFFFFFFFFFFFFFFF\r\nhello",
    "chunk size is no number": HEAD + b"Transfer-Encoding: chunked\r\n\r\nzz\r\nhello\r\n0\r\n\r\n",
    "chunk longer than said": HEAD + b"Transfer-Encoding: chunked\r\n\r\n3\r\nhello\r\n0\r\n\r\n",
    "no version": b"POST /orders\r\n\r\n",
    "http 0.9": b"GET /orders\r\n",
    "http 2": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    "tls": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + b"\0" * 50,
    "no host": b"POST /orders HTTP/1.1\r\nContent-Length: 2\r\n\r\nok",
    "two hosts": HEAD + b"Host: y\r\nContent-Length: 2\r\n\r\nok",
    "space before colon": HEAD + b"Content-Length : 2\r\n\r\nok",
    "folded header": HEAD + b"X-A: b\r\n c\r\nContent-Length: 2\r\n\r\nok",
    "nul in header": HEAD + b"X-A: b\0c\r\nContent-Length: 2\r\n\r\nok",
    "bare cr": HEAD + b"X-A: b\rContent-Length: 2\r\n\r\nok",
    "space in path": b"POST /or ders HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nok",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MALFORMED)
async def test_a_request_that_is_not_well_formed_is_400_and_never_a_message(name: str) -> None:
    async with open_source(header_timeout="300ms", body_timeout="300ms") as there:
        output = await there.say(MALFORMED[name])
        assert status(output) in (400, 408), output
        assert b"Server: esb\r\n" in output
        assert b"aiohttp" not in output.lower()
        assert b"traceback" not in output.lower()
        assert there.accept.taken == []
        assert await there.serves()


async def test_a_broken_chunk_after_good_ones_is_400_at_once() -> None:
    async with open_source() as there:
        begun = HEAD + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n"
        output = await there.say(begun, b"xyz\r\n", pause=0.05)
        head, _, body = output.partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 400")
        assert json.loads(body)["code"] == "A316"
        assert there.accept.taken == []


async def test_a_chunk_that_breaks_in_a_large_body_stores_nothing() -> None:
    async with open_source() as there:
        big = b"20000\r\n" + b"x" * 0x20000 + b"\r\n"
        output = await there.say(HEAD + b"Transfer-Encoding: chunked\r\n\r\n" + big, b"xyz\r\n", pause=0.05)
        assert output.startswith(b"HTTP/1.1 400")
        assert there.accept.taken == []


@pytest.mark.parametrize("pieces", [1, 7])
async def test_a_head_over_the_limit_is_431(pieces: int) -> None:
    async with open_source(max_header="16KiB") as there:
        head = HEAD + b"".join(b"X-%d: %s\r\n" % (n, b"y" * 900) for n in range(70))
        step = len(head) // pieces + 1
        output = await there.say(*(head[at : at + step] for at in range(0, len(head), step)), b"\r\n")
        assert status(output) == 431
        assert there.accept.taken == []


async def test_ten_thousand_headers_are_431() -> None:
    async with open_source(max_header="1MB") as there:
        output = await there.say(HEAD + b"".join(b"X-%d: y\r\n" % n for n in range(10_000)) + b"\r\n")
        assert status(output) == 431
        assert await there.serves()


async def test_a_head_that_comes_a_byte_at_a_time_is_cut_off() -> None:
    """Slowloris: the time counts from the first byte, whatever still trickles in."""
    async with open_source(header_timeout="1s", max_header="1MB") as there:
        reader, writer = await there.open(HEAD + b"X-Endless: ")
        closed = asyncio.ensure_future(_all(reader))
        while not closed.done():
            if not writer.is_closing():
                writer.write(b"x")
            await pace(0.03)
        writer.close()
        output = closed.result()
        assert output in (b"",) or output.startswith(b"HTTP/1.1 408")
        assert await there.serves()


async def test_a_connection_that_says_nothing_is_closed() -> None:
    async with open_source(header_timeout="100ms") as there:
        assert await there.say() == b""


async def test_a_connection_that_goes_idle_after_a_request_is_closed() -> None:
    async with open_source(idle_timeout="100ms") as there:
        output = await there.say(HEAD + b"Content-Length: 2\r\n\r\nok")
        assert output.startswith(b"HTTP/1.1 202")


async def test_the_second_head_on_a_connection_has_its_time_too() -> None:
    async with open_source(header_timeout="300ms") as there:
        reader, writer = await there.open(HEAD + b"Content-Length: 2\r\n\r\nok")
        with closing(writer):
            assert (await reader.readuntil(b"}")).startswith(b"HTTP/1.1 202")
            writer.write(b"POST /ord")
            assert b"HTTP/1.1 408" in await _all(reader)


async def test_a_body_that_trickles_is_408() -> None:
    async with open_source(body_timeout="200ms") as there:
        head = HEAD + b"Content-Length: 1000\r\n\r\n"
        output = await there.say(head, *([b"x"] * 15), pause=0.03)
        assert output.startswith(b"HTTP/1.1 408")
        assert there.accept.taken == []
        assert await there.serves()


async def test_a_sender_that_leaves_in_the_middle_of_its_body_leaves_nothing() -> None:
    async with open_source() as there:
        _, writer = await there.open()
        writer.write(HEAD + b"Content-Length: 1000000\r\n\r\n" + b"x" * 200_000)
        await writer.drain()
        writer.close()
        await writer.wait_closed()
        assert await there.serves()
        assert [taken.body for taken in there.accept.taken] == [b"ok"]


async def test_expect_continue_is_answered_only_when_the_body_would_be_taken() -> None:
    expect = b"Expect: 100-continue\r\nConnection: close\r\n"
    async with open_source({"max_body": "10B"}) as there:
        output = await there.say(HEAD + expect + b"Content-Length: 2\r\n\r\n", b"ok", pause=0.05)
        assert output.startswith(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 202")
        output = await there.say(HEAD + expect + b"Content-Length: 11\r\n\r\n")
        assert output.startswith(b"HTTP/1.1 413")
        output = await there.say(HEAD + b"Expect: 200-ok\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")
        assert output.startswith(b"HTTP/1.1 417")
        output = await there.say(HEAD.replace(b"/orders", b"/nowhere") + expect + b"Content-Length: 2\r\n\r\n")
        assert output.startswith(b"HTTP/1.1 404")


@pytest.mark.parametrize(("path", "refusal"), [(b"/orders", 413), (b"/nowhere", 404)])
async def test_the_rest_of_a_refused_body_gets_no_second_response(path: bytes, refusal: int) -> None:
    head = HEAD.replace(b"/orders", path) + b"Content-Length: 100000\r\n\r\n"
    async with open_source({"max_body": "10B"}) as there:
        reader, writer = await there.open(head)
        with closing(writer):
            output = await reader.readuntil(b"\r\n\r\n")
            writer.write(b"x" * 100_000)
            output += await _all(reader)
        assert (status(output), output.count(b"HTTP/1.1 ")) == (refusal, 1)


async def test_pipelined_requests_are_answered_in_their_order() -> None:
    async with open_source() as there:
        one = HEAD + b"Content-Length: 1\r\n\r\n"
        output = await there.say(one + b"1" + one + b"2" + HEAD + b"Connection: close\r\nContent-Length: 1\r\n\r\n3")
        assert output.count(b"HTTP/1.1 202") == 3
        assert [taken.body for taken in there.accept.taken] == [b"1", b"2", b"3"]
        assert output.index(b"id-1") < output.index(b"id-2") < output.index(b"id-3")


async def test_bytes_after_a_smuggled_length_are_never_a_second_request() -> None:
    inner = b"POST /orders HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nevil!"
    sent = HEAD + b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + inner
    async with open_source() as there:
        output = await there.say(sent)
        assert status(output) == 400
        assert there.accept.taken == []


async def test_one_connection_too_many_gets_503_and_is_closed() -> None:
    async with open_source(max_connections=3) as there:
        idle = [await there.open() for _ in range(3)]
        await until(lambda: len(there.server.connections) == 3)
        output = await there.say()
        assert output.startswith(b"HTTP/1.1 503")
        assert b"A320" in output
        idle[0][1].close()
        await idle[0][1].wait_closed()
        await until(there.serves)
        for _, writer in idle:
            writer.close()


async def test_header_bytes_outside_utf8_reach_the_message_as_latin1() -> None:
    async with open_source() as there:
        output = await there.say(HEAD + b"X-Name: J\xfcrgen\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")
        assert output.startswith(b"HTTP/1.1 202")
        assert there.accept.taken[0].incoming.headers["x-name"] == "Jürgen"


async def test_a_path_that_is_not_utf8_is_400() -> None:
    async with open_source() as there:
        output = await there.say(b"POST /%FF HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
        assert output.startswith(b"HTTP/1.1 400")
        output = await there.say(b"POST /\xff HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
        assert status(output) in (400, 404)


async def test_an_absolute_target_is_routed_by_its_path() -> None:
    async with open_source() as there:
        sent = HEAD.replace(b"/orders", b"http://x/orders") + b"Connection: close\r\nContent-Length: 2\r\n\r\nok"
        assert (await there.say(sent)).startswith(b"HTTP/1.1 202")


async def test_an_upgrade_is_not_taken() -> None:
    async with open_source() as there:
        upgrade = b"Connection: upgrade, close\r\nUpgrade: websocket\r\nContent-Length: 2\r\n\r\nok"
        output = await there.say(HEAD + upgrade)
        assert output.startswith(b"HTTP/1.1 202")
        assert b"101" not in output[:20]
