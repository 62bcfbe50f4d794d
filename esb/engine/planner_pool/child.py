"""The main loop of a process of the pool. Its standard input is a socket, on which it answers each request in turn."""

from __future__ import annotations

import asyncio
import gc
import pickle
import pkgutil
import socket
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Any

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


async def _serve(line: socket.socket) -> None:
    setups = Setups()
    with line.makefile("rb") as requests:
        while length := requests.read(LENGTH_BYTES):
            response = await _respond(setups, requests.read(int.from_bytes(length)))
            line.sendall(frame(response))


if __name__ == "__main__":
    release_large_blocks_at_once()
    asyncio.run(_serve(socket.socket(fileno=0)))
