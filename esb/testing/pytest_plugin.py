"""Fixtures for pytest, available as soon as esb is installed: a whole bus in memory, for tests without asyncio.

Example:
    @pytest.mark.esb(CONFIG, plugins=[fax], real=["office"])
    def test_a_letter_is_faxed(send, bus, targets): ...

`bus` runs the configuration (its text or its Path), `send` hands a message to a route, `targets` has the doubles by
name, `clock` is the virtual clock that `bus.advance(seconds)` moves, `peer` is an HTTP server with scripted statuses.
"""

import asyncio
import threading
from collections.abc import Callable, Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from msgspec import Struct

from esb.engine.store.outbox.accounting import check_accounting_now
lazy from esb.clock import VirtualClock
lazy from esb.plugin.sources import Accepted
lazy from esb.testing.harness import Double, Harness, open_harness


class TestBus:
    """A running bus that a test controls from outside its event loop."""

    __test__ = False

    def __init__(self, harness: Harness, runner: asyncio.Runner) -> None:
        self.harness = harness
        self._runner = runner

    def send(self, route: str, body: bytes | str, **more: Any) -> Accepted:
        """Hands a message to the route as its source would, and waits until the bus is idle. Raises the errors of
        `accept`."""
        accepted = self._runner.run(self.harness.send(route, body, **more))
        self.settled()
        return accepted

    def settled(self) -> None:
        """Returns when the bus is idle: all deliveries that remain wait for a time or for an operator."""
        self._runner.run(self.harness.settled())

    def advance(self, seconds: float) -> None:
        """Moves the clock. The bus works at each moment that something is due."""
        self._runner.run(self.harness.advance(seconds))

    @property
    def balanced(self) -> bool:
        """Whether the accounting check finds an outcome or a wait for every message."""
        return self._runner.run(self.harness.bus.store.query(check_accounting_now)).balanced


@pytest.fixture
def bus(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[TestBus]:
    """The bus of `@pytest.mark.esb(CONFIG, files=..., plugins=..., real=...)`, in the test's folder."""
    marker = request.node.get_closest_marker("esb")
    if marker is None:
        raise pytest.UsageError('the configuration is missing: @pytest.mark.esb(CONFIG, plugins=[...], real=["..."])')
    given = {"folder": tmp_path, **marker.kwargs}
    # pytest loads this module in every project; the bus is imported only for tests that use it.
    with asyncio.Runner() as runner:
        opened = open_harness(*marker.args, **given)
        harness = runner.run(opened.__aenter__())
        try:
            yield TestBus(harness, runner)
        finally:
            runner.run(opened.__aexit__(None, None, None))


@pytest.fixture
def send(bus: TestBus) -> Callable[..., Accepted]:
    """The function `send(route, body, headers=...)`, which hands a message to a route of the test's bus."""
    return bus.send


@pytest.fixture
def targets(bus: TestBus) -> Mapping[str, Double]:
    """The doubles by target name: `taken` has the accepted deliveries, `answer(...)` sets the next answers."""
    return bus.harness.targets


@pytest.fixture
def clock(bus: TestBus) -> VirtualClock:
    """The clock of the bus."""
    return bus.harness.clock


class Call(Struct, frozen=True):
    """One request to a `peer`. Header names are in lower case."""

    method: str
    path: str
    headers: Mapping[str, str]
    body: bytes


class Peer:
    """An HTTP server on a loopback port. `calls` has the requests; `answer(503, 200)` sets the next statuses (else
    200)."""

    def __init__(self) -> None:
        self.calls: list[Call] = []
        self._script: list[int] = []
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), self._handler())
        self.url = f"http://127.0.0.1:{self._server.server_address[1]}"

    def answer(self, *statuses: int) -> None:
        """Sets the next statuses, in order."""
        self._script.extend(statuses)

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        peer = self

        class Handler(BaseHTTPRequestHandler):
            def handle_one_request(self) -> None:
                self.raw_requestline = self.rfile.readline(65537)
                if not self.raw_requestline or not self.parse_request():
                    self.close_connection = True
                    return
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                headers = {name.lower(): value for name, value in self.headers.items()}
                peer.calls.append(Call(self.command, self.path, headers, body))
                self.send_response(peer._script.pop(0) if peer._script else 200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, format: str, *arguments: Any) -> None:
                """Keeps the terminal of a test clean."""

        return Handler

    def serve(self) -> None:
        """Serves requests until `close`."""
        self._server.serve_forever(poll_interval=0.05)

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


@pytest.fixture
def peer() -> Iterator[Peer]:
    """An HTTP server with scripted statuses."""
    made = Peer()
    thread = threading.Thread(target=made.serve, daemon=True)
    thread.start()
    try:
        yield made
    finally:
        made.close()
        thread.join()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "esb(text, files, plugins, real): the configuration that `bus` runs, as esb.testing.harness.open_harness",
    )
