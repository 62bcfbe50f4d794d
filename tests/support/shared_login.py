"""Ten targets with one login, and their partner."""

from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from aiohttp import web
from aiohttp.test_utils import RawTestServer
from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming

NAMES = [f"t{number}" for number in range(10)]
AUTH = 'auth = "erp"'


class Erp:
    """Accepts one token, also as a password. `closed` has the status of the paths to which it gives no right."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.url = ""
        self.token = "second-token"
        self.closed: dict[str, int] = {}
        self.wrong = 0
        self.served: list[str] = []
        self.write_secret("first-token")

    def write_secret(self, token: str) -> None:
        (self.folder / "token").write_text(token)

    async def respond(self, request: web.BaseRequest) -> web.Response:
        basic = b64encode(f"esb:{self.token}".encode()).decode()
        if request.headers["Authorization"] not in (f"Basic {basic}", f"Bearer {self.token}"):
            self.wrong += 1
            return web.Response(status=401)
        status = self.closed.get(request.path[1:], 200)
        if status == 200 and request.method != "HEAD":
            self.served.append(request.path[1:])
        return web.json_response([], status=status)

    def write_config(self, *, login: str = AUTH, probe: str = "5m", sources: int = 0) -> Path:
        text = (
            'esb = 2\ndefaults.owner = "it@example.org"\nsecrets.erp = "file:token"\n'
            'auth.erp = { basic = "esb", password = "secret:erp" }\nauth.key.bearer = "secret:erp"\n'
            f'retry.patient = {{ transient = {{ first = "10ms" }}, auth = {{ probe = "{probe}" }} }}\n'
            f'route.all = {{ from = {{ memory = "all" }}, to = {NAMES} }}\n'
        )
        for name in NAMES:
            text += f'target.{name} = {{ http = "POST {self.url}/{name}", {login} }}\n'
            text += f'route.{name} = {{ from = {{ memory = "{name}" }}, to = ["{name}"] }}\n'
        for number in range(sources):
            source = f'{{ poll = "GET {self.url}/s{number}", every = "1h", {login} }}'
            text += f'route.s{number} = {{ from = {source}, once_for = "1m", to = ["t{number}"] }}\n'
        (self.folder / "routes.toml").write_text(text)
        return self.folder / "routes.toml"


@asynccontextmanager
async def open_erp(folder: Path) -> AsyncIterator[Erp]:
    partner = Erp(folder)
    async with RawTestServer(partner.respond, host="127.0.0.1") as server:
        partner.url = f"http://127.0.0.1:{server.port}"
        yield partner


@asynccontextmanager
async def running(file: Path) -> AsyncIterator[Bus]:
    registry = load_plugins()
    async with open_bus(load(file, registry), registry) as bus:
        yield bus


def paused(bus: Bus) -> list[str]:
    return [name for name in NAMES if bus.outbound.lanes[name].flow.pause is not None]


async def send(bus: Bus, *routes: str) -> None:
    for route in routes:
        await bus.inbound.inject(route, Incoming(body=b'{"id": 1}'))


async def pause_all(bus: Bus) -> None:
    await send(bus, "all")
    await until(lambda: paused(bus) == NAMES)
