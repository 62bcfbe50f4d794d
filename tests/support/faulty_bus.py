"""Helpers of the fault tests: a small bus as a process, system calls that fail or kill under strace, and waits."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from support.bus_process import BusProcess
from support.ports import free_port
from support.tiers import check_servers
from support.waiting import pace, until

HEAD = """
esb = 2
[bus]
name = "faults"
http = "127.0.0.1:{port}"
{bus}
[defaults]
owner = "tests@example.org"
safe_to_repeat = true
[retry.patient]
transient = {{ first = "50ms", factor = 2, cap = "400ms" }}
"""
OUT = """
[target.out]
file = "out"
name = "{message.id}"
"""
ORDERS = """
[route.orders]
from = { http = "POST /orders" }
to = ["out"]
"""
FILES = """
[route.files]
from = { file = "drop", settled = "50ms", every = "50ms", done = "done", bad = "bad" }
to = ["out"]
"""

DIE = """
import importlib, inspect, os, signal, sys

module, name, when, count = sys.argv[1:5]
owner, _, method = name.rpartition(".")
place = getattr(importlib.import_module(module), owner)
honest, calls = getattr(place, method), 0

def due():
    global calls
    calls += 1
    return calls == int(count)

def die():
    os.kill(os.getpid(), signal.SIGKILL)

async def waited(*arguments, **options):
    last = due()
    if last and when == "before":
        die()
    result = await honest(*arguments, **options)
    if last:
        die()
    return result

def straight(*arguments, **options):
    last = due()
    if last and when == "before":
        die()
    result = honest(*arguments, **options)
    if last:
        die()
    return result

setattr(place, method, waited if inspect.iscoroutinefunction(honest) else straight)
"""
RUN = """
import sys
from esb.cli import main
sys.argv = ["esb", "run", "-f", "routes.toml"]
main()
"""
ATTACH = """
import ctypes, os, subprocess, sys

PR_SET_PTRACER = 0x59616D61  # where Yama restricts ptrace, this admits the children of the process
ctypes.CDLL(None).prctl(PR_SET_PTRACER, os.getpid(), 0, 0, 0)
tracer = subprocess.Popen([*sys.argv[1:], "-p", str(os.getpid())], stderr=subprocess.PIPE, text=True)
report = tracer.stderr.readline()
assert "attached" in report, report
"""


def make(folder: Path, text: str = OUT + ORDERS, bus: str = "") -> int:
    """Writes a configuration for a folder; gives the port of its HTTP sources."""
    port = free_port()
    (folder / "routes.toml").write_text(HEAD.format(port=port, bus=bus) + text)
    return port


def run_after(code: str, *arguments: str) -> list[str]:
    """A bus whose process runs this code first."""
    return [sys.executable, "-c", code + RUN, *arguments]


def dying(place: str, when: str, count: int) -> list[str]:
    """A bus that kills itself just before or after the n-th call of `module:Class.method`."""
    module, _, name = place.partition(":")
    return run_after(DIE, module, name, when, str(count))


def under_strace(folder: Path, *options: str) -> list[str]:
    """A bus whose system calls go to `strace.log`. The tracer is its child, so the bus can be a fork."""
    check_servers(["strace"])
    return run_after(ATTACH, "strace", "-f", "-o", str(folder / "strace.log"), *options)


def injected(folder: Path, fault: str) -> list[str]:
    """A bus whose system call fails as said."""
    call = fault.partition(":")[0]
    return under_strace(folder, "-e", f"trace={call}", "-e", f"inject={fault}")


def running(running_bus: BusProcess, port: int | None = None) -> AbstractAsyncContextManager[BusProcess]:
    """A bus whose HTTP sources listen at the port; it is ended with the block, if it has not ended by itself."""
    return running_bus.running(port)


async def ended(running_bus: BusProcess, seconds: float = 90.0) -> int:
    """The exit code of a bus that ends by itself; negative: the signal."""
    process = running_bus.process
    assert process is not None
    try:
        await until(lambda: process.poll() is not None, "the bus ends", seconds=seconds)
    except AssertionError:
        process.kill()
        process.wait()
        raise
    return int(process.returncode)


async def post(port: int, body: bytes, path: str = "/orders", key: str | None = None) -> int | None:
    """The status of a POST; None when the connection broke or nobody answered."""
    headers = {} if key is None else {"Idempotency-Key": f'"{key}"'}
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=60)) as session,
            session.post(f"http://127.0.0.1:{port}{path}", data=body, headers=headers) as answer,
        ):
            await answer.read()
            return answer.status
    except aiohttp.ClientError, OSError, TimeoutError:
        return None


@asynccontextmanager
async def under_load(port: int, senders: int, acknowledged: set[bytes]) -> AsyncIterator[None]:
    """Senders that post a body each after the other until the block ends; what was answered 202 is noted."""
    stopping = False

    async def send(sender: int) -> None:
        count = 0
        while not stopping:
            count += 1
            body = f"{sender}-{count}".encode()
            if await post(port, body) == 202:
                acknowledged.add(body)
            else:
                await pace(0.02)

    running = [asyncio.ensure_future(send(sender)) for sender in range(senders)]
    try:
        yield
    finally:
        stopping = True
        await asyncio.gather(*running)


@contextmanager
def small_disk(place: Path, size: str) -> Iterator[None]:
    """A file system of its own in memory."""
    if not shutil.which("mount"):
        pytest.skip("needs the Debian package mount")
    place.mkdir(parents=True, exist_ok=True)
    made = subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(place)], capture_output=True)
    if made.returncode != 0:
        pytest.skip(f"no file system can be mounted here: {made.stderr.decode()}")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", str(place)], check=True)


async def drained(running_bus: BusProcess, seconds: float = 90.0) -> None:
    """Returns when nothing waits in the store."""

    async def is_empty() -> bool:
        _, status = await running_bus.ask("/status")
        return all(target["waiting"] == 0 for target in status["targets"])

    try:
        await until(is_empty, "nothing waits", seconds=seconds, pause=0.05)
    except AssertionError as error:
        error.add_note(running_bus.tail())
        raise


def taken(folder: Path, name: str = "out") -> list[bytes]:
    """The files of the target, sorted, without those that a crash left half written."""
    return sorted(path.read_bytes() for path in (folder / name).glob("[!.]*"))


def books(account: Any, book: str = "messages") -> dict[str, int]:
    """One book of what `/account` says, over all its names: how many of each."""
    sums: Counter[str] = Counter()
    for item in account["books"]:
        if item["book"] == book:
            sums.update(item["entries"])
    return sums


def send_signal(running_bus: BusProcess, number: signal.Signals) -> None:
    """A signal to the bus."""
    assert running_bus.process is not None
    running_bus.process.send_signal(number)


def cpu_seconds(pid: int) -> float:
    """The processor time of a process so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def resident(pid: int) -> int:
    """Bytes of memory of its own that a process holds now: not the pages of files."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon")) * 1024


async def sums(running_bus: BusProcess, book: str = "messages") -> dict[str, int]:
    """A book of the running bus, which balances."""
    _, account = await running_bus.ask("/account")
    assert account["balanced"], account["differences"]
    return books(account, book)


async def comes_to(running_bus: BusProcess, book: str, entry: str, count: int) -> None:
    """Returns when so many of a book came to this."""
    found: dict[str, int] = {}

    async def has_count() -> bool:
        nonlocal found
        found = await sums(running_bus, book)
        return found.get(entry, 0) == count

    try:
        await until(has_count, f"{count} {book} are {entry}", pause=0.05)
    except AssertionError as error:
        error.add_note(str(found))
        raise
