"""Runs the mill with three partners on the loopback: each sends an order, and gets its acknowledgement and invoice."""

import asyncio
import hmac
import json
import secrets
import shutil
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import asyncssh
from aiohttp import web
from cryptography.hazmat.primitives.serialization import Encoding
from esb_plugins.adapters.as2.peers import make_identity, to_pem

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from loopback import LOOPBACK, connect, free_ports, report, running_bus

HERE = Path(__file__).resolve().parent
PATIENCE_S = 180
TOKEN = secrets.token_hex(16)
ORDERS = {"ACME": "A-1", "BOLT": "B-1", "CORA": "C-1"}
EXPECTED = {
    "erp": sorted(ORDERS.items()),
    "acme": ["AK9*A", "BIG*"],
    "bolt": ["UCI+41", "BGM+380"],
    "cora": ["R-C-1"],
}
"""The orders that the ERP gets, and a mark of each document that a partner gets."""


class Partner(NamedTuple):
    """A running partner: the cells of its row, its secret, and how it sends an order and shows what it has got."""

    cells: dict[str, str]
    secret: bytes
    send: Callable[[bytes], object]
    received: Callable[[], list[bytes]]


def read_files(folder: Path) -> list[bytes]:
    return [file.read_bytes() for file in folder.glob("[!.]*")]


def write_secret(file: Path, content: bytes) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.touch(0o600)
    file.write_bytes(content)


def certificate_of(name: str) -> bytes:
    return make_identity(name).certificate.public_bytes(Encoding.PEM)


@asynccontextmanager
async def sftp_partner(folder: Path) -> AsyncIterator[Partner]:
    for name in ("in", "out"):
        (folder / name).mkdir(parents=True)
    host_key, login = (asyncssh.generate_private_key("ssh-ed25519") for _ in range(2))
    async with asyncssh.listen(
        LOOPBACK,
        0,
        server_host_keys=[host_key],
        authorized_client_keys=asyncssh.import_authorized_keys(login.export_public_key().decode()),
        sftp_factory=lambda channel: asyncssh.SFTPServer(channel, chroot=bytes(folder)),
    ) as server:
        cells = {"host": f"{LOOPBACK}:{server.get_port()}", "host_key": host_key.get_fingerprint()}
        send = (folder / "out" / "order.x12").write_bytes
        yield Partner(cells, login.export_private_key(), send, lambda: read_files(folder / "in"))


@asynccontextmanager
async def as2_partner(folder: Path, mill_port: int) -> AsyncIterator[Partner]:
    project = folder / "project"
    (project / "outbox").mkdir(parents=True)
    shutil.copy(HERE / "bolt.toml", project / "routes.toml")
    write_secret(project / "bolt.pem", to_pem(make_identity("BOLT")))
    (project / "mill.pem").write_bytes(certificate_of("MILL"))
    [port] = free_ports(1)
    home = folder / "home"
    async with running_bus(project, home, {4080: port, 8080: mill_port}) as bus:
        (await connect(port, bus))[1].close()
        send = (home / "outbox" / "order.edi").write_bytes
        yield Partner({"host": f"{LOOPBACK}:{port}"}, b"", send, lambda: read_files(home / "inbox"))


@asynccontextmanager
async def http_partner(mill_port: int) -> AsyncIterator[Partner]:
    received: list[bytes] = []

    async def take(request: web.BaseRequest) -> web.Response:
        if request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return web.Response(status=401)
        received.append(await request.read())
        return web.Response()

    def send(order: bytes) -> None:
        signature = {"X-Signature": hmac.new(TOKEN.encode(), order, "sha256").hexdigest()}
        tasks.create_task(post(mill_port, "/orders/cora", order, signature))

    server = await asyncio.get_running_loop().create_server(web.Server(take), LOOPBACK, 0)
    async with server, asyncio.TaskGroup() as tasks:
        cells = {"host": f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}"}
        yield Partner(cells, TOKEN.encode(), send, lambda: received)


async def post(port: int, path: str, body: bytes, headers: dict[str, str]) -> None:
    url = f"http://{LOOPBACK}:{port}{path}"
    async with aiohttp.request(
        "POST", url, data=body, headers={"Content-Type": "application/json", **headers}
    ) as reply:
        reply.raise_for_status()


def write_project(project: Path, partners: dict[str, Partner]) -> None:
    """Copies the example, with the addresses, keys and secrets of these partners."""
    shutil.copytree(HERE, project)
    write_secret(project / "secrets" / "as2.pem", to_pem(make_identity("MILL")))
    (project / "certificates" / "bolt.pem").write_bytes(certificate_of("BOLT"))
    table = project / "lookups" / "partners.csv"
    header, *lines = table.read_text("utf-8").splitlines()
    rows = [dict(zip(header.split(","), line.split(","), strict=True)) for line in lines]
    for row in rows:
        partner = partners[row["name"]]
        row |= partner.cells
        write_secret(project / "secrets" / "partners" / f"{row['name']}@{row['host']}", partner.secret)
    table.write_text("\n".join([header, *(",".join(row.values()) for row in rows), ""]), "utf-8")


async def trade(folder: Path, port: int, partners: dict[str, Partner]) -> dict[str, Any]:
    """Runs the mill on this port, and returns what the ERP and each partner have got."""
    write_project(folder / "project", partners)
    home = folder / "mill"

    def summary() -> dict[str, Any]:
        orders = [json.loads(text) for text in read_files(home / "to-erp")]
        found: dict[str, Any] = {"erp": sorted((order["customer"], order["number"]) for order in orders)}
        for name, partner in partners.items():
            documents = b"".join(partner.received()).decode()
            found[name] = [mark for mark in EXPECTED[name] if mark in documents]
        return found

    async with running_bus(folder / "project", home, {8080: port}) as bus, asyncio.timeout(PATIENCE_S):
        (await connect(port, bus))[1].close()
        for name, file in (("acme", "order.x12"), ("bolt", "order.edi")):
            partners[name].send((HERE / "messages" / file).read_bytes())
        await wait_until(lambda: len(summary()["erp"]) == 2)
        partners["cora"].send((HERE / "messages" / "order.json").read_bytes())
        for customer, order in ORDERS.items():
            invoice = {"customer": customer, "number": f"R-{order}", "order": order, "total": 19.5}
            await post(port, "/invoices", json.dumps(invoice).encode(), {})
        await wait_until(lambda: summary() == EXPECTED)
    return summary()


async def wait_until(is_done: Callable[[], bool]) -> None:
    while not is_done():  # noqa: ASYNC110 - a folder sets no event
        await asyncio.sleep(0.1)


async def play(folder: Path) -> dict[str, Any]:
    [port] = free_ports(1)
    async with (
        sftp_partner(folder / "acme") as acme,
        as2_partner(folder / "bolt", port) as bolt,
        http_partner(port) as cora,
    ):
        return await trade(folder, port, {"acme": acme, "bolt": bolt, "cora": cora})


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        return report(asyncio.run(play(Path(folder))), EXPECTED)


if __name__ == "__main__":
    sys.exit(main())
