"""Runs the example in a temporary folder, with stand-ins for the retailer's SFTP server and for the warehouse on free
ports of 127.0.0.1. Ends with 1 when a result is wrong."""

import asyncio
import json
import os
import re
import secrets
import shutil
import socket
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import asyncssh
from aiohttp import web

HERE = Path(__file__).resolve().parent
ESB = Path(sys.executable).with_name("esb")
OWN_NUMBER = "4098765000003"
PASSWORD = secrets.token_hex(16)
PATIENCE_S = 180


class Login(asyncssh.SSHServer):
    def password_auth_supported(self) -> bool:
        return True

    def validate_password(self, username: str, password: str) -> bool:
        return (username, password) == ("mill", PASSWORD)


@asynccontextmanager
async def retailer(root: Path) -> AsyncIterator[tuple[int, str]]:
    """An SFTP server for the folder. Yields its port and the fingerprint of its key."""
    key = asyncssh.generate_private_key("ssh-ed25519")
    async with asyncssh.listen(
        "127.0.0.1", 0, server_factory=Login, server_host_keys=[key],
        sftp_factory=lambda channel: asyncssh.SFTPServer(channel, chroot=bytes(root)),
    ) as server:  # fmt: skip
        yield server.get_port(), key.get_fingerprint()


@asynccontextmanager
async def warehouse(orders: list[Any]) -> AsyncIterator[int]:
    """A JSON API that collects orders. Yields its port."""

    async def take(request: web.Request) -> web.Response:
        orders.append(await request.json())
        return web.json_response({}, status=201)

    application = web.Application()
    application.router.add_post("/orders", take)
    runner = web.AppRunner(application)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        yield runner.addresses[0][1]
    finally:
        await runner.cleanup()


@asynccontextmanager
async def bus(folder: Path, sftp_port: int, fingerprint: str, api_port: int) -> AsyncIterator[int]:
    """Runs a copy of the configuration with the addresses of the stand-ins. Yields the HTTP port of the bus."""
    with socket.create_server(("127.0.0.1", 0)) as spare:
        port = spare.getsockname()[1]
    ports = {"8080": port, "2222": sftp_port, "9001": api_port}
    text = (HERE / "routes.toml").read_text(encoding="utf-8")
    text = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda found: str(ports[found[0]]), text)
    (folder / "routes.toml").write_text(re.sub(r'SHA256:[^"]+', fingerprint, text), encoding="utf-8")
    for name in ("orders.edi", "shipment.json"):
        shutil.copy(HERE / name, folder)
    environment = {**os.environ, "RETAILER_PASSWORD": PASSWORD}
    process = await asyncio.create_subprocess_exec(ESB, "run", cwd=folder, env=environment)
    try:
        yield port
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()


async def until(is_done: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_done():
        if time.monotonic() > deadline:
            raise RuntimeError(f"waited {PATIENCE_S} s for {what}")
        await asyncio.sleep(0.1)


def expect(is_true: bool, what: str, found: object) -> None:
    if not is_true:
        raise RuntimeError(f"expected that {what}, but found {found}")
    print(f"ok  {what}", flush=True)


async def first_problem(folder: Path, words: str) -> str:
    """Waits for a problem in the status of the bus whose title has these words."""
    connector = aiohttp.UnixConnector(path=str(folder / "var" / "admin.sock"))
    async with asyncio.timeout(PATIENCE_S), aiohttp.ClientSession(connector=connector) as client:
        while True:
            async with client.get("http://esb/status") as reply:
                titles: list[str] = [item.get("title", "") for item in (await reply.json())["problems"]]
            if found := [title for title in titles if words in title]:
                return found[0]
            await asyncio.sleep(0.1)


async def exchange(root: Path, orders: list[Any], port: int) -> None:
    """Plays the retailer and the warehouse."""

    def received(text: str) -> list[str]:
        files = (file.read_text(encoding="utf-8") for file in (root / "to-retailer").glob("[!.]*.edi"))
        return [content for content in files if text in content]

    interchange = (HERE / "orders.edi").read_bytes()
    (root / "to-supplier" / "first.edi").write_bytes(interchange)
    await until(lambda: len(orders) >= 2 and received("UCI+4711"), "two orders and a CONTRL")
    shipment = json.loads((HERE / "shipment.json").read_bytes())
    first = {
        "number": "PO-1001",
        "buyer": shipment["buyer"],
        "buyer_name": "Müller + Söhne",
        "deliver_on": "2026-03-05",
    }
    expect({**first, "lines": shipment["lines"]} in orders, "the warehouse has the orders as JSON", orders)
    (contrl,) = received("UCI+4711")
    expect(contrl.count("+7'") == 3, "a CONTRL accepts the interchange and both orders", contrl)

    faulty = interchange.replace(b"4711", b"4712").replace(b"PO-100", b"PO-200").replace(b"QTY+21:48'\n", b"")
    (root / "to-supplier" / "second.edi").write_bytes(faulty)
    await until(lambda: len(orders) >= 3 and received("UCI+4712"), "a third order and its CONTRL")
    (contrl,) = received("UCI+4712")
    expect("UCM+1+ORDERS:D:96A:UN:EAN008+4+29" in contrl, "a CONTRL rejects an order that has lost a segment", contrl)

    async with (
        aiohttp.ClientSession() as client,
        client.post(f"http://127.0.0.1:{port}/shipments", json=shipment) as reply,
    ):
        expect(reply.status == 202, "the bus accepts a shipment", reply.status)
    await until(lambda: received("DESADV"), "a DESADV")
    (desadv,) = received("DESADV")
    segments = ("RFF+ON:PO-1001'", "LIN+2++4000862141411:EN'\nQTY+12:12.5'", "UNT+13+1'")
    expect(all(text in desadv for text in segments), "the retailer has the DESADV", desadv)
    expect("UNZ+1+3'" in desadv, "the DESADV has the third control number, after two CONTRL", desadv)
    refusal = "UNB+UNOC:3+{1}:14+{0}:14+260301:1200+4713'UNH+1+CONTRL:D:3:UN'UCI+3+{0}+{1}+4+12'UNT+3+1'UNZ+1+4713'"
    (root / "to-supplier" / "third.edi").write_text(refusal.format(OWN_NUMBER, shipment["buyer"]), encoding="utf-8")
    problem = await first_problem(root.parent, "is refused")
    expect(problem.startswith(f"Interchange 3 to {shipment['buyer']}"), "its refusal is a problem", problem)
    numbers = sorted(order["number"] for order in orders)
    expect(numbers == ["PO-1001", "PO-1002", "PO-2002"], "only the sound orders were passed on", numbers)


async def main(folder: Path) -> None:
    root = folder / "retailer"
    for name in ("to-supplier", "to-retailer"):
        (root / name).mkdir(parents=True)
    orders: list[Any] = []
    async with (
        retailer(root) as (sftp_port, fingerprint),
        warehouse(orders) as api_port,
        bus(folder, sftp_port, fingerprint, api_port) as port,
    ):
        await exchange(root, orders, port)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        asyncio.run(main(Path(temporary)))
