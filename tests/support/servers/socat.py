"""socat as the other side of a TCP connection or a serial line."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from support.waiting import until


@asynccontextmanager
async def socat(*addresses: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs socat during the block. With the address `-`, the test writes to `stdin` and reads from `stdout`."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        "socat", "-t", "60", *addresses, stdin=pipe, stdout=pipe, start_new_session=True
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)
        await process.communicate()
        process.stdin.close()


@asynccontextmanager
async def serial_device(path: Path, other: str = "-") -> AsyncIterator[asyncio.subprocess.Process]:
    """A pseudo-terminal at `path` whose other end is that address of socat. socat makes its link first, and then sets
    the line, also its speed to 0. So `path` is a second link, which appears when socat is ready."""
    link, log = path.with_suffix(".socat"), path.with_suffix(".log")
    async with socat("-d", "-d", "-lf", str(log), f"PTY,link={link},rawer", other) as process:
        await until(lambda: "starting data transfer loop" in log.read_text())
        path.symlink_to(link)
        try:
            yield process
        finally:
            path.unlink()
            log.unlink()


def client(port: int) -> str:
    """The address that connects to a port as soon as it is open."""
    return f"TCP:127.0.0.1:{port},retry=1200,interval=0.05"


def server(port: int) -> str:
    return f"TCP-LISTEN:{port},bind=127.0.0.1,reuseaddr"


async def is_listening(port: int) -> bool:
    """Asks the system, since a trial connection would use up a socat that serves only one."""
    table = await asyncio.to_thread(Path("/proc/net/tcp").read_text)
    return f"0100007F:{port:04X} 00000000:0000 0A" in table


@asynccontextmanager
async def listening(port: int, *addresses: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs socat, and waits until it listens at the port."""
    async with socat(*addresses) as process:
        await until(lambda: is_listening(port))
        yield process


async def read(process: asyncio.subprocess.Process, count: int) -> bytes:
    async with asyncio.timeout(60):
        return await process.stdout.readexactly(count)
