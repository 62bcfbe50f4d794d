"""The figures of the overview and of the flow diagram, without a browser."""

import json
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lxml import html
from support.merging import merged
from support.page_bus import PageBus, open_page_bus

from esb.admin.store.route_figures import read_oldest_open
from esb.clock import VirtualClock
from esb.features.page import formats
from esb.features.page.bus_map import spread
from esb.features.page.figures import read_rates

CONFIG = """
esb = 2
[bus]
time_zone = "Europe/Berlin"
[defaults]
owner = "Sales IT"
[target.erp]
memory = "erp"
[target.archive]
memory = "archive"
[route.orders]
from = { memory = "orders" }
do = [{ read = "json" }]
bad = "quarantine"
cases = [
  { name = "known", when = "body.known", to = ["erp", "route:copies"] },
  { name = "trial", otherwise = true, drop = "a trial" },
]
[route.returns]
owner = "<b>Service</b>"
from = { memory = "returns" }
to = ["erp"]
[route.copies]
from = { route = true }
to = ["archive"]
"""
ORDER = '{"known": true}'
EVENING = 1_750_024_200.0
"""23:50 in Berlin."""


def open_bus(folder: Path, config: str = CONFIG) -> Any:
    return open_page_bus(folder, config, sources=True, clock=VirtualClock(EVENING))


async def send(bus: PageBus, route: str, count: int = 1, body: str = ORDER) -> None:
    for _ in range(count):
        await bus.harness.send(route, body)
        await bus.harness.settled()


async def pause(bus: PageBus, target: str) -> None:
    await bus.client.post("/pause", json={"scope": "target", "name": target, "reason": "upkeep"}, raise_for_status=True)


async def read_document(bus: PageBus, path: str = "/") -> Any:
    return html.fromstring(await bus.text(path))


def text_of(element: Any) -> str:
    return " ".join(" ".join(element.itertext()).split())


async def read_row(bus: PageBus, name: str) -> dict[str, str]:
    row = (await read_document(bus)).get_element_by_id(name)
    return dict(zip(map(text_of, row.xpath("../../thead/tr/th")), map(text_of, row), strict=True))


@pytest.mark.slow
async def test_a_route_shows_its_figures_and_today_begins_at_local_midnight(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        await send(bus, "orders", 2)
        await bus.harness.advance(15 * 60)
        bus.harness.targets["erp"].answer("422")
        await send(bus, "orders", 2)
        await pause(bus, "erp")
        await send(bus, "orders")
        await bus.harness.advance(90)
        await send(bus, "orders", body="{")
        assert await read_row(bus, "route-orders") == {
            "Route and owner": "orders Sales IT", "State": "attention", "Today": "4", "Per min": "1", "Last 30 min": "",
            "Errors": "50 %", "Waiting": "1", "Oldest": "1 min", "Held": "2",
            "Last message": "just now",
        }  # fmt: skip
        returns = await read_row(bus, "route-returns")
        assert (returns["State"], returns["Route and owner"]) == ("target paused", "returns <b>Service</b>")


@pytest.mark.slow
async def test_each_request_has_the_counts_of_its_moment(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:

        async def read_today() -> list[str]:
            return [(await read_row(bus, f"route-{name}"))["Today"] for name in ("orders", "copies", "returns")]

        assert await read_today() == ["0", "0", "0"]
        await send(bus, "orders", 2)
        assert await read_today() == ["2", "2", "0"]
        await send(bus, "returns")
        assert await read_today() == ["2", "2", "1"]
        await bus.harness.advance(15 * 60)
        assert await read_today() == ["0", "0", "0"]
        await send(bus, "returns")
        assert await read_today() == ["0", "0", "1"]


@pytest.mark.slow
async def test_the_curve_has_each_minute_of_half_an_hour_also_for_messages_of_other_routes(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:

        async def read_series(kind: str, name: str, workers: int = 1) -> list[int]:
            traffic = merged("/traffic", [json.loads(await bus.text("/traffic"))] * workers)
            (entry,) = [item for item in traffic[kind] if item["name"] == name]
            return list(read_rates(entry, bus.harness.bus.clock.now()).series)

        await send(bus, "orders", 3)
        await bus.harness.advance(120)
        await send(bus, "orders", 2)
        for kind, name in (("routes", "orders"), ("routes", "copies"), ("targets", "archive")):
            assert await read_series(kind, name) == [*[0] * 28, 3, 0, 2]
        assert (await read_series("routes", "orders", workers=2))[-3:] == [6, 0, 4]
        await bus.harness.advance(30 * 60)
        assert await read_series("routes", "orders") == [2, *[0] * 30]
        await bus.harness.advance(60)
        assert json.loads(await bus.text("/traffic"))["minutes"] == {}


@pytest.mark.slow
async def test_the_oldest_message_behind_a_long_queue_is_known_by_its_hour(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        await pause(bus, "erp")
        await send(bus, "returns", 2)
        await bus.harness.advance(30)
        await send(bus, "orders")
        await bus.harness.advance(3600)
        await send(bus, "orders")
        found = await bus.harness.bus.store.query(read_oldest_open, 2)
    assert {name: (item.at, item.is_exact) for name, item in found.items()} == {
        "returns": (EVENING, True), "orders": (EVENING - 50 * 60, False),
    }  # fmt: skip


async def test_problems_show_cause_start_owner_and_advice_with_the_worst_first(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        assert text_of((await read_document(bus)).get_element_by_id("problems")) == "Nothing needs attention."
        await pause(bus, "archive")
        await send(bus, "orders", body="{")
        bus.harness.targets["erp"].answer("422", "422", "500")
        await send(bus, "returns", 3)
        failing, dead, quarantined, paused = map(text_of, (await read_document(bus)).xpath("//article"))
    for words in ("Target erp fails", "status 500", "since 2025-06-15 23:50:00 CEST", "1 delivery waits", "orders"):
        assert words in failing
    assert failing.endswith("Open the target esb waiting --target erp")
    assert dead.startswith("Target erp has 2 held items The target has refused it: status 422")
    assert "returns" in dead
    assert "orders" not in dead
    assert quarantined.startswith("Route orders has 1 held item The content cannot be read: not JSON")
    assert paused.endswith("esb resume target archive")


async def test_a_failing_target_of_a_step_affects_its_route(tmp_path: Path) -> None:
    config = CONFIG.replace('"returns" }', '"returns" }\ndo = [{ tap = "archive" }]')
    async with open_bus(tmp_path, config) as bus:
        bus.harness.targets["archive"].answer("500")
        await send(bus, "returns")
        assert (await read_row(bus, "route-returns"))["State"] == "target fails"
        assert json.loads(await bus.text("/config/target?name=archive"))["routes"] == ["returns", "copies"]


@pytest.mark.slow
@pytest.mark.parametrize(("component", "path"), [("clock", "/ui/system"), ("canary", "/ui/canary")])
async def test_the_page_that_a_problem_leads_to_shows_it(tmp_path: Path, component: str, path: str) -> None:
    async with open_bus(tmp_path) as bus:
        bus.harness.bus.services.health(component, "down", "it has gone wrong")
        assert (await read_document(bus)).xpath("//article//a[1]/@href") == [path]
        assert "it has gone wrong" in await bus.text(path)


async def test_an_undone_canary_says_in_plain_words_what_to_do(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        bus.harness.bus.services.health("canary", "degraded", "it has gone wrong")
        assert "Correct the new configuration" in await bus.text("/ui/canary")


async def test_no_status_page_looks_healthy_while_the_whole_bus_fails(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        await bus.client.post("/drain", json={}, raise_for_status=True)
        for path in ("/ui/map", "/ui/routes/orders", "/ui/targets/erp"):
            assert "The bus accepts no messages" in await bus.text(path), path


async def test_the_map_has_sources_cases_and_targets_with_rates_and_states(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        await send(bus, "orders", 2)
        await pause(bus, "erp")
        await send(bus, "orders")
        whole = await read_document(bus, "/ui/map?view=routes")
        filtered = await read_document(bus, "/ui/map?filter=archive")
    assert set(whole.xpath("//g/title/text()")) >= {
        "orders, memory", "orders: target paused, 3/min · 1 waiting", "known, 2/min", "trial, dropped", "copies, route",
        "erp: paused, 2/min · 1 waiting", "archive: ok, 3/min",
    }  # fmt: skip
    assert filtered.xpath("//svg/a/@href") == ["/ui/routes/orders", "/ui/routes/copies", "/ui/targets/archive"]


async def test_the_map_and_the_recipients_follow_a_change_of_the_configuration(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:

        async def read_recipients() -> list[list[str]]:
            responses = [json.loads(await bus.text(path)) for path in ("/status", "/graph")]
            return [list(item["to"]) for found in responses for item in found["routes"] if item["name"] == "returns"]

        assert await read_recipients() == [["erp"], ["erp"]]
        await bus.harness.apply_config(CONFIG.replace('to = ["erp"]', 'to = ["archive"]'))
        assert await read_recipients() == [["archive"], ["archive"]]


@pytest.mark.slow
async def test_many_routes_are_on_several_pages_with_the_worst_on_the_first(tmp_path: Path) -> None:
    more = "".join(f'[route.r{n}]\nfrom = {{ memory = "r{n}" }}\nto = ["archive"]\n' for n in range(50))
    async with open_bus(tmp_path, CONFIG + more) as bus:

        async def read_names(address: str) -> list[str]:
            return list((await read_document(bus, address)).xpath("//*[@id='routes']//tbody/tr/th/a/text()"))

        await bus.client.post("/pause", json={"scope": "route", "name": "r49", "reason": "upkeep"})
        first, second = await read_names("/ui/routes?routes=x"), await read_names("/ui/routes?routes=999")
        assert (first[0], len(first), len({*first, *second})) == ("r49", 50, 53)
        assert await read_names("/") == ["r49"]
        assert "52 of 53 routes need no attention" in await bus.text("/")
        assert await read_names("/?filter=SERVICE+erp") == ["returns"]
        assert "No route matches" in await bus.text("/?filter=nothing")


@pytest.mark.slow
@pytest.mark.damages_store
async def test_the_kept_totals_follow_every_change_of_the_accounting(tmp_path: Path) -> None:
    async with open_bus(tmp_path) as bus:
        await send(bus, "orders", 2)
        await bus.harness.advance(3600)
        await send(bus, "orders")
        store = bus.harness.bus.store
        await store.write(lambda change: change.db.execute("DELETE FROM account WHERE hour = ?", (EVENING // 3600,)))
        kept, summed = [
            await store.query(lambda db, query=query: db.execute(query).fetchall())
            for query in (
                "SELECT * FROM account_total WHERE n <> 0 ORDER BY 1, 2, 3",
                "SELECT book, name, entry, sum(n) FROM account GROUP BY 1, 2, 3 HAVING sum(n) <> 0",
            )
        ]
    assert ("messages", "orders", "accepted", 1) in kept
    assert kept == summed


@pytest.mark.slow
@given(st.lists(st.floats(0, 1000), max_size=12))
def test_the_targets_of_the_map_never_overlap(wanted: list[float]) -> None:
    places = spread(sorted(wanted), 60, 50)
    assert len(places) == len(wanted)
    assert all(after - before > 59.99 for before, after in pairwise([-10, *places]))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (formats.format_number(1234567), "1,234,567"), (formats.format_number(0.04), "0.04"),
        (formats.format_percent(0.0004), "< 0.1 %"), (formats.format_percent(0.999), "> 99 %"),
        (formats.format_duration(3900), "1 h 5 min"), (formats.format_age(160.0, 100.0), "in 1 min"),
        (formats.format_size(1_500_000), "1.5 MB"),
    ],
)  # fmt: skip
def test_figures_are_short_and_never_round_to_none_or_all(text: str, expected: str) -> None:
    assert text == expected
