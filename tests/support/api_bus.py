"""A bus in this process, with a listener, for tests against scripted HTTP peers."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from support.http_peer import ask
from support.ports import free_port
from support.small_configs import registry

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus

HEAD = 'esb = 2\n[bus]\nhttp = "127.0.0.1:{port}"\n[defaults]\nowner = "tests@example.org"\n'


class ApiBus:
    def __init__(self, bus: Bus, port: int, folder: Path) -> None:
        self.bus = bus
        self.port = port
        self._folder = folder

    async def post(self, body: str = "{}", path: str = "/in", **headers: str) -> tuple[int, dict[str, str], bytes]:
        return await ask(self.port, f"POST {path}", body.encode(), **headers)

    def stored(self) -> bytes:
        """All bytes of the data folder."""
        return b"".join(file.read_bytes() for file in (self._folder / "var").rglob("*") if file.is_file())


@asynccontextmanager
async def api_bus(folder: Path, text: str) -> AsyncIterator[ApiBus]:
    port = free_port()
    (folder / "routes.toml").write_text(HEAD.format(port=port) + text)
    async with open_bus(load(folder / "routes.toml", registry()), registry(), durable=False) as bus:
        yield ApiBus(bus, port, folder)
