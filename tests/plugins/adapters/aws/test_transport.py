"""The transport that sends the signed requests."""

import asyncio
from contextlib import closing
from types import SimpleNamespace
from typing import Any

import aiohttp
from esb_plugins.adapters.aws.client import Transport


async def test_a_trailer_is_no_header_of_its_response_or_of_the_next() -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server.close()  # both requests must use this connection
        with closing(writer):
            for trailer in (b"ETag: other\r\nX-Amz-Version-Id: 7\r\n", b""):
                await reader.readuntil(b"\r\n\r\n")
                head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nETag: own\r\n\r\n"
                writer.write(head + b"2\r\n{}\r\n0\r\n" + trailer + b"\r\n")

    server = await asyncio.start_server(respond, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    request = SimpleNamespace(method="GET", url=url, headers={}, body=None, stream_output=False)
    place: Any = "the bucket"
    async with server, aiohttp.ClientSession() as http:
        responses = [await Transport(http, place, None).send(request) for _ in range(2)]
    assert [dict(response.headers) for response in responses] == [{"transfer-encoding": "chunked", "etag": "own"}] * 2
