"""Another number of workers has the result of a plain restart, and a change that joins two stores says so (R27)."""

import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.store_builders import accept, opened
from support.waiting import until

from esb import Incoming
from esb.admin.changes.applying import begin
from esb.admin.changes.store_moves import plan_left_stores
from esb.admin.store.backup import back_up, restore
from esb.admin.store.data_folder import save_worker_count, worker_folder
from esb.admin.store.saved_owners import read_owners, read_saved_owners
from esb.config.loader import load
from esb.config.model import Config
from esb.engine.bus import Bus, open_bus
from esb.engine.register.owners import OwningStores, group_owner
from esb.engine.reload import switch_config
from esb.engine.store.pause_table import read_pauses
from esb.features.workers.backup import back_up_all, restore_all
from esb.features.workers.ownership import describe_divided_groups
from esb.features.workers.store_assignment import assign_stores
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.registry import load_plugins
from esb.testing.harness import Double, with_doubles, write_config

pytestmark = pytest.mark.slow

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n[target.out]\nmemory = "out"\n'
LINES = """[route.lines]
from = [{ memory = "lines" }, { memory = "polled", placement = "one node" }, { topic = "line" }]
do = [{ read = "json" }, { gather = "{body.order}", until = { count = "4", max_age = "1d" } }, { write = "json" }]
to = ["out"]
"""
FIRST = next(name for name in "abcdefgh" if group_owner(f"target {name}", 2) == 1)
SECOND = next(name for name in "stuvwxyz" if group_owner(f"target {name}", 2) == 2)
ORDERED = "".join(
    f'[target.{name}]\nmemory = "{name}"\norder_by = "all"\npaused = "test"\n' for name in (FIRST, SECOND)
)


def route(name: str, *targets: str) -> str:
    return f'[route.{name}]\nfrom = {{ memory = "{name}" }}\nto = {list(targets)}\n'


def loaded(folder: Path, text: str) -> Config:
    return load(write_config(folder, HEAD + text, {}), load_plugins())


@asynccontextmanager
async def workers(config: Config, count: int) -> AsyncIterator[dict[int, Bus]]:
    async with AsyncExitStack() as stack:
        buses = {}
        for number in assign_stores(config, count, time.time()):
            group = WorkerGroup(number, count, config.data_folder)
            opening = open_bus(worker_config(config, number, count), load_plugins(), workers=group, durable=False)
            buses[number] = await stack.enter_async_context(opening)
        yield buses


async def send(bus: Bus, name: str, **fields: object) -> None:
    await bus.inbound.inject(name, Incoming(body=json.dumps(fields).encode()))


async def test_a_group_is_completed_over_workers_a_rename_and_the_way_back(tmp_path: Path) -> None:
    out = Double("out")
    config = with_doubles(loaded(tmp_path, LINES), {"out": out})
    async with open_bus(config, load_plugins(), durable=False) as bus:
        await send(bus, "lines", order="A", n=1)
    async with workers(config, 2) as buses:
        await send(buses[2], "lines", order="A", n=2)
        assert [state.name for state in buses[0].inbound.sources] == ["route.lines.1", "route.lines.2"]
    renamed = LINES.replace("[route.lines]", '[route.items]\nwas = "lines"')
    config = with_doubles(loaded(tmp_path, renamed), {"out": out})
    async with workers(config, 3) as buses:
        await send(buses[3], "lines", order="A", n=3)
    async with workers(config, 1) as buses:
        await send(buses[1], "lines", order="A", n=4)
        await until(lambda: out.bodies)
    assert [[line["n"] for line in json.loads(body)] for body in out.bodies] == [[1, 2, 3, 4]]


async def test_a_route_that_was_removed_before_the_first_workers_finds_its_keys_again(tmp_path: Path) -> None:
    keyed = route("keyed", "out") + 'once = "{body.id}"\ndo = [{ read = "json" }]\n'
    payment = Incoming(body=b'{"id": 1}')
    async with open_bus(loaded(tmp_path, keyed), load_plugins(), durable=False) as bus:
        await bus.inbound.inject("keyed", payment)
    async with workers(loaded(tmp_path, route("other", "out")), 2):
        pass
    async with workers(loaded(tmp_path, keyed), 2) as buses:
        assert (await buses[1].inbound.inject("keyed", payment)).duplicate


@pytest.mark.parametrize("state", ["resumed", "paused", "not yet run"])
async def test_new_workers_pause_for_a_late_was_only_until_it_is_accepted(tmp_path: Path, state: str) -> None:
    def reading(name: str, more: str = "") -> Config:
        source = '{ sql = "sqlite:///a.db", table = "sales", growing = "id" }'
        return loaded(tmp_path, f'[route.{name}]\nfrom = {source}\nto = ["out"]\n{more}\n')

    for name in ("old", "new"):
        async with open_bus(reading(name), load_plugins(), durable=False) as bus:
            await begin(bus)
            await bus.pauses.resume("route", name)
            await bus.inbound.inject(name, Incoming(body=b"{}", source_id="1", checkpoint=b"{}"))
    late = reading("new", 'was = "old"')
    if state != "not yet run":
        async with open_bus(late, load_plugins(), durable=False) as bus:
            await begin(bus)
            if state == "resumed":
                await bus.pauses.resume("route", "old")
    async with workers(late, 2) as buses:
        for bus in buses.values():
            assert bool(await bus.store.read(read_pauses)) == (state != "resumed")


@pytest.mark.parametrize("has_started", [False, True])
async def test_new_workers_wait_with_a_restored_store_until_it_is_resumed(tmp_path: Path, has_started: bool) -> None:
    config = loaded(tmp_path, route("notes", "out"))
    async with open_bus(config, load_plugins(), durable=False):
        back_up(config.data_folder, tmp_path / "copy", time.time())
    config.data_folder.rename(tmp_path / "lost")
    restore(tmp_path / "copy", config.data_folder, time.time())
    if has_started:
        async with open_bus(config, load_plugins(), durable=False):
            pass
    async with workers(config, 2) as buses:
        for bus in buses.values():
            pauses = await bus.store.read(read_pauses)
            assert {pause.name: pause.by for pause in pauses} == {"notes": "restore", "out": "restore"}
        for bus in buses.values():
            await bus.pauses.resume("bus", "")
    async with workers(config, 3) as buses:
        assert await buses[3].store.read(read_pauses) == []


async def test_only_a_group_without_memory_goes_to_a_new_worker(tmp_path: Path) -> None:
    config = loaded(tmp_path, ORDERED + route("busy", FIRST) + route("idle", SECOND))
    async with open_bus(config, load_plugins(), durable=False) as bus:
        await send(bus, "busy")
    for _ in range(2):  # as after a kill before a worker has started
        assert assign_stores(config, 2, time.time()) == [1, 2, 0]
        assert read_saved_owners(config.data_folder).find_stores(config.routes) == {"busy": 0, "idle": 2}


@pytest.mark.parametrize("is_waiting", [True, False])
async def test_an_upgrade_joins_two_stores_only_when_nothing_waits(tmp_path: Path, is_waiting: bool) -> None:
    apart = ORDERED + route("orders", FIRST) + route("notes", SECOND)
    before = loaded(tmp_path, apart)
    async with workers(before, 2) as buses:
        if is_waiting:
            await send(buses[1], "notes")
    earlier = replace(read_saved_owners(before.data_folder), has_all_groups=False)
    WorkerGroup(0, 2, before.data_folder).save_owners(earlier)
    after = loaded(tmp_path, apart + f'do = [{{ tap = "{FIRST}" }}]\n')
    for _ in range(2):
        assign_stores(after, 2, time.time())
        owners = read_saved_owners(after.data_folder)
        assert owners.find_stores(after.routes) == {"orders": 1, "notes": 2 if is_waiting else 1}
        assert ("W318 the routes notes, orders" in describe_divided_groups(after, owners)) == is_waiting


@pytest.mark.parametrize("is_live", [True, False], ids=["apply", "start"])
async def test_a_join_is_named_by_the_plan_and_the_log(tmp_path: Path, caplog, is_live: bool) -> None:
    apart = ORDERED + route("orders", FIRST) + route("notes", SECOND)
    before = loaded(tmp_path, apart)
    after = loaded(tmp_path, apart + route("both", FIRST, SECOND))
    warning = f"target {SECOND} leaves behind: 1 order key, 1 waiting delivery. Hint: this change joins the stores"
    async with workers(before, 2) as buses:
        await send(buses[1], "notes")
        [left] = plan_left_stores(before, after, time.time())
        assert (left.stored, left.folder.name) == (SECOND, "2")
        if is_live:
            for number, bus in buses.items():
                await switch_config(bus, worker_config(after, number, 2), bus.registry)
            await until(lambda: warning in caplog.text)
    assign_stores(after, 2, time.time())
    assert caplog.text.count(warning) == 1
    assert set(read_owners(after).find_stores(after.routes).values()) == {1}


async def test_spread_keys_are_named_when_another_route_begins_to_send_to_theirs(tmp_path: Path) -> None:
    keyed = '[route.keyed]\nfrom = [{ memory = "k" }, { route = true }]\nonce = "{header.id}"\nto = ["out"]\n'
    before = loaded(tmp_path, keyed)
    async with workers(before, 2):
        [left] = plan_left_stores(before, loaded(tmp_path, keyed + route("front", "route:keyed")), time.time())
    assert (left.stored, left.kinds) == ("keyed", ("keys",))


async def test_an_upgrade_with_an_edit_and_fewer_workers_moves_nothing_through_a_kill_and_a_restore(
    tmp_path: Path,
) -> None:
    last = loaded(tmp_path, ORDERED + route("orders", SECOND))
    config = loaded(tmp_path, ORDERED + route("orders", FIRST, SECOND))
    data = config.data_folder
    async with opened(worker_folder(data, 1)), opened(worker_folder(data, 2)) as store:
        await accept(store, SECOND)
    save_worker_count(data, 2)
    assign_stores(config, 1, 0.0, lambda: last)
    owners = read_owners(config)
    assert owners.routes["orders"].place == OwningStores(2)
    save_worker_count(data, 2)  # as after a kill between the record and the count
    assign_stores(config, 1, 1.0)
    back_up_all(data, tmp_path / "copy", 2.0)
    restore_all(tmp_path / "copy", tmp_path / "new", 3.0)
    assert read_saved_owners(tmp_path / "new") == owners
