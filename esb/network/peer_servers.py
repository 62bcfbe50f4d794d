"""Servers for the peer of a `Sample`, on a free port of the loopback. Each can be stopped and started again."""

import asyncio
import signal
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from esb.errors import Unavailable
from esb.plugin.samples import PeerServer

LOOPBACK: Final = "127.0.0.1"
POLL_S: Final = 0.01
START_S = 60.0
STOP_S = 10.0

Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


@asynccontextmanager
async def serve_stand_in(serve: Serve) -> AsyncIterator[PeerServer]:
    """A server that calls `serve` for each connection. The connection is closed when `serve` returns, when the client
    has gone, at a stop and after the block."""
    server = _StandIn(serve)
    await server.start()
    try:
        yield server
    finally:
        await server.stop()


@asynccontextmanager
async def serve_program(*command: str) -> AsyncIterator[PeerServer]:
    """A real server, in a temporary folder that it keeps over a restart. `{port}` in the command stands for its port.
    Yields when the port is open. Raises FileNotFoundError when the program is not installed, and Unavailable with its
    last output when it does not listen."""
    with socket.create_server((LOOPBACK, 0)) as probe:
        port = probe.getsockname()[1]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        server = _Program([word.replace("{port}", str(port)) for word in command], port, Path(folder))
        try:
            await server.start()
            yield server
        finally:
            server.kill()


class _StandIn:
    """An in-process TCP server for tests, which can be frozen, stopped, and started again on the same port."""

    def __init__(self, serve: Serve) -> None:
        self._serve = serve
        self._port = 0
        self._is_frozen = False
        self._writers: dict[asyncio.Task[None], asyncio.StreamWriter] = {}

    @property
    def address(self) -> str:
        return f"{LOOPBACK}:{self._port}"

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._on_open, LOOPBACK, self._port, start_serving=False)
        self._port = self._server.sockets[0].getsockname()[1]
        await self._server.start_serving()

    def freeze(self) -> None:
        """Keeps the port and the connections open, and answers nothing until the stop."""
        self._is_frozen = True
        for task in self._writers:
            task.cancel()

    async def stop(self) -> None:
        self._is_frozen = False
        self._server.close()
        writers, self._writers = self._writers, {}
        for task, writer in writers.items():
            task.cancel()
            writer.close()
        await asyncio.gather(*writers, return_exceptions=True)

    def _on_open(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._server.is_serving():
            self._writers[asyncio.create_task(self._serve_one(reader, writer))] = writer
        else:  # it was accepted just before the stop
            writer.close()

    async def _serve_one(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            with suppress(OSError, EOFError):
                if not self._is_frozen:
                    await self._serve(reader, writer)
        finally:
            if not self._is_frozen:
                writer.close()


class _Program:
    """A server program for tests, in a child process that can be frozen, stopped, and started again.

    It uses no subprocess of asyncio, whose watcher is a thread that the check would count as a leak.
    """

    def __init__(self, command: Sequence[str], port: int, folder: Path) -> None:
        self._command = command
        self._port = port
        self._output = folder / "server-output.txt"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        return f"{LOOPBACK}:{self._port}"

    async def start(self) -> None:
        process = self._process = self._spawn()
        for _ in range(round(START_S / POLL_S)):
            if process.poll() is not None:
                break
            if self._is_listening():
                return
            await asyncio.sleep(POLL_S)
        self.kill()
        last = self._output.read_text(errors="replace").strip()[-300:]
        raise Unavailable(f"{self._command[0]} does not listen on {self.address}. Its last output: {last}")

    def freeze(self) -> None:
        if self._process is not None:
            self._process.send_signal(signal.SIGSTOP)

    async def stop(self) -> None:
        if (process := self._process) is not None:
            process.terminate()
            process.send_signal(signal.SIGCONT)
            for _ in range(round(STOP_S / POLL_S)):
                if process.poll() is not None:
                    break
                await asyncio.sleep(POLL_S)
        self.kill()

    def kill(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def _spawn(self) -> subprocess.Popen[bytes]:
        with self._output.open("wb") as output:
            return subprocess.Popen(
                self._command, cwd=self._output.parent, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )

    def _is_listening(self) -> bool:
        with socket.socket() as probe:
            probe.settimeout(POLL_S)
            return probe.connect_ex((LOOPBACK, self._port)) == 0 and probe.getsockname()[1] != self._port
