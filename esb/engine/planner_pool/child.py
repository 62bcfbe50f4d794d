"""The main loop of a process of the pool. Its standard input is a socket, on which it answers each request in turn."""

import asyncio
import gc
import math
import os
import pickle
import pkgutil
import resource
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, Final

from esb.engine.planner_pool.code_version import EXIT_OTHER_CODE, CodeCheck
from esb.engine.process_memory import release_large_blocks_at_once, tune_gc
from esb.plugin.child_process import LENGTH_BYTES, frame

MAX_TOGETHER: Final = 16
MAX_DELAY_S: Final = 0.08
"""After this time a response waits for no further one."""
MAX_WAITING_ANSWERS: Final = 8
"""A response with more answers is a batch. It waits for no further one, so that the bus commits it meanwhile."""


class Setups:
    """The configurations that a pool process has loaded, by key. Its methods `load`, `drop` and `ask` serve the
    requests of the bus.
    """

    def __init__(self) -> None:
        self._handlers: dict[str, Callable[[Any], object]] = {}
        self._stacks: dict[str, AsyncExitStack] = {}

    async def load(self, key: str, program: str, argument: object) -> None:
        stack = AsyncExitStack()
        self._handlers[key] = await stack.enter_async_context(pkgutil.resolve_name(program)(argument))
        self._stacks[key] = stack
        tune_gc()

    async def drop(self, key: str) -> None:
        del self._handlers[key]
        await self._stacks.pop(key).aclose()
        gc.unfreeze()
        tune_gc()

    async def ask(self, key: str, question: object) -> object:
        return self._handlers[key](question)


class BusSocket:
    """A pool process's socket to the bus, on which it receives requests and sends responses.

    While further questions wait, several responses go out together. The bus then saves and delivers their messages
    together too, which costs it much less.
    """

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._unsent: list[bytes] = []
        self._send_at = math.inf

    def receive(self) -> bytes:
        """The next request. It is empty when the bus has ended."""
        if not self._may_collect_more():
            self.flush()
        length = int.from_bytes(self._read(LENGTH_BYTES))
        return self._read(length)

    def add_response(self, response: bytes) -> None:
        self._send_at = min(self._send_at, time.monotonic() + MAX_DELAY_S)
        self._unsent.append(frame(response))

    def hurry(self) -> None:
        """Lets the next response go out before a further request is read."""
        self._send_at = 0.0

    def flush(self) -> None:
        self._socket.sendall(b"".join(self._unsent))
        self._unsent.clear()
        self._send_at = math.inf

    def _read(self, size: int) -> bytes:
        """Reads `size` bytes from the socket, or fewer at its end. It uses no buffer, which would hide the next request
        from `select`, and loops because a signal can end a read early.
        """
        received = b""
        while piece := self._socket.recv(size - len(received), socket.MSG_WAITALL):
            received += piece
        return received

    def _may_collect_more(self) -> bool:
        if len(self._unsent) >= MAX_TOGETHER or time.monotonic() >= self._send_at:
            return False
        readable, _, _ = select.select([self._socket], [], [], 0)
        return bool(readable)


async def _respond(setups: Setups, request: bytes, line: BusSocket) -> bytes:
    """Runs one request of the bus, and returns the pickled pair of a failure text and a result. The text of an error
    stays here, because it may quote a body or a secret.
    """
    try:
        verb, *arguments = pickle.loads(request)
        if verb != "ask":
            line.flush()  # loading takes longer than a question may wait
        result = await getattr(setups, verb)(*arguments)
        if isinstance(result, list) and len(result) > MAX_WAITING_ANSWERS:
            line.hurry()
        return pickle.dumps(("", result))
    except Exception as error:
        return pickle.dumps((f"a process failed with {type(error).__name__}", None))


async def _serve(line: BusSocket, code: CodeCheck) -> None:
    setups = Setups()
    while request := line.receive():
        response = await _respond(setups, request, line)
        if code.has_other_code():
            os._exit(EXIT_OTHER_CODE)
        line.add_response(response)


def _forbid_core_dumps() -> None:
    """Turns core dumps off for this process, because a dump would put bodies and secrets on the disk. A program that
    collects dumps may ignore the limit.
    """
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with suppress(OSError):
        Path("/proc/self/coredump_filter").write_bytes(b"0")


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # the bus ends this process when it has finished its messages
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_bytes(b"1000")  # without memory, the kernel ends this process first
    _forbid_core_dumps()
    release_large_blocks_at_once()
    code = CodeCheck(*map(int, sys.argv[1:]))
    asyncio.run(_serve(BusSocket(socket.socket(fileno=os.dup(0))), code))


if __name__ == "__main__":
    main()
