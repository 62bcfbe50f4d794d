"""The admin API of one worker: without a broker the supervisor asks each worker, so that each answers for itself."""

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient, TestServer
from lxml import html
from support.nodes import BEGIN, Node
from support.waiting import until

from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.features.workers.workers_api import WorkersApi, WorkersClient
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, with_doubles, write_config

pytestmark = pytest.mark.slow

CONFIG = (
    BEGIN.format(group="workers")
    + '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = { memory = "one-worker" }\nto = ["erp"]\n'
)


@asynccontextmanager
async def worker(folder: Path, number: int) -> AsyncIterator[Node]:
    registry, doubles = load_plugins(), {"erp": Double("erp")}
    config = worker_config(load(folder / "routes.toml", registry), number, 2)
    workers = WorkerGroup(number, 2, folder / "var")
    async with open_bus(with_doubles(config, doubles), registry, workers=workers) as bus, serve_api(bus, Metrics()):
        yield Node(bus, doubles)


async def test_a_worker_answers_for_itself_alone(tmp_path: Path) -> None:
    write_config(tmp_path, CONFIG, {})
    async with AsyncExitStack() as stack:
        one, two = [await stack.enter_async_context(worker(tmp_path, number)) for number in (1, 2)]
        await until(lambda: len(one.bus.cluster.membership.member_list.members) == 1)
        await two.send("{}")
        await until(lambda: two.targets["erp"].received)
        assert len((await two.ask("/messages"))["messages"]) == 1
        assert (await one.ask("/messages"))["messages"] == []


async def is_settled(node: Node) -> bool:
    return await node.unsettled() == 0


async def test_the_page_of_the_supervisor_adds_up_all_workers_also_in_its_stream(tmp_path: Path) -> None:
    write_config(tmp_path, CONFIG, {})
    async with AsyncExitStack() as stack:
        workers = [await stack.enter_async_context(worker(tmp_path, number)) for number in (1, 2)]
        for item in workers:
            await item.send("{}")
            await until(partial(is_settled, item))
        sockets = {str(number): item.bus.config.data_folder / "admin.sock" for number, item in enumerate(workers, 1)}
        api = WorkersApi(load(tmp_path / "routes.toml", load_plugins()), WorkersClient(sockets))
        client = await stack.enter_async_context(TestClient(TestServer(api.build_application())))
        drawn = html.fromstring(await (await client.get("/ui/map?view=routes")).text())
        assert drawn.xpath("//svg/a/@href") == ["/ui/routes/orders", "/ui/targets/erp"]
        async with client.get("/", headers={"Accept": "text/event-stream"}) as stream:
            await stream.content.readuntil(b"event: page\ndata: ")
            page = html.fromstring(json.loads(await stream.content.readline()))
    assert page.xpath("//*[@id='target-erp']/td[2]/text()") == ["2"]
