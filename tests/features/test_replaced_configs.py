"""A replaced configuration is freed without a collection of the frozen objects, whatever has replaced it."""

import gc
import tracemalloc
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from support import table_bus
from support.shop_database import set_price
from support.small_configs import registry
from support.table_bus import TableBus, open_table_bus

from esb.admin.changes.applying import reload, roll_back
from esb.config.loader import load
from esb.config.memory_size import estimate_bytes
from esb.config.model import Config
from esb.engine import process_memory
from esb.engine.routing import plan_registry
from esb.engine.routing.component_services import BusServices
from esb.engine.store.journal_chain import OperatorAction
from esb.features.canary.control import start
from esb.features.canary.promotion import promote
from esb.testing.harness import open_harness

pytestmark = pytest.mark.slow

KEPT = 2
ROUNDS = 4
ACT = OperatorAction(what="apply", why="in a test")
CONFIG = (
    table_bus.CONFIG.replace("[map.order]\n", '[map.order]\nlines = { each = "[1, 2]", map = "line" }\n')
    + """
[map.line]
position = "item + 0"
[lookup.stock]
sql = "SELECT sku, price FROM product"
url = "sqlite:shop.db"
key = "sku"
"""
)


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The settings of `esb run`, but frozen objects are never collected."""
    monkeypatch.setattr(process_memory, "MAX_GROWTH", 1000)
    before = gc.get_threshold()
    process_memory.tune_gc()
    yield
    gc.set_threshold(*before)


@pytest.fixture
async def tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, collector: None) -> AsyncIterator[TableBus]:
    monkeypatch.setattr(plan_registry, "MAX_OLDER_CONFIGS", KEPT)
    async with open_table_bus(tmp_path, CONFIG) as opened:
        yield opened


def find_alive(folder: Path) -> tuple[set[str], int]:
    """The hashes of the whole configurations of a folder that are in memory, and the number of their services."""
    gc.collect()
    gc.disable()
    gc.unfreeze()
    objects = gc.get_objects()
    gc.freeze()
    gc.enable()
    configs = [item for item in objects if type(item) is Config and item.folder == folder]
    services = [item for item in objects if type(item) is BusServices and item.config.folder == folder]
    return {config.hash for config in configs if config.source_map is not None}, len(services)


async def edit_table(tables: TableBus, number: int) -> None:
    await tables.change("partners.csv", key=f"new{number}", to="erp")


async def change_target(tables: TableBus, number: int) -> None:
    tables.bus.config.file.write_text(CONFIG.replace('file = "erp"', f'file = "erp{number}"'))
    await reload(tables.bus)


async def change_and_roll_back(tables: TableBus, number: int) -> None:
    await change_target(tables, number)
    await roll_back(tables.bus, "", OperatorAction(what="rollback"))


async def promote_canary(tables: TableBus, number: int) -> None:
    file = tables.bus.config.file
    file.with_name("next.toml").write_text(CONFIG.replace("item + 0", f"item + {number}"))
    canary = '[bus]\ncanary = { config = "next.toml", share = "50%", undo_if = [] }\n'
    file.write_text(f"# {number}\n" + CONFIG.replace("[bus]\n", canary))
    await reload(tables.bus)
    await start(tables.bus, ACT)
    await tables.order(number)
    await promote(tables.bus, ACT)


@pytest.mark.parametrize("change", [edit_table, change_and_roll_back, promote_canary])
async def test_only_the_configurations_that_the_bus_keeps_on_purpose_stay_in_memory(
    tables: TableBus, tmp_path: Path, change: Callable[[TableBus, int], Awaitable[None]]
) -> None:
    first = tables.bus.config.hash
    for number in range(1, ROUNDS + 1):
        await change(tables, number)
        await tables.order(number)
    hashes, services = find_alive(tmp_path)
    assert len(tables.bus.planners._older) == KEPT
    assert hashes == {first, tables.bus.config.hash, *tables.bus.planners._older}
    assert services <= KEPT + 2


async def test_the_rows_that_a_refresh_has_replaced_leave_the_memory_at_once(tables: TableBus) -> None:
    lookup = tables.bus.config.lookups["stock"]
    set_price(tables.bus.config, 1)
    tables.bus.services.lookup("stock").find("a")
    replaced = weakref.ref(lookup.newest.index(lookup.indexer))
    set_price(tables.bus.config, 2)
    assert replaced() is None


async def test_an_open_target_does_not_keep_the_whole_configuration_that_added_it(
    tables: TableBus, tmp_path: Path
) -> None:
    first = tables.bus.config.hash
    text = CONFIG
    for number in range(ROUNDS):
        text += f'[target.t{number}]\nfile = "t{number}"\n'
        text += f'[route.r{number}]\nfrom = {{ file = "r{number}" }}\nto = ["t{number}"]\n'
        tables.bus.config.file.write_text(text)
        await reload(tables.bus)
    await tables.harness.send("r0", "{}")
    await tables.harness.settled()
    hashes, _ = find_alive(tmp_path)
    assert hashes == {first, tables.bus.config.hash, *tables.bus.planners._older}
    assert tables.harness.targets["t0"].bodies == [b"{}"]


HEAD = 'esb = 2\n[defaults]\nowner = "ops"\n[target.erp]\nmemory = "erp"\n'
ROUTE = '[route.r{0}]\nfrom = {{ memory = "r{0}" }}\ndo = [{{ read = "json" }}]\n'
PLAIN = HEAD + ROUTE.format(0) + 'to = ["erp"]\n'
LARGE = {
    "routes": (HEAD + "".join(ROUTE.format(number) + 'to = ["erp"]\n' for number in range(20)), {}),
    "lookup": (
        PLAIN + '[lookup.stock]\ncsv = "t.csv"\nkey = "sku"\n',
        {"lookups/t.csv": "sku,stock,name\n" + "".join(f"s{number},{number},name\n" for number in range(1000))},
    ),
    "routing table": (
        HEAD + ROUTE.format(0) + 'cases = { table = "t.csv", on = "body.partner" }\n',
        {"lookups/t.csv": "key,to\n" + "".join(f"p{number},erp\n" for number in range(200))},
    ),
    "decision table": (
        PLAIN + '[decision.terms]\ncsv = "t.csv"\nwhen = { partner = "body.partner" }\n',
        {"lookups/t.csv": "partner,days\n" + "".join(f"p{number},{number}\n" for number in range(300))},
    ),
}


@pytest.mark.parametrize("kind", LARGE)
async def test_the_estimated_size_of_a_configuration_is_near_its_memory(kind: str) -> None:
    text, files = LARGE[kind]
    async with open_harness(text, files=files) as harness:
        bus = harness.bus
        for name, rows in files.items():  # an unchanged table would be shared with the running configuration
            (bus.config.folder / name).write_text(rows + "\n")
        tracemalloc.start()
        try:
            config = load(bus.config.file, registry())
            planners = await bus.planners.build(config, bus.services.for_config(config, registry()))
            gc.collect()
            used, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        await planners.steps.aclose()
    assert used / 2 < estimate_bytes(config) < used * 2


@pytest.mark.parametrize(("sizes", "kept"), [(3.5, 3), (0.5, plan_registry.MIN_OLDER_CONFIGS)])
async def test_fewer_older_configurations_stay_when_they_are_large(
    monkeypatch: pytest.MonkeyPatch, sizes: float, kept: int
) -> None:
    async with open_harness(PLAIN) as harness:
        planners = harness.bus.planners
        first = harness.bus.config.hash
        monkeypatch.setattr(plan_registry, "MAX_OLDER_BYTES", estimate_bytes(harness.bus.config) * sizes)
        for number in range(ROUNDS):
            await harness.apply_config(f"{PLAIN}# {number}\n")
        assert len(planners._older) == kept
        assert await planners.planner("r0", first) is not None
