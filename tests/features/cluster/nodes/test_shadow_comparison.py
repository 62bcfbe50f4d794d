"""The answers of an old and a new target return to the origin over RabbitMQ, whichever nodes asked them."""

from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

from support.nodes import BEGIN, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb.features.shadow import queries
from esb.features.shadow.comparison import compare_stored
from esb.plugin.targets import Reply

CONFIG = (
    BEGIN + '[target.old]\nmemory = "old"\n[target.new]\nmemory = "new"\n'
    '[target.erp]\nany_of = ["old", "new"]\nby = "share:{{body.n}}"\nshares = {{ new = "100%" }}\ncompare = true\n'
    '[route.orders]\nfrom = {{ memory = "nodes" }}\ndo = [{{ read = "json" }}]\nto = ["erp"]\n'
)


async def test_answers_of_any_nodes_are_compared_where_the_message_was_accepted(broker: Rabbit, tmp_path: Path) -> None:
    name = f"g{uuid4().hex[:8]}"
    async with AsyncExitStack() as stack:
        two = await stack.enter_async_context(node(tmp_path, broker.url, CONFIG, name, "b"))
        one = await stack.enter_async_context(node(tmp_path, broker.url, CONFIG, name, "a"))
        for item in (one, two):
            item.targets["old"].answer(*[Reply(body=b'{"total": 1}')] * 20)
            item.targets["new"].answer(*[Reply(body=b'{"total": 2}')] * 20)
        for number in range(20):
            await one.send(f'{{"n": {number}}}')

        async def is_compared() -> bool:
            await compare_stored(one.bus)
            return [(item.what, item.n) for item in await one.bus.store.query(queries.read_differences)] == [
                ("total", 20)
            ]

        await until(is_compared)
        assert await one.balanced()
