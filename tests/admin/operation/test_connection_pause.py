"""One pause stops all sources, targets and lookups of a connection, apart from their own pauses."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, closing
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from support.http_peer import Peer, peer
from support.page_bus import PageBus, open_page_bus
from support.ports import free_port
from support.users import SECTIONS, bearer, limited_user
from support.waiting import until

from esb import Incoming
from esb.admin.monitoring.incidents import find_problems
from esb.admin.monitoring.lag_meter import SourceLags
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.features.workers.supervisor import worker_config
from esb.features.workers.worker_group import WorkerGroup
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

ROUTE = """
[target.{0}]
connection = "erp"
http = "POST /{0}"
[route.{0}]
from = {{ memory = "{0}" }}
to = ["{0}"]
"""
ERP = 'esb = 2\ndefaults.owner = "it"\nconnection.erp.http = "URL"\n' + ROUTE.format("erp") + ROUTE.format("stock")
SHARE = """
[connection.share]
file = "share"
[target.archive]
memory = "archive"
[route.files]
from = [{ connection = "share", path = "a" }, { file = "local" }]
to = ["archive"]
"""
USERS = SECTIONS["ada"] + limited_user("sam", 'erp = ["pause"]') + limited_user("fay", 'files = ["pause"]')
CONFIG = ERP + SHARE + USERS


@pytest.fixture
async def server() -> AsyncIterator[Peer]:
    async with peer() as opened:
        yield opened


def start(folder: Path, url: str = "http://127.0.0.1:9", **options: Any) -> AbstractAsyncContextManager[PageBus]:
    files = {"share/a/.keep": "", "local/.keep": ""}
    return open_page_bus(folder, CONFIG.replace("URL", url), files, sources=True, **options)


async def run(bus: PageBus, line: str, user: str = "ada", status: int = 200, **fields: str) -> Any:
    verb, scope, name = line.split()
    request = {"scope": scope, "name": name, "reason": "weekend", **fields}
    response = await bus.client.post(f"/{verb}", json=request, headers=bearer(user))
    assert response.status == status, await response.text()
    await bus.harness.settled()
    return await response.json()


async def read_page(bus: PageBus, path: str = "/ui/connections") -> str:
    response = await bus.client.get(path, headers=bearer("ada"))
    assert response.status == 200
    return str(await response.text())


def open_files(bus: PageBus) -> list[bool]:
    return [state.is_local for state in bus.harness.bus.inbound.sources if state.route.name == "files"]


async def test_a_pause_closes_the_sockets_and_a_resume_sends_what_has_waited(tmp_path: Path, server: Peer) -> None:
    async with start(tmp_path, server.url(""), real=["erp"]) as bus:
        await bus.harness.send("erp", "1")
        await until(lambda: server.seen)
        await run(bus, "pause connection erp")
        await until(server.gone.is_set)
        await bus.harness.send("erp", "2")
        await bus.harness.advance(30)
        assert len(server.seen) == 1
        await run(bus, "resume connection erp")
        await until(lambda: len(server.seen) == 2)


async def test_the_pauses_of_a_connection_and_of_its_targets_are_apart(tmp_path: Path) -> None:
    async with start(tmp_path) as bus:
        targets = bus.harness.targets
        for line in ("pause target erp", "pause connection erp", "pause target stock"):
            await run(bus, line)
        for route in ("erp", "stock"):
            await bus.harness.send(route, "{}")
        assert (await run(bus, "resume target stock"))["next"] == "esb resume connection erp"
        assert "esb resume connection erp" in await read_page(bus, "/ui/targets/stock")
        assert not targets["stock"].taken
        await run(bus, "resume connection erp")
        await until(lambda: targets["stock"].taken)
        assert not targets["erp"].taken


async def test_only_the_source_of_the_connection_stops(tmp_path: Path) -> None:
    async with start(tmp_path) as bus:
        for line, expected in [
            ("pause connection share", [False, True]),
            ("pause route files", [False, False]),
            ("resume route files", [False, True]),
            ("pause route files", [False, False]),
            ("resume connection share", [False, False]),
            ("resume route files", [True, True]),
        ]:
            await run(bus, line)
            await until(lambda expected=expected: open_files(bus) == expected)
            status = await bus.client.get("/status", headers=bearer("ada"))
            assert not find_problems(await status.json())


async def test_a_pause_outlasts_a_restart_and_holds_a_new_use_until_its_end(tmp_path: Path) -> None:
    async with start(tmp_path) as bus:
        begin = bus.harness.clock.now()
        await run(bus, "pause connection erp", until=datetime.fromtimestamp(begin + 60, UTC).isoformat())
        await run(bus, "pause connection share")
        await bus.harness.send("erp", "{}")
    async with start(tmp_path) as bus:
        harness = bus.harness
        await harness.apply_config(harness.bus.config.file.read_text() + ROUTE.format("new"))
        await harness.send("new", "{}")
        await harness.advance(30)
        assert not harness.targets["erp"].taken + harness.targets["new"].taken
        await harness.advance(31)
        await until(lambda: harness.targets["erp"].taken and harness.targets["new"].taken)
        assert harness.bus.outbound.lanes["erp"].flow.age(begin, harness.clock.now()) < 5
        assert open_files(bus) == [False, True]
        assert (await bus.client.get("/ready", headers=bearer("ada"))).status == 200


async def test_a_paused_broker_is_not_asked_for_its_lag(tmp_path: Path) -> None:
    text = f'esb = 2\ndefaults.owner = "it"\nconnection.mq.amqp = "amqp://127.0.0.1:{free_port()}"\n'
    text += 'target.out.memory = "out"\nroute.orders = { from = { connection = "mq", queue = "q" }, to = ["out"] }'
    async with open_page_bus(tmp_path, text, sources=True) as bus:
        lags = bus.harness.bus.parts[SourceLags]
        await lags.ask_due()
        await until(lambda: lags.reading("route.orders").error)
        await bus.harness.bus.pauses.pause("connection", "mq", "weekend")
        await lags.ask_due()
        assert not lags.reading("route.orders").error


@pytest.mark.parametrize("verb", ["pause", "resume"])
async def test_it_needs_the_right_for_all_routes(tmp_path: Path, verb: str) -> None:
    async with start(tmp_path) as bus:
        await run(bus, f"{verb} connection erp", user="sam", status=403)
        await run(bus, f"{verb} connection share", user="sam", status=403)
        await run(bus, f"{verb} connection share", user="fay")
        await run(bus, f"{verb} connection unknown", status=404)


async def test_the_page_pauses_and_calls_no_idle_connection_healthy(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, ERP.replace("URL", "http://127.0.0.1:9")) as bus:
        assert "not used since the start" in await bus.text("/ui/connections")
        await bus.harness.send("erp", "{}")
        await bus.harness.settled()
        assert "not used since" not in await bus.text("/ui/connections")
        bus.harness.clock.advance(600)
        assert "not used since" in await bus.text("/ui/connections")
        for verb, reason, words in [
            ("pause", " ", "a pause needs a reason"),
            ("pause", "weekend", "esb resume connection erp"),
            ("resume", "", "Connection erp is resumed"),
        ]:
            response = await bus.client.post(f"/ui/connections/erp/{verb}", data={"reason": reason})
            assert words in await response.text()


@pytest.mark.slow
async def test_a_lookup_is_not_read_during_the_pause(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "erp.db")) as db:
        db.execute("CREATE TABLE price AS SELECT 'a' AS sku, 1 AS cents")
    text = 'esb = 2\nconnection.erp.sql = "sqlite:///erp.db"\nconnection.other.sql = "sqlite:///erp.db"\n'
    for name in ("erp", "other"):
        text += f'lookup.{name} = {{ connection = "{name}", sql = "SELECT * FROM price", key = "sku", every = "1s" }}\n'
    registry = load_plugins()
    async with open_bus(load(write_config(tmp_path, text, {}), registry), registry) as bus:
        healths = bus.services.healths
        await until(lambda: "lookup.other" in healths)
        await bus.pauses.pause("connection", "erp", "weekend")
        (tmp_path / "erp.db").write_text("under maintenance")
        await until(lambda: healths["lookup.other"].state != "up")
        assert healths["lookup.erp"].state == "up"
        await bus.pauses.resume("connection", "erp")
        await until(lambda: healths["lookup.erp"].state != "up")


@pytest.mark.slow
async def test_all_workers_follow_also_one_that_starts_later(tmp_path: Path, server: Peer) -> None:
    registry = load_plugins()
    config = load(write_config(tmp_path, ERP.replace("URL", server.url("")), {}), registry)
    async with AsyncExitStack() as stack:
        buses = []
        for number in (1, 2):
            group = WorkerGroup(number, 2, tmp_path / "var")
            opening = open_bus(worker_config(config, number, 2), registry, workers=group)
            buses.append(await stack.enter_async_context(opening))
            if number == 1:
                await buses[0].pauses.pause("connection", "erp", "weekend")
        await until(lambda: all(bus.outbound.lanes["erp"].flow.is_paused for bus in buses))
        await asyncio.gather(*(bus.inbound.inject("erp", Incoming(body=b"{}")) for bus in buses))
        await until(lambda: not any(bus.outbound.lanes["erp"].is_connected for bus in buses))
        assert not server.seen
        await buses[1].pauses.resume("connection", "erp")
        await until(lambda: len(server.seen) == 2)
