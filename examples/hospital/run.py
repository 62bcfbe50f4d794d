"""Runs the hospital end to end on the loopback, with stand-ins for all other systems, and checks what they get."""

from __future__ import annotations

import asyncio
import json
import shutil
import socket
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any

from aiohttp import web

HERE = Path(__file__).resolve().parent
ESB = (sys.executable, "-c", "from esb.cli import main; main()")
LOOPBACK = "127.0.0.1"
PATIENCE_S = 60
EXPECTED: dict[str, list[Any]] = {
    "acknowledgements": ["AA", "AA", "CA", "AA", "AE"],
    "portal": ["POST /DiagnosticReport", "PUT /Patient/700001"],
    "patient": ["Beispiel", "female", "1970-01-31"],
    "results": [141, "4.10", "clear"],
    "wards": ["A01700001    Beispiel, Jördis                        W3  12  \n"],
}


class StandIns:
    """The patient portal and the host of the wards."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, Any]] = []
        self.lines: list[str] = []
        self.arrivals = asyncio.Semaphore(0)

    async def portal(self, request: web.BaseRequest) -> web.Response:
        self.requests.append((f"{request.method} {request.path}", json.loads(await request.read(), parse_float=str)))
        self.arrivals.release()
        return web.Response(status=201)

    async def host(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(asyncio.IncompleteReadError, OSError):
            while True:
                self.lines.append((await reader.readuntil(b"\x03"))[1:-1].decode("latin-1"))
                writer.write(b"\x06")
                self.arrivals.release()

    def summary(self) -> dict[str, Any]:
        bodies = {body["resourceType"]: body for _, body in self.requests}
        patient, results = bodies["Patient"], bodies["DiagnosticReport"]["contained"]
        return {
            "portal": sorted(request for request, _ in self.requests),
            "patient": [patient["name"][0]["family"], patient["gender"], patient["birthDate"]],
            "results": [item.get("valueString") or item["valueQuantity"]["value"] for item in results],
            "wards": self.lines,
        }


@asynccontextmanager
async def running_bus(ports: dict[int, int]) -> AsyncIterator[asyncio.subprocess.Process]:
    """Runs a copy of the configuration with other ports."""
    with tempfile.TemporaryDirectory() as folder:
        shutil.copytree(HERE, folder, dirs_exist_ok=True, ignore=shutil.ignore_patterns("var"))
        text = (HERE / "routes.toml").read_text("utf-8")
        for old, new in ports.items():
            text = text.replace(f"{LOOPBACK}:{old}", f"{LOOPBACK}:{new}")
        await asyncio.to_thread(Path(folder, "routes.toml").write_text, text, "utf-8")
        bus = await asyncio.create_subprocess_exec(*ESB, "run", cwd=folder, stdout=sys.stderr)
        try:
            yield bus
        finally:
            with suppress(ProcessLookupError):
                bus.terminate()
            await bus.wait()


async def connect(port: int, bus: asyncio.subprocess.Process) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    while bus.returncode is None:
        with suppress(ConnectionRefusedError):
            return await asyncio.open_connection(LOOPBACK, port)
        await asyncio.sleep(0.05)
    raise SystemExit("esb has not started")


async def send_messages(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> list[str]:
    """Sends an admission twice, a result in enhanced mode, and a message without a patient. Returns each MSA-1."""
    admission, result = ((HERE / "messages" / name).read_bytes() for name in ("admission.hl7", "result.hl7"))
    codes = []
    with closing(writer):
        for message, answers in [(admission, 1), (admission, 1), (result, 2), (admission.replace(b"PID", b"ZZZ"), 1)]:
            writer.write(b"\x0b" + message.replace(b"\n", b"\r") + b"\x1c\r")
            frames = [await reader.readuntil(b"\x1c\r") for _ in range(answers)]
            codes += [frame.split(b"\rMSA|")[1][:2].decode() for frame in frames]
    return codes


async def play() -> dict[str, Any]:
    others = StandIns()
    portal = await asyncio.get_running_loop().create_server(web.Server(others.portal), LOOPBACK, 0)
    host = await asyncio.start_server(others.host, LOOPBACK, 0)
    with socket.create_server((LOOPBACK, 0)) as free:
        mllp = free.getsockname()[1]
    ports = {2575: mllp, 8081: portal.sockets[0].getsockname()[1], 4001: host.sockets[0].getsockname()[1]}
    async with portal, host, running_bus(ports) as bus, asyncio.timeout(PATIENCE_S):
        codes = await send_messages(*await connect(mllp, bus))
        for _ in EXPECTED["portal"] + EXPECTED["wards"]:
            await others.arrivals.acquire()
    return {"acknowledgements": codes, **others.summary()}


def main() -> int:
    found = asyncio.run(play())
    for name, expected in EXPECTED.items():
        print(f"ok     {name}: {found[name]}" if found[name] == expected else f"WRONG  {name}: {found[name]}")
    return int(found != EXPECTED)


if __name__ == "__main__":
    sys.exit(main())
