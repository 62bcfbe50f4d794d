"""Opens the sources and targets `sftp`, `ftp` and `smb` on a server of the tests, without a bus."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from support.plugin_context import FakeServices, make_context, options_of
from support.servers.file_server import ACCOUNT
from support.servers.samba import Samba
from support.servers.sshd import Sshd
from support.servers.vsftpd import PASSWORD, Vsftpd

from esb import Component, Delivery
from esb.plugin.registry import load_plugins

COMPONENTS = load_plugins().components
Server = Samba | Sshd | Vsftpd


def component_for(kind: str, server: Server) -> Component[Any]:
    return COMPONENTS[kind, "smb" if isinstance(server, Samba) else "sftp" if isinstance(server, Sshd) else "ftp"]


def services_for(server: Server) -> FakeServices:
    return FakeServices(secrets={"login": server.key.read_text() if isinstance(server, Sshd) else PASSWORD})


def login_for(server: Server) -> dict[str, Any]:
    if isinstance(server, Sshd):
        return {"host_key": server.host_key, "key": "secret:login"}
    if isinstance(server, Samba):
        return {"user": ACCOUNT.pw_name, "password": "secret:login"}
    return {"password": "secret:login"} | ({"tls": {"ca": str(server.ca)}} if server.ca else {})


@asynccontextmanager
async def opened(
    kind: str, server: Server, folder: Path | str, services: FakeServices | None = None, clock: Any = None, **given: Any
) -> AsyncIterator[Any]:
    """A source polls all the time, and takes files at once unless `settled` is given."""
    component = component_for(kind, server)
    defaults = {"url": server.url(folder), **login_for(server), **({"settled": "0s"} if kind == "source" else {})}
    context = make_context(services or services_for(server), every=0.02, clock=clock)
    async with component.open(options_of(component, **defaults | given), context) as opened_component:
        yield opened_component


def delivery_of(name: str, content: bytes, id: str = "d1", **fields: Any) -> Delivery:
    given = {"message_id": "m", "route": "r", "target": "t", "size": len(content), "content": content}
    return Delivery(id=id, values={"name": name}, **given | fields)


def tree(folder: Path) -> dict[str, bytes]:
    """All files below a folder."""
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}
