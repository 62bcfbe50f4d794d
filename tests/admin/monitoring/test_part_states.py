"""Each route, target, connection and message has one state, which all views show and a restart keeps."""

import json
import re
import sqlite3
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest
from lxml import html
from rich.console import Console
from support.page_bus import PageBus, open_page_bus

from esb.admin.api.merge_rules import merge_values
from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring import message_states
from esb.admin.monitoring.bus_status import BusStatus
from esb.admin.monitoring.part_states import find_states
from esb.admin.monitoring.status import read_status
from esb.admin.operation.pauses import pause
from esb.admin.serializers import to_plain
from esb.errors import Rejected
from esb.features.alerts.conditions import Observation, check_conditions
from esb.features.alerts.trends import Trends
from esb.features.alerts.watcher import group_reader
from esb.features.page.figures import build_overview
from esb.features.page.problems import list_problems
from esb.features.page.top_view import draw_overview

CONFIG = """esb = 2
[defaults]
owner = "Sales IT"
[alert.all]
down = true
[target.erp]
memory = "erp"
[route.orders]
from = { memory = "orders" }
to = ["route:booking"]
[route.booking]
from = { route = true }
to = ["erp"]
"""
OFF = CONFIG.replace('memory = "erp"', 'memory = "erp"\noff = "replaced"')
CONDITIONS = ("off", "paused", "failing", "backlog")
"""The first of a pair gives the state."""
OF_ROUTE = {"off": "target off", "paused": "target paused", "failing": "target fails"}


async def send(bus: PageBus, *answers: Any, body: str = "{}") -> None:
    bus.harness.targets["erp"].answer(*answers)
    await bus.harness.send("orders", body)
    await bus.harness.settled()


async def pause_part(bus: PageBus, scope: Any, name: str) -> None:
    await pause(create_control_bus(bus.harness.bus), {"scope": scope, "name": name, "reason": "stocktaking"})


async def get(bus: PageBus, path: str) -> Any:
    return await (await bus.client.get(path)).json()


async def read_words(bus: PageBus, path: str, part: str) -> str:
    return " ".join(html.fromstring(await bus.text(path)).get_element_by_id(part).text_content().split())


@pytest.mark.parametrize("pair", list(combinations(CONDITIONS, 2)), ids="+".join)
async def test_all_views_show_the_same_state(tmp_path: Path, pair: tuple[str, str]) -> None:
    wanted = pair[0]
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        if "failing" in pair:
            await send(bus, "down for 1h")
        if "paused" in pair:
            await pause_part(bus, "target", "erp")
    async with open_page_bus(tmp_path, OFF if "off" in pair else CONFIG, sources=True) as bus:
        if "backlog" in pair:
            if wanted == "failing":
                bus.harness.targets["erp"].answer("down for 1h")
            await bus.harness.send("orders", "{}")
        await bus.harness.settled()
        status = await get(bus, "/status")
        metrics = await bus.text("/metrics")
        assert await read_words(bus, "/ui/targets/erp", "state") == wanted
        assert await read_words(bus, "/ui/routes/orders", "state") == OF_ROUTE[wanted]
        assert ("are retried" in await bus.text("/")) == (wanted == "failing")
        overview = build_overview(status, await get(bus, "/traffic"), {}, bus.harness.clock.now())
        figures = await group_reader(bus.harness.bus)("/alerts/figures")
        findings, _ = check_conditions(
            Observation(bus.harness.bus.config, status, figures, Trends(), overview.routes[0].now)
        )
    parts = ("target.erp", "route.orders", "route.booking")
    assert {it["component"]: (it["state"], it["owner"]) for it in status["states"]} == dict.fromkeys(
        parts, (wanted, "Sales IT")
    )
    assert dict(re.findall(r'esb_state\{component="(.*)",state="(.*)"', metrics)) == dict.fromkeys(parts, wanted)
    assert ('esb_target_down{target="erp"} 1' in metrics) == (wanted == "failing")
    assert [set(item.routes) for item in findings] == [{"orders", "booking"}] * (wanted == "failing")
    console = Console(width=120)
    with console.capture() as screen:
        console.print(draw_overview(overview, 120))
    assert re.search(rf"^erp +{wanted} ", screen.get(), re.MULTILINE)


async def test_a_target_that_works_again_is_not_down_although_a_delivery_awaits_its_retry(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        await send(bus, "down", "200")
        await send(bus)
        assert await read_words(bus, "/ui/targets/erp", "state") == "attention"
        assert 'esb_target_down{target="erp"} 0' in await bus.text("/metrics")
        figures = await group_reader(bus.harness.bus)("/alerts/figures")
        seen = Observation(bus.harness.bus.config, await get(bus, "/status"), figures, Trends(), 0.0)
        assert check_conditions(seen)[0] == []


async def test_a_restart_keeps_the_starts_of_an_outage_and_of_a_pause(tmp_path: Path) -> None:
    async def read_starts() -> dict[str, str | None]:
        return {item["component"]: item["since"] for item in (await get(bus, "/status"))["states"]}

    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        await bus.harness.advance(100)
        await send(bus, "down for 1h")
        await bus.harness.advance(7)
        await pause_part(bus, "route", "orders")
        before = await read_starts()
    assert before["target.erp"] == before["route.booking"] != before["route.orders"] is not None
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        bus.harness.targets["erp"].answer("down for 10m")
        await bus.harness.advance(300)
        assert await read_starts() == before
        await bus.harness.advance(900)
        assert (await read_starts())["target.erp"] is None
        assert (await get(bus, "/status"))["failing"] == []


async def test_members_merge_to_the_earliest_start_in_any_order(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        control = create_control_bus(bus.harness.bus)
        well = to_plain(await read_status(control, {}))
        await send(bus, "down for 1h")
        failing = to_plain(await read_status(control, {}))
    later = {**failing, "failing": [{"name": "target.erp", "first": "2999-01-01T00:00:00.000+00:00"}]}
    for members in ([well, later, failing], [failing, later, well]):
        state = find_states(merge_values(members, BusStatus))["route.orders"]
        assert (state.name, state.since) == ("failing", failing["failing"][0]["first"])


async def test_a_removed_target_promises_no_retries(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        await send(bus, "down for 1h")
    async with open_page_bus(tmp_path, CONFIG.replace("erp", "crm"), sources=True) as bus:
        assert "are retried" not in await bus.text("/")
        assert find_states(await get(bus, "/status"))["target.erp"].name == "attention"


STEPS = 'do = [{ read = "json" }, %s, { write = "json" }]\nto = ["route:booking"]'
WAYS = {
    "route": CONFIG,
    "topic": CONFIG.replace("route:booking", "topic:sold").replace("route = true", 'topic = "sold"'),
    "split": CONFIG.replace('to = ["route:booking"]', STEPS % '{ split = "body.lines" }'),
    "gather": CONFIG.replace(
        'to = ["route:booking"]', STEPS % '{ gather = "{body.id}", until = { count = "2", max_age = "1h" } }'
    ),
}


@pytest.mark.parametrize("way", WAYS)
async def test_a_message_has_the_worst_state_of_its_descendants(tmp_path: Path, way: str) -> None:
    async def read_states() -> set[str]:
        hits = [item for item in (await get(bus, "/search?route=orders"))["found"] if item["made"] == "source"]
        shown = [await get(bus, f"/messages/{item['id']}") for item in hits]
        return {item["overall"] for item in (*hits, *shown)}

    async with open_page_bus(tmp_path, WAYS[way], sources=True) as bus:
        await pause_part(bus, "target", "erp")
        for _ in range(2):
            await send(bus, body='{"id": "a", "lines": [{"n": 1}]}')
        assert await read_states() == {"open"}
        assert "in route booking" in await read_words(bus, "/ui/routes/orders", "figures")
        [problem] = list_problems(await get(bus, "/status"), {})
        assert [route["name"] for route in problem.routes] == ["booking", "orders"]
        bus.harness.targets["erp"].answer(Rejected("no"), Rejected("no"))
        await bus.harness.bus.pauses.resume("target", "erp")
        await bus.harness.settled()
        assert await read_states() == {"held"}


async def test_the_state_of_a_long_split_costs_no_more_and_shows_its_first_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def count_steps(db: sqlite3.Connection, uid: str) -> int:
        steps: list[None] = []
        db.set_progress_handler(lambda: steps.append(None), 10)
        message_states._read_family_states(db, uid, {})
        db.set_progress_handler(None, 10)
        return len(steps)

    monkeypatch.setattr(message_states, "MAX_FOLLOWED", 8)
    async with open_page_bus(tmp_path, WAYS["split"], sources=True) as bus:
        found = []
        for rows, answers in ((10, []), (60, []), (10, [Rejected("no")])):
            bus.harness.targets["erp"].answer(*answers)
            accepted = await bus.harness.send("orders", json.dumps({"lines": [{"n": n} for n in range(rows)]}))
            await bus.harness.settled()
            shown = await get(bus, f"/messages/{accepted.id}")
            found.append((shown["overall"], await bus.harness.bus.store.query(count_steps, accepted.id)))
    assert [state for state, _ in found] == ["split", "split", "held"]
    assert found[1][1] < found[0][1] * 1.2


async def test_a_message_is_done_once_it_has_arrived(tmp_path: Path) -> None:
    async with open_page_bus(tmp_path, WAYS["topic"], sources=True) as bus:
        await pause_part(bus, "route", "booking")
        await send(bus)
        assert {item["overall"] for item in (await get(bus, "/search?route=orders"))["found"]} == {"open"}
        await bus.harness.bus.pauses.resume("route", "booking")
        await bus.harness.settled()
        assert {item["overall"] for item in (await get(bus, "/search?route=orders"))["found"]} == {"done"}


@pytest.mark.parametrize(
    ("paused", "off", "word"),
    [("", "", "not used since the start"), ("a", "", "partly paused"), ("ab", "", "paused"), ("a", "ab", "off")],
)
async def test_a_connection_takes_the_state_of_its_parts(tmp_path: Path, paused: str, off: str, word: str) -> None:
    async with open_page_bus(tmp_path, CONFIG, sources=True) as bus:
        status = await get(bus, "/status")
    halt = {"why": "", "since": None, "remedies": [], "until": None}
    kinds = dict.fromkeys(paused, "person") | dict.fromkeys(off, "off")
    status["targets"] = [
        {**status["targets"][0], "name": name, "halt": {**halt, "kind": kinds[name]} if name in kinds else None}
        for name in "ab"
    ]
    status["named_connections"] = [{"name": "erp", "parts": ["target.a", "target.b"], "routes": ["booking"]}]
    state = find_states(status)["connection.erp"]
    assert (state.word, state.owner) == (word, "Sales IT")
