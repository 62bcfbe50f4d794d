"""The fields behind a chunked body never change the headers of their message, or those of the next one."""

import asyncio
from contextlib import closing

import pytest
from aiohttp import web
from esb_plugins.adapters.http.client import Client, ClientSettings
from esb_plugins.adapters.http.connection import Response
from esb_plugins.adapters.http.serving.server import ConnectionLimits, Server
from support.waiting import until

CHUNKED = {"transfer-encoding": "chunked"}
LATE_FIELDS = {
    "content-type": "application/json",
    "content-range": "items 0-1/9",
    "location": "/orders/7",
    "retry-after": "60",
    "set-cookie": "session=next",
}


def chunked(headers: list[str], trailers: list[str], start: str = "HTTP/1.1 200 OK") -> bytes:
    return "\r\n".join([start, "Transfer-Encoding: chunked", *headers, "", "2", "{}", "0", *trailers, "", ""]).encode()


async def receive(*responses: bytes) -> list[Response]:
    """Returns these responses as the client reads them from one connection."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server.close()
        with closing(writer):
            for response in responses:
                await reader.readuntil(b"\r\n\r\n")
                writer.write(response)

    server = await asyncio.start_server(respond, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    async with server, Client(ClientSettings()) as client:
        return [await client.send("GET", url, {}) for _ in responses]


@pytest.mark.parametrize("name", ["content-type", "etag", "link", "location", "retry-after", "set-cookie", "x-state"])
async def test_a_trailer_neither_replaces_nor_extends_a_header(name: str) -> None:
    [response] = await receive(chunked([f"{name}: first"], [f"{name.upper()}: second"]))
    assert response.headers == {**CHUNKED, name: "first"}
    assert "second" not in response.cookies


async def test_a_server_may_send_in_the_trailer_what_it_knows_only_at_the_end() -> None:
    [response] = await receive(chunked([], [f"{name}: {value}" for name, value in LATE_FIELDS.items()]))
    assert response == Response(200, CHUNKED | LATE_FIELDS, b"{}", cookies=("session=next",))


async def test_other_fields_that_are_only_in_the_trailer_can_be_read_like_headers() -> None:
    [response] = await receive(chunked([], ["X-Rows: 1", "X-Rows: 2", 'ETag: "7"', "Link: </2>; rel=next"]))
    assert response.headers == {**CHUNKED, "x-rows": "1, 2", "etag": '"7"', "link": "</2>; rel=next"}


@pytest.mark.parametrize("last", ["X-State: failed", "X-State:"])
async def test_a_trailer_does_not_reach_the_next_response(last: str) -> None:
    _, response = await receive(chunked([], ["X-Rows: 1", last]), chunked([], []))
    assert response == Response(200, CHUNKED, b"{}")


async def test_the_headers_of_an_interim_response_are_not_those_of_the_final_one() -> None:
    hints = b"HTTP/1.1 103 Early Hints\r\nLink: </style>\r\nSet-Cookie: a=1\r\nX-Rows: 0\r\n\r\n"
    [response] = await receive(hints + chunked([], ["X-Rows: 1"]))
    assert response == Response(200, {**CHUNKED, "x-rows": "1"}, b"{}")


async def serve(*pieces: bytes) -> list[dict[str, str]]:
    """Sends these pieces and a last request on one connection. Returns the headers of the requests that are handled."""
    handled = []

    async def handle(request: web.BaseRequest) -> web.Response:
        await request.read()
        handled.append(dict(request.headers))
        return web.Response()

    protocols = Server(handle, ConnectionLimits())
    async with await asyncio.get_running_loop().create_server(protocols, "127.0.0.1", 0) as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        with closing(writer):
            await until(lambda: protocols.connections)
            for piece in (*pieces, b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"):
                protocols.connections[0].data_received(piece)
            await reader.read()
    return handled


@pytest.mark.parametrize("last_chunk", [b"0", b"0000", b"0" * 40, b"0;note=" + b"x" * 40])
@pytest.mark.parametrize("piece_bytes", [1, 1000])
async def test_the_trailer_of_a_request_is_no_header_of_any_request(last_chunk: bytes, piece_bytes: int) -> None:
    request = chunked(["Host: x", "X-Tenant: a"], ["X-Rows: 1", "X-Tenant: b"], start="POST / HTTP/1.1")
    request = request.replace(b"\r\n0\r\n", b"\r\n%b\r\n" % last_chunk)
    first, *others = await serve(*(request[at : at + piece_bytes] for at in range(0, len(request), piece_bytes)))
    assert first == {"Transfer-Encoding": "chunked", "Host": "x", "X-Tenant": "a"}
    assert not [headers for headers in others if "X-Tenant" in headers]


async def test_a_chunked_request_without_a_trailer_keeps_its_connection() -> None:
    request = chunked(["Host: x"], [], start="POST / HTTP/1.1")
    assert len(await serve(request, request)) == 3
