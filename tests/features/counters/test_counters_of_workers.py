"""The workers of a bus share one sequence, also when they are killed or their number changes."""

import asyncio
import os
import signal
from pathlib import Path

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, Peer, typed
from support.interchanges import PAIR, functional_ack, isa13, shipment, shipping
from support.ports import free_port
from support.store_builders import NOW, opened
from support.waiting import until

from esb.admin.store.data_folder import worker_folder
from esb.features.counters import numbers
from esb.features.counters.owner import CounterCall, CounterClient, LocalOwner, WorkerOwner, find_counter_store
from esb.features.counters.requests import Count, serve
from esb.features.workers.retired_stores import count_contents, retire_empty_stores
from esb.features.workers.worker import RequestHandler
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.targets import NotAttempted


async def test_a_store_that_counted_before_there_were_workers_stays_the_owner(tmp_path: Path) -> None:
    healths: list[str] = []
    async with opened(tmp_path) as old, opened(worker_folder(tmp_path, 1)) as new:
        assert find_counter_store(tmp_path) == 1
        await old.write(lambda transaction: serve(transaction, Count([b"a"], ["n"])))
        assert (retire_empty_stores(tmp_path, 1, NOW), count_contents(tmp_path, NOW).has_counters) == ([0], True)
        owner = WorkerOwner(new, WorkerGroup(1, 1, tmp_path))
        client = CounterClient(owner, new, lambda name, state, reason: healths.append(state))
        with pytest.raises(NotAttempted, match="worker 0"):
            await client.ask(Count([b"b"], ["n"]))
        worker_folder(tmp_path, 0).mkdir()
        handlers = {CounterCall: lambda call: LocalOwner(old).request(call.request)}
        async with WorkerGroup(0, 1, tmp_path).serve(RequestHandler(old, None, None, handlers)):
            assert [(await client.ask(Count([name], ["n"]))).numbers for name in (b"b", b"a")] == [[2], [1]]
        assert healths == ["degraded", "up"]


async def test_a_node_that_runs_alone_without_the_counters_of_its_group_gives_no_number(tmp_path: Path) -> None:
    async with opened(tmp_path) as store:
        await store.write(lambda transaction: numbers.save_owner(transaction, "other"))
        reply = await store.write(lambda transaction: serve(transaction, Count([b"a"], ["n"])))
        assert (reply.numbers, "another node had them" in reply.refusal) == ((), True)


@pytest.mark.slow
async def test_two_workers_give_no_number_twice_through_a_kill_and_either_takes_an_answer(tmp_path: Path) -> None:
    shop, port = Peer(), free_port()
    target = f'http = "POST {shop.address}/"\nid_header = "Idempotency-Key"\nacknowledged_within = "1h"'
    more = f'[bus]\nhttp = "127.0.0.1:{port}"\n[retry.patient]\ntransient = {{ first = "50ms", cap = "200ms" }}'
    text = shipping(more=more).replace('memory = "shop"', target)
    for route in ("out", "in"):
        text = text.replace(f'memory = "{route}"', f'http = "POST /{route}"')
    (tmp_path / "routes.toml").write_text(text)
    bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])

    async def post(path: str, body: str) -> None:
        """Uses a new connection, so that either worker may get it."""
        async with aiohttp.request("POST", f"http://127.0.0.1:{port}{path}", data=body, raise_for_status=True):
            pass

    async def is_whole() -> bool:
        return not (await bus.ask("/status"))[1].get("absent")

    async def count_awaited() -> int:
        return len((await bus.ask("/acks"))[1]["acks"])

    async with shop.serving(), bus.running(port):
        await until(is_whole)
        shop.withholds = True
        await asyncio.gather(*(post("/out", shipment()) for _ in range(16)))
        await until(lambda: shop.unanswered >= 8)
        os.kill(int((worker_folder(tmp_path / "var", 1) / "lock").read_text().split()[0]), signal.SIGKILL)
        shop.withholds = False
        await until(lambda: len(shop.bodies) == 16 and bus.tail(1000).count("next: esb status") >= 3)
        await until(is_whole)
        assert all(len(set(bodies)) == 1 for bodies in shop.bodies.values())
        assert sorted(isa13(bodies[0] for bodies in shop.bodies.values())) == list(range(1, 17))
        await asyncio.gather(*(post("/in", functional_ack(number)) for number in range(1, 16)))

        async def is_one_left() -> bool:
            return await count_awaited() == 1

        await until(is_one_left)
        assert "not 17" in (await typed(tmp_path, "counters", "set", PAIR, "100", "--reason", "test"))[1]
        assert await asyncio.to_thread(bus.stop, 30) == 0
