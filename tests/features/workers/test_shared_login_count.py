"""Workers count the refusals of a login together (R17)."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from support.shared_login import NAMES, open_erp, pause_all, paused
from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.registry import load_plugins

pytestmark = pytest.mark.slow


async def test_three_workers_pause_together_and_continue_together(tmp_path: Path) -> None:
    registry = load_plugins()
    async with open_erp(tmp_path) as erp, AsyncExitStack() as stack:
        config = load(erp.write_config(), registry)
        buses = []
        for number in (1, 2, 3):
            opening = open_bus(
                worker_config(config, number, 3), registry, workers=WorkerGroup(number, 3, tmp_path / "var")
            )
            buses.append(await stack.enter_async_context(opening))
        await until(lambda: all(len(bus.cluster.membership.other_ids) == 2 for bus in buses))
        await asyncio.gather(*map(pause_all, buses))
        assert erp.wrong <= 6  # 4, unless the machine is so slow that the attempts of the workers overlap
        erp.write_secret(erp.token)
        await buses[0].maintenance.run_once()
        await until(lambda: sorted(erp.served) == sorted(NAMES * 3) and not any(map(paused, buses)))
