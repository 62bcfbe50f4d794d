"""The page of one node shows the whole group."""

from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
from lxml import html
from support.nodes import group
from support.servers.rabbit import Rabbit
from support.waiting import until


async def test_the_overview_and_the_map_of_a_node_have_the_messages_of_all_nodes(
    broker: Rabbit, tmp_path: Path
) -> None:
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b")
        for node in nodes:
            await node.send("{}")

        async def has_counted_both() -> bool:
            traffic, status = await nodes[0].ask("/traffic"), await nodes[0].ask("/status")
            return bool(traffic["targets"][0]["attempts"] == status["targets"][0]["delivered"] == 2)

        await until(has_counted_both)
        connector = aiohttp.UnixConnector(path=str(nodes[0].bus.config.data_folder / "admin.sock"))
        client = await stack.enter_async_context(aiohttp.ClientSession("http://esb", connector=connector))
        overview, drawn = [
            html.fromstring(await (await client.get(path)).text()) for path in ("/", "/ui/map?view=routes")
        ]
    assert overview.xpath("//*[@id='target-erp']/td[2]/text()") == ["2"]
    assert "2 nodes" in overview.get_element_by_id("about").text_content()
    assert drawn.xpath("//svg/a/@href") == ["/ui/routes/orders", "/ui/targets/erp"]
