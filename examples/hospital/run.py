"""Runs the hospital end to end on the loopback, with stand-ins for all other systems, and checks what they get."""

import asyncio
import json
import sys
import tempfile
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from aiohttp import web

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from loopback import LOOPBACK, connect, free_ports, report, running_bus

HERE = Path(__file__).resolve().parent
PATIENCE_S = 60
EXPECTED: dict[str, list[Any]] = {
    "acknowledgements": ["AA", "AA", "CA", "AA", "AE"],
    "portal": ["POST /Bundle", "PUT /Patient/700001"],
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
        patient, results = bodies["Patient"], bodies["Bundle"]["entry"][0]["resource"]["contained"]
        return {
            "portal": sorted(request for request, _ in self.requests),
            "patient": [patient["name"][0]["family"], patient["gender"], patient["birthDate"]],
            "results": [item.get("valueString") or item["valueQuantity"]["value"] for item in results],
            "wards": self.lines,
        }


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


async def play(folder: Path) -> dict[str, Any]:
    others = StandIns()
    portal = await asyncio.get_running_loop().create_server(web.Server(others.portal), LOOPBACK, 0)
    host = await asyncio.start_server(others.host, LOOPBACK, 0)
    (mllp,) = free_ports(1)
    ports = {2575: mllp, 8081: portal.sockets[0].getsockname()[1], 4001: host.sockets[0].getsockname()[1]}
    async with portal, host, running_bus(HERE, folder, ports) as bus, asyncio.timeout(PATIENCE_S):
        codes = await send_messages(*await connect(mllp, bus))
        for _ in EXPECTED["portal"] + EXPECTED["wards"]:
            await others.arrivals.acquire()
    return {"acknowledgements": codes, **others.summary()}


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        return report(asyncio.run(play(Path(folder))), EXPECTED)


if __name__ == "__main__":
    sys.exit(main())
