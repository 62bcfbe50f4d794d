"""The state of a bus is the same with the pool and without, also if something happens while a message is in a process."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.pool_comparison import compare_scenario, incoming, open_with_pool, send_singly
from support.waiting import until

from esb.config.locations import write_files
from esb.features.tables.row_uses import UseRecorder
from esb.testing.harness import Harness

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[lookup.units]
csv = "units.csv"
key = "code"
value = "name"
[map.order]
unit = 'lookup("units", body.unit)'
is_full = 'body.count == body.limit'
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }, { map = "order" }, { write = "json" }]
to = ["erp"]
"""
EVEN = b'{"unit": "1", "count": "5", "limit": "4.00"}'
ODD = b'{"unit": "1", "count": "4.0", "limit": "4.00"}'
"""Its count equals the limit only as a number."""


@pytest.fixture
def file(tmp_path: Path) -> Path:
    write_files(tmp_path, {"routes.toml": CONFIG, "lookups/units.csv": "code,name\n1,piece\n"})
    return tmp_path / "routes.toml"


@asynccontextmanager
async def sending(harness: Harness, body: bytes) -> AsyncIterator[asyncio.Task]:
    """Sends two usual messages, and then one that stays in the pool during the block."""
    await send_singly(harness, "orders", [EVEN, EVEN])
    pool = harness.bus.planners.pool
    assert pool.adopted
    pids = list(pool.processes.pids)
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    sender = asyncio.create_task(harness.bus.inbound.inject("orders", incoming(body, "under way")))
    try:
        await until(lambda: pool.orders["orders"].in_flight)
        yield sender
    finally:
        for pid in set(pids).intersection(pool.processes.pids):
            os.kill(pid, signal.SIGCONT)
        await asyncio.wait([sender])


async def test_a_reload_loses_nothing_of_a_message_in_the_pool(file: Path) -> None:
    """Either configuration may plan the message."""
    async with open_with_pool(file, processes=1) as harness:
        bus = harness.bus
        async with sending(harness, ODD):
            await harness.apply_config(
                CONFIG.replace("body.count == body.limit", "decimal(body.count) == decimal(body.limit)")
            )
        await harness.settled()
        await bus.parts[UseRecorder].save()
        assert len(harness.targets["erp"].bodies) == 3
        assert await bus.store.read(lambda db: db.execute("SELECT n FROM row_use").fetchone()[0]) == 3
        assert bus.notices.list_open() == []


async def test_senders_at_the_same_time_are_accepted_in_the_same_order(file: Path) -> None:
    async def crowd(harness: Harness) -> list[object]:
        answers = await send_singly(harness, "orders", [EVEN, EVEN])
        bodies = [EVEN, EVEN, ODD, b"{", b'{"unit": "9", "count": 2}'] * 20
        messages = [incoming(body, str(number), can_reject=False) for number, body in enumerate(bodies)]
        return answers + await asyncio.gather(*(harness.bus.inbound.inject("orders", one) for one in messages))

    assert await compare_scenario(file, crowd, processes=2)
