"""A stand-in for the program of the target `run`, for `esb plugin check`."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, Final

from esb import Script, serve_streams

_PROGRAM: Final = """
import os, socket, sys
with socket.create_connection(sys.argv[1].split(":")) as peer:
    peer.sendall(sys.stdin.buffer.read())
    peer.shutdown(socket.SHUT_WR)
    print("logged in with", os.environ["PASSWORD"], file=sys.stderr)
    code = peer.recv(1)
sys.exit(code[0]) if code else os.kill(os.getpid(), 9)
"""
"""Passes its input to the peer, and ends with the exit code that it gets. Without one it is killed."""
_CODE_OF_MOVE: Final = {"yes": b"\0", "no": b"\1", "later": bytes([75]), "close": b""}


@asynccontextmanager
async def target_peer(script: Script) -> AsyncIterator[Mapping[str, Any]]:
    """A program that ends as the script says."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if message := await reader.read():
            if (move := script.receive(message)) == "silence":
                await asyncio.Event().wait()
            writer.write(_CODE_OF_MOVE[move])

    async with serve_streams(serve) as address:
        yield {"run": [sys.executable, "-IS", "-c", _PROGRAM, address], "secrets": {"PASSWORD": "secret:legacy"}}
