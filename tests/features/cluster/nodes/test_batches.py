"""Batches over RabbitMQ: a frame is a batch, whichever node delivers it, and a repeat is the same one."""

import json
from contextlib import AsyncExitStack
from itertools import chain
from pathlib import Path
from uuid import uuid4

from support.nodes import PLAIN, Node, node
from support.servers.rabbit import Rabbit
from support.waiting import until

from esb import Delivery
from esb.errors import Rejected

CONFIG = PLAIN.replace(
    'memory = "erp"\n', 'memory = "erp"\nbatch = {{ count = 20, wait = "200ms" }}\nretry = "quick"\n', 1
).replace("[target.erp]", '[retry.quick]\ntransient = {{ first = "50ms", cap = "100ms" }}\n[target.erp]')


def group() -> str:
    return f"g{uuid4().hex[:8]}"


async def over(one: Node) -> None:
    async def ended() -> bool:
        return await one.bus.store.query(lambda db: not db.execute(
            "SELECT count(*) FROM delivery WHERE state IN ('due', 'forwarded')").fetchone()[0])  # fmt: skip

    await until(ended)


async def test_any_node_delivers_a_batch_and_a_lost_answer_repeats_the_same_one_r13(
    broker: Rabbit, tmp_path: Path
) -> None:
    name = group()
    async with AsyncExitStack() as stack:
        two = await stack.enter_async_context(node(tmp_path, broker.url, CONFIG, name, "b"))
        one = await stack.enter_async_context(node(tmp_path, broker.url, CONFIG, name, "a"))
        for item in (one, two):
            item.targets["erp"].answer("timeout", "503 Retry-After=0", "timeout")
        for number in range(300):
            await one.send(json.dumps({"n": number}))
        await over(one)
        received = [*one.targets["erp"].received, *two.targets["erp"].received]
        by_id: dict[str, set[bytes]] = {}
        for call in received:
            by_id.setdefault(call.id, set()).add(call.body)
        assert all(len(bodies) == 1 for bodies in by_id.values()), "one id, one batch"
        numbers = [item["n"] for bodies in by_id.values() for item in json.loads(next(iter(bodies)))]
        assert sorted(numbers) == list(range(300)), "nothing is in two batches"
        assert len(by_id) < 60
        assert await one.balanced()


async def test_the_delivering_node_finds_the_bad_message_of_a_batch(broker: Rabbit, tmp_path: Path) -> None:
    def judge(delivery: Delivery) -> str:
        if b'"n":5}' in (delivery.content or b""):
            raise Rejected("status 422")
        return "ok"

    async with node(tmp_path, broker.url, CONFIG, group()) as one:
        one.targets["erp"].answer(*[judge] * 40)
        sent = [await one.send(json.dumps({"n": number})) for number in range(20)]
        await over(one)
        taken = [item["n"] for call in one.targets["erp"].taken for item in json.loads(call.body)]
        assert sorted(taken) == [number for number in range(20) if number != 5]
        assert await one.state(sent[5].id) == "dead"
        assert len(list(chain(one.targets["erp"].received))) < 20
        assert await one.balanced()
