"""A server may respond before it has read the body. The request succeeds only if all of the body arrives."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator
from typing import Any

import pytest
from esb_plugins.adapters.http.client import Client, ClientSettings
from esb_plugins.adapters.http.connection import Response
from support.certificates import Authority
from support.http_peer import Script, answer, peer
from support.waiting import until

from esb import MaybeSent
from esb.testing.harness import open_harness

PIECE = b"x" * 500_000
SIZE = 24 * len(PIECE)
"""More than the buffers of both sockets hold."""


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ssl.SSLContext]:
    authority = Authority(tmp_path_factory.mktemp("tls"))
    return str(authority.cert), authority.issue("archive").server()


async def stream() -> AsyncIterator[bytes]:
    for _ in range(SIZE // len(PIECE)):
        yield PIECE


def responds_then_reads(response: bytes, uploads: list[int]) -> Script:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)
        uploads.append(len(await reader.readexactly(SIZE)))

    return serve


def responds_and_never_reads(response: bytes) -> Script:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response)
        await asyncio.Event().wait()

    return serve


@pytest.fixture(params=["http stream", "http bytes", "https stream", "https bytes"])
def upload(request: pytest.FixtureRequest, certificates: tuple[str, ssl.SSLContext]) -> Any:
    scheme, form = request.param.split()

    async def send(script: Any, uploads: list[int] | None = None, **limits: Any) -> Response:
        body = stream() if form == "stream" else b"x" * SIZE
        async with peer(script, tls=certificates[1] if scheme == "https" else None, early=True) as server:
            async with Client(ClientSettings(ca=certificates[0])) as client:
                response = await client.send("POST", server.url(scheme=scheme), {}, body, size=SIZE, **limits)
            await until(lambda: uploads != [])
            return response

    return send


@pytest.mark.parametrize(
    "response",
    [answer(202, "taken"), answer(200, "taken", Connection="close"), answer(303, "taken", location="/1")],
    ids=["keep-alive", "close", "see other"],
)
async def test_the_body_is_written_to_its_end_after_an_early_success(upload: Any, response: bytes) -> None:
    uploads: list[int] = []
    found = await upload(responds_then_reads(response, uploads), uploads)
    assert (uploads, found.body, found.is_complete) == ([SIZE], b"taken", True)


async def test_an_early_response_over_the_limit_does_not_cut_the_body(upload: Any) -> None:
    uploads: list[int] = []
    found = await upload(responds_then_reads(answer(200, "0123456789"), uploads), uploads, limit=4)
    assert (uploads, found.body, found.is_complete) == ([SIZE], b"0123", False)


async def test_a_success_from_a_server_that_closes_before_the_end_is_none(upload: Any) -> None:
    with pytest.raises(MaybeSent) as caught:
        await upload(answer(202, Connection="close"))
    assert (caught.value.code, caught.value.is_answered) == ("D456", True)


async def test_a_success_from_a_server_that_stops_reading_is_none(upload: Any) -> None:
    with pytest.raises(MaybeSent, match="answered 202 before"):
        await upload(responds_and_never_reads(answer(202)), seconds=0.5)


async def test_bytes_that_wait_in_the_socket_have_not_arrived() -> None:
    async def respond_without_reading(listener: socket.socket) -> socket.socket:
        connection, _ = await asyncio.get_running_loop().sock_accept(listener)
        await asyncio.get_running_loop().sock_recv(connection, 100)
        connection.send(answer(202))
        return connection

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        listener.setblocking(False)
        serving = asyncio.ensure_future(respond_without_reading(listener))
        async with Client() as client:
            with pytest.raises(MaybeSent, match="answered 202 before"):
                await client.send(
                    "POST", f"http://127.0.0.1:{listener.getsockname()[1]}", {}, bytes(60_000), seconds=0.5
                )
        (await serving).close()


@pytest.mark.parametrize("status", [307, 401, 413, 503])
async def test_an_early_refusal_counts_at_once(upload: Any, status: int) -> None:
    found = await upload(responds_and_never_reads(answer(status)), seconds=600)
    assert found.status == status


async def test_a_small_body_that_the_server_ignores_is_delivered() -> None:
    async with peer(answer(200, Connection="close"), early=True) as server, Client() as client:
        assert (await client.send("POST", server.url(), {}, b"{}")).status == 200


@pytest.mark.slow
async def test_the_address_behind_an_early_307_gets_the_whole_body() -> None:
    uploads: list[int] = []
    script = [responds_and_never_reads(answer(307, location="/new")), responds_then_reads(answer(202), uploads)]
    async with peer(*script, early=True) as server:
        config = f"""
esb = 2
defaults.owner = "tests@example.org"
target.archive = {{ http = "PUT {server.url()}", redirects = true }}
route.scans = {{ from = {{ memory = "scans" }}, to = ["archive"] }}
"""
        async with open_harness(config, real=["archive"]) as bus:
            await bus.send("scans", b"x" * SIZE)
            await until(lambda: uploads)
    assert uploads == [SIZE]
