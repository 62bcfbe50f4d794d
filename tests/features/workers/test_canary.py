"""A canary with several workers: one split of the keys, merged evidence, and one end."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from support.waiting import until

from esb.admin.api.http_api import serve_api
from esb.admin.monitoring.metrics import Metrics
from esb.admin.store import message_queries
from esb.admin.store.data_folder import worker_folder
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.store.journal_chain import OperatorAction
from esb.features.canary.control import start
from esb.features.canary.promotion import promote, promote_proven
from esb.features.canary.slot import CanarySlot
from esb.features.canary.trial import CanaryTrial
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.features.workers.workers_api import WorkersClient
from esb.plugin.registry import load_plugins
from esb.plugin.sources import Incoming
from esb.testing.harness import Double, with_doubles, write_config

pytestmark = pytest.mark.slow

HEAD = """esb = 2
[bus]
name = "crew"
%s
[defaults]
owner = "t@example.org"
[target.erp]
memory = "erp"
[route.r]
from = { memory = "tried-by-workers" }
do = [{ read = "json" }, { set = { "body.by" = "'%s'" } }, { write = "json" }]
to = ["erp"]
"""
CANARY = (
    """canary = { config = "next.toml", share = "50%", sticky_by = '{body.n}', undo_if = ["output differs > 5%"] }"""
)


@asynccontextmanager
async def worker(folder: Path, number: int, double: Double) -> AsyncIterator[Bus]:
    registry = load_plugins()
    config = worker_config(load(folder / "routes.toml", registry), number, 2)
    crew = WorkerGroup(number, 2, folder / "var")

    def placed(found):  # type: ignore[no-untyped-def]
        return with_doubles(worker_config(found, number, 2), {"erp": double})

    async with open_bus(with_doubles(config, {"erp": double}), registry, workers=crew, adapt_config=placed) as bus:
        yield bus


def trial(bus: Bus) -> CanaryTrial:
    assert bus.parts[CanarySlot].trial is not None
    return bus.parts[CanarySlot].trial


async def send(bus: Bus, *numbers: int) -> None:
    for number in numbers:
        await bus.inbound.inject("r", Incoming(body=b'{"n":%d}' % number))


async def test_workers_split_the_traffic_by_one_hash_judge_by_all_evidence_and_end_a_canary_together_r27(
    tmp_path: Path,
) -> None:
    write_config(tmp_path, HEAD % (CANARY, "ONE"), {"next.toml": HEAD % ("", "TWO")})
    erp = Double("erp")
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(worker(tmp_path, 1, erp))
        two = await stack.enter_async_context(worker(tmp_path, 2, erp))
        await until(lambda: one.cluster.membership is not None and len(one.cluster.membership.member_list.members) == 1)
        await send(one, 1, 2, 3)
        await send(two, 1, 2, 3)
        await until(lambda: len(erp.bodies) == 6)
        assert len(set(erp.bodies)) == 3, "each number comes out one way, whoever had it"
        await until(lambda: trial(one).evidence.compared == trial(two).evidence.compared == 3)
        await trial(two).update()
        await until(lambda: trial(one).state == trial(two).state == "undone")
        assert trial(one).why == trial(two).why
        assert trial(one).why.startswith("output differs > 5%: 6 of 6")


async def test_a_message_that_goes_to_another_worker_by_its_once_key_is_compared_once_r27(tmp_path: Path) -> None:
    once = ("[route.r]\n", '[route.r]\nonce = "{body.n}"\n')
    tried = (HEAD % ("", "TWO")).replace(*once)
    write_config(tmp_path, (HEAD % (CANARY, "ONE")).replace(*once), {"next.toml": tried})
    erp = Double("erp")
    async with worker(tmp_path, 1, erp) as one, worker(tmp_path, 2, erp) as two:
        await send(one, *range(5))
        await until(lambda: len(erp.bodies) == 5 and trial(one).idle and trial(two).idle)
        assert await two.store.query(message_queries.messages), "some were passed on"
        assert trial(one).evidence.compared + trial(two).evidence.compared == 5


async def test_a_worker_that_was_away_learns_of_the_start_and_the_end_of_a_canary_r27(tmp_path: Path) -> None:
    write_config(tmp_path, HEAD % (CANARY, "ONE"), {"next.toml": HEAD % ("", "TWO")})
    async with worker(tmp_path, 1, Double("erp")) as one:
        async with worker(tmp_path, 2, Double("erp")):
            pass
        (tmp_path / "next.toml").write_text(HEAD % ("", "SIX"))
        await start(one, OperatorAction(what="canary start", actor="ann"))
        await until(lambda: one.store.query(lambda db: db.execute("SELECT 1 FROM action").fetchone()))
        (tmp_path / "next.toml").write_text("half wr")
        async with worker(tmp_path, 2, Double("erp")) as two:
            assert trial(two).config.hash == trial(one).config.hash, "whatever its file says by now"
        await trial(one).undo(OperatorAction(what="canary undo", actor="ann", why="wrong prices"))
        async with worker(tmp_path, 2, Double("erp")) as two:
            await until(lambda: trial(two).why == "wrong prices")


async def test_a_worker_that_missed_a_promotion_catches_up_r27(tmp_path: Path) -> None:
    write_config(tmp_path, HEAD % (CANARY, "ONE"), {"next.toml": HEAD % ("", "TWO")})
    async with worker(tmp_path, 1, Double("erp")) as one:
        async with worker(tmp_path, 2, Double("erp")):
            pass
        await send(one, 1)
        await until(lambda: trial(one).evidence.compared)
        await promote(one, OperatorAction(what="promote", actor="ann"))
        async with worker(tmp_path, 2, Double("erp")) as two:
            await until(lambda: trial(two).promoted_by is not None)
    async with worker(tmp_path, 2, Double("erp")) as two:
        await promote_proven(two)
        assert two.config.hash == one.config.hash


async def test_a_canary_is_promoted_in_all_workers_only_when_it_has_enough_evidence_r27(tmp_path: Path) -> None:
    auto = CANARY.replace("undo_if", 'for = "1ms", promote = "auto", undo_if').replace("5%", "100%")
    write_config(tmp_path, HEAD % (auto, "ONE"), {"next.toml": HEAD % ("", "TWO")})
    group = WorkersClient({str(number): worker_folder(tmp_path / "var", number) / "admin.sock" for number in (1, 2)})
    async with AsyncExitStack() as stack:
        one = await stack.enter_async_context(worker(tmp_path, 1, Double("erp")))
        two = await stack.enter_async_context(worker(tmp_path, 2, Double("erp")))
        for bus in (one, two):
            await stack.enter_async_context(serve_api(bus, Metrics()))
        await until(lambda: one.cluster.membership is not None and len(one.cluster.membership.member_list.members) == 1)
        before, tried = one.config.hash, trial(one).config.hash
        for bus, count in ((one, 60), (two, 30), (two, 30)):
            await send(bus, *range(count))
            await until(lambda bus=bus: trial(bus).idle)
            assert [one.config.hash, two.config.hash] == [before] * 2
            await trial(one).update()
            await trial(two).update()
            await until(lambda: trial(one).evidence.total.compared == trial(two).evidence.total.compared)
            await group.promote()
        assert [one.config.hash, two.config.hash] == [tried] * 2
