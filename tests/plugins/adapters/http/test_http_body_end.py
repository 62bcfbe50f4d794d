"""A response without a length is whole only if its connection ended in order, or its body shows its end."""

import asyncio
import socket
import ssl
import struct
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
import uvloop
from esb_plugins.adapters.http.client import Client, ClientSettings
from esb_plugins.adapters.http.connection import ClientConnection, Response, shows_its_end
from support.certificates import Authority
from support.file_bus import file_bus
from support.waiting import until


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ssl.SSLContext]:
    authority = Authority(tmp_path_factory.mktemp("tls"))
    return str(authority.cert), authority.issue("erp").server()


def serve(listener: socket.socket, tls: ssl.SSLContext | None, end: str, arrived: threading.Event) -> None:
    plain = listener.accept()[0]
    with plain if tls is None else tls.wrap_socket(plain, server_side=True) as connection:
        connection.recv(65_536)
        connection.sendall(b"HTTP/1.0 200 OK\r\n\r\nB-2,12")
        arrived.wait(60)
        if end == "reset":
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        elif end == "close_notify":
            connection.setblocking(False)
            with suppress(OSError):
                connection.unwrap()  # type: ignore[attr-defined]


@pytest.mark.slow
@pytest.mark.parametrize("new_loop", [asyncio.SelectorEventLoop, uvloop.new_event_loop])
@pytest.mark.parametrize(
    ("scheme", "end", "close_notify", "is_complete"),
    [
        ("http", "close", True, True),
        ("http", "reset", True, False),
        ("https", "close_notify", True, True),
        ("https", "close", True, False),
        ("https", "close", False, True),
        ("https", "close", None, True),
        ("https", "reset", None, False),
        ("https", "reset", False, False),
    ],
)
def test_only_an_orderly_end_completes_a_body_without_a_length(
    new_loop: Callable[[], Any],
    scheme: str,
    end: str,
    close_notify: bool | None,
    is_complete: bool,
    certificates: tuple[str, ssl.SSLContext],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def get() -> Response:
        async with Client(ClientSettings(ca=certificates[0], close_notify=close_notify)) as client:
            return await client.send("GET", f"{scheme}://127.0.0.1:{listener.getsockname()[1]}/", {})

    arrived, on_body = threading.Event(), ClientConnection.on_body
    monkeypatch.setattr(ClientConnection, "on_body", lambda *given: (on_body(*given), arrived.set()))
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        serving = threads.submit(serve, listener, certificates[1] if scheme == "https" else None, end, arrived)
        with asyncio.Runner(loop_factory=new_loop) as runner:
            response = runner.run(get())
        serving.result()
    assert (response.body, response.is_complete) == (b"B-2,12", is_complete)


@pytest.mark.parametrize(
    "body",
    [
        b'{"a":[{"b":"}"}]}',
        b"[[1],[2]]",
        b'<ok id="1"/>',
        b'<?xml version="1.0"?>\n<!-- c --><s:a x="1"><s:a>1</s:a></s:a>',
    ],
)
def test_json_and_xml_show_their_end_and_no_beginning_of_them_does(body: bytes) -> None:
    assert shows_its_end(body + b"\r\n")
    assert not [size for size in range(len(body)) if shows_its_end(body[:size])]


@contextmanager
def without_close_notify(tls: ssl.SSLContext, media: bytes, *bodies: bytes) -> Iterator[str]:
    """The URL of a server that gives each body once."""

    def respond() -> None:
        for body in bodies:
            with tls.wrap_socket(listener.accept()[0], server_side=True) as connection:
                connection.recv(65_536)
                connection.sendall(b"HTTP/1.0 200 OK\r\nContent-Type: %b\r\n\r\n%b" % (media, body))
        listener.close()

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        listener.settimeout(60)
        threads.submit(respond)
        yield f"https://127.0.0.1:{listener.getsockname()[1]}/"


async def test_cut_json_without_close_notify_is_incomplete(certificates: tuple[str, ssl.SSLContext]) -> None:
    with without_close_notify(certificates[1], b"application/json", b'{"a":12') as url:
        async with Client(ClientSettings(ca=certificates[0])) as client:
            assert not (await client.send("GET", url, {})).is_complete


@pytest.mark.slow
async def test_a_poll_takes_a_page_without_close_notify_only_when_it_comes_twice_alike(
    tmp_path: Path, certificates: tuple[str, ssl.SSLContext]
) -> None:
    with without_close_notify(certificates[1], b"text/csv", b"B-2,12", *[b"B-2,1299.00"] * 3) as url:
        config = f"""esb = 2
defaults.owner = "tests@example.org"
target.out.file = "out"
[route.prices]
from = {{ poll = "GET {url}", every = "20ms", ca = "{certificates[0]}" }}
to = ["out"]"""
        async with file_bus(tmp_path, config):
            await until(lambda: list(tmp_path.glob("out/[!.]*")))
    assert [file.read_bytes() for file in tmp_path.glob("out/[!.]*")] == [b"B-2,1299.00"]
