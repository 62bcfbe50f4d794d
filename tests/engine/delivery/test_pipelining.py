"""A group of pipelined deliveries that is cut off, by a stop or by the end of the process: nothing is lost, and only
what may have arrived is repeated, with its id (R16)."""

import asyncio
import json
import random
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from esb_plugins.adapters.amqp.client import Client
from esb_plugins.adapters.amqp.peers import target_peer
from esb_plugins.adapters.amqp.target import AmqpPublisher
from support.amqp_bus import running
from support.waiting import until

from esb import Delivery, Receipt, Rejected, Reply, Script
from esb.admin.monitoring.metrics import Metrics, write_metrics
from esb.admin.monitoring.traffic_meter import TrafficMeter
from esb.admin.store.message_queries import read_sent_records
from esb.clock import VirtualClock
from esb.engine.bus import Bus
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.records import Settlement, SettlementResult, StoredDelivery
from esb.engine.store.restored_copy import save_file_numbers
from esb.engine.store.store import Store
from esb.errors import StoreError
from esb.message.delivery_marks import PAIR_KEY
from esb.message.exchange import Exchange
from esb.plugin.sources import Incoming
from esb.testing.harness import open_harness

BODIES = [b'{"n": %d}' % number for number in range(6)]
WAYS = {"single": 8, "pipelined": 32}


@asynccontextmanager
async def bus_with_broker(folder: Path, script: Script, way: str = "pipelined", more: str = "") -> AsyncIterator[Bus]:
    async with target_peer(script) as options:
        text = f"""[target.out]
amqp = "{options["amqp"]}"
routing_key = "rows"
headers = {{ plant = "north" }}
concurrency = {WAYS[way]}
{more}
[route.go]
from = {{ memory = "in" }}
do = [{{ read = "json" }}, {{ split = "rows" }}, {{ write = "json" }}]
to = ["out"]
"""
        async with running(folder, text) as (bus, _):
            yield bus


async def send_rows(bus: Bus) -> None:
    """The parts of one message become due together."""
    await bus.inbound.inject("go", Incoming(body=json.dumps({"rows": [json.loads(body) for body in BODIES]}).encode()))


async def select(bus: Bus, query: str) -> list[Any]:
    return await bus.store.query(lambda db: db.execute(query).fetchall())


async def all_are(bus: Bus, state: str) -> None:
    async def have_state() -> bool:
        return await select(bus, "SELECT state FROM delivery") == [(state,)] * len(BODIES)

    await until(have_state)


@pytest.fixture
def attempts(monkeypatch: pytest.MonkeyPatch) -> list[Delivery]:
    """The deliveries that the adapter was given."""
    given: list[Delivery] = []
    alone, together = AmqpPublisher.deliver, AmqpPublisher.deliver_pipelined

    def one(self: AmqpPublisher, delivery: Delivery) -> Any:
        given.append(delivery)
        return alone(self, delivery)

    def several(self: AmqpPublisher, deliveries: Any, results: Any) -> Any:
        given.extend(deliveries.values())
        return together(self, deliveries, results)

    monkeypatch.setattr(AmqpPublisher, "deliver", one)
    monkeypatch.setattr(AmqpPublisher, "deliver_pipelined", several)
    return given


@pytest.mark.slow
async def test_a_lane_that_is_cancelled_repeats_only_the_deliveries_without_a_confirm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    confirms, on_confirm = [], Client._on_confirm
    monkeypatch.setattr(Client, "_on_confirm", lambda *given, **named: confirms.append(on_confirm(*given, **named)))
    script = Script(tmp_path, "yes", "silence", "yes", "silence", "yes", "yes")
    async with bus_with_broker(tmp_path, script) as bus:
        await send_rows(bus)
        await until(lambda: len(confirms) == 4)
        bus.accepting = False
        assert not await bus.outbound.manager.drain(0.0)
    again = Script(tmp_path)
    async with bus_with_broker(tmp_path, again) as bus:
        await all_are(bus, "delivered")
        assert await select(bus, "SELECT maybe_sent FROM delivery ORDER BY id") == [(0,), (1,), (0,), (1,), (0,), (0,)]
    assert sorted(body for body, _ in again.seen) == [BODIES[1], BODIES[3]]


async def die(folder: Path, way: str, window: str, more: str = "") -> Path:
    """The folder that a process leaves when it is killed while all deliveries are in this window."""
    move: Any = "silence" if window == "before the confirms" else "yes"
    script, left = Script(folder, *[move] * len(BODIES)), folder / "left"
    held: list[tuple[Any, Any, asyncio.Future[Any]]] = []

    def hold(settle: Any) -> Any:
        def holding(store: Store, outcomes: Any) -> Any:
            held.append((settle, outcomes, asyncio.get_running_loop().create_future()))
            return held[-1][2]

        return holding

    def count_held() -> int:
        return sum(len(outcomes) if isinstance(outcomes, list) else 1 for _, outcomes, _ in held)

    with pytest.MonkeyPatch.context() as patch:
        if move == "yes":
            patch.setattr(Store, "settle", hold(Store.settle))
            patch.setattr(Store, "settle_all", hold(Store.settle_all))
        async with bus_with_broker(folder, script, way, more) as bus:
            await send_rows(bus)
            await until(lambda: (count_held() if move == "yes" else len(script.seen)) == len(BODIES))

            def copy(_: Any) -> None:
                """In the thread of the writer, so that no commit changes the files meanwhile."""
                shutil.copytree(bus.store.folder, left / "var", ignore=shutil.ignore_patterns("*-shm", "lock"))

            await bus.store.write(copy)
            save_file_numbers(left / "var")
            bus.accepting = False
            await bus.outbound.manager.drain(0.0)
            for settle, outcomes, written in held:
                written.set_result(await settle(bus.store, outcomes))
    return left


WINDOWS = ["before the confirms", "before the commit of the outcomes"]


@pytest.mark.parametrize("window", WINDOWS)
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.slow
async def test_a_delivery_under_way_at_a_crash_is_repeated_with_its_id_and_marked_r16(
    way: str, window: str, tmp_path: Path, attempts: list[Delivery]
) -> None:
    left, script = await die(tmp_path, way, window), Script(tmp_path)
    first = sorted((item.id, item.content) for item in attempts if not item.maybe_sent)
    attempts.clear()
    async with bus_with_broker(left, script, way) as bus:
        await all_are(bus, "delivered")
        assert await select(bus, "SELECT maybe_sent FROM delivery") == [(1,)] * len(BODIES)
        assert (await bus.store.query(check_accounting_now)).balanced
    assert sorted((item.id, item.content) for item in attempts if item.maybe_sent) == first
    assert sorted(body for body, _ in script.seen) == BODIES


@pytest.mark.slow
@pytest.mark.parametrize("window", WINDOWS)
async def test_a_group_that_was_under_way_at_a_crash_is_parked_where_repeats_do_harm(
    window: str, tmp_path: Path
) -> None:
    careful = 'retry = "careful"\n[retry.careful]\nunknown = { as = "park" }'
    left, script = await die(tmp_path, "pipelined", window, careful), Script(tmp_path)
    async with bus_with_broker(left, script, more=careful) as bus:
        await all_are(bus, "parked")
    assert not script.seen


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS)
async def test_an_attempt_against_a_blocked_broker_records_its_headers(
    way: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = Client.open

    async def open_blocked(client: Client, login: Any) -> None:
        await opened(client, login)
        client.blocked_reason = "low on memory"

    monkeypatch.setattr(Client, "open", open_blocked)
    async with bus_with_broker(tmp_path, Script(tmp_path), way) as bus:
        await send_rows(bus)

        async def all_tried() -> bool:
            return await select(bus, "SELECT code FROM attempt WHERE n = 1") == [("D487",)] * len(BODIES)

        await until(all_tried)
        for (message,) in await select(bus, "SELECT message FROM delivery"):
            (sent,) = (await bus.store.query(read_sent_records, message)).values()
            assert sent.record.headers == {"content_type": "application/json", "plant": "north", "esb-hops": "1"}
            assert sent.record.address.endswith('routing key "rows"')


TWO_ROUTES = """esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
memory = "out"
[route.kept]
from = { memory = "a" }
to = ["out"]
[route.unkept]
from = { memory = "b" }
retain = { sent = "0s" }
to = ["out"]
[route.awaited]
from = { memory = "c", reply = "from:out" }
to = ["out"]
"""
LOGIN = {"Authorization": "Bearer abcdefghijklmnop", "Again": "abcdefghijklmnop"}
VARIANTS: dict[str, list[Any]] = {
    "route": ["kept", "kept", "unkept", "awaited"],
    "made": ["source", "part", "tap"],
    "nr": [1, 1, 2, 3000],
    "media": ["", "text/plain"],
    "values": [{}, {"key": "a"}, {"key": "\ud800"}, {PAIR_KEY: "p out"}],
    "exchange": [
        None, Exchange("a"), Exchange("x://u:p@b", LOGIN), Exchange("a", has_body=False),
        Exchange("a", status=201, answer=b"yes"),
    ],
    "result": [None, Receipt(note="abcdefghijklmnop"), Receipt(reply=Reply(status=200, body=b"ok")), Rejected("no")],
}  # fmt: skip


def attempted(count: int) -> tuple[list[StoredDelivery], list[Any]]:
    """Deliveries of which each is mostly like the one before, and their results."""
    chance, rows, results = random.Random(19), [], []
    fields = {name: values[0] for name, values in VARIANTS.items()}
    for number in range(1, count + 1):
        if chance.random() < 0.3:
            name = chance.choice(list(VARIANTS))
            fields[name] = chance.choice(VARIANTS[name])
        row = StoredDelivery(
            row=number, message=number, uid=str(number), target="out", round=0, due=0.0, order_key=None, attempts=0,
            accepted_at=VirtualClock().now() - chance.randrange(40), crashes=0, maybe_sent=False, expires=None,
            headers=chance.choice([{}, {}, {"esb-probe": "p"}]), size=chance.choice([0, 5, 300]),
            **{name: value for name, value in fields.items() if name != "result"},
        )  # fmt: skip
        rows.append(row)
        results.append(fields["result"])
    return rows, results


async def outcomes_in_groups(folder: Path, size: int) -> tuple[list[Settlement], Any, Any, int]:
    """The rows and counts for the same deliveries in groups of this size, and the number of writes."""
    writes: list[list[Settlement]] = []

    def write(settlements: list[Settlement], result: Any) -> asyncio.Future[Any]:
        writes.append(settlements)
        written = asyncio.get_running_loop().create_future()
        written.set_result(result)
        return written

    done, metrics, (rows, results) = SettlementResult(state="done"), Metrics(), attempted(800)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Store, "settle", lambda _, one: write([one], done))
        patch.setattr(Store, "settle_all", lambda _, some: write(some, [done] * len(some)))
        folder.mkdir()
        async with open_harness(TWO_ROUTES, folder=folder, clock=VirtualClock()) as harness:
            bus = harness.bus
            patch.setattr(bus.parts[TrafficMeter], "_counters", metrics)
            outcomes = bus.outbound.lanes["out"].outcomes
            for at in range(0, len(rows), size):
                outcomes.commits.begin(rows[at : at + size])
                outcomes.answered(rows[at : at + size], results[at : at + size], bus.clock.now() - 0.5)
                outcomes.commits.flush()
            await until(lambda: outcomes.commits.is_idle, pause=0)
            assert not any(row.exchange or bus.store.inflight.is_inflight("delivery", row.row) for row in rows[-50:])
            traffic = bus.parts[TrafficMeter].recent()
    counted = sorted(line for line in write_metrics(metrics.registry.collect()).splitlines() if b"_created" not in line)
    written = sorted((item for some in writes for item in some), key=lambda item: item.delivery.row)
    return written, traffic, counted, len(writes)


@pytest.mark.slow
async def test_deliveries_that_are_answered_together_have_the_outcomes_that_they_have_alone(tmp_path: Path) -> None:
    *alone, many_writes = await outcomes_in_groups(tmp_path / "alone", 1)
    *together, few_writes = await outcomes_in_groups(tmp_path / "together", 50)
    assert together == alone
    assert few_writes < many_writes


async def test_outcomes_that_could_not_be_written_together_are_written_one_by_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused: list[asyncio.Future[Any]] = []

    def refuse(store: Store, settlements: Any) -> asyncio.Future[Any]:
        refused.append(asyncio.get_running_loop().create_future())
        refused[-1].set_exception(StoreError("the disk fails"))
        return refused[-1]

    monkeypatch.setattr(Store, "settle_all", refuse)
    script = Script(tmp_path)
    async with bus_with_broker(tmp_path, script) as bus:
        await send_rows(bus)
        await all_are(bus, "delivered")
        await until(lambda: bus.outbound.lanes["out"].queue.in_memory == 0)
    assert refused
    assert [body for body, _ in script.seen] == BODIES
