"""Valid and invalid reloads under load, with real sockets and folders."""

import asyncio
import json
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest
from esb_plugins.adapters.memory import delivered
from support.ports import free_port
from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.reload import switch_config
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.errors import ConfigError
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow

HEAD = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "integration@example.org"
"""
TARGET = '[target.{0}]\nmemory = "live-{0}"\nkeep = 1000000\n'
ROUTE = """[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}, {{ set = {{ "body.by" = "{by}" }} }}, {{ write = "json" }}]
to = ["{to}"]
"""


class Sender:
    """Posts over connections that are kept open, and counts how often it had to open one."""

    def __init__(self, port: int, lines: int) -> None:
        self.opened = 0
        self._url = f"http://127.0.0.1:{port}"
        trace = aiohttp.TraceConfig()
        trace.on_connection_create_end.append(self._count)
        self.client = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=lines), trace_configs=[trace])

    async def _count(self, *_: object) -> None:
        self.opened += 1

    async def post(self, path: str, body: str = "{}") -> tuple[int, str]:
        """The status, and the id where there is one."""
        async with self.client.post(self._url + path, data=body) as output:
            answer = json.loads(await output.read())
            return output.status, answer.get("id", "")


class Live:
    """A running bus, its file, and somebody who sends."""

    def __init__(self, bus: Bus, port: int, sender: Sender) -> None:
        self.bus = bus
        self.port = port
        self.sender = sender

    async def change(self, text: str, **moved: str) -> None:
        """Raises ConfigError, and then nothing has changed."""
        self.bus.config.file.write_text(text.replace("{port}", str(self.port)))
        config = await asyncio.to_thread(load, self.bus.config.file, self.bus.registry)
        await switch_config(self.bus, config, self.bus.registry, moved)


@asynccontextmanager
async def live(folder: Path, text: str, lines: int = 1) -> AsyncIterator[Live]:
    port = free_port()
    (folder / "routes.toml").write_text(text.replace("{port}", str(port)))
    registry = load_plugins()
    async with open_bus(load(folder / "routes.toml", registry), registry, durable=False) as bus:
        sender = Sender(port, lines)
        async with sender.client:
            if "http = " in text.partition("[route.")[2]:
                await until(lambda: listens(port))
            yield Live(bus, port, sender)


def listens(port: int) -> bool:
    with socket.socket() as tried:
        return tried.connect_ex(("127.0.0.1", port)) == 0


def taken(*names: str) -> list[tuple[str, bytes]]:
    """The delivery ids and bodies that these targets took."""
    return [item for name in names for item in delivered.get(f"live-{name}", ())]


def orders(by: str, to: str = "a") -> str:
    return ROUTE.format(by=f"'{by}'", to=to)


async def test_a_connection_outlives_a_change_of_its_routes_steps_and_a_path_follows_its_configuration(
    tmp_path: Path,
) -> None:
    one = HEAD + TARGET.format("a")
    async with live(tmp_path, one + orders("one")) as running_bus:
        post = running_bus.sender.post
        assert (await post("/orders"))[0] == 202
        await running_bus.change(one + orders("two"))
        assert (await post("/orders"))[0] == 202
        other = orders("three").replace("route.orders", "route.other").replace("/orders", "/other")
        await running_bus.change(one + orders("two") + other)
        await until(lambda: running_bus.bus.services.healths["route.other"].state == "up")
        assert [(await post(path))[0] for path in ("/orders", "/other")] == [202, 202]
        assert running_bus.sender.opened == 1, "no connection was closed"
        await running_bus.change(one + other)
        assert [(await post(path))[0] for path in ("/other", "/orders")] == [202, 404]
        await running_bus.change(one + other.replace("/other", "/orders"))
        await until(lambda: running_bus.bus.services.healths["route.other"].state == "up")
        assert [(await post(path))[0] for path in ("/orders", "/other")] == [202, 404]
        await until(lambda: len(taken("a")) == 6)
        bodies = [json.loads(body)["by"] for _, body in taken("a")]
        assert bodies == ["one", "two", "two", "three", "three", "three"]


async def test_a_reload_starts_the_new_folder_and_stops_the_old_one(tmp_path: Path) -> None:
    text = (
        HEAD
        + TARGET.format("f")
        + '[route.files]\nfrom = { file = "one", match = "*.txt", every = "20ms" }\nto = ["f"]\n'
    )
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
    async with live(tmp_path, text) as running_bus:
        (tmp_path / "one" / "1.txt").write_text("1\n")
        await until(lambda: len(taken("f")) == 1)
        await running_bus.change(text.replace('"one"', '"two"'))
        (tmp_path / "one" / "2.txt").write_text("2\n")
        (tmp_path / "two" / "3.txt").write_text("3\n")
        await until(lambda: len(taken("f")) == 2)
        assert [body for _, body in taken("f")] == [b"1\n", b"3\n"]
        assert (tmp_path / "one" / "2.txt").exists()


def version(number: int) -> str:
    """Configurations that change by turns: a step, a target's lane, where messages go, which targets there are."""
    to = "xyz"[number // 3 % 3]
    others = {name: TARGET.format(name) for name in "xyz" if name == to or number % 2}
    if number % 5 == 0:
        others[to] += f"concurrency = {1 + number % 7}\n"
    return HEAD + "".join(others.values()) + orders(str(number), to)


BROKEN = (
    ("read = ", "raed = "),
    ('"body.by"', '"bdoy.by"'),
    ('to = ["', 'to = ["no-'),
    ("[route.", "[route"),
    ("'", "+"),
)
"""What an invalid configuration has instead."""


async def reloads(folder: Path, count: int, lines: int = 8) -> None:
    """So many configurations in a row, every third of them invalid, while messages come on all lines."""
    for name in "xyz":
        delivered.pop(f"live-{name}", None)
    async with live(folder, version(0), lines) as running_bus:
        sent: list[str] = []
        over = asyncio.Event()

        async def send() -> None:
            while not over.is_set():
                status, uid = await running_bus.sender.post("/orders")
                assert status == 202
                sent.append(uid)

        tables = {running_bus.bus.config.hash: 0}
        sending = [asyncio.create_task(send()) for _ in range(lines)]
        refused = 0
        for number in range(1, count + 1):
            before = running_bus.bus.config
            if number % 3 == 0:
                with pytest.raises(ConfigError):
                    await running_bus.change(version(number).replace(*BROKEN[refused % len(BROKEN)]))
                assert running_bus.bus.config is before
                refused += 1
                continue
            to = "xyz"[number // 3 % 3]
            gone = {name: to for name in before.targets if name != to and not number % 2}
            await running_bus.change(version(number), **gone)
            tables[running_bus.bus.config.hash] = number
        over.set()
        await asyncio.gather(*sending)
        assert running_bus.sender.opened == lines, "a connection was lost"
        await until(lambda: len(taken(*"xyz")) >= len(sent))
        came = {uid.partition(".")[0]: json.loads(body)["by"] for uid, body in taken(*"xyz")}
        assert set(came) == set(sent)
        assert len(taken(*"xyz")) == len(sent), "none came twice"
        for uid in sent:
            journey = await running_bus.bus.store.query(read_journey, uid)
            assert journey is not None
            assert came[uid] == str(tables[journey.config_hash]), "it was planned by the configuration that it names"
        assert (await running_bus.bus.store.query(check_accounting_now)).balanced
        assert len(set(came.values())) > count // 3


@pytest.mark.parametrize("count", [40, pytest.param(300, marks=pytest.mark.soak)])
async def test_reloads_under_load_lose_nothing_and_mix_no_two_configurations_r11(tmp_path: Path, count: int) -> None:
    await reloads(tmp_path, count)
