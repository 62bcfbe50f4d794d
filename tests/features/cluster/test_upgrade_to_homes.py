"""A running group of the last release is upgraded node by node, and turns homes on later."""

import asyncio
import json
import re
import sys
from collections import Counter
from contextlib import AsyncExitStack, suppress
from itertools import count, cycle
from pathlib import Path
from uuid import uuid4

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, typed
from support.http_peer import answer, peer
from support.ports import free_port
from support.releases import LAST_RELEASE, unpack_source
from support.servers.rabbit import Rabbit
from support.waiting import until

OLD_MAIN = "import os, esb.cli; assert esb.cli.__file__.startswith(os.environ['PYTHONPATH']); esb.cli.main()"
CONFIG = """esb = 2
[bus]
name = "{group}"
broker = "amqp://127.0.0.1:{broker}"
http = "127.0.0.1:{port}"
drain = "5s"
homes = false
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST {url}sales"
id_header = "Idempotency-Key"
[target.shop]
http = "PUT {url}prices/{{body.sku}}"
[route.orders]
from = {{ http = "POST /orders" }}
do = [{{ read = "json" }}]
once = "{{body.order}}"
to = ["erp"]
[route.prices]
from = {{ http = "POST /prices" }}
do = [{{ read = "json" }}]
to = ["shop"]
"""


@pytest.fixture(scope="module")
def old_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_source(LAST_RELEASE, tmp_path_factory.mktemp("source"))


class Sender:
    """Sends orders and prices to the nodes in turn, and repeats each until one node has accepted it."""

    def __init__(self, session: aiohttp.ClientSession, ports: list[int]) -> None:
        self.session, self.ports, self.sent, self.last = session, cycle(ports), 0, sys.maxsize

    async def post(self, path: str, **body: int) -> None:
        async def is_accepted() -> bool:
            with suppress(aiohttp.ClientError):
                async with self.session.post(f"http://127.0.0.1:{next(self.ports)}/{path}", json=body) as response:
                    return response.ok
            return False

        await until(is_accepted, pause=0.05)

    async def run(self) -> None:
        for number in count():
            if number == self.last:
                return
            await self.post("orders", order=number)
            await self.post("prices", sku=number % 3, price=number)
            self.sent = number + 1
            next(self.ports)
            await asyncio.sleep(0.05)

    async def wait_for_more(self) -> None:
        wanted = self.sent + 20
        await until(lambda: self.sent >= wanted, pause=0.05)


async def turn_homes_on(node: BusProcess) -> None:
    file = node.folder / "routes.toml"
    file.write_text(file.read_text().replace("homes = false", "homes = true"))
    _, plan = await typed(node.folder, "plan")
    assert "the routes orders, prices get a home" in plan
    code, said = await typed(node.folder, "apply", re.findall(r"esb apply (\w+)", plan)[-1])
    assert code == 0, said


@pytest.mark.timeout(600)
@pytest.mark.parametrize("workers", [[], ["--workers", "2"]], ids=["one process", "workers"])
async def test_nothing_is_lost_and_earlier_keys_stay_known(
    broker: Rabbit, old_source: Path, tmp_path: Path, workers: list[str]
) -> None:
    old_env = {"PYTHONPATH": str(old_source), "PYTHONDONTWRITEBYTECODE": ""}
    ports, group, nodes = {"one": free_port(), "two": free_port()}, f"g{uuid4().hex[:8]}", dict[str, BusProcess]()
    async with peer(*[answer()] * 100_000) as target, aiohttp.ClientSession() as session, AsyncExitStack() as stack:

        def received(field: str) -> list[int]:
            return [body[field] for seen in target.seen if field in (body := json.loads(seen.body))]

        async def start(name: str, program: list[str], env: dict[str, str]) -> None:
            nodes[name] = BusProcess(tmp_path / name, [*program, "run", *workers], {"ESB_NODE": name, **env})
            await stack.enter_async_context(nodes[name].running(ports[name]))

        async def have_met() -> bool:
            lists = [(await node.ask("/nodes"))[1]["nodes"] for node in nodes.values()]
            return all(len(found) == (4 if workers else 2) for found in lists)

        for name, port in ports.items():
            (tmp_path / name).mkdir()
            config = CONFIG.format(group=group, broker=broker.port, port=port, url=target.url("/"))
            (tmp_path / name / "routes.toml").write_text(config)
            await start(name, [sys.executable, "-c", OLD_MAIN], old_env)
        await until(have_met, pause=0.1)
        sender = Sender(session, list(ports.values()))
        sending = asyncio.ensure_future(sender.run())
        stack.callback(sending.cancel)
        for name in ports:
            await sender.wait_for_more()
            assert await asyncio.to_thread(nodes[name].stop) == 0
            await start(name, [*ESB], {})
        for node in nodes.values():
            await sender.wait_for_more()
            await turn_homes_on(node)
        sender.last = sender.sent + 40
        await sending
        await until(lambda: set(received("order")) == set(received("price")) == set(range(sender.last)), pause=0.1)

        before = Counter(received("order"))
        for number in [*range(10), *range(sender.last - 70, sender.last + 1)]:  # both nodes were up for these
            await sender.post("orders", order=number)
        await until(lambda: sender.last in received("order"), pause=0.1)
        assert list(Counter(received("order")) - before) == [sender.last]
        assert {price % 3: price for price in received("price")} == {price % 3: price for price in range(sender.last)}
        for node in nodes.values():
            assert await node.balanced()
            assert "Traceback" not in node.log.read_text()
