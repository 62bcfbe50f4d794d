"""The lag of a source is in status, metrics, page and alerts, and is unknown when its broker does not give it."""

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp.test_utils import TestClient, TestServer
from support import log_source
from support.http_peer import peer
from support.log_source import change_log
from support.merging import merged
from support.waiting import until

from esb.admin.api.http_api import AdminApi
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring import lag_meter as source_lag
from esb.admin.monitoring.lag_meter import SourceLags
from esb.admin.monitoring.metrics import Metrics
from esb.admin.monitoring.status import read_status
from esb.cli.monitoring.sources import describe_lag
from esb.features.alerts.watcher import AlertWatcher, group_reader
from esb.testing.harness import Harness, open_harness

CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.erp]
memory = "erp"
[route.orders]
from = {{ log = "log.json"{source} }}
to = ["erp"]
{more}
"""
CLOSED = ', window = "Sun 03:00-03:01"'
ALERT = '[notify.ops]\nwebhook = "{}"\n[alert.main]\nlag = 100\nfor = "0"\nresolve_after = "0"'


@asynccontextmanager
async def open_log(folder: Path, source: str = "", more: str = "", sources: bool = True) -> AsyncIterator[Harness]:
    text = CONFIG.format(source=source, more=more)
    async with open_harness(text, plugins=[log_source], folder=folder, sources=sources) as bus:
        await bus.settled()
        yield bus


async def read_lag(bus: Harness, **log: Any) -> Any:
    """The lag in the status, one interval after this change of the log. The clock moves in one step, because a round
    of the maintenance that waits for a thread would ask at a time between."""
    change_log(bus.bus.config.folder / "log.json", **log)
    bus.clock.advance(source_lag.INTERVAL_S)
    await bus.bus.parts[SourceLags].ask_due()
    await bus.settled()
    [lag] = (await read_status(create_control_bus(bus.bus), {}))["lags"]
    return lag


async def read_samples(bus: Harness) -> dict[str, str]:
    text = Metrics().render(await read_status(create_control_bus(bus.bus), {})).decode()
    return dict(re.findall(r'^esb_source_(lag\w*|catch_up_seconds)\{source="orders"\} (\S+)', text, re.MULTILINE))


async def read_page(bus: Harness, path: str) -> str:
    async with TestClient(TestServer(AdminApi(bus.bus, Metrics()).build_application())) as client:
        return " ".join(re.sub(r"<[^>]*>", " ", await (await client.get(path)).text()).split())


@pytest.mark.slow
async def test_the_time_until_a_source_is_caught_up_follows_from_the_fall_of_its_lag(tmp_path: Path) -> None:
    async with open_log(tmp_path) as bus:
        assert describe_lag(await read_lag(bus, end=500)) == "1000 messages, not shrinking"
        assert await read_samples(bus) == {"lag": "1000.0", "catch_up_seconds": "+Inf", "lag_unknown": "0.0"}
        assert describe_lag(await read_lag(bus, next={"a": 100, "b": 0})) == "900 messages, caught up in 1m 30s"
        assert (await read_samples(bus))["catch_up_seconds"] == "90.0"
        for path in ("/", "/ui/routes/orders"):
            assert "Waiting at the broker Caught up orders 900 in 1 min" in await read_page(bus, path)
        assert describe_lag(await read_lag(bus, next={"a": 500, "b": 500})) == "0"


@pytest.mark.slow
@pytest.mark.parametrize(("source", "more"), [(CLOSED, ""), ("", 'paused = "not yet"')], ids=["closed", "paused"])
async def test_the_lag_is_known_while_the_source_does_not_run(tmp_path: Path, source: str, more: str) -> None:
    async with open_log(tmp_path, source, more) as bus:
        assert (await read_lag(bus, end=150))["lag"] == 300


async def test_the_maintenance_asks_for_the_lag(tmp_path: Path) -> None:
    async with open_log(tmp_path) as bus:
        change_log(tmp_path / "log.json", end=4)
        await bus.advance(source_lag.INTERVAL_S)
        await until(lambda: bus.bus.parts[SourceLags].reading("route.orders").lag is not None)
        assert bus.bus.parts[SourceLags].reading("route.orders").lag.messages == 8


@pytest.mark.slow
async def test_a_broker_that_fails_makes_the_lag_unknown_and_not_zero(tmp_path: Path) -> None:
    async with open_log(tmp_path) as bus:
        await read_lag(bus, end=5)
        assert describe_lag(await read_lag(bus, fault="no <route>")) == "unknown (no <route>)"
        assert await read_samples(bus) == {"lag_unknown": "1.0"}
        assert "orders Unknown no &lt;route&gt;" in await read_page(bus, "/")
        assert (await read_lag(bus, fault="", next={"a": 9, "b": 9}))["error"].endswith("no number of messages")


@pytest.mark.slow
async def test_a_broker_that_does_not_answer_is_given_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_lag, "TIMEOUT_S", 0.01)
    async with open_log(tmp_path) as bus:
        await read_lag(bus, end=5)
        await read_lag(bus, hangs=True)
        await until(lambda: "no answer within" in bus.bus.parts[SourceLags].reading("route.orders").error)
        assert (await read_lag(bus, hangs=False))["lag"] == 10


@pytest.mark.slow
@pytest.mark.parametrize(("more", "sources"), [('off = "moved"', True), ("", False)], ids=["off", "in a test"])
async def test_no_broker_is_asked_for_a_route_that_is_off_or_only_tested(
    tmp_path: Path, more: str, sources: bool
) -> None:
    async with open_log(tmp_path, more=more, sources=sources) as bus:
        await bus.advance(source_lag.INTERVAL_S)
        assert bus.bus.parts[SourceLags].reading("route.orders") == source_lag.LagReading()
        assert (await read_status(create_control_bus(bus.bus), {}))["lags"] == []


def test_the_lag_of_several_members_is_not_added_up() -> None:
    def status(lag: int | None, error: str = "") -> Any:
        return {"lags": [{"name": "orders", "route": "orders", "lag": lag, "catch_up_s": lag, "error": error}]}

    assert merged("/status", [status(None), status(40), status(None, "refused"), status(38)]) == status(40)
    assert merged("/status", [status(None), status(0)]) == status(0)
    assert merged("/status", [status(None), status(None, "refused")]) == status(None, "refused")


@pytest.mark.slow
@pytest.mark.parametrize("source", ["", CLOSED], ids=["open", "closed"])
async def test_an_alert_on_lag_opens_at_its_limit_and_when_it_is_blind_but_not_outside_the_hours(
    tmp_path: Path, source: str
) -> None:
    async with peer() as hook, open_log(tmp_path, source, ALERT.format(hook.url("/ops"))) as bus:
        watcher = AlertWatcher(bus.bus, group_reader(bus.bus))
        for change in ({"end": 49}, {"end": 50}, {"end": 0}, {"fault": "refused"}):
            await read_lag(bus, **change)
            await watcher.check()
        sent = [json.loads(item.body) for item in hook.seen]
    assert [item["event"] for item in sent] == ([] if source else ["opened", "resolved", "opened"])
    if not source:
        assert "Route orders has a lag of 100 messages" in str(sent[0])
        assert "Route orders cannot read its lag" in str(sent[2])


async def test_an_alert_on_lag_watches_the_subscriptions_of_topics(tmp_path: Path) -> None:
    routes = (
        '[route.publish]\nfrom = { memory = "events" }\nto = ["topic:order.created"]\n'
        '[route.billing]\nfrom = { topic = "order.created", name = "billing" }\nto = ["erp"]\npaused = "later"\n'
    )
    async with (
        peer() as hook,
        open_log(tmp_path, more=routes + ALERT.format(hook.url("/")).replace("= 100", "= 2")) as bus,
    ):
        for _ in range(2):
            await bus.send("publish", "{}")
        await bus.settled()
        await AlertWatcher(bus.bus, group_reader(bus.bus)).check()
        assert b"Route billing has a lag of 2 messages" in hook.seen[0].body
