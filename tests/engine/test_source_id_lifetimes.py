"""A source declares how long its ids are needed, and the bus deletes them after that time (R10)."""

from pathlib import Path

import pytest

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.status import read_status
from esb.config.loader import load
from esb.engine.ingress.source_runner import source_id_lifetimes
from esb.engine.store import maintenance
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

HOUR, DAY = 3600.0, 86400.0
BEGIN = 'esb = 2\n[defaults]\nowner = "tests@example.org"\n'
SOURCES = {
    '{ amqp = "amqp://127.0.0.1:1/", queue = "q" }': 6 * HOUR,
    '{ amqp = "amqp://127.0.0.1:1/", queue = "q", prefetch = 20000 }': None,
    '{ topic = "order.*", bus = "other" }': 6 * HOUR,
    '{ timer = "tick", every = "1s" }': DAY,
    '{ smtp = "127.0.0.1:1" }': 7 * DAY,
    '{ sql = "sqlite:a.db", table = "t", key = "id", mark = "sent = 1", where = "sent = 0" }': 6 * HOUR,
    '{ sql = "sqlite:a.db", table = "t", key = "id", growing = "id" }': None,
    '{ poll = "GET http://127.0.0.1:1/" }': 7 * DAY,
    """{ poll = "GET http://127.0.0.1:1/", items = 'body', state = { last = 'item.id' } }""": None,
    '{ file = "in" }': None,
    '{ memory = "m" }': None,
}


@pytest.mark.parametrize("source", SOURCES)
def test_a_source_declares_a_lifetime_only_if_its_repeats_come_soon(tmp_path: Path, source: str) -> None:
    text = f'{BEGIN}[target.erp]\nmemory = "erp"\n[route.r]\nfrom = {source}\nto = ["erp"]\n'
    config = load(write_config(tmp_path, text, {}), load_plugins())
    assert source_id_lifetimes(config).get("route.r") == SOURCES[source]


async def test_a_bus_deletes_the_ids_of_a_queue_and_its_status_reports_a_crowded_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maintenance, "MIN_RETAINED_IDS", 1)
    route = '[route.r]\nfrom = { amqp = "amqp://127.0.0.1:1/", queue = "q" }\nto = ["erp"]\n'
    text = f'{BEGIN}retain = {{ space = "100kB" }}\n[target.erp]\nmemory = "erp"\n{route}'
    registry = load_plugins()
    config = load(write_config(tmp_path, text, {}), registry)
    async with open_config_harness(config, registry, tmp_path, maintenance_s=1e12) as bus:
        for hour in range(12):
            await bus.send("r", "order", source_id=str(hour))
            await bus.settled()
            bus.clock.advance(HOUR)
        await bus.bus.maintenance.run_once()
        assert await bus.bus.store.query(lambda db: db.execute("SELECT count(*) FROM ledger").fetchone()[0]) == 8
        assert (await bus.send("r", "order", source_id="0")).duplicate, "its journey still recognises the message"
        problems = (await read_status(create_control_bus(bus.bus), {}))["problems"]
        assert any(item["reason"].startswith("retain.space: the store is larger") for item in problems)
