"""The positions of a source are the same in all workers, and pass no message that some worker has not stored."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace
from support import log_source
from support.nodes import BEGIN
from support.waiting import until

from esb import Accept, Accepted, Incoming, Position
from esb.admin.monitoring.lag_meter import SourceLags
from esb.admin.store.data_folder import save_worker_count
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, with_doubles, write_config

SOURCE = "route.orders"
TARGET = BEGIN.format(group="crew") + '[target.erp]\nmemory = "erp"\n'
ROUTE = '[route.orders]\nfrom = { memory = "log" }\ndo = [{ read = "json" }]\nto = ["erp"]\n'
PLAIN, BY_KEY, ORDERED = TARGET + ROUTE, TARGET + ROUTE + 'once = "{body.no}"\n', TARGET + 'order_by = "all"\n' + ROUTE
RECORDS = [
    Incoming(body=b'{"no": %d}' % offset, source_id=str(offset), position=Position("0", offset)) for offset in range(20)
]


@asynccontextmanager
async def worker(folder: Path, number: int, text: str) -> AsyncIterator[Bus]:
    registry = load_plugins(extra=[log_source])
    config = worker_config(load(write_config(folder, text, {}), registry), number, 2)
    save_worker_count(folder / "var", 2)
    workers = WorkerGroup(number, 2, folder / "var")
    async with open_bus(with_doubles(config, {"erp": Double("erp")}), registry, workers=workers, durable=False) as bus:
        yield bus


def acceptor(bus: Bus) -> Accept:
    return bus.inbound.acceptor_for_bus("orders", SOURCE)


async def count(bus: Bus, rows: str) -> int:
    return await bus.store.read(lambda db: db.execute(f"SELECT count(*) FROM {rows}").fetchone()[0])


@pytest.mark.slow
@pytest.mark.parametrize("text", [PLAIN, BY_KEY, ORDERED], ids=["plain", "once", "order_by"])
async def test_each_worker_knows_the_positions_and_recognises_a_repeat(tmp_path: Path, text: str) -> None:
    async with worker(tmp_path, 1, text) as one, worker(tmp_path, 2, text) as two:
        first = await acceptor(one).many(RECORDS[:10])
        assert await two.services.positions(SOURCE) == {"0": 9}
        again = await acceptor(two).many(RECORDS)
        assert [item.id for item in again[:10]] == [item.id for item in first]
        assert [item.duplicate for item in again] == [True] * 10 + [False] * 10
        assert await one.services.positions(SOURCE) == {"0": 19}
        assert await count(one, "message") + await count(two, "message") == 20
        assert [await count(bus, "ledger WHERE scope = 'claim'") for bus in (one, two)] == [0, 0]


async def test_the_position_of_a_worker_that_is_away_is_known(tmp_path: Path) -> None:
    async with worker(tmp_path, 1, PLAIN) as one:
        await acceptor(one).many(RECORDS[:10])
    async with worker(tmp_path, 2, PLAIN) as two:
        assert await two.services.positions(SOURCE) == {"0": 9}
        assert [type(item) for item in await acceptor(two).many(RECORDS[10:])] == [Accepted] * 10


@pytest.mark.slow
async def test_a_position_stops_before_the_first_message_whose_owner_is_away(tmp_path: Path) -> None:
    async with worker(tmp_path, 1, BY_KEY) as one:
        results = await acceptor(one).many(RECORDS)
        stored = [isinstance(item, Accepted) for item in results]
        refused_at = stored.index(False)
        assert not any(stored[refused_at:])
        assert (await one.services.positions(SOURCE)).get("0", -1) == refused_at - 1
        async with worker(tmp_path, 2, BY_KEY) as two:
            assert {type(item) for item in await acceptor(one).many(RECORDS[refused_at:])} == {Accepted}
            assert await two.services.positions(SOURCE) == {"0": 19}
            assert await count(one, "message") + await count(two, "message") == 20


@pytest.mark.slow
async def test_only_the_first_worker_asks_for_the_lag(tmp_path: Path) -> None:
    text = PLAIN.replace('memory = "log"', 'log = "log.json"') + 'paused = "later"\n'
    log_source.change_log(tmp_path / "log.json", end=4)
    async with worker(tmp_path, 1, text) as one, worker(tmp_path, 2, text) as two:
        await two.parts[SourceLags].ask_due()
        await one.parts[SourceLags].ask_due()
        assert (await until(lambda: one.parts[SourceLags].reading(SOURCE).lag)).messages == 8
        assert two.parts[SourceLags].reading(SOURCE).lag is None


@pytest.mark.slow
async def test_a_run_of_repeats_is_recognised_to_its_end_also_one_by_one_and_in_a_pipeline(tmp_path: Path) -> None:
    async def is_committed() -> None:
        return

    async with worker(tmp_path, 1, PLAIN) as one, worker(tmp_path, 2, PLAIN) as two:
        await acceptor(one).many(RECORDS[:10])
        results = [*await acceptor(two).many(RECORDS[:4]), await acceptor(two)(RECORDS[4])]
        results += await acceptor(two).many_after(RECORDS[5:12], is_committed)
        results += await acceptor(two).many_after(RECORDS[12:], is_committed)
        assert [item.duplicate for item in results] == [True] * 10 + [False] * 10


@pytest.mark.slow
async def test_a_known_position_with_another_body_is_quarantined_once_by_another_worker(tmp_path: Path) -> None:
    others = [replace(item, body=b'{"no": "new"}') for item in RECORDS[:2]]
    async with worker(tmp_path, 1, PLAIN) as one, worker(tmp_path, 2, PLAIN) as two:
        first = await acceptor(one).many(RECORDS[:3])
        again = [await acceptor(two)(others[0])]
        again += await acceptor(two).many([*others, replace(RECORDS[2], body=b'{"no":2}')])
        assert [item.duplicate for item in again] == [False, True, False, True]
        assert [item.id for item in again if item.id in {known.id for known in first}] == [first[2].id]
        assert await count(two, "message") == await count(two, "message WHERE state = 'quarantined'") == 2
