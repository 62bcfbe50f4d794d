"""The inbox between real processes: with workers, and with what a home of 0.7.0 has stored without tickets."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import aio_pika
import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, typed
from support.http_peer import answer, peer
from support.ports import free_port
from support.releases import unpack_source
from support.servers.rabbit import Rabbit
from support.store_builders import rows_of
from support.waiting import until

pytestmark = pytest.mark.timeout(600)

OLD_COMMIT = "643adb00"
OLD_MAIN = "import os, esb.cli; assert esb.cli.__file__.startswith(os.environ['PYTHONPATH']); esb.cli.main()"
CONFIG = """esb = 2
[bus]
name = "{group}"
broker = "amqp://127.0.0.1:{broker}"
http = "127.0.0.1:{port}"
homes = true
[defaults]
owner = "tests@example.org"
[target.shop]
http = "PUT {url}prices/{{body.sku}}"
[route.prices]
from = {{ http = "POST /prices", node = "home" }}
do = [{{ read = "json" }}]
keys = {{ sku = "{{body.sku}}" }}
to = ["shop"]
"""


class Pair:
    """The nodes "home" and "other"."""

    def __init__(self, folder: Path, stack: AsyncExitStack, target: Any) -> None:
        self.folder = folder
        self.stack = stack
        self.target = target
        self.group = f"g{uuid4().hex[:8]}"
        self.ports = {"home": free_port(), "other": free_port()}
        self.nodes: dict[str, BusProcess] = {}

    async def start(self, name: str, *command: str, **env: str) -> None:
        self.nodes[name] = BusProcess(self.folder / name, list(command), {"ESB_NODE": name, **env})
        await self.stack.enter_async_context(self.nodes[name].running(self.ports[name]))

    async def stop_home(self) -> None:
        assert await asyncio.to_thread(self.nodes["home"].stop) == 0

    async def post(self, name: str, *prices: int) -> None:
        async def is_accepted(price: int) -> bool:
            url = f"http://127.0.0.1:{self.ports[name]}/prices"
            async with aiohttp.request("POST", url, json={"sku": "a", "price": price}) as response:
                return response.ok

        for price in prices:
            await until(lambda price=price: is_accepted(price), pause=0.05)

    def received(self) -> list[int]:
        return list(dict.fromkeys(json.loads(seen.body)["price"] for seen in self.target.seen))

    async def is_inbox_settled(self) -> bool:
        _, said = await typed(self.folder / "other", "subject", "find", "sku=a")
        return "inbox.prices" not in said

    async def losses(self) -> list[Any]:
        _, status = await self.nodes["other"].ask("/status")
        return [problem for problem in status["problems"] if problem["component"].startswith("inbox.")]


@pytest.fixture
async def pair(broker: Rabbit, tmp_path: Path) -> AsyncIterator[Pair]:
    async with peer(*[answer()] * 1000) as target, AsyncExitStack() as stack:
        made = Pair(tmp_path, stack, target)
        for name, port in made.ports.items():
            (tmp_path / name).mkdir()
            config = CONFIG.format(group=made.group, broker=broker.port, port=port, url=target.url("/"))
            (tmp_path / name / "routes.toml").write_text(config)
        yield made


async def test_messages_that_an_older_home_has_stored_are_no_loss(pair: Pair, tmp_path_factory: Any) -> None:
    source = unpack_source(OLD_COMMIT, tmp_path_factory.mktemp("source"))
    await pair.start("other", *ESB, "run")
    await pair.post("other", 1, 2)
    await pair.start("home", sys.executable, "-c", OLD_MAIN, "run", PYTHONPATH=str(source))
    await until(lambda: pair.received() == [1, 2], pause=0.1)
    assert "set aside" not in pair.nodes["home"].log.read_text()
    await pair.stop_home()
    await pair.post("other", 3)
    await pair.start("home", *ESB, "run")
    await until(lambda: pair.received() == [1, 2, 3], pause=0.1)
    await until(pair.is_inbox_settled, pause=0.5)
    assert await pair.losses() == []


async def test_workers_empty_the_inbox_first_and_report_its_loss(pair: Pair, broker: Rabbit) -> None:
    await pair.start("other", *ESB, "run", "--workers", "2")
    await pair.post("other", *range(10))
    async with await aio_pika.connect(broker.url) as connection:
        channel = await connection.channel()
        queue = await channel.get_queue(f"{pair.group}.inbox.prices")
        await queue.purge()
    await pair.post("other", *range(10, 40))
    assert not await pair.is_inbox_settled()
    await pair.start("home", *ESB, "run", "--workers", "2")
    await pair.post("home", *range(40, 50))
    await until(lambda: len(pair.received()) == 40, pause=0.1)
    assert pair.received() == list(range(10, 50))
    await until(pair.is_inbox_settled, pause=0.5)
    losses = await pair.losses()
    assert sum(int(loss["reason"].split("has lost ")[1].split()[0]) for loss in losses) == 10, losses
    code, said = await typed(pair.folder / "home", *losses[0]["command"].split()[1:])
    assert code == 0, said
    assert await pair.losses() == []


async def test_the_store_of_a_home_that_gets_workers_goes_on_reading_its_inbox(pair: Pair) -> None:
    await pair.start("home", *ESB, "run")
    await pair.start("other", *ESB, "run")
    await pair.post("other", 1)
    await until(lambda: pair.received() == [1], pause=0.1)
    await pair.stop_home()
    await pair.post("other", 2)
    await pair.start("home", *ESB, "run", "--workers", "2")
    await pair.post("home", 3)
    await pair.post("other", 4)
    await until(lambda: pair.received() == [1, 2, 3, 4], pause=0.1)
    assert await pair.losses() == []
    await pair.stop_home()
    assert rows_of(pair.folder / "home/var", "SELECT count(*) FROM message") == [(4,)]
