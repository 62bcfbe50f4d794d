"""The real `esb run` as a process, and two targets that misbehave: what acceptance tests are made of."""

import asyncio
import contextlib
import itertools
import json
import os
import random
import signal
import socket
import subprocess
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web
from support import forked
from support.ports import free_port
from support.waiting import until

ESB = forked.ESB
READY = 90.0


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


async def typed(folder: Path, *words: str) -> tuple[int, str]:
    """A command, as typed in that folder."""
    done = await asyncio.to_thread(
        subprocess.run, [*forked.esb(), *words], cwd=folder, capture_output=True, text=True, timeout=60, check=False
    )
    return done.returncode, done.stdout + done.stderr


class Peer:
    """A target over HTTP that remembers what it took, by delivery id, and fails a share of the time."""

    def __init__(self, failing: float = 0.0, seed: int = 1) -> None:
        self.failing = failing
        self.withholds = False
        """While it is set, requests are taken and not answered."""
        self.unanswered = 0
        self.bodies: dict[str, list[bytes]] = {}
        self.taken: Counter[str] = Counter()
        self.arrivals: list[bytes] = []
        """All bodies in their order, with repeats."""
        self.port = free_port()
        self._random = random.Random(seed)

    @property
    def address(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        body = await request.read()
        if self.withholds:
            self._note(request, body)
            self.unanswered += 1
            while self.withholds:
                await asyncio.sleep(0.05)
            return web.Response(status=503)
        if self._random.random() < self.failing:
            if self._random.random() < 0.3 and request.transport is not None:
                self._note(request, body)
                request.transport.close()
            return web.Response(status=self._random.choice([500, 502, 503]))
        self._note(request, body)
        return web.Response(status=200, text="taken")

    def _note(self, request: web.BaseRequest, body: bytes) -> None:
        name = request.headers.get("Idempotency-Key", "none")
        self.taken[name] += 1
        self.arrivals.append(body)
        self.bodies.setdefault(name, []).append(body)

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[Peer]:
        server = web.Server(self._handle)
        runner = web.ServerRunner(server, shutdown_timeout=0.2)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", self.port).start()
        try:
            yield self
        finally:
            await runner.cleanup()


class BusProcess:
    """One bus in a folder: started, killed and started again."""

    def __init__(
        self, folder: Path, command: list[str] | None = None, env: Mapping[str, str] | None = None, *, fork: bool = True
    ) -> None:
        """Without `fork` each start is a new Python. So it is with a variable that is read while modules are imported."""
        self._fork = fork and not any(name.startswith(("PYTHON", "SSL_")) for name in env or ())
        self.folder = folder
        self.table = folder / "routes.toml"
        self.log = folder / "run.log"
        self._command = command or [*ESB, "run", "-f", str(self.table)]
        self._env = {**os.environ, "PYTHONUNBUFFERED": "1", **(env or {})}
        self.process: forked.Fork | subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = forked.start(self._command, self.folder, self._env, log, fork=self._fork)

    async def ready(self, port: int | None = None) -> None:
        """Returns when the bus answers on its admin socket with all its workers, and listens at its port, where one is
        given; fails with its log."""
        deadline = time.monotonic() + READY
        while time.monotonic() < deadline:
            assert self.process is not None
            if self.process.poll() is not None:
                raise AssertionError(f"the bus ended with {self.process.returncode}:\n{self.tail()}")
            with contextlib.suppress(OSError, aiohttp.ClientError, asyncio.TimeoutError):
                status, health = await self.ask("/health")
                if status == 200 and not health.get("absent") and (port is None or is_open(port)):
                    return
            await asyncio.sleep(0.05)
        raise AssertionError(f"the bus is not ready after {READY} s:\n{self.tail()}")

    async def ask(self, path: str, action: Mapping[str, Any] | None = None) -> tuple[int, Any]:
        """A question to the admin API over its socket, or an action, which is posted."""
        method, timeout = "GET" if action is None else "POST", aiohttp.ClientTimeout(total=60)
        connector = aiohttp.UnixConnector(path=str(self.folder / "var" / "admin.sock"))
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.request(method, f"http://esb{path}", json=action, timeout=timeout) as answer,
        ):
            text = await answer.text()
            return answer.status, json.loads(text) if text.startswith(("{", "[")) else text

    async def balanced(self) -> bool:
        """What `esb account` says."""
        status, account = await self.ask("/account")
        assert status == 200, account
        return bool(account["balanced"])

    def kill(self) -> None:
        """SIGKILL, no warning."""
        assert self.process is not None
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()

    def stop(self, seconds: float = 90) -> int:
        """SIGTERM; gives the exit code."""
        assert self.process is not None
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            self.process.wait(seconds)
        return int(self.process.returncode)

    def tail(self, lines: int = 40) -> str:
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-lines:]) if self.log.exists() else ""

    @asynccontextmanager
    async def running(self, port: int | None = None) -> AsyncIterator[BusProcess]:
        self.start()
        try:
            await self.ready(port)
            yield self
        finally:
            if self.process is not None and self.process.poll() is None:
                self.process.kill()
                self.process.wait()


async def _release_suspects(running_bus: BusProcess) -> None:
    """Three kills during one delivery park it, and three during one split quarantine its message. Any other reason for
    a quarantine fails the test, except a possible duplicate, which stays held."""
    if any(item["parked"] for item in (await running_bus.ask("/status"))[1]["targets"]):
        await typed(running_bus.folder, "held", "release", "--kind", "parked", "--all")
    for group in (await running_bus.ask("/held/quarantine"))[1]["groups"]:
        if group["reason"].startswith("possible duplicate"):
            continue
        assert "poison: the process died" in group["reason"], group
        print("RELEASE", group)
        await typed(running_bus.folder, "held", "release", "--kind", "quarantine", "--group", group["group"])


async def release_until(running_bus: BusProcess, condition: Callable[[], Awaitable[Any]], pause: float = 0.02) -> None:
    """Waits for the condition. Meanwhile it releases what was set aside after three kills, as an operator would."""
    turns = itertools.count(1)

    async def holds_or_release() -> bool:
        if await condition():
            return True
        if next(turns) % 50 == 0:
            await _release_suspects(running_bus)
        return False

    try:
        await until(holds_or_release, condition.__name__, seconds=300, pause=pause)
    except AssertionError as error:
        error.add_note(f"{(await running_bus.ask('/status'))[1]}\n{running_bus.tail()}")
        raise
