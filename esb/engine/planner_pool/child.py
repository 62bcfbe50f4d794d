"""The main loop of a process of the pool. Its standard input is a socket, on which it answers each request in turn."""

from __future__ import annotations

import asyncio
import gc
import os
import pickle
import pkgutil
import resource
import signal
import socket
import sys
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

from esb.engine.planner_pool.code_version import EXIT_OTHER_CODE, CodeCheck
from esb.engine.process_memory import release_large_blocks_at_once, tune_gc
from esb.plugin.child_process import LENGTH_BYTES, frame


class Setups:
    """The open setups by key. The methods are the requests of the bus."""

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


async def _respond(setups: Setups, request: bytes) -> bytes:
    """A failure and a result. The text of an error stays here, because it may quote a body or a secret."""
    try:
        verb, *arguments = pickle.loads(request)
        return pickle.dumps(("", await getattr(setups, verb)(*arguments)))
    except Exception as error:
        return pickle.dumps((f"a process failed with {type(error).__name__}", None))


async def _serve(line: socket.socket, code: CodeCheck) -> None:
    setups = Setups()
    with line.makefile("rb") as requests:
        while length := requests.read(LENGTH_BYTES):
            response = await _respond(setups, requests.read(int.from_bytes(length)))
            if code.has_other_code():
                os._exit(EXIT_OTHER_CODE)
            line.sendall(frame(response))


def _forbid_core_dumps() -> None:
    """A dump would put bodies and secrets on the disk. A program that collects dumps may ignore the limit."""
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
    asyncio.run(_serve(socket.socket(fileno=os.dup(0)), code))


if __name__ == "__main__":
    main()
