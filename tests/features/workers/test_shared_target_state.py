"""Workers without a broker share the state of a target (R27)."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from support.nodes import BEGIN
from support.waiting import until

from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming
from esb.testing.harness import Double, with_doubles, write_config

pytestmark = pytest.mark.slow

CONFIG = (
    BEGIN.format(group="crew") + '[retry.patient]\nauth = { pause = "target", probe = "1s" }\n'
    '[target.erp]\nmemory = "erp"\n[route.orders]\nfrom = { memory = "intercom" }\nto = ["erp"]\n'
    '[connection.share]\nfile = "share"\n[target.copy]\nconnection = "share"\n'
)


@asynccontextmanager
async def worker(folder: Path, number: int, double: Double) -> AsyncIterator[Bus]:
    registry = load_plugins()
    config = worker_config(load(write_config(folder, CONFIG, {}), registry), number, 2)
    crew = WorkerGroup(number, 2, folder / "var")
    async with open_bus(with_doubles(config, {"erp": double, "copy": Double("copy")}), registry, workers=crew) as bus:
        yield bus


def reason(bus: Bus) -> str:
    pause = bus.outbound.lanes["erp"].flow.pause
    return "" if pause is None else pause.reason


async def test_a_login_refused_at_one_worker_pauses_the_target_for_all_r27(tmp_path: Path) -> None:
    refused, well = Double("erp"), Double("erp")
    refused.answer("401", "401", "401")
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(worker(tmp_path, 1, refused))
        two = await stack.enter_async_context(worker(tmp_path, 2, well))
        await until(lambda: one.cluster.membership is not None and len(one.cluster.membership.member_list.members) == 1)
        for _ in range(3):
            await one.inbound.inject("orders", Incoming(body=b"{}"))
        await until(lambda: reason(two) == "login refused: status 401")
        await until(lambda: reason(one) == reason(two) == "")
        await one.pauses.pause("target", "erp", "by hand")
        await until(lambda: reason(two) == "by hand")


async def test_a_worker_that_was_away_catches_up_on_pauses_r27(tmp_path: Path) -> None:
    async with worker(tmp_path, 1, Double("erp")) as one:
        async with worker(tmp_path, 2, Double("erp")):
            await until(
                lambda: one.cluster.membership is not None and len(one.cluster.membership.member_list.members) == 1
            )
        await one.pauses.pause("target", "erp", "by hand")
        async with worker(tmp_path, 2, Double("erp")) as two:
            await until(lambda: reason(two) == "by hand")


async def test_a_new_worker_starts_with_the_pauses_of_a_run_without_workers(tmp_path: Path) -> None:
    registry = load_plugins()
    async with open_bus(load(write_config(tmp_path, CONFIG, {}), registry), registry) as alone:
        await alone.pauses.pause("target", "erp", "by hand", by="ada")
        await alone.pauses.pause("connection", "share", "weekend", by="ada")
    async with worker(tmp_path, 1, Double("erp")) as one:
        assert reason(one) == "by hand"
        assert one.pauses.find_paused_connection("target", "copy") == "share"
        await one.pauses.resume("target", "erp")
    async with worker(tmp_path, 1, Double("erp")) as one:
        assert reason(one) == ""
