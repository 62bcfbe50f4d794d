"""The items of a repeated window have the age of that window, so they overwrite no newer value."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from support.http_peer import Peer, answer, peer
from support.waiting import until

from esb import Reply
from esb.admin.control_bus import create_control_bus
from esb.admin.held.outdated_watch import OutdatedWatch
from esb.admin.monitoring.health import list_problems
from esb.admin.monitoring.notice_entries import notice_information
from esb.admin.store.dead_letter_queries import count_outdated
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

EVERY_S = 1001
CONFIG = f"""esb = 2
defaults.owner = "a"
target.log = {{ sql = "sqlite:///shop.db", table = "log" }}
[target.stock]
TARGET
[route.r]
to = RECIPIENTS
ROUTE
[route.r.from]
poll = "GET URL?QUERY"
every = "{EVERY_S}s"
period.longest = "{EVERY_S}s"
"""
WITH_END = "from={period.start}&to={period.end}"
UPSERT = 'sql = "sqlite:///shop.db"\ntable = "stock"\nupsert = "sku"'
PUT = 'http = "PUT https://shop.example.org/stock/{body.sku}"'
FILE = 'file = "stock"\nname = "{body.sku}.json"\nexists = "replace"'
READ = 'do = [{ read = "json" }]'
SPLIT = 'do = [{ read = "json" }, { split = "body.rows" }, { write = "json" }]'
ITEMS = 'items = "body.data"'
WAYS = {
    "upsert": (UPSERT, "", ITEMS),
    "put": (PUT, READ, ITEMS),
    "file": (FILE, READ, ITEMS),
    "pages": (UPSERT, "", f'{ITEMS}\npage = "page"\nfirst = 1'),
    "split": (UPSERT, SPLIT, 'items = "body.lists"'),
    "size": (UPSERT, SPLIT.replace('rows" }', 'rows", size = 100 }'), 'items = "body.lists"'),
}


class Shop:
    """An API with the changes of stock, one window for each poll, and a bus that polls it."""

    def __init__(self, there: Peer, folder: Path) -> None:
        self.there = there
        self.folder = folder
        self.clock = VirtualClock()
        self.windows: list[tuple[float, dict[str, int]]] = []
        self.query = WITH_END
        self.failing: set[int] = set()
        self.received: dict[str, list[tuple[str, int]]] = {"stock": [], "log": []}
        there.script = [self.respond] * 500

    def build_page(self, query: dict[str, str]) -> dict[str, object]:
        start = datetime.fromisoformat(query["from"]).timestamp()
        end = datetime.fromisoformat(query["to"]).timestamp() if "to" in query else self.clock.now()
        found = [number for number, (at, _) in enumerate(self.windows) if start <= at < end]
        if self.failing.intersection(found):
            return {"note": "Bericht wird erstellt"}
        rows = [{"sku": sku, "qty": qty} for number in found for sku, qty in self.windows[number][1].items()]
        if "page" in query:
            rows = rows[int(query["page"]) - 1 :][:1]
        return {"data": rows, "lists": [{"rows": rows}] if rows else []}

    async def respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        page = self.build_page(dict(parse_qsl(urlsplit(self.there.seen[-1].line.split()[1]).query)))
        writer.write(answer(200, json.dumps(page), content_type="application/json", Connection="close"))

    @asynccontextmanager
    async def running(self, target: str, route: str, source: str, to: str = "stock log") -> AsyncIterator[None]:
        text = CONFIG.replace("TARGET", target).replace("ROUTE", route).replace("URL", self.there.url()) + source
        text = text.replace("QUERY", self.query).replace("RECIPIENTS", json.dumps(to.split()))
        registry = load_plugins()
        config = load(write_config(self.folder, text, {}), registry)
        async with open_config_harness(config, registry, self.folder, clock=self.clock, sources=True) as self.bus:
            await self.finish_poll()
            yield
            for name, received in self.received.items():
                for body in map(json.loads, self.bus.targets[name].bodies):
                    received += [(row["sku"], row["qty"]) for row in body.get("rows", [body])]

    async def finish_poll(self) -> None:
        await until(lambda: self.clock.now() + EVERY_S in self.clock.due_times())
        await self.bus.settled()

    async def poll(self, *, fails: bool = False, **stock: int) -> None:
        if fails:
            self.failing.add(len(self.windows))
        self.windows.append((self.clock.now() + 1, stock))
        self.clock.advance(EVERY_S)
        await self.finish_poll()

    async def pass_a_window(self) -> None:
        await self.poll(nut=1, bolt=1)
        await self.poll(fails=True, nut=2, bolt=2)
        await self.poll(nut=3)

    async def repeat(self, window: int) -> None:
        self.failing.remove(window)
        for _ in range(8):
            await self.poll()

    async def problems(self) -> str:
        problems = await list_problems(create_control_bus(self.bus.bus))
        return "\n".join(problem["reason"] for problem in problems)


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[Shop]:
    async with peer() as there:
        yield Shop(there, tmp_path)


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
async def test_a_newer_value_stays_and_all_other_late_items_arrive(shop: Shop, way: tuple[str, str, str]) -> None:
    async with shop.running(*way):
        await shop.pass_a_window()
    async with shop.running(*way):
        await shop.repeat(1)
        assert "newer" not in await shop.problems()
    assert dict(shop.received["stock"]) == {"nut": 3, "bolt": 2}
    assert sorted(shop.received["log"]) == [("bolt", 1), ("bolt", 2), ("nut", 1), ("nut", 2), ("nut", 3)]


async def test_a_late_delivery_is_kept_as_outdated_and_does_not_block_its_key(shop: Shop) -> None:
    async with shop.running(*WAYS["upsert"]):
        await shop.pass_a_window()
        await shop.repeat(1)
        await OutdatedWatch(shop.bus.bus).check()
        assert list(map(tuple, await shop.bus.bus.store.query(count_outdated))) == [("r", "stock", "dead", 1)]
        await shop.poll(nut=4)
    assert dict(shop.received["stock"]) == {"nut": 4, "bolt": 2}


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
async def test_two_late_windows_keep_their_order(shop: Shop, order: tuple[int, int]) -> None:
    async with shop.running(*WAYS["upsert"]):
        await shop.poll(nut=1)
        await shop.poll(fails=True, nut=2)
        await shop.poll(fails=True, nut=3)
        await shop.poll(bolt=1)
        for window in order:
            await shop.repeat(window)
    assert dict(shop.received["stock"]) == {"nut": 3, "bolt": 1}


async def test_a_message_that_has_waited_for_its_turn_keeps_its_age(shop: Shop) -> None:
    async with shop.running(UPSERT, f'{READ}\norder_by = "{{body.sku}}"', ITEMS):
        await shop.pass_a_window()
        await shop.repeat(1)
        assert "after newer ones" in await shop.problems(), "the order counts for the target without keys too"
    assert dict(shop.received["stock"]) == {"nut": 3, "bolt": 2}


ENRICH = 'do = [{ read = "json" }, { enrich = "stock", with = "{body}", into = "local.stock" }]'


async def test_an_outdated_write_of_a_step_is_reported_and_holds_no_late_message(shop: Shop) -> None:
    """Holding the request holds the whole message, which the log needs in any case."""
    async with shop.running(PUT, ENRICH, ITEMS, to="log"):
        shop.bus.targets["stock"].answer(*[Reply(body=b"{}", media_type="application/json")] * 9)
        await shop.pass_a_window()
        await shop.repeat(1)
        assert "newer" in await shop.problems()
    assert sorted(shop.received["log"]) == [("bolt", 1), ("bolt", 2), ("nut", 1), ("nut", 2), ("nut", 3)]


async def test_a_repeat_without_an_end_sends_all_items_and_says_that_they_are_late(shop: Shop) -> None:
    """Many such APIs give the present values, so the result may be right."""
    shop.query = "from={period.start}"
    async with shop.running(UPSERT, "", f'{ITEMS}\nperiod.overlap = "1s"'):
        await shop.pass_a_window()
        await shop.repeat(1)
        assert not await shop.problems()
        assert "may overwrite newer values" in str(await notice_information(create_control_bus(shop.bus.bus)))
    assert shop.received["stock"] == shop.received["log"]
    assert dict(shop.received["stock"]) == {"nut": 2, "bolt": 2}


UNGUARDED = {
    "patch": (PUT.replace("PUT", "PATCH"), READ, ITEMS),
    "some rows of a list": (UPSERT, "", 'items = "body.lists"'),
    "short retention": (UPSERT, 'retain.body = "10m"', ITEMS),
    "forgotten parts": (UPSERT, SPLIT.replace('rows" }', 'rows", keep = "undelivered" }'), 'items = "body.lists"'),
}


@pytest.mark.parametrize("way", UNGUARDED.values(), ids=UNGUARDED)
async def test_late_items_are_a_problem_where_the_guard_cannot_help(shop: Shop, way: tuple[str, str, str]) -> None:
    async with shop.running(*way):
        await shop.pass_a_window()
        await shop.repeat(1)
        assert "newer" in await shop.problems()
    assert dict(shop.received["stock"])["bolt"] == 2
