"""For each protocol with sessions, a server that checks the password and counts the attempts to log in."""

from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import asyncssh
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from msgspec import Struct
from support.certificates import Authority
from support.failing_partners import port_in, with_port
from support.fault_proxy import Proxy
from support.servers import databases, vsftpd
from support.servers.file_server import ACCOUNT
from support.servers.samba import running_samba
from support.smtp_server import smtp_server

from esb import Script
from esb.plugin.registry import load_plugins
from esb.testing.plugin_checks.examples import Example

PASSWORD = "the-right-one"
SECRET = "secret:erp"


class Partner(Struct, frozen=True):
    """`options` lead an adapter to it, and `auth` has the sections of that name."""

    options: Mapping[str, Any]
    password: str
    count_logins: Callable[[], int]
    auth: Mapping[str, Any] = {}


@asynccontextmanager
async def counted(options: Mapping[str, Any], password: str) -> AsyncIterator[Partner]:
    """Takes each connection for a login."""
    async with Proxy(port_in(options)).serving() as proxy:
        yield Partner({**with_port(options, proxy.port), "password": SECRET}, password, lambda: proxy.accepted)


@asynccontextmanager
async def broker(name: str, folder: Path) -> AsyncIterator[Partner]:
    component = load_plugins().components["target", name]
    sample = component.sample
    async with sample.target_peer(Script(folder)) as options:
        example = Example(component).change(sample.options).change(options)
        async with counted(example.options, sample.secret) as partner:
            yield partner


@asynccontextmanager
async def database(name: str, folder: Path) -> AsyncIterator[Partner]:
    start = databases.mariadb_server if name == "mariadb" else databases.postgresql_server
    with start() as server:
        server.run("CREATE TABLE orders (id int)")
        async with counted({"sql": server.url, "table": "orders"}, databases.PASSWORD) as partner:
            yield partner


@asynccontextmanager
async def file_server(name: str, folder: Path) -> AsyncIterator[Partner]:
    with running_samba() if name == "smb" else vsftpd.running_vsftpd("none") as server:
        user = {"user": ACCOUNT.pw_name} if name == "smb" else {}
        async with counted({name: server.url(server.folder()), **user}, vsftpd.PASSWORD) as partner:
            yield partner


@asynccontextmanager
async def sftp(name: str, folder: Path) -> AsyncIterator[Partner]:
    passwords: list[str] = []

    class OnePassword(asyncssh.SSHServer):
        def password_auth_supported(self) -> bool:
            return True

        def validate_password(self, username: str, password: str) -> bool:
            passwords.append(password)
            return password == PASSWORD

    key = asyncssh.generate_private_key("ssh-ed25519")
    async with asyncssh.listen(
        "127.0.0.1",
        0,
        server_factory=OnePassword,
        server_host_keys=[key],
        sftp_factory=lambda channel: asyncssh.SFTPServer(channel, chroot=bytes(folder)),
        config=None,
    ) as server:
        url = f"sftp://esb@127.0.0.1:{server.get_port()}/"
        yield Partner({"sftp": url, "host_key": key.get_fingerprint(), "password": SECRET}, PASSWORD, passwords.__len__)


@asynccontextmanager
async def smtp(name: str, folder: Path) -> AsyncIterator[Partner]:
    authority = Authority(folder)
    async with smtp_server(starttls=authority.issue("smtp").server(), password=PASSWORD) as box:
        mail = {"from": "esb@example.org", "to": "it@example.org", "subject": "order"}
        login = {"user": "esb", "password": SECRET, "tls": {"ca": str(authority.cert)}}
        yield Partner({"smtp": f"smtp://127.0.0.1:{box.port}", **mail, **login}, PASSWORD, lambda: box.logins)


@asynccontextmanager
async def http(name: str, folder: Path) -> AsyncIterator[Partner]:
    """Gives a token and a cookie for the password. The token of `oauth2` and `login` ends at once."""
    logins: list[str] = []
    basic = b64encode(f"esb:{PASSWORD}".encode()).decode()

    async def respond(request: web.BaseRequest) -> web.Response:
        sent = request.headers.get("Authorization", "")
        if sent == "Bearer session" or (name == "cookie" and "id" in request.cookies):
            return web.json_response({})
        logins.append(sent)
        if sent != f"Basic {basic}" and PASSWORD not in await request.text():
            return web.json_response({"error": "invalid_client", "hint": "wrong client_secret"}, status=401)
        return web.json_response({"access_token": "session", "expires_in": 0.001}, headers={"Set-Cookie": "id=1"})

    async with RawTestServer(respond, host="127.0.0.1") as server:
        url = f"http://127.0.0.1:{server.port}"
        auths = {
            "cookie": {"basic": "esb", "password": SECRET},
            "oauth2": {"oauth2": f"{url}/token", "id": "esb", "secret": SECRET},
            "login": {
                "login": f"POST {url}/login",
                "json": {"password": SECRET},
                "send": {"Authorization": "Bearer {body.access_token}"},
                "lifetime": "{body.expires_in}",
            },
        }
        options = {"http": f"POST {url}/orders", "auth": "erp", "cookies": name == "cookie"}
        yield Partner(options, PASSWORD, logins.__len__, {"erp": auths[name]})
