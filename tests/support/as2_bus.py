"""A bus with AS2 partners: each document of a partner becomes a file, and each posted one goes to a partner."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.serialization import Encoding
from esb_plugins.adapters.as2.peers import make_identity, to_pem
from support.bus_process import BusProcess
from support.http_peer import ask
from support.ports import free_port

HEAD = """esb = 2
bus.http = "127.0.0.1:{port}"
defaults.owner = "a"
defaults.safe_to_repeat = true
secrets.as2 = "file:secrets/as2"
secrets.old = "file:secrets/old"
retry.quick.transient = {{ first = "0.2s", cap = "0.5s" }}
retry.quick.throttled = {{ cap = "0.5s" }}
"""
PARTNER = """
[connection.{name}]
as2 = "{url}"
us = "MILL"
them = "{them}"
key = {key}
certificate = {certificate}
{lines}
[target.{name}]
connection = "{name}"
retry = "quick"
[target.from_{name}]
file = "in/{name}"
name = "{{message.id}}"
[route.from_{name}]
from = {{ connection = "{name}" }}
to = ["from_{name}"]
[route.to_{name}]
from = {{ http = "POST /{name}" }}
to = ["{name}"]
"""


def certificate_of(name: str) -> bytes:
    return make_identity(name).certificate.public_bytes(Encoding.PEM)


def key_files() -> dict[str, bytes]:
    """Our keys and the certificates of the partners, by their paths in the project."""
    certificates = {f"certificates/{name.lower()}.pem": certificate_of(name) for name in ("BOLT", "NEXT", "MILL")}
    return {"secrets/as2": to_pem(make_identity("MILL")), "secrets/old": to_pem(make_identity("OLD")), **certificates}


def partner_text(
    them: str, url: str, lines: str = "", key: str = '"secret:as2"', certificate: str = '"certificates/bolt.pem"'
) -> str:
    return PARTNER.format(name=them.lower(), them=them, url=url, lines=lines, key=key, certificate=certificate)


class As2Bus(BusProcess):
    """The bus as a process."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}/as2"
        for name, content in key_files().items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(content)

    def configure(self, *partners: str, head: str = "") -> None:
        self.table.write_text(HEAD.format(port=self.port) + head + "".join(partners))

    async def send(self, partner: str, content: bytes) -> str:
        """Hands over a document for a partner, and returns the id of its message."""
        status, headers, body = await ask(self.port, f"POST /{partner.lower()}", content, content_type="text/plain")
        assert status == 202, body
        return headers["location"].rpartition("/")[2]

    def received(self, partner: str) -> list[bytes]:
        return sorted(file.read_bytes() for file in self.folder.glob(f"in/{partner.lower()}/[!.]*"))

    async def delivery_of(self, uid: str) -> Mapping[str, Any]:
        return (await self.ask(f"/messages/{uid}"))[1]["deliveries"][0]

    async def is_delivered(self, *uids: str) -> bool:
        return all([(await self.delivery_of(uid))["state"] == "delivered" for uid in uids])

    async def open_waits(self) -> list[Mapping[str, Any]]:
        return (await self.ask("/acks"))[1]["acks"]
