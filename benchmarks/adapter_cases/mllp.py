"""`mllp` against python-hl7. The last job has a bus in a process of its own, against python-hl7's server with a group
commit to SQLite; this file is that server when it is run as a script."""

import asyncio
import itertools
import os
import sqlite3
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import Any

import hl7
from adapter_cases._rates import rate
from esb_plugins.adapters import mllp
from esb_plugins.formats.hl7.samples import ADMISSION
from hl7.mllp import open_hl7_connection, start_hl7_server

from esb import Delivery, Incoming

LOOPBACK, CONNECTIONS, TIMEOUT_S = "127.0.0.1", 8, 120
CONFIG = """esb = 2
[defaults]
owner = "bench"
[route.admissions]
from = {{ mllp = "127.0.0.1:{port}" }}
to = ["sink"]
[target.sink]
memory = "sink"
paused = "only the way in is measured"
"""


async def connect(port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            with suppress(ConnectionRefusedError):
                return await asyncio.open_connection(LOOPBACK, port)
            await asyncio.sleep(0.05)


async def load(port: int, count: int, connections: int) -> float:
    """Different messages a second. Each connection waits for the AA of one before it sends the next."""
    numbers = itertools.count()

    async def send(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, share: int) -> None:
        for number in itertools.islice(numbers, share):
            writer.write(b"\x0b" + ADMISSION.replace(b"|1001|", b"|%d|" % number) + b"\x1c\r")
            assert b"\rMSA|AA|%d" % number in await reader.readuntil(b"\x1c\r")

    streams, share = [await connect(port) for _ in range(connections)], max(count // connections, 1)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            await asyncio.gather(*(send(*pair, 1) for pair in streams))
            begun = time.perf_counter()
            await asyncio.gather(*(send(*pair, share) for pair in streams))
            return share * connections / (time.perf_counter() - begun)
    finally:
        for _, writer in streams:
            writer.close()


async def bare_receiver(store: Callable[[bytes], Awaitable[object]], reader: Any, writer: Any) -> None:
    with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
        while True:
            body = await reader.readblock()
            answer = hl7.parse(body).create_ack()
            await store(body)
            writer.writemessage(answer)
            await writer.drain()


async def quick_receiver(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
        while await reader.readuntil(b"\x1c\r"):
            writer.write(b"\x0bMSH|^~\\&|LAB||||20260301||ACK|1|P|2.5.1\rMSA|AA|1001\r\x1c\r")


async def bare_sender(port: int, count: int) -> float:
    reader, writer = await open_hl7_connection(LOOPBACK, port)

    async def send() -> None:
        async with asyncio.timeout(TIMEOUT_S):
            writer.writeblock(ADMISSION)
            await writer.drain()
            answer = await reader.readmessage()
        assert (answer["MSA.1"], answer["MSA.2"]) == ("AA", "1001")

    with closing(writer):
        return await rate(count, send)


async def serve_durably(port: int) -> None:
    """Acknowledges each message after its commit. Those that wait together share one."""
    database = sqlite3.connect("bare.db", check_same_thread=False)
    database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; CREATE TABLE message (body UNIQUE)")
    waiting: asyncio.Queue[tuple[bytes, asyncio.Event]] = asyncio.Queue()

    async def store(body: bytes) -> None:
        waiting.put_nowait((body, stored := asyncio.Event()))
        await stored.wait()

    def commit(rows: list[tuple[bytes]]) -> None:
        with database:
            database.executemany("INSERT OR IGNORE INTO message VALUES (?)", rows)

    async with await start_hl7_server(partial(bare_receiver, store), LOOPBACK, port):
        while True:
            batch = [await waiting.get(), *(waiting.get_nowait() for _ in range(waiting.qsize()))]
            await asyncio.to_thread(commit, [(body,) for body, _ in batch])
            for _, stored in batch:
                stored.set()


@asynccontextmanager
async def process(port: int, *arguments: str) -> AsyncIterator[None]:
    with tempfile.TemporaryDirectory() as folder:
        await asyncio.to_thread(Path(folder, "routes.toml").write_text, CONFIG.format(port=port))
        env = {**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[1])}
        child = await asyncio.create_subprocess_exec(
            sys.executable, "-P", *arguments, cwd=folder, env=env, stdout=sys.stderr
        )
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                child.terminate()
            await child.wait()


async def measure(count: int) -> dict[str, tuple[float, float]]:
    from support.plugin_context import FakeAccept, FakeServices, make_context, options_of, running
    from support.ports import free_port

    [source], [target] = mllp.esb_sources(), mllp.esb_targets()
    context, ports = make_context(FakeServices()), [free_port() for _ in range(5)]
    delivery = Delivery(id="d", message_id="m", route="r", target="t", content=ADMISSION)
    async with (
        await asyncio.start_server(quick_receiver, LOOPBACK, ports[0]),
        target.open(options_of(target, address=f"{LOOPBACK}:{ports[0]}"), context) as opened,
    ):
        send = await rate(count, lambda: opened.deliver(delivery)), await bare_sender(ports[0], count)
    accept = FakeAccept()
    async with (
        source.open(options_of(source, address=f"{LOOPBACK}:{ports[1]}"), context) as opened,
        running(opened, accept),
        await start_hl7_server(partial(bare_receiver, lambda body: accept(Incoming(body=body))), LOOPBACK, ports[2]),
    ):
        receive = await load(ports[1], count, 1), await load(ports[2], count, 1)
    async with process(ports[3], "-c", "from esb.cli import main; main()", "run"):
        ours = await load(ports[3], count, CONNECTIONS)
    async with process(ports[4], __file__, str(ports[4])):
        bare = await load(ports[4], count, CONNECTIONS)
    return {"send": send, "receive": receive, "in, stored, acknowledged, 8 connections": (ours, bare)}


if __name__ == "__main__":
    asyncio.run(serve_durably(int(sys.argv[1])))
