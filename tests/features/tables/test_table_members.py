"""A changed table reaches all workers and nodes."""

import json
from contextlib import AsyncExitStack
from functools import partial

import pytest
from msgspec.structs import replace
from support.bus_process import ESB, BusProcess
from support.nodes import controlled, group
from support.store_builders import accept, opened
from support.waiting import until

from esb.admin.changes.applying import reload
from esb.admin.control_bus import create_control_bus
from esb.features.tables.deployments import read_undecided
from esb.features.tables.upkeep import check_tables
from esb.features.workers.workers_api import WorkersClient
from esb.testing.harness import write_config

CONFIG = """esb = 2
[bus]
name = "{group}"
[lookup.plants]
csv = "plants.csv"
key = "code"
value = "plant"
[target.erp]
file = "out"
[route.orders]
owner = "ops"
from.route = true
to = ["erp"]
"""
FILES = {"lookups/plants.csv": "code,plant\nB,Bonn\n"}


async def change(ask, plant):
    edited = await ask("/tables/edit", table="plants", edits=[{"op": "set", "row": 1, "cells": {"plant": plant}}])
    return await ask("/tables/apply", draft=edited["draft"]["id"], revision=1, reason=plant)


@pytest.mark.slow
async def test_all_workers_run_a_changed_table(tmp_path):
    write_config(tmp_path, CONFIG.format(group="shop"), FILES)
    folders = {"all": tmp_path / "var", **{name: tmp_path / "var/workers" / name for name in "12"}}
    client = WorkersClient({name: folder / "admin.sock" for name, folder in folders.items()})

    async def ask(path, **fields):
        status, response = await client.request_worker("all", "POST", path, json.dumps(fields).encode())
        assert status == 200, response
        return response

    async def all_have(plant):
        found = [await client.request_worker(name, "GET", "/tables/rows?table=plants") for name in "12"]
        return all(status == 200 and rows["rows"][0]["cells"] == ["B", plant] for status, rows in found)

    async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"]).running() as bus:
        await until(lambda: all_have("Bonn"), pause=0.2)
        assert (await change(ask, "Ulm"))["warnings"] == []
        assert await all_have("Ulm")
        assert "Ulm" in (tmp_path / "var/last-good/lookups/plants.csv").read_text()
        assert bus.stop() == 0


async def test_nodes_get_a_change_at_once_or_when_they_are_back_but_keep_an_edited_file(broker, tmp_path):
    for name in "abc":
        (tmp_path / name).mkdir()
        write_config(tmp_path / name, "", FILES)

    def adapt(node):
        settings = node.bus.config.bus
        node.bus.slots.adapt_config = lambda config: replace(config, bus=settings)

    async with AsyncExitStack() as stack:
        one, two = await group(stack, tmp_path, broker.url, "a", "b", text=CONFIG)
        adapt(one)
        adapt(two)
        await change(one.ask, "Ulm")
        assert two.bus.config.lookups["plants"].find("B") == "Ulm"
        (tmp_path / "a/lookups/plants.csv").write_text("code,plant\nB,Ulm\nC,Own\n")
        (warning,) = (await change(two.ask, "Hof"))["warnings"]
        assert "changed on disk" in warning and "Own" in (tmp_path / "a/lookups/plants.csv").read_text()
        three = await stack.enter_async_context(controlled(tmp_path, broker.url, CONFIG, one.bus.config.bus.name, "c"))
        adapt(three)
        await until(lambda: len(three.bus.cluster.membership.member_list.members) == 2)
        await check_tables(create_control_bus(three.bus))
        assert "Hof" in (tmp_path / "c/lookups/plants.csv").read_text()
        history = (await three.ask("/tables/history?table=plants"))["history"]
        assert [item["reason"] for item in history] == ["Hof", "Ulm"]


ROWS_CONFIG = """esb = 2
bus.name = "{group}"
defaults.owner = "ops"
lookup.partners = {{ csv = "partners.csv", key = "name", templates = ["one"] }}
template.one.route = {{ from.route = true, do = [{{ read = "json" }}, {{ write = "json" }}], to = ["erp"] }}
target.erp.file = "out"
"""


async def test_a_row_is_not_removed_while_another_node_holds_its_message_or_is_away(broker, tmp_path):
    for name in "ab":
        (tmp_path / name).mkdir()
        write_config(tmp_path / name, "", {"lookups/partners.csv": "name\nacme\nbolt\n"})
    async with AsyncExitStack() as stack:
        [one] = await group(stack, tmp_path, broker.url, "a", text=ROWS_CONFIG)
        edited = await one.ask("/tables/edit", table="partners", edits=[{"op": "remove", "row": 1}])
        review = partial(one.ask, f"/tables/review?draft={edited['draft']['id']}")
        assert (await review())["errors"] == []
        async with controlled(tmp_path, broker.url, ROWS_CONFIG, one.bus.config.bus.name, "b") as two:
            await until(lambda: one.bus.cluster.membership.member_list.members)
            await two.send("no JSON", "acme")
            assert "its route has 1 waiting or held item" in str((await review())["errors"])
        assert "while node b cannot say" in str((await review())["errors"])


async def post(folder, path, status=200, **fields):
    client = WorkersClient({"bus": folder / "var/admin.sock"})
    found, response = await client.request_worker("bus", "POST", path, json.dumps(fields).encode())
    assert status in (found, None), response
    return response


async def read_history(bus):
    """The reasons of the changes, and the states of the drafts."""
    _, found = await bus.ask("/tables/history?table=plants")
    return [item["reason"] for item in found["history"]], [item["state"] for item in found["table"]["drafts"]]


@pytest.mark.slow
async def test_drafts_and_history_stay_when_a_bus_gets_workers(tmp_path):
    write_config(tmp_path, CONFIG.format(group="shop"), FILES)
    ask = partial(post, tmp_path)
    async with BusProcess(tmp_path).running() as bus:
        await change(ask, "Ulm")
        draft = (await ask("/tables/edit", table="plants", edits=[{"op": "put", "cells": {"code": "K"}}]))["draft"]
        await ask("/tables/apply", draft=draft["id"], revision=1, reason="later", at="2099-01-01T00:00Z")
        assert bus.stop() == 0
    for states in (["scheduled"], []):
        async with BusProcess(tmp_path, [*ESB, "run", *(["--workers", "2"] if states else [])]).running() as bus:
            assert await read_history(bus) == (["Ulm"], states)
            await ask("/tables/discard", 200 if states else 404, draft=draft["id"], revision=2)
            assert bus.stop() == 0


KILL = """import os, sys
def kill_at_rename(event, arguments):
    if event == "os.rename" and str(arguments[0]).endswith(os.environ["KILL_AT"]) and os.path.exists("armed"):
        os.remove("armed")
        os.kill(os.getpid(), 9)
sys.addaudithook(kill_at_rename)
"""


@pytest.mark.parametrize(("renamed", "plant"), [(".plants.csv.part", "Bonn"), (".last-good.part", "Ulm")])
@pytest.mark.slow
async def test_a_process_that_is_killed_in_an_apply_has_the_old_or_the_new_table(tmp_path, renamed, plant):
    text = CONFIG.format(group="shop").replace("[bus]", '[bus]\nplugins = "local"')
    write_config(tmp_path, text, {**FILES, "local/kill.py": KILL})
    process = BusProcess(tmp_path, env={"KILL_AT": renamed})
    async with process.running() as bus:
        await until(lambda: "next: esb status" in bus.tail())
        (tmp_path / "armed").touch()
        await change(partial(post, tmp_path, status=None), "Ulm")
        assert await until(bus.process.poll) == -9

    async def has_recovered():
        return await read_history(process) == ((["Ulm"], []) if plant == "Ulm" else ([], ["open"]))

    async with process.running() as bus:
        await until(has_recovered, pause=0.1)
        assert (await bus.ask("/tables/rows?table=plants"))[1]["rows"][0]["cells"] == ["B", plant]
        assert (tmp_path / "lookups/plants.csv").read_text() == f"code,plant\nB,{plant}\n"


@pytest.mark.slow
async def test_a_change_reaches_the_store_of_a_run_without_workers_at_once(tmp_path):
    """Otherwise a replay directly after the change would pass over its dead letters."""
    write_config(tmp_path, CONFIG.format(group="shop"), FILES)
    ask, old = partial(post, tmp_path), WorkersClient({"0": tmp_path / "var/workers/0/admin.sock"})
    async with opened(tmp_path / "var") as store:
        await accept(store)
    async with BusProcess(tmp_path, [*ESB, "run", "--workers", "2"]).running() as bus:
        for plant in ("Ulm", "Kiel"):
            assert (await change(ask, plant))["warnings"] == []
            _, found = await old.request_worker("0", "GET", "/tables/rows?table=plants")
            assert found["rows"][0]["cells"] == ["B", plant]
        assert bus.stop() == 0


@pytest.mark.parametrize(("decision", "plant"), [("restore", "Ulm"), ("accept", "Bonn")])
async def test_a_deployment_stays_on_its_node_and_one_decision_reaches_all(broker, tmp_path, decision, plant):
    for name in "ab":
        (tmp_path / name).mkdir()
        write_config(tmp_path / name, "", FILES)
    async with AsyncExitStack() as stack:
        nodes = await group(stack, tmp_path, broker.url, "a", "b", text=CONFIG)
        for node in nodes:
            node.bus.slots.adapt_config = partial(replace, bus=node.bus.config.bus)
        await change(nodes[0].ask, "Ulm")
        for node in nodes:
            control = create_control_bus(node.bus)
            await check_tables(control)
            assert node.bus.config.lookups["plants"].find("B") == "Ulm"
            (node.bus.config.folder / "lookups/plants.csv").write_text("code,plant\nB,Bonn\nH,Hof\n")
            await reload(node.bus)
            await check_tables(control)
            assert await read_undecided(control)
        assert (await nodes[0].ask(f"/tables/{decision}", table="plants"))["warnings"] == []
        for node in nodes:
            assert node.bus.config.lookups["plants"].rows == {("B",): plant, ("H",): "Hof"}
            assert not await read_undecided(create_control_bus(node.bus))
