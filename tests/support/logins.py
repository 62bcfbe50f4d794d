"""A configuration with a login and a target, opened without a bus; and a server that behaves like SAP Gateway."""

import asyncio
import http.server
import threading
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from http.cookies import SimpleCookie
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from support import forked

from esb import Delivery
from esb.cli.config_files import load_config_plugins
from esb.clock import Clock, SystemClock
from esb.config.loader import load
from esb.engine.routing.component_services import BusServices

PASSWORD = 'pa&ss "wörd" <1>+'


def write_login(folder: Path, login: str, url: str = "http://127.0.0.1:9/", more: str = "", **secrets: str) -> Path:
    """`login` are the keys of `[auth.erp]`, which the target `erp` uses. `more` continues the target's section."""
    secrets = {"pw": PASSWORD, **secrets}
    for name, value in secrets.items():
        (folder / name).write_text(value)
    lines = "".join(f'secrets.{name} = "file:{name}"\n' for name in secrets)
    route = 'route.r = { from = { memory = "r" }, to = ["erp"] }'
    target = f'[target.erp]\nhttp = "POST {url}"\nid_header = "Idempotency-Key"\nauth = "erp"\n{more}'
    (folder / "routes.toml").write_text(f'esb = 2\ndefaults.owner = "a"\n{route}\n{lines}[auth.erp]\n{login}\n{target}')
    return folder / "routes.toml"


@asynccontextmanager
async def opened_services(file: Path, clock: Clock | None = None) -> AsyncIterator[BusServices]:
    plugins = load_config_plugins(file)
    config = load(file, plugins)
    async with BusServices(config, plugins, clock or SystemClock()) as services:
        services.open_auths()
        yield services


@asynccontextmanager
async def opened_target(file: Path, clock: Clock | None = None) -> AsyncIterator[Any]:
    async with opened_services(file, clock) as services, AsyncExitStack() as stack:
        yield await services.open(services.config.targets["erp"], "target.erp", stack)


@asynccontextmanager
async def consenting(folder: Path, redirect: str) -> AsyncIterator[tuple[asyncio.subprocess.Process, str]]:
    """`esb consent erp`, and the address that it has printed."""
    pipe, words = asyncio.subprocess.PIPE, ("consent", "erp", "--no-browser", "--redirect", redirect)
    command = await asyncio.create_subprocess_exec(
        *forked.esb(), *words, cwd=folder, stdin=pipe, stdout=pipe, stderr=pipe
    )
    try:
        address = (await command.stdout.readline()).decode().strip()
        assert address, await command.stderr.read()
        yield command, address
    finally:
        if command.returncode is None:
            command.kill()
        await command.communicate()


def order(body: bytes = b"{}") -> Delivery:
    return Delivery(
        id="d1", message_id="m1", route="r", target="erp", content=body, size=len(body), media_type="application/json"
    )


class SapGateway(http.server.ThreadingHTTPServer):
    """A change needs the Basic login, the cookie of a session, and the CSRF token of that session. `sessions` can be
    cleared. The root of a service needs its last slash, and knows no HEAD."""

    daemon_threads = True

    def __init__(self, password: str) -> None:
        super().__init__(("127.0.0.1", 0), _SapHandler)
        self.login = f"Basic {b64encode(f'ESB:{password}'.encode()).decode()}"
        self.sessions: dict[str, str] = {}
        self.fetches = 0
        self.created: list[bytes] = []

    @contextmanager
    def serving(self) -> Iterator[SapGateway]:
        thread = threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True)
        thread.start()
        try:
            yield self
        finally:
            self.shutdown()
            thread.join()
            self.server_close()


class _SapHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: SapGateway

    def do_GET(self) -> None:
        if self.headers["Authorization"] != self.server.login:
            self._answer(401, b"<html>Logon failed</html>")
        elif (path := urlsplit(self.path).path).endswith("_SRV"):
            self._answer(307, b"", ("location", f"{path}/"))
        elif self.headers.get("X-CSRF-Token", "").lower() != "fetch":
            self._answer(200, b'{"d": {"results": []}}')
        else:
            self.server.fetches += 1
            session, token = f"session{self.server.fetches}%3d", f"csrf-token_{self.server.fetches}=="
            self.server.sessions[session] = token
            self._answer(
                200, b'{"d": {"EntitySets": []}}', ("x-csrf-token", token),
                ("set-cookie", "sap-usercontext=sap-client=100; path=/"),
                ("set-cookie", f"SAP_SESSIONID_S4H_100={session}; path=/; HttpOnly"),
            )  # fmt: skip

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        session = SimpleCookie(self.headers.get("Cookie", "")).get("SAP_SESSIONID_S4H_100")
        if self.headers["Authorization"] != self.server.login:
            self._answer(401, b"<html>Logon failed</html>")
        elif session is None or self.server.sessions.get(session.value, "") != self.headers["X-CSRF-Token"]:
            self._answer(403, b"CSRF token validation failed", ("x-csrf-token", "Required"))
        elif b"forbidden" in body:
            self._answer(403, b'{"error": {"code": "/IWFND/CM_CONSUMER/101"}}')
        else:
            self.server.created.append(body)
            self._answer(201, b'{"d": {"SalesOrder": "%d"}}' % len(self.server.created))

    def _answer(self, status: int, body: bytes, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        media = "application/json" if body.startswith(b"{") else "text/plain"
        for name, value in (*headers, ("content-type", media), ("content-length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *output: object) -> None:
        """Nothing."""
