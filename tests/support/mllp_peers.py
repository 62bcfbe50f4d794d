"""Messages, senders and receivers for tests of `mllp`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from typing import Any

import hl7
from esb_plugins.adapters import mllp
from support.plugin_context import FakeServices, make_context, options_of, running
from support.waiting import connect_when_open, until

from esb import Delivery
from esb.testing.harness import Harness, open_harness

[SOURCE], [TARGET] = mllp.esb_sources(), mllp.esb_targets()
NAK = b"ERR||PID^1^3|204^Unknown key identifier^HL70357|E||||no such patient\r"


def message(control_id: str = "1", asks: str = "|", name: str = "DOE", version: str = "2.5") -> bytes:
    head = f"MSH|^~\\&|ADM|NORTH|LAB|SOUTH|20260301||ADT^A01|{control_id}|P|{version}|||{asks}"
    return f"{head}\rPID|1||7||{name}\r".encode()


def frame(body: bytes) -> bytes:
    return b"\x0b" + body + b"\x1c\r"


def ack(code: str, control_id: str = "1", errors: bytes = b"") -> bytes:
    return frame(f"MSH|^~\\&|LAB||||20260301||ACK|9|P|2.5\rMSA|{code}|{control_id}\r".encode() + errors)


class Line:
    """A raw connection to a source."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def answer(self) -> Any:
        return hl7.parse((await self.reader.readuntil(b"\x1c\r"))[1:-2], encoding="latin-1")

    async def ask(self, body: bytes) -> Any:
        self.writer.write(frame(body))
        return await self.answer()


@asynccontextmanager
async def line_to(port: int) -> AsyncIterator[Line]:
    line = Line(*await connect_when_open(port))
    async with asyncio.timeout(60):
        with closing(line.writer):
            yield line


@asynccontextmanager
async def source_line(accept: Any, **options: Any) -> AsyncIterator[Line]:
    given = options_of(SOURCE, address="127.0.0.1:0", **options)
    async with SOURCE.open(given, make_context(FakeServices())) as source, running(source, accept):
        await until(lambda: source.port)
        async with line_to(source.port) as line:
            yield line


@asynccontextmanager
async def raw_receiver(answer: Callable[[bytes], bytes | None], seen: list[bytes]) -> AsyncIterator[str]:
    """Writes what `answer` gives for each message; None closes the connection."""
    tasks = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.append(asyncio.current_task())
        with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
            while True:
                seen.append((await reader.readuntil(b"\x1c\r"))[1:-2])
                if (data := answer(seen[-1])) is None:
                    return
                writer.write(data)

    async with await asyncio.start_server(serve, "127.0.0.1", 0, limit=2**26) as server:
        try:
            yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            await asyncio.gather(*tasks)


async def deliver(body: bytes, answer: bytes | None, seen: list[bytes] | None = None, **options: Any) -> Any:
    async with (
        raw_receiver(lambda _: answer, [] if seen is None else seen) as address,
        TARGET.open(
            options_of(TARGET, address=address, **options), make_context(FakeServices(), timeout=600)
        ) as target,
    ):
        return await target.deliver(Delivery(id="d-1", message_id="m", route="r", target="lab", content=body))


@asynccontextmanager
async def bus_at(
    port: int, source: str = "", steps: str = "", lab: str = "", target: str = ""
) -> AsyncIterator[Harness]:
    config = f"""esb = 2
[defaults]
owner = "a@example.org"
[route.adt]
from = {{ mllp = "127.0.0.1:{port}"{source} }}
do = [{steps}]
to = ["lab"]
[target.lab]
mllp = "{lab or "127.0.0.1:1"}"
{target}
"""
    async with open_harness(config, sources=True, real=["lab"] if lab else []) as bus:
        yield bus
