"""A connection that is down is one problem and one alert. The page lists it, and a probe takes its name."""

import ast
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from support.http_peer import Peer, peer
from support.merging import merged
from support.page_bus import PageBus, open_page_bus
from support.ports import free_port
from support.users import SECTIONS, bearer, limited_user
from support.waiting import until

from esb.admin.monitoring.incidents import find_problems
from esb.cli.monitoring.status_problems import list_problems, next_command
from esb.errors import Rejected, Unavailable
from esb.features.alerts.watcher import AlertWatcher, group_reader

ROUTES = ("shop", "stock", "payroll")
ROUTE = """
[target.{0}-erp]
connection = "erp"
http = "POST /{0}"
owner = "{0}-team"
[route.{0}]
from = {{ memory = "{0}" }}
to = ["{0}-erp"]
"""
CONFIG = """esb = 2
defaults = {{ owner = "it" }}
connection.erp.http = "{url}"
connection.shop.http = "{url}"
connection.share.file = "share"
connection.spare.file = "spare"
notify = {{ ops = {{ webhook = "{url}/ops" }} }}
[alert.main]
notify = ["ops"]
routes = ["shop", "stock"]
problems = true
down = true
for = "0"
resolve_after = "0"
[target.web]
connection = "shop"
method = "POST"
[target.share]
memory = "share"
[route.files]
from = [{{ connection = "share", path = "a" }}, {{ connection = "share", path = "b" }}]
to = ["share"]
"""
USERS = SECTIONS["ada"] + limited_user("sam", 'shop = ["pause"]') + limited_user("fay", 'files = ["pause"]')
UNREACHABLE = Unavailable("no route to host", code="D411")


@pytest.fixture
async def server() -> AsyncIterator[Peer]:
    async with peer() as opened:
        yield opened


@pytest.fixture
async def bus(tmp_path: Path, server: Peer) -> AsyncIterator[PageBus]:
    text = CONFIG.format(url=server.url("")) + "".join(map(ROUTE.format, ROUTES)) + USERS
    async with open_page_bus(
        tmp_path, text, {"share/a/.keep": "", "share/b/.keep": ""}, sources=True, real=["web"]
    ) as opened:
        await opened.harness.settled()
        yield opened


async def fail(bus: PageBus, **errors: Exception) -> None:
    for route, error in errors.items():
        bus.harness.targets[f"{route}-erp"].answer(error, "200")
        await bus.harness.send(route, "{}")
    await bus.harness.settled()


async def read(bus: PageBus, path: str, user: str = "ada") -> str:
    response = await bus.client.get(path, headers=bearer(user))
    assert response.status == 200
    return str(await response.text())


async def probe(bus: PageBus, name: str, user: str = "ada") -> Any:
    response = await bus.client.post("/probe", json={"target": name}, headers=bearer(user))
    return (await response.json())["ok"] if response.status == 200 else response.status


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([UNREACHABLE], ["Connection erp is down"]),
        ([Unavailable("order D411: connection refused by the bank")], ["target.shop-erp fails"]),
        ([Unavailable(text, code="D433") for text in ("no token", "try later")], ["Connection erp fails"]),
        ([Unavailable("busy")] * 3, ["Connection erp is down"]),
        ([Unavailable("busy")] * 2, ["Connection erp fails"]),
        ([Unavailable("no table a"), Unavailable("no table b")], ["target.shop-erp fails", "target.stock-erp fails"]),
        (
            [UNREACHABLE, Rejected("wrong"), Unavailable("busy")],
            ["Connection erp is down", "target.stock-erp has held deliveries (dead)"],
        ),
    ],
)
@pytest.mark.soak(ci_step=3)
async def test_only_failures_with_one_cause_are_one_problem(
    bus: PageBus, errors: list[Exception], expected: list[str]
) -> None:
    await fail(bus, **dict(zip(ROUTES, errors, strict=False)))
    status = json.loads(await read(bus, "/status"))
    for response in (status, merged("/status", [status, status])):
        assert [line[2:].partition(":")[0] for line in list_problems(response)] == expected
    assert [f"! {item['line']}" for item in status["all_problems"]] == list_problems(status)
    assert status["problems"] == []
    assert "target.shop-erp" in {item.component for item in find_problems(status)}, "metrics keep their series"


async def test_an_outage_is_one_alert_for_all_owners_until_it_ends(bus: PageBus, server: Peer) -> None:
    watcher = AlertWatcher(bus.harness.bus, group_reader(bus.harness.bus))
    for route in ROUTES:
        await fail(bus, **{route: UNREACHABLE})
        await watcher.check()
    assert len(list_problems(json.loads(await read(bus, "/status")))) == 1
    bus.harness.clock.advance(10)
    await bus.harness.settled()
    await watcher.check()
    opened, resolved = (json.loads(item.body) for item in server.seen)
    assert (opened["subject"], opened["next"], resolved["event"]) == ("connection.erp", "esb probe erp", "resolved")
    assert "stock-team" in opened["owners"]
    assert [item["name"] for item in resolved["routes"]] == ["shop", "stock"]


async def test_the_page_shows_each_user_the_connections_of_own_routes(bus: PageBus) -> None:
    await fail(bus, **dict.fromkeys(ROUTES, UNREACHABLE))
    overview, listed = await read(bus, "/"), await read(bus, "/ui/connections")
    assert "1 problem<" in overview and "3 deliveries wait" in overview
    assert "/ui/routes/payroll" in listed and "unused" in listed
    for path in ("/", "/ui/connections", "/ui/routes/shop", "/ui/targets/shop-erp"):
        text = await read(bus, path, "sam")
        assert ("Connection erp is down" in text, "payroll" in text, "spare" in text) == (True, False, False)
    assert "payroll" not in await read(bus, "/status", "sam")


async def test_a_probe_takes_the_name_of_a_connection(bus: PageBus, tmp_path: Path) -> None:
    async def are_down() -> bool:
        await bus.harness.advance(5)
        return [health.state for health in bus.harness.bus.services.healths.values()].count("down") == 2

    (tmp_path / "share").rename(tmp_path / "unmounted")
    await until(are_down)
    assert next_command(json.loads(await read(bus, "/status"))) == "esb probe connection.share"
    expected = {"shop": True, "spare": None, "share": None, "connection.share": False, "other": 404}
    assert {name: await probe(bus, name) for name in expected} == expected
    assert (await probe(bus, "erp", "sam"), await probe(bus, "connection.share", "fay")) == (403, False)


async def test_a_broker_that_only_sources_use_is_probed_too(tmp_path: Path) -> None:
    text = f'esb = 2\ndefaults.owner = "it"\nconnection.mq.amqp = "amqp://127.0.0.1:{free_port()}"\n'
    text += 'target.out.memory = "out"\nroute.orders = { from = { connection = "mq", queue = "q" }, to = ["out"] }\n'
    async with open_page_bus(tmp_path, text + SECTIONS["ada"], sources=True) as bus:
        assert await probe(bus, "mq") is False


async def test_lookups_that_were_never_read_belong_to_their_connection(tmp_path: Path) -> None:
    text = 'esb = 2\nconnection.db.sql = "sqlite:///shop.db"\n'
    text += "".join(f'lookup.{name} = {{ connection = "db", sql = "SELECT 1 AS id", key = "id" }}\n' for name in "ab")
    async with open_page_bus(tmp_path, text + SECTIONS["ada"]) as bus:
        for name in "ab":
            bus.harness.bus.services.health(f"lookup.{name}", "degraded", "there is no file shop.db")
        [line] = list_problems(json.loads(await read(bus, "/status")))
    assert line.startswith("! Connection db is down") and line.endswith("lookup.a, lookup.b")


@pytest.mark.parametrize(
    ("reason", "code", "is_outage"),
    [("keine Verbindung", "D411", True), ("folder D411 is missing", "D472", False), ("connection refused", "", True)],
)
async def test_the_reason_of_a_source_is_read_only_without_a_code(
    bus: PageBus, reason: str, code: str, is_outage: bool
) -> None:
    services = bus.harness.bus.services
    await until(lambda: "route.files.1" in services.healths, "the report of the first poll")
    services.health("route.files.1", "down", reason, code)
    [line] = list_problems(json.loads(await read(bus, "/status")))
    assert line.startswith("! Connection share is down") == is_outage


def test_each_shipped_plugin_that_is_down_gives_a_code() -> None:
    sources = [path.read_text() for path in (Path(__file__).parents[3] / "plugins").rglob("*.py")]
    nodes = [node for text in sources if '"down"' in text for node in ast.walk(ast.parse(text))]
    calls = [node for node in nodes if isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "health"]
    reports = [text for text in map(ast.unparse, calls) if "'down'" in text]
    assert reports
    assert [text for text in reports if "code=" not in text] == []
