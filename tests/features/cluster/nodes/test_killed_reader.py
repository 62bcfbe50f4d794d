"""A plugin's checkpoint moves between two processes on RabbitMQ, after a stop and after a kill."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path
from uuid import uuid4

from support.bus_process import BusProcess, Peer
from support.servers.rabbit import Rabbit
from support.waiting import until

MAX_RATE = 100
"""The source sleeps between its rows, so a second has at most so many."""
PLUGIN = f"""
from contextlib import nullcontext

import msgspec

import esb


class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    log: str


class Ledger:
    def __init__(self, options, context):
        self.log, self.context = context.folder / options.log, context

    async def run(self, accept):
        row = int(await self.context.checkpoint() or 0)
        while True:
            row += 1
            await accept(esb.Incoming(body=b"%d" % row, source_id=str(row), checkpoint=b"%d" % row))
            with self.log.open("a") as log:
                print(row, file=log)
            await self.context.clock.sleep(1 / {MAX_RATE})


@esb.hook
def esb_sources():
    return [esb.Component(
        kind="source", name="ledger", about="Reads numbered rows", options=Options, main="log", placement="one node",
        rereads=lambda options: True,
        open=lambda options, context: nullcontext(Ledger(options, context)), example='from = {{ ledger = "log" }}',
    )]
"""
CONFIG = """esb = 2
[bus]
name = "{group}"
broker = "amqp://127.0.0.1:{broker}"
homes = false
plugins = "plugins"
[defaults]
owner = "tests@example.org"
[target.erp]
http = "POST {url}/"
id_header = "Idempotency-Key"
[route.rows]
from = {{ ledger = "rows.log" }}
to = ["erp"]
"""


def read_rows(node: BusProcess) -> list[int]:
    return [int(row) for row in (node.folder / "rows.log").read_text().split()]


async def test_a_kill_repeats_about_a_second_and_a_stop_nothing(broker: Rabbit, tmp_path: Path) -> None:
    one, two = nodes = [BusProcess(tmp_path / name, env={"ESB_NODE": name}) for name in ("one", "two")]
    async with Peer().serving() as target, AsyncExitStack() as stack:
        config = CONFIG.format(group=f"g{uuid4().hex[:8]}", broker=broker.port, url=target.address)
        for node in nodes:
            (node.folder / "plugins").mkdir(parents=True)
            (node.folder / "plugins/ledger.py").write_text(PLUGIN)
            (node.folder / "rows.log").touch()
            node.table.write_text(config)
            await stack.enter_async_context(node.running())
            await until(lambda: read_rows(one))
        await until(lambda: len(read_rows(one)) > 2.5 * MAX_RATE, pause=0.05)
        one.kill()
        before = read_rows(one)
        await until(lambda: before[-1] + 2 * MAX_RATE in read_rows(two), pause=0.05)
        repeated = before[-1] + 1 - read_rows(two)[0]
        assert repeated <= 2 * MAX_RATE

        await stack.enter_async_context(one.running())
        assert await asyncio.to_thread(two.stop) == 0
        await until(lambda: read_rows(one) != before)
        resumed = read_rows(one)[len(before)]
        assert resumed > read_rows(two)[-1]

        await stack.enter_async_context(two.running())
        await until(lambda: set(map(int, target.arrivals)) >= set(range(1, resumed + 1)), pause=0.05)
        assert len(target.bodies) == len(set(target.arrivals)), "a repeat has the id of the first delivery"
