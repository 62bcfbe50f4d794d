"""A route or target with `was` keeps its memory through a change, a restart and a rollback."""

import json
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import pytest
from support.renamed_sales import RenamedSales, section
from support.waiting import until

from esb.admin.changes import applying
from esb.config.loader import load
from esb.engine.bus import Bus, open_bus
from esb.engine.register.naming import bind_offline
from esb.engine.reload import switch_config
from esb.engine.store.config_changes import replace_definition
from esb.engine.store.journal_chain import OperatorAction
from esb.errors import StoreError
from esb.plugin.registry import load_plugins
from esb.testing.harness import Harness, open_config_harness, write_config

pytestmark = pytest.mark.slow

RENAMED = ("sales_de<sales", "sap<erp")
ROLLBACK = OperatorAction(what="rollback", actor="ann", why="")


@pytest.fixture
async def sales(tmp_path: Path) -> AsyncIterator[RenamedSales]:
    sales = RenamedSales(tmp_path)
    async with sales.peer.serving():
        sales.write()
        yield sales


def start(sales: RenamedSales) -> AbstractAsyncContextManager[Bus]:
    registry = load_plugins()
    return open_bus(load(sales.file, registry), registry, durable=False)


async def test_no_start_repeats_a_row(sales: RenamedSales) -> None:
    for names in ((), RENAMED, RENAMED, ("sales_de", "sap"), ("sales_eu<sales_de", "sap"), ()):
        sales.write(*names)
        offline = bind_offline(load(sales.file, load_plugins()))
        async with start(sales) as bus:
            await sales.sell()
            assert bus.config.names == offline.names


async def test_no_change_and_no_rollback_repeats_a_row(sales: RenamedSales) -> None:
    async with start(sales) as bus:
        await applying.begin(bus)
        for names in (RENAMED, ("sales_de", "sap")):
            await sales.sell()
            sales.write(*names)
            await applying.reload(bus)
        for name in ("sales_de", "sales"):
            await sales.sell()
            await applying.roll_back(bus, "", ROLLBACK)
            assert list(bus.config.written.routes) == [name]
        await sales.sell()


async def test_the_old_name_is_a_new_route_until_a_rollback_that_keeps_access(sales: RenamedSales) -> None:
    other = f'[route.sales]\nto = ["sap"]\nfrom = {sales.branches.source("b")}\n'
    async with start(sales) as bus:
        await applying.begin(bus)
        await sales.sell("aa")
        sales.branches.sell("b")
        sales.write(*RENAMED, f'{other}[bus]\ndrafts_allow = ["http"]\n')
        await applying.reload(bus)
        await sales.sell("ab")
        assert (await applying.roll_back(bus, "", ROLLBACK)).kept
        await sales.sell("a")
        await applying.reload(bus)
        await sales.sell("ab")


async def test_a_rename_that_is_saved_but_not_committed_does_no_harm(sales: RenamedSales) -> None:
    async def fail() -> None:
        raise StoreError("the disk is full")

    async with start(sales) as bus:
        await sales.sell()
        sales.write(*RENAMED)
        with pytest.raises(StoreError):
            await switch_config(bus, *await applying.load_config(bus), commit=fail)
    sales.write()
    async with start(sales):
        await sales.sell()


async def test_a_damaged_copy_of_the_running_configuration_stops_no_start(sales: RenamedSales) -> None:
    for _ in range(2):
        async with start(sales) as bus:
            await sales.sell()
            await bus.store.write(partial(replace_definition, name=bus.config.hash, body=b"damaged"))


async def test_a_new_store_has_only_the_new_names(sales: RenamedSales) -> None:
    sales.write(*RENAMED)
    for _ in range(2):
        async with start(sales) as bus:
            await sales.sell()
            assert not bus.config.names


@pytest.mark.parametrize("is_restart", [False, True])
async def test_a_target_with_a_late_was_sends_what_waited_under_its_new_name(
    sales: RenamedSales, is_restart: bool
) -> None:
    async with start(sales) as bus:
        await sales.sell()
        sales.write("sales", "sap", 'paused = "not yet"')
        await applying.reload(bus)
        sales.branches.sell("a")
        await until(lambda: bus.store.backlog.has_waiting("sap"))
        sales.write("sales", "sap<erp")
        if not is_restart:
            await applying.reload(bus)
            await sales.sell()
    async with start(sales):
        await sales.sell()


def start_gathering(folder: Path, route: str) -> AbstractAsyncContextManager[Harness]:
    text = f"""esb = 2
[defaults]
owner = "a"
[target.erp]
memory = "erp"
{section("route", route)}from = {{ memory = "lines" }}
once = "{{body.n}}"
do = [{{ read = "json" }}, {{ gather = "all", until = {{ count = "3", max_age = "10m" }} }}, {{ write = "json" }}]
to = ["erp"]
"""
    registry = load_plugins()
    return open_config_harness(load(write_config(folder, text, {}), registry), registry, folder)


@pytest.mark.parametrize("routes", [("a", "b<a", "c<b"), ("a", "b<a", "a"), ("a", "a", "a")])
async def test_keys_and_an_open_group_outlast_two_renames(tmp_path: Path, routes: tuple[str, ...]) -> None:
    for line, route in enumerate(routes):
        async with start_gathering(tmp_path, route) as bus:
            results = [await bus.send(route[0], json.dumps({"n": n})) for n in range(line + 1)]
            await bus.settled()
        assert [result.duplicate for result in results] == [True] * line + [False]
    assert list(map(json.loads, bus.targets["erp"].bodies)) == [[{"n": 0}, {"n": 1}, {"n": 2}]]


async def test_a_late_was_strands_no_member_of_a_group(tmp_path: Path) -> None:
    sent = []
    for number, route in enumerate(("a", "b", "b<a", "b", "b")):
        async with start_gathering(tmp_path, route) as bus:
            await bus.send(route[0], json.dumps({"n": number}))
            await bus.settled()
        sent += [[line["n"] for line in json.loads(body)] for body in bus.targets["erp"].bodies]
    assert sent == [[0], [1], [2, 3, 4]]
