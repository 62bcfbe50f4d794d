"""A reload loses and misroutes nothing, and unchanged parts keep running."""

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator

import pytest

from esb.engine.routing.plan_registry import MAX_OLDER_CONFIGS
from esb.engine.store.journeys import read_journey
from esb.engine.store.outbox.accounting import check_accounting_now
from esb.engine.store.outbox.engine_queries import message_state
from esb.errors import ConfigError
from esb.message.message import Delivery
from esb.plugin.sources import Incoming
from esb.testing.harness import Harness, open_harness

HEAD = 'esb = 2\n[bus]\nname = "b"\n[defaults]\nowner = "t@example.org"\n'
ERP = '[target.erp]\nmemory = "erp"\n'
WMS = '[target.wms]\nmemory = "wms"\n'
ROUTE = """[route.r]
from = { memory = "r" }
do = [{ read = "json" }, { set = { "body.by" = "'ONE'" } }, { write = "json" }]
to = ["erp"]
"""


def config_text(*parts: str) -> str:
    return HEAD + "".join(parts)


async def balanced(bus: Harness) -> bool:
    return (await bus.bus.store.query(check_accounting_now)).balanced


class Slow:
    """An answer that a target gives when it is let."""

    def __init__(self) -> None:
        self.let = asyncio.Event()
        self.at_it = asyncio.Event()

    async def __call__(self, delivery: Delivery) -> str:
        self.at_it.set()
        await self.let.wait()
        return "ok"


async def test_the_next_message_is_planned_by_the_new_configuration_and_stored_with_its_hash_r11() -> None:
    async with open_harness(config_text(ERP, ROUTE)) as bus:
        first, lane = await bus.send("r", "{}"), bus.bus.outbound.lanes["erp"]
        old = bus.bus.config.hash
        await bus.apply_config(config_text(ERP, ROUTE.replace("ONE", "TWO")))
        second = await bus.send("r", "{}")
        await bus.settled()
        assert bus.targets["erp"].bodies == [b'{"by":"ONE"}', b'{"by":"TWO"}']
        hashes = [(await bus.bus.store.query(read_journey, sent.id)).config_hash for sent in (first, second)]  # type: ignore[union-attr]
        assert hashes == [old, bus.bus.config.hash]
        assert bus.bus.outbound.lanes["erp"] is lane, "a lane is not begun anew for a step of a route"


async def test_a_configuration_that_is_wrong_changes_nothing_and_says_all_of_it_at_once() -> None:
    async with open_harness(config_text(ERP, ROUTE)) as bus:
        before = bus.bus.config
        with pytest.raises(ConfigError) as raised:
            await bus.apply_config(config_text(ERP, ROUTE.replace("ONE", "ONE' + ")))
        assert raised.value.problems
        with pytest.raises(ConfigError) as raised:
            await bus.apply_config(
                config_text(ERP, ROUTE).replace('"b"', '"c"\nlog = "json"') + '[listener.l]\nbind = "127.0.0.1:1"\n'
            )
        assert [problem.code for problem in raised.value.problems] == ["E260"] * 3
        assert "[bus] name" in str(raised.value)
        assert bus.bus.config is before
        await bus.send("r", "{}")
        await bus.settled()
        assert bus.targets["erp"].bodies == [b'{"by":"ONE"}']


async def test_a_changed_target_finishes_what_it_has_and_its_new_lane_takes_the_rest_r11() -> None:
    one = ERP + "concurrency = 1\n"
    async with open_harness(config_text(one, ROUTE)) as bus:
        slow = Slow()
        bus.targets["erp"].answer(slow)
        sent = [await bus.send("r", "{}") for _ in range(3)]
        await slow.at_it.wait()
        changing = asyncio.create_task(bus.apply_config(config_text(one + 'timeout = "9s"\n', ROUTE)))
        sent.append(await bus.send("r", "{}"))
        await bus.settled()
        assert not bus.targets["erp"].received, "the new lane waits for the old one"
        assert not changing.done()
        slow.let.set()
        await changing
        await bus.settled()
        assert [item.id for item in bus.targets["erp"].received] == [f"{item.id}.erp" for item in sent]
        assert await balanced(bus)


async def test_waiting_and_new_deliveries_of_a_removed_target_are_parked_r11() -> None:
    async with open_harness(config_text(ERP, WMS, ROUTE)) as bus:
        bus.targets["erp"].answer("down")
        waits = await bus.send("r", "{}")
        await bus.settled()
        let = asyncio.Event()
        late = asyncio.create_task(bus.bus.inbound.inject("r", Incoming(body=slowly(let, b"{}"))))
        await bus.settled()
        await bus.apply_config(config_text(WMS, ROUTE.replace('"erp"', '"wms"')))
        assert await fates(bus, waits.id) == [("erp", "parked", "no-target")]
        let.set()
        begun = await late
        for _ in range(20):  # the bus looks every five seconds
            await bus.advance(5)
            if (fate := await fates(bus, begun.id)) != [("erp", "due", "")]:
                break
        assert fate == [("erp", "parked", "no-target")], "it is planned wholly by the configuration it met"
        assert await balanced(bus)


async def slowly(let: asyncio.Event, body: bytes) -> AsyncIterator[bytes]:
    await let.wait()
    yield body


async def fates(bus: Harness, uid: str) -> list[tuple[str, str, str]]:
    journey = await bus.bus.store.query(read_journey, uid)
    assert journey is not None
    return [(item.target, item.state, item.reason.partition(":")[0]) for item in journey.deliveries]


@pytest.mark.slow
@pytest.mark.parametrize("key", ["", 'order_by = "{body.k}"\n'])
async def test_deliveries_of_a_removed_target_move_in_order_where_the_change_says_r14(key: str) -> None:
    async with open_harness(config_text(ERP + key, ROUTE)) as bus:
        bus.targets["erp"].answer(*["down"] * (1 if key else 5))
        sent = [await bus.send("r", f'{{"k": 1, "n": {n}}}') for n in range(5)]
        await bus.settled()
        with pytest.raises(ConfigError, match="E261"):
            await bus.apply_config(config_text(WMS + key, ROUTE.replace('"erp"', '"wms"')), moved={"erp": "away"})
        await bus.apply_config(config_text(WMS + key, ROUTE.replace('"erp"', '"wms"')), moved={"erp": "wms"})
        await bus.settled()
        assert [item.id for item in bus.targets["wms"].received] == [f"{item.id}.wms" for item in sent]
        assert await balanced(bus)


@pytest.mark.slow
async def test_parts_of_a_split_go_on_under_the_configuration_that_accepted_it_when_its_route_is_gone_r11() -> None:
    split = ROUTE.replace('"json" }, { set = { "body.by" = "\'ONE\'" }', '"csv" }, { split = "rows"').replace(
        "route.r", "route.s"
    )
    small = ERP + "backlog = { rows = 100 }\nconcurrency = 1\n"
    async with open_harness(config_text(small, split, ROUTE)) as bus:
        slow = Slow()
        bus.targets["erp"].answer(slow)
        sent = await bus.send("s", "a\n" + "1\n" * 1000)
        await slow.at_it.wait()
        changing = asyncio.create_task(bus.apply_config(config_text(small, ROUTE)))
        slow.let.set()
        await changing
        await bus.advance(60)
        assert len(bus.targets["erp"].taken) == 1000
        assert (await bus.bus.store.read(message_state, sent.id)).state == "split"  # type: ignore[union-attr]
        with pytest.raises(KeyError):
            await bus.send("s", "a\n1\n")


async def test_a_pause_by_an_operator_survives_a_reload_and_a_configured_pause_follows_it() -> None:
    async with open_harness(config_text(ERP, ROUTE)) as bus:
        await bus.bus.pauses.pause("target", "erp", "migration", by="ann")
        await bus.apply_config(config_text(ERP + "concurrency = 2\n", ROUTE))
        await bus.send("r", "{}")
        await bus.settled()
        pause = bus.bus.outbound.lanes["erp"].flow.pause
        assert pause is not None
        assert pause.reason == "migration"
        assert not bus.targets["erp"].received
        await bus.bus.pauses.resume("target", "erp", by="ann")
        await bus.apply_config(config_text(ERP + 'paused = "for now"\n', ROUTE))
        await bus.send("r", "{}")
        await bus.settled()
        assert len(bus.targets["erp"].received) == 1
        await bus.apply_config(config_text(ERP, ROUTE))
        await bus.settled()
        assert len(bus.targets["erp"].received) == 2


async def test_many_messages_of_an_unloaded_older_configuration_get_their_planner_at_once_r11() -> None:
    async with open_harness(config_text(ERP, ROUTE)) as bus:
        old = bus.bus.config.hash
        await bus.bus.planners.store_config(bus.bus.config)
        await bus.apply_config(config_text(ERP, ROUTE.replace("ONE", "TWO")))
        for _ in range(5):
            bus.bus.planners._older.clear()
            found = await asyncio.gather(*(bus.bus.planners.planner("r", old) for _ in range(8)))
            assert None not in found
            assert len(set(map(id, found))) == 1


@pytest.mark.slow
async def test_an_old_configuration_is_freed_without_the_garbage_collector() -> None:
    second = '[route.s]\nfrom = { memory = "s" }\nto = ["route:r"]\n'
    first = ROUTE.replace('{ memory = "r" }', "{ route = true }")
    async with open_harness(config_text(ERP, first, second)) as bus:
        await bus.send("s", "{}")
        await bus.settled()
        left = [weakref.ref(bus.bus.planners.all()[name]) for name in "rs"]
        gc.disable()
        try:
            for number in range(MAX_OLDER_CONFIGS + 1):
                await bus.apply_config(config_text(ERP, first.replace("ONE", str(number)), second))
            assert [ref() for ref in left] == [None, None]
        finally:
            gc.enable()
        await bus.send("s", "{}")
        await bus.settled()
        assert bus.targets["erp"].bodies == [b'{"by":"ONE"}', b'{"by":"%d"}' % MAX_OLDER_CONFIGS]


async def test_the_files_of_restored_configurations_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("esb.config.locations.MAX_SNAPSHOTS", 0)
    monkeypatch.setattr("esb.engine.routing.plan_registry.MAX_OLDER_CONFIGS", 2)
    async with open_harness(config_text(ERP, ROUTE)) as bus:
        hashes = []
        for number in range(7):
            hashes.append(bus.bus.config.hash)
            await bus.apply_config(config_text(ERP, ROUTE.replace("ONE", str(number))))
        for config_hash in hashes[:5]:
            assert await bus.bus.planners.planner("r", config_hash) is not None
        kept = {folder.name for folder in (bus.bus.config.data_folder / "tables").iterdir()}
    assert set(hashes[3:5]) <= kept, "the configurations in memory may still read their files"
    assert kept.isdisjoint(hashes[:2])
