"""The pool beside workers, a canary, tables that change, and a queue."""

import json
import sqlite3
from contextlib import closing
from uuid import uuid4

import pytest
from support import amqp_bus
from support.pool_comparison import compare_scenario, send_batch, send_singly
from support.small_configs import registry
from support.table_bus import open_table_bus
from support.waiting import until

from esb import Incoming
from esb.admin.monitoring.health import list_planner_information
from esb.config.loader import load
from esb.config.locations import write_files
from esb.engine.bus import open_bus
from esb.engine.planner_pool.processes import FORCE_VARIABLE
from esb.engine.standalone import SingleWorker
from esb.engine.store.journal_chain import OperatorAction
from esb.features.canary.control import start_configured
from esb.features.canary.promotion import promote
from esb.testing.harness import open_harness, write_config

pytestmark = pytest.mark.slow

HEAD = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
STEPS = """do = [{ read = "json" }, { set = { "body.made" = 'body.n * 2' } }, { write = "json" }]\n"""
ROUTE = f"""
[target.erp]
memory = "erp"
[route.orders]
from = {{ memory = "orders" }}
{STEPS}
to = ["erp"]
"""
SQL_LOOKUP = """
[lookup.products]
sql = "SELECT sku, name FROM product"
url = "sqlite:shop.db"
every = "1s"
key = "sku"
value = "name"
"""


@pytest.fixture
def forced(monkeypatch):
    monkeypatch.setenv(FORCE_VARIABLE, "1")


def orders(count):
    return [b'{"n": %d}' % number for number in range(count)]


def list_made(target):
    return [json.loads(body)["made"] for body in target.bodies]


async def test_a_worker_and_a_test_have_no_planners_whatever_the_configuration_says(tmp_path):
    config = load(write_config(tmp_path, f"{HEAD}[bus]\nplanners = 3\n{ROUTE}", {}), registry())
    worker = {"workers": SingleWorker(config.data_folder)}
    for options, size in ({}, 3), (worker, 0), ({"is_test": True}, 0):
        async with open_bus(config, registry(), durable=False, **options) as bus:
            assert bus.planners.processes.size == size


async def test_a_canary_gets_the_same_messages_and_its_promotion_reaches_the_pool(tmp_path):
    canary = '[bus]\ncanary = { config = "next.toml", share = "50%", undo_if = [] }\n'
    files = {"routes.toml": HEAD + canary + ROUTE, "next.toml": HEAD + ROUTE.replace("* 2", "* -2")}
    write_files(tmp_path, files)

    async def try_and_promote(harness):
        await start_configured(harness.bus)
        answers = await send_singly(harness, "orders", orders(10))
        answers += await send_batch(harness, "orders", orders(10))
        await harness.settled()
        made = list_made(harness.targets["erp"])
        assert min(made) < 0 < max(made)
        await promote(harness.bus, OperatorAction(what="promote"))
        answers += await send_batch(harness, "orders", orders(20), "promoted")
        write_files(tmp_path, files)
        return answers

    assert await compare_scenario(tmp_path / "routes.toml", try_and_promote) > 20


@pytest.mark.usefixtures("forced")
async def test_an_edit_of_a_table_applies_to_the_next_message(tmp_path):
    async with open_table_bus(tmp_path) as tables:
        pool = tables.bus.planners.pool
        for number in range(3):
            await tables.order(number)
        before = pool.adopted
        await tables.change(code="B", plant="Ulm")
        for number in range(3, 6):
            await tables.order(number)
        assert tables.sent() == ["Bonn"] * 3 + ["Ulm"] * 3
        assert 0 < before < pool.adopted


def name_product(folder, name):
    with closing(sqlite3.connect(folder / "shop.db")) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS product (sku PRIMARY KEY, name)")
        db.execute("REPLACE INTO product VALUES ('A', ?)", [name])


@pytest.mark.usefixtures("forced")
async def test_a_refreshed_lookup_applies_to_the_next_message(tmp_path):
    name_product(tmp_path, "Bolt")
    text = SQL_LOOKUP + ROUTE.replace("body.n * 2", 'lookup("products", body.sku)')
    async with open_bus(load(write_config(tmp_path, HEAD + text, {}), registry()), registry(), durable=False) as bus:

        async def plan_names():
            preparer = bus.inbound.acceptor_for_worker("orders", "orders").preparer
            plans = await preparer.prepare_all([Incoming(body=b'{"sku": "A"}')] * 3, 1.0)
            return {json.loads(plan.message.deliveries[0].body.data)["made"] for plan in plans}

        products = bus.config.lookups["products"]
        await until(lambda: products.rows)
        assert await plan_names() == {"Bolt"}
        before = bus.planners.pool.adopted
        name_product(tmp_path, "Nut")
        await until(lambda: products.rows["A",] == "Nut")
        assert await plan_names() == {"Nut"}
        assert 0 < before < bus.planners.pool.adopted


async def test_the_batches_of_a_queue_are_accepted_in_their_order(broker, tmp_path, monkeypatch):
    monkeypatch.setenv(FORCE_VARIABLE, "2")
    queue = uuid4().hex
    bodies = orders(300)
    bodies[150] = b"{"
    await amqp_bus.publish(broker, queue)
    await amqp_bus.publish_without_ids(broker, queue, bodies)
    text = amqp_bus.source(broker, queue, rest=STEPS).replace("[route", 'order_by = "all"\nwhen_stuck = "skip"\n[route')
    async with amqp_bus.running(tmp_path, text) as (bus, doubles):
        await until(lambda: len(doubles["erp"].bodies) == 299)
        assert list_made(doubles["erp"]) == [2 * number for number in range(300) if number != 150]
        assert bus.planners.pool.adopted > 250
    assert await amqp_bus.waiting(broker, queue) == 0


@pytest.mark.usefixtures("forced")
async def test_the_status_says_why_no_planner_runs_and_the_bus_does_their_work(monkeypatch):
    monkeypatch.setattr("esb.engine.planner_pool.limits.RESERVED_BYTES", 2**60)
    async with open_harness(HEAD + ROUTE) as harness:
        await harness.send("orders", '{"n": 2}')
        await harness.settled()
        [note] = list_planner_information(harness.bus.planners.processes)
        assert note["reason"] == "too little memory is free"
        assert list_made(harness.targets["erp"]) == [4]
