"""A poll keeps its position at an unexpected page, so the items behind an error arrive once and in order."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import datetime
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from esb_plugins.adapters.http.polling.poll_window import as_time
from support.http_peer import Peer, answer, peer
from support.small_configs import registry
from support.waiting import until

from esb.admin.control_bus import create_control_bus
from esb.admin.monitoring.health import list_problems, read_readiness
from esb.admin.operation.pauses import resume
from esb.admin.operation.sources import reset_source
from esb.clock import VirtualClock
from esb.config.loader import load
from esb.engine.ingress.stored_problems import StoredProblems
from esb.redaction import hide_quoted
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

EVERY_S = 1001
HEAD = f"""esb = 2
defaults.owner = "a"
target.out.memory = "out"
[route.r]
to = ["out"]
[route.r.from]
every = "{EVERY_S}s"
items = "body.data"
"""
WINDOW = 'poll = "GET URL?from={period.start}&to={period.end}"\nperiod = { start = "START", longest = "1001s" }\n'
STATE = 'poll = "GET URL?after={state.n}"\nstart.n = 0\nstate.n = "item.n"\n'
COUNTED = 'page = "page"\nfirst = 1\n'
POLLS = {
    "window": WINDOW,
    "growing window": WINDOW.replace(', longest = "1001s"', ""),
    "window without an end": WINDOW.replace(', longest = "1001s"', "").replace("&to={period.end}", ""),
    "counted window": WINDOW + COUNTED,
    "state": STATE,
    "counted state": STATE + COUNTED,
}
each_poll = pytest.mark.parametrize("source", POLLS.values(), ids=POLLS)


class Shop:
    """An API that gives the newest order first, and a bus that polls it. Requests with the text `failing` fail."""

    def __init__(self, there: Peer, folder: Path) -> None:
        self.there = there
        self.folder = folder
        self.clock = VirtualClock()
        self.start = int(self.clock.now()) - EVERY_S
        self.orders = {1: self.start}
        self.failing: str | None = None
        self.received: list[int] = []
        there.script = [self.respond] * 500

    def add_order(self) -> None:
        self.orders[len(self.orders) + 1] = int(self.clock.now()) + 1

    def build_page(self, query: dict[str, str]) -> dict[str, object]:
        start = datetime.fromisoformat(query.get("from", "2000-01-01")).timestamp()
        end = datetime.fromisoformat(query.get("to", "2100-01-01")).timestamp()
        after = int(query.get("after", 0))
        found = [{"n": n} for n, at in reversed(self.orders.items()) if start <= at < end and n > after]
        if "page" in query:
            found = found[int(query["page"]) - 1 :][:1]
        return {"data": found} if found else {"note": f"Nichts da, Anfrage {len(self.there.seen)}"}

    async def respond(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        line = self.there.seen[-1].line
        page = self.build_page(dict(parse_qsl(urlsplit(line.split()[1]).query)))
        if self.failing is not None and self.failing in line:
            page = {"note": "Sitzung abgelaufen"}
        writer.write(answer(200, json.dumps(page), content_type="application/json", Connection="close"))

    @asynccontextmanager
    async def running(self, source: str) -> AsyncIterator[None]:
        source = source.replace("URL", self.there.url()).replace("START", as_time(self.start).isoformat())
        config = load(write_config(self.folder, HEAD + source, {}), registry())
        async with open_config_harness(config, registry(), self.folder, clock=self.clock, sources=True) as self.bus:
            self.control = create_control_bus(self.bus.bus)
            await self.finish_poll()
            yield
            self.received += [json.loads(body)["n"] for body in self.bus.targets["out"].bodies]

    async def finish_poll(self) -> None:
        await until(lambda: self.clock.now() + EVERY_S in self.clock.due_times())
        await self.bus.settled()
        readiness = await read_readiness(self.control, {})
        assert readiness["state"] == "ready", readiness["problems"][0]["reason"]

    async def poll(self, count: int = 1) -> None:
        for _ in range(count):
            self.clock.advance(EVERY_S)
            await self.finish_poll()

    async def problems(self) -> str:
        return "\n".join(problem["reason"] for problem in await list_problems(self.control))

    async def notices(self) -> set[str]:
        return set(re.findall(r"acknowledge the notice (\w+)", await self.problems()))

    async def confirm(self) -> None:
        (name,) = await self.notices()
        commands = {line for problem in await list_problems(self.control) for line in problem.get("commands", ())}
        assert commands == {f"esb resume notice {name}"}
        response = await resume(self.control, {"scope": "notice", "name": name})
        assert "as empty" in response["resumed"]


@pytest.fixture
async def shop(tmp_path: Path) -> AsyncIterator[Shop]:
    async with peer() as there:
        yield Shop(there, tmp_path)


@each_poll
async def test_a_confirmed_quiet_time_stops_no_poll_and_repeats_no_item(shop: Shop, source: str) -> None:
    async with shop.running(source):
        await shop.poll(2)
        await shop.confirm()
        shop.add_order()
        await shop.poll(3)
    assert shop.received == [1, 2]


@each_poll
async def test_the_items_behind_an_error_arrive_once_after_a_restart(shop: Shop, source: str) -> None:
    async with shop.running(source):
        await shop.poll()
        await shop.confirm()
        await shop.poll()
        shop.failing = "page=2" if COUNTED in source else ""
        shop.add_order()
        shop.add_order()
        await shop.poll(2)
        (error,) = await shop.notices()
    shop.failing = None
    async with shop.running(source):
        shop.add_order()
        await shop.poll(4)
        assert error not in await shop.problems()
    assert sorted(shop.received) == [1, 2, 3, 4]


async def test_a_confirmed_page_stays_empty_and_an_error_with_its_names_does_not(shop: Shop) -> None:
    async with shop.running(WINDOW):
        await shop.poll(2)
        await shop.confirm()
        await shop.poll()
    async with shop.running(WINDOW):
        requests = len(shop.there.seen)
        await shop.poll(2)
        assert await shop.problems() == ""
        assert len(shop.there.seen) == requests + 2
        shop.failing = ""
        await shop.poll()
        assert "D543" in await shop.problems()


@pytest.mark.parametrize(
    ("name", "empty", "error"),
    [("result", "E100", "E401"), ("note", "see API-0100", "see API-0401"), ("errcode", 40100, 40401), ("rc", -1, -2)],
)
async def test_a_page_with_another_code_is_not_confirmed(shop: Shop, name: str, empty: object, error: object) -> None:
    async with shop.running(WINDOW):
        shop.build_page = lambda _: {name: empty}
        await shop.poll(2)
        await shop.confirm()
        await shop.poll()
        assert await shop.problems() == ""
        shop.build_page = lambda _: {name: error}
        await shop.poll()
        assert "D543" in await shop.problems()


async def test_a_whole_list_with_counted_pages_comes_with_each_poll(shop: Shop) -> None:
    async with shop.running('poll = "GET URL"\n' + COUNTED):
        await shop.confirm()
        await shop.poll(3)
    assert shop.received == [1, 1, 1]


async def test_a_quiet_page_that_names_the_next_state_is_passed_once_it_is_confirmed(shop: Shop) -> None:
    pages = [{"data": [{"n": 1}]}, {"note": "Nichts da"}, {"data": [{"n": 2}]}, {"data": []}]
    shop.build_page = lambda query: pages[int(query["after"])] | {"following": int(query["after"]) + 1}
    async with shop.running(STATE.replace("item.n", "body.following")):
        await shop.poll(4)
        assert "after=1 " in shop.there.seen[-1].line
        await shop.confirm()
        await shop.poll(2)
        assert await shop.problems() == ""
    assert shop.received == [1, 2]


async def test_the_time_in_an_error_moves_no_state(shop: Shop) -> None:
    shop.build_page = lambda query: {"data": [{"n": 1}], "now": 1}
    async with shop.running(STATE.replace("item.n", "body.now")):
        shop.build_page = lambda query: {"note": "Wartung", "now": int(shop.clock.now())}
        await shop.poll(5)
    assert "after=1 " in shop.there.seen[-1].line


async def test_the_items_of_an_outage_arrive_before_newer_ones(shop: Shop) -> None:
    async with shop.running(WINDOW):
        for failing in ("", "", None):
            shop.failing = failing
            shop.add_order()
            await shop.poll()
        await shop.poll()
        assert not shop.bus.bus.notices.list_open()
    assert shop.received == [1, 2, 3, 4]


@pytest.mark.parametrize("errors", [1, 12])
async def test_a_poll_begins_again_for_as_long_as_a_later_page_is_unexpected(shop: Shop, errors: int) -> None:
    pages = {
        "0": {"data": [{"n": 1}], "now": 1, "next": "?after=more"},
        "more": {"data": [{"n": 2}], "now": 1},
        "1": {"data": [{"n": 3}], "now": 2},
        "2": {"data": [], "now": 2},
    }
    shop.build_page = lambda query: pages[query["after"]]
    shop.failing = "more"
    async with shop.running(STATE.replace("item.n", "body.now") + 'next = "body.next"'):
        await shop.poll(errors - 1)
        shop.failing = None
        await shop.poll(2)
        assert await shop.problems() == ""
    assert shop.received == [1, 2, 3]


@pytest.mark.parametrize("errors", [1, 12])
@pytest.mark.parametrize("source", [STATE.replace("item.n", "body.now"), POLLS["window without an end"]])
async def test_no_error_on_a_later_counted_page_skips_an_item(shop: Shop, source: str, errors: int) -> None:
    shop.build_page = lambda query: {"data": Shop.build_page(shop, query).get("data", []), "now": len(shop.orders)}
    async with shop.running(source + COUNTED):
        shop.failing = "page=2"
        shop.add_order()
        shop.add_order()
        await shop.poll(errors)
        assert "D543" in await shop.problems()
        shop.failing = None
        await shop.poll(2)
        assert await shop.problems() == ""
    assert shop.received == [1, 3, 2]


async def test_the_safe_cure_comes_first_and_a_reset_keeps_it(shop: Shop) -> None:
    async with shop.running(STATE):
        await shop.poll()
        assert re.search("acknowledge the notice.*waive", hide_quoted(await shop.problems()))
        await shop.confirm()
        await shop.poll()
        await reset_source(shop.control, {"name": "r"})
    async with shop.running(STATE):
        await shop.poll(2)
        assert await shop.problems() == ""


@pytest.mark.parametrize("page", [{"people": [{"name": "Meier"}]}, {"note": "Meier"}, {"ages": {"Meier": 40}}])
async def test_the_status_shows_no_value_of_a_page(shop: Shop, page: dict[str, object]) -> None:
    async with shop.running(STATE):
        shop.build_page = lambda query: page
        await shop.poll()
        assert "D543" in await shop.problems()
        assert "Meier" not in await shop.problems()


async def test_a_further_page_that_is_not_requested_leaves_the_bus_ready(shop: Shop) -> None:
    shop.build_page = lambda query: {"data": [{"n": 1}], "has_more": True}
    async with shop.running(WINDOW):
        assert "D541" in await shop.problems()


def unread(form: str, start: int) -> dict[str, object]:
    """A poll that version 1.0 has saved for a repeat."""
    position = {"count": 1, "window": {"start": start, "end": start + EVERY_S}}
    return {"position": position, "form": form, "since": start, "asked_at": start, "repeats": 2, "api": "was back"}


async def test_each_unread_window_of_an_older_checkpoint_is_a_problem_with_its_reset(shop: Shop) -> None:
    doubts = {
        "polls": [unread("aaaa", 86400), unread("aaaa", 2 * 86400), unread("bbbb", 3 * 86400)],
        "given_up": {"cccc": {"period": "1970-01-01T00:00:00Z"}},
    }
    shop.build_page = lambda query: {"data": []}
    async with shop.running(WINDOW):
        checkpoint = json.dumps({"window": {"start": shop.start}, "doubts": doubts})
        await shop.bus.bus.services.save_checkpoint("route.r", checkpoint.encode())
        stored = StoredProblems(shop.bus.bus.store, shop.clock, "route.r", "poll")
        await stored.report("given up cccc", "degraded", "may lack items", "The command is: esb sources reset r")
    for _ in range(2):
        async with shop.running(WINDOW):
            assert "The command is" not in await shop.problems()
            days = re.findall(r"Reset the source to period=1970-01-(\d+)", await shop.problems())
            assert sorted(days) == ["01", "02", "04"]
            assert "esb sources reset r --set" in str(await list_problems(shop.control))
