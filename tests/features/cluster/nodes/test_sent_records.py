"""The record of a delivery by another node returns with its receipt."""

from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

import aiohttp
from support.nodes import BEGIN, group, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Reply
from esb.admin.control_bus import create_control_bus
from esb.admin.messages.message_view import show_message
from esb.admin.store import message_queries

CONFIG = BEGIN + '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = {{ memory = "nodes" }}\nto = ["erp"]\n'


async def test_the_accepting_node_shows_what_any_node_has_sent(broker: Rabbit, tmp_path: Path) -> None:
    name = f"g{uuid4().hex[:8]}"
    async with (
        node(tmp_path, broker.url, CONFIG, name, "b") as two,
        node(tmp_path, broker.url, CONFIG, name, "a") as one,
    ):
        one.targets["erp"].answer(*[Reply(status=201, body=b"from a")] * 5000)
        two.targets["erp"].answer(*[Reply(status=202, body=b"from b")] * 5000)
        control, seen = create_control_bus(one.bus), set()

        async def both_have_sent() -> bool:
            await one.send('{"n": 1}')
            for message in await one.bus.store.query(message_queries.messages, state="done"):
                sent = (await show_message(control, {"id": message.uid}))["deliveries"][0]["sent"]
                seen.add((sent["body"]["text"], sent["status"], sent["answer"]["text"]))
            return len(seen) > 1

        await until(both_have_sent)
    assert seen == {('{"n": 1}', 201, "from a"), ('{"n": 1}', 202, "from b")}


async def test_any_node_finds_and_shows_a_message_of_another_one(broker: Rabbit, tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b", text=CONFIG)
        await one.send('{"n": 1}')

        async def is_found() -> bool:
            return bool((await two.ask("/search?target=erp&state=done"))["found"])

        await until(is_found)
        [hit] = (await two.ask("/search"))["found"]
        connector = aiohttp.UnixConnector(path=str(two.bus.config.data_folder / "admin.sock"))
        async with aiohttp.ClientSession(connector=connector) as session:
            page = await (await session.get(f"http://esb/ui/messages?q={hit['id']}")).text()
    for text in ('<span class="tag">a</span>', "Delivered", "Computed again", "&#34;n&#34;: 1"):
        assert text in page
