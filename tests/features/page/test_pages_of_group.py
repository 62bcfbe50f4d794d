"""The pages of a target, the system and the configuration in a group."""

import re
from contextlib import AsyncExitStack
from pathlib import Path

import aiohttp
from support.nodes import group
from support.servers.rabbit import Rabbit
from support.waiting import until


async def test_one_node_shows_and_pauses_the_whole_group(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b")
        connector = aiohttp.UnixConnector(path=str(one.bus.config.data_folder / "admin.sock"))
        session = await stack.enter_async_context(
            aiohttp.ClientSession("http://localhost", connector=connector, raise_for_status=True)
        )

        async def shows(path: str, text: str) -> bool:
            return text in await (await session.get(path)).text()

        await (await session.post("/ui/targets/erp/pause", data={"reason": "moving"})).read()
        await until(lambda: two.bus.outbound.lanes["erp"].flow.pause is not None)
        for node in (one, two, two):
            await node.send("{}")
        await until(lambda: shows("/ui/routes/orders", "<strong>3</strong> messages"))
        await until(lambda: shows("/ui/targets/erp", "<strong>3</strong> deliveries"))
        await until(lambda: shows("/ui/system", "<h3>b</h3>"))
        system = await (await session.get("/ui/system")).text()
        assert re.findall(r'<tr><th scope="row">(\w)</th>', system) == ["a", "b"]
        assert await shows("/ui/config", "<dt>Node</dt><dd>a</dd>")
        for node in (one, two):
            text = node.bus.config.file.read_text().replace('"json" }', '"json" }, { map = "m" }, { write = "json" }')
            await node.take(f'{text}\n[map.m]\nplant = "7"\n')
        await until(lambda: shows("/ui/targets/erp", "3 waiting deliveries for erp would be different"))
        await (await session.post("/ui/targets/erp/resume", data={"update": "yes"})).read()
        doubles = {one.targets["erp"], two.targets["erp"]}
        await until(lambda: [body for double in doubles for body in double.bodies] == [b'{"plant":7}'] * 3)
        message = (await (await session.get("/messages")).json())["messages"][0]
        assert await shows(f"/ui/timeline?q={message['id']}", "Updated")
        assert await shows("/ui/process-again?route=orders", "3 messages compared")
