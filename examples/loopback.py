"""Runs the bus of an example on free ports of the loopback, for the scripts `run.py`."""

import asyncio
import os
import re
import shutil
import socket
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

ESB = (sys.executable, "-c", "from esb.cli import main; main()")
LOOPBACK = "127.0.0.1"


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server((LOOPBACK, 0))).getsockname()[1] for _ in range(count)]


@asynccontextmanager
async def running_bus(
    example: Path, folder: Path, ports: Mapping[int, int], variables: Mapping[str, str] = {}
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs a copy of the example in the folder, with other ports, and with these environment variables."""
    shutil.copytree(example, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("var"))
    text = (example / "routes.toml").read_text("utf-8")
    text = re.sub(rf"(?<={re.escape(LOOPBACK)}:)\d+", lambda port: str(ports[int(port[0])]), text)
    (folder / "routes.toml").write_text(text, "utf-8")
    environment = {**os.environ, **variables}
    bus = await asyncio.create_subprocess_exec(*ESB, "run", cwd=folder, env=environment, stdout=sys.stderr)
    try:
        yield bus
    finally:
        with suppress(ProcessLookupError):
            bus.terminate()
        await bus.wait()


async def connect(port: int, bus: asyncio.subprocess.Process) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Waits until the bus listens."""
    while bus.returncode is None:
        with suppress(ConnectionRefusedError):
            return await asyncio.open_connection(LOOPBACK, port)
        await asyncio.sleep(0.05)
    raise SystemExit("esb has not started")


def report(found: Mapping[str, Any], expected: Mapping[str, Any]) -> int:
    """Prints each result, and returns the exit code."""
    for name, value in expected.items():
        print(f"{'ok' if found[name] == value else 'WRONG':6} {name}: {found[name]}")
    return int(found != expected)
