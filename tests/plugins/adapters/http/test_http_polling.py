"""Polling an API gives each item once, whatever habits the API has."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from esb_plugins.adapters.http.polling.poll_state import state_after
from support.command_bus import CommandBus
from support.file_bus import file_bus
from support.small_configs import errors
from support.waiting import block_until, until

from esb.expressions.environment import Environment

pytestmark = pytest.mark.slow

ORDERS = [{"no": n, "at": f"2026-05-0{n}T10:00:00Z"} for n in range(1, 7)]
CONFIG = """
esb = 2
[defaults]
owner = "tests@example.org"
[target.out]
file = "out"
name = "{{message.id}}.json"
[route.orders]
to = ["out"]
[route.orders.from]
every = "20ms"
poll = "GET {url}"
{more}
"""
STATE = 'state = { since = "item.at" }\nstart = { since = "2026-01-01" }\n'
SINCE = 'items = "body.data"\n' + STATE

Habit = Callable[[web.Request], web.Response]


class Api:
    """The requests that came, and the port."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.port = 0


@asynccontextmanager
async def api(habit: Habit, host: str = "127.0.0.1") -> AsyncIterator[Api]:
    """Serves a habit on a free port of this machine."""
    made = Api()

    async def respond(request: web.BaseRequest) -> web.StreamResponse:
        made.asked.append(str(request.rel_url.raw_path_qs))
        return habit(request)  # type: ignore[arg-type]

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    site = web.TCPSite(runner, host, 0)
    await site.start()
    made.port = runner.addresses[0][1]
    try:
        yield made
    finally:
        await runner.cleanup()


def rows(items: Any, status: int = 200, **more: Any) -> web.Response:
    return web.json_response({"data": items, **more}, status=status)


def got(folder: Path) -> list[int]:
    """The numbers of the orders that came out, sorted."""
    return sorted(json.loads(file.read_bytes())["no"] for file in (folder / "out").glob("*.json"))


async def polled(folder: Path, habit: Habit, path: str, more: str, *, requests: int = 12) -> list[str]:
    """Polls until the API was asked so often. Returns what was asked."""
    async with api(habit) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}{path}", more=more)
        async with file_bus(folder, config):
            await until(lambda: len(there.asked) >= requests, "the API is not asked")
            await until(lambda: bool(got(folder)), "nothing comes")
    return there.asked


PAGES = 'items = "body.data"\npage = "page"\n'


@pytest.mark.parametrize(
    "query",
    ["status=paid&status=open", "status[]=paid&status[]=open", "q=a+b%2Fc&status=paid&empty&x=", "page=1&s=%C3"],
)
async def test_an_address_keeps_all_that_it_says_and_only_the_page_number_changes(query: str, tmp_path: Path) -> None:
    def habit(request: web.Request) -> web.Response:
        page = int(request.query.get("page", "1"))
        return rows(ORDERS[2 * page - 2 : 2 * page])

    asked = await polled(tmp_path, habit, f"/orders?{query}", PAGES)
    rest = query.replace("page=1&", "")
    for line in asked:
        output = line.partition("?")[2].split("&")
        assert "&".join(field for field in output if not field.startswith("page=")) == rest


def numbered(request: web.Request, *, begin: int = 1, name: str = "page", default: int | None = None) -> web.Response:
    """Two orders a page, counted from `begin`."""
    at = int(request.query.get(name, begin if default is None else default)) - begin
    return rows(ORDERS[2 * at : 2 * at + 2] if at >= 0 else [])


def from_zero(request: web.Request) -> web.Response:
    return numbered(request, begin=0)


def unpaged(request: web.Request) -> web.Response:
    """The whole list, unless a page is asked for."""
    return numbered(request) if "page" in request.query else rows(ORDERS)


def clamped(request: web.Request) -> web.Response:
    """The last page again for each page behind it."""
    at = min(int(request.query.get("page", "1")), 3)
    return rows(ORDERS[2 * at - 2 : 2 * at])


def by_offset(request: web.Request) -> web.Response:
    at = int(request.query.get("offset", request.query.get("from", "0")))
    return rows(ORDERS[at : at + int(request.query.get("limit", "2"))])


@pytest.mark.parametrize(
    ("habit", "path", "more"),
    [
        (numbered, "/orders", PAGES),
        (numbered, "/orders?page=1", PAGES),
        (numbered, "/orders", PAGES + "first = 1"),
        (from_zero, "/orders", PAGES),
        (from_zero, "/orders?page=0", PAGES),
        (from_zero, "/orders", PAGES + "first = 0"),
        (unpaged, "/orders", PAGES),
        (clamped, "/orders", PAGES),
        (by_offset, "/orders?limit=2", PAGES.replace('"page"', '"offset"')),
        (by_offset, "/orders?offset=0&limit=4", PAGES.replace('"page"', '"offset"')),
        (by_offset, "/orders?limit=3", PAGES.replace('"page"', '"from"') + "step = 3"),
        (by_offset, "/orders?limit=3", PAGES.replace('"page"', '"from"') + 'step = "items"'),
    ],
)
@pytest.mark.soak(ci_step=5)
async def test_each_page_is_asked_for_once_wherever_the_api_begins_to_count(
    habit: Habit, path: str, more: str, tmp_path: Path
) -> None:
    async with api(habit) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}{path}", more=more).replace("20ms", "1h")
        async with file_bus(tmp_path, config) as bus:
            await until(lambda: len(got(tmp_path)) >= 6, f"only {got(tmp_path)} of {there.asked}")
            await until(lambda: "route.orders" in bus.services.healths)
    assert there.asked[0] == path + ("?page=" + more[-1] if "first" in more else "")
    assert got(tmp_path) == [1, 2, 3, 4, 5, 6]


async def test_a_parameter_that_counts_items_is_reported(tmp_path: Path) -> None:
    async with api(by_offset) as there:
        more = PAGES.replace('"page"', '"from"')
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders?limit=4", more=more)
        async with file_bus(tmp_path, config) as bus:
            healths = bus.services.healths
            await until(lambda: 'Write step = "items"' in getattr(healths.get("route.orders"), "reason", ""))
    assert got(tmp_path) == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("path", "more", "output"),
    [
        ("/o", "first = 0", "first needs page"),
        ("/o", PAGES + "step = 0", "step must be 1 or more"),
        ("/o?page=1", PAGES + "first = 1", "has a first number already"),
    ],
)
def test_numbers_that_cannot_count_are_refused(path: str, more: str, output: str) -> None:
    assert any(output in line for line in errors(CONFIG.format(url=f"http://127.0.0.1:9{path}", more=more)))


def since(request: web.Request, items: list[Any] = ORDERS, *, inclusive: bool = False) -> list[Any]:
    begin = request.query.get("since", "")
    return [item for item in items if item["at"] > begin or (inclusive and item["at"] == begin)]


def newest_first(request: web.Request) -> web.Response:
    return rows(since(request)[::-1])


def newest_first_in_pages(request: web.Request) -> web.Response:
    found, page = since(request)[::-1], int(request.query.get("p", "1"))
    more = f"/orders?p={page + 1}&since={request.query['since']}" if found[2 * page :] else None
    return rows(found[2 * page - 2 : 2 * page], next=more)


def inclusive(request: web.Request) -> web.Response:
    return rows(since(request, inclusive=True))


def one_without_time(request: web.Request) -> web.Response:
    return rows([*since(request, inclusive=True), {"no": 7}])


@pytest.mark.parametrize(
    ("habit", "count"), [(newest_first, 6), (newest_first_in_pages, 6), (inclusive, 6), (one_without_time, 7)]
)
async def test_an_item_comes_once_whatever_the_order_of_the_api(habit: Habit, count: int, tmp_path: Path) -> None:
    asked = await polled(tmp_path, habit, "/orders?since={state.since}", 'next = "body.next"\n' + SINCE)
    assert got(tmp_path) == list(range(1, count + 1))
    assert asked[-1] == "/orders?since=2026-05-06T10:00:00Z".replace(":", "%3A")


async def test_an_api_without_state_gives_its_whole_list_in_each_poll(tmp_path: Path) -> None:
    """It may be a list of stocks, and an unchanged stock is a message too."""
    await polled(tmp_path, lambda request: rows(ORDERS[:1]), "/stocks", 'items = "body.data"')
    assert len(got(tmp_path)) > 1


@pytest.mark.parametrize(
    ("values", "begun", "kept"),
    [
        ([9, 10, 8], 0, 10),
        (["9", "10", "8"], "0", "10"),
        (["2026-05-01T10:00:00+02:00", "2026-05-01T09:00:00Z"], "2026-01-01", "2026-05-01T09:00:00Z"),
        (["2026-05-02", "2026-05-01"], "2026-01-01", "2026-05-02"),
        (["c7", "a1"], "", "a1"),
        ([8, 7, 6], 9, 6),  # read from new to old, as with `before={state.before}`
        ([3, "x"], 0, "x"),
    ],
)
def test_the_latest_value_is_remembered(values: list[Any], begun: Any, kept: Any) -> None:
    program = Environment().compile("item.v")
    items = [{"v": value} for value in values]
    assert state_after({"s": program}, {"state": {"s": begun}}, items, {"s": begun}) == {"s": kept}


def in_rounds(last: Callable[[], web.Response]) -> Habit:
    """Orders 1 to 4, then a page without a list; orders 5 and 6 are there from the second round on."""
    rounds = [4, 6]

    def habit(request: web.Request) -> web.Response:
        if "more" in request.query:
            return last()
        found = since(request, ORDERS[: rounds.pop(0) if len(rounds) > 1 else rounds[0]])
        return rows(found, next="/orders?more=1") if found else last()

    return habit


@pytest.mark.parametrize(
    "last",
    [
        lambda: web.Response(status=204),
        lambda: web.Response(text="", content_type="application/json"),
        lambda: web.json_response({"next": None}),
        lambda: web.json_response({"total": 0}),
        lambda: rows(None),
        lambda: rows([]),
    ],
)
async def test_a_page_without_a_list_ends_the_round_and_the_next_one_goes_on(
    last: Callable[[], web.Response], tmp_path: Path
) -> None:
    more = 'next = "body.next"\n' + SINCE
    async with api(in_rounds(last)) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders?since={{state.since}}", more=more)
        async with file_bus(tmp_path, config) as bus:
            await until(lambda: got(tmp_path) == [1, 2, 3, 4, 5, 6], f"only {got(tmp_path)}")
            asked = len(there.asked)
            await until(lambda: len(there.asked) > asked + 2)
            assert bus.services.healths["route.orders"].state == "up"


async def test_a_list_that_is_never_there_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with api(lambda request: rows(ORDERS)) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders", more='items = "body.dta"')
        async with file_bus(tmp_path, config):
            await until(lambda: len(there.asked) > 2)
    assert len([line for line in caplog.messages if "body.dta is missing" in line]) == 1


@pytest.mark.parametrize("status", [400, 404, 422])
async def test_a_refused_page_behind_the_last_one_ends_the_round(status: int, tmp_path: Path) -> None:
    """The newest order comes first, and a new one moves the others to later pages."""
    asked = 0

    def habit(request: web.Request) -> web.Response:
        nonlocal asked
        asked += 1
        page = int(request.query.get("page", "1"))
        found = since(request, ORDERS[: 5 if asked < 4 else 6])[::-1][2 * page - 2 : 2 * page]
        return rows(found) if found or page == 1 else rows([], status)

    async with api(habit) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders?since={{state.since}}", more=PAGES + STATE)
        async with file_bus(tmp_path, config) as bus:
            await until(lambda: got(tmp_path) == [1, 2, 3, 4, 5, 6], f"only {got(tmp_path)}")
            await until(lambda: there.asked[-1] == "/orders?since=2026-05-06T10%3A00%3A00Z", str(there.asked))
            assert bus.services.healths["route.orders"].state == "up"
    assert got(tmp_path) == [1, 2, 3, 4, 5, 6]


async def test_a_refused_first_page_is_reported(tmp_path: Path) -> None:
    async with api(lambda request: rows([], 404)) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders", more=PAGES)
        async with file_bus(tmp_path, config) as bus:
            healths = bus.services.healths
            await until(lambda: "answered 404" in getattr(healths.get("route.orders"), "reason", ""))


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_next_page_behind_a_proxy_is_asked_for_where_the_first_one_was(scheme: str, tmp_path: Path) -> None:
    async with api(lambda request: rows([])) as inner:

        def habit(request: web.Request) -> web.Response:
            page = int(request.query.get("p", "1"))
            following = f"{scheme}://127.0.0.1:{inner.port}/orders?p={page + 1}"
            return rows(ORDERS[2 * page - 2 : 2 * page], next=following if page < 3 else None)

        async with api(habit) as there:
            more = 'items = "body.data"\nnext = "body.next"'
            config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders", more=more).replace("20ms", "1h")
            async with file_bus(tmp_path, config):
                await until(lambda: got(tmp_path) == [1, 2, 3, 4, 5, 6], f"only {got(tmp_path)}")
    assert inner.asked == []


async def test_a_page_is_taken_once_though_the_next_one_is_on_another_host(tmp_path: Path) -> None:
    """The other host is a server of this test, too."""
    async with api(lambda request: rows([]), "127.0.0.2") as other:
        others = [f"http://127.0.0.2:{other.port}/orders?p=2"] * 3

        def habit(request: web.Request) -> web.Response:
            if "p" in request.query:
                return rows(ORDERS[2:])
            return rows(ORDERS[:2], next=others.pop() if others else "/orders?p=2")

        async with api(habit) as there:
            more = 'items = "body.data"\nnext = "body.next"\n' + STATE
            config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders?since={{state.since}}", more=more)
            async with file_bus(tmp_path, config) as bus:
                healths = bus.services.healths
                await until(lambda: "another host than" in getattr(healths.get("route.orders"), "reason", ""))
                await until(lambda: len(got(tmp_path)) >= 6, f"only {got(tmp_path)}")
    assert got(tmp_path) == [1, 2, 3, 4, 5, 6]
    assert other.asked == []


def xml(text: str) -> web.Response:
    return web.Response(text=text, content_type="application/xml")


@pytest.mark.parametrize(
    ("output", "items", "count"),
    [
        (lambda: rows(ORDERS[0]), "body.data", 1),
        (lambda: rows({}), "body.data", 0),
        (lambda: xml("<Orders><Order><no>1</no></Order></Orders>"), "body.Orders.Order", 1),
        (lambda: xml("<Orders><Order><no>1</no></Order><Order><no>2</no></Order></Orders>"), "body.Orders.Order", 2),
        (lambda: xml("<Orders><No>7</No></Orders>"), "body.Orders.No", 1),
        (lambda: xml("<Orders/>"), "body.Orders.Order", 0),
        (lambda: xml("<Orders> </Orders>"), "body.Orders.Order", 0),
        (lambda: xml("<Orders><Total>0</Total></Orders>"), "body.Orders.Order", 0),
    ],
)
async def test_a_single_item_is_one_message_and_an_empty_answer_is_none(
    output: Callable[[], web.Response], items: str, count: int, tmp_path: Path
) -> None:
    async with api(lambda request: output()) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders", more=f'items = "{items}"')
        async with file_bus(tmp_path, config.replace("20ms", "1s")) as bus:
            await until(lambda: bool(there.asked))
            await until(lambda: len(list((tmp_path / "out").glob("*.json"))) == count)
            await until(lambda: "route.orders" in bus.services.healths)
            assert bus.services.healths["route.orders"].state == "up"


@pytest.mark.parametrize("items", ["body", "body.result"])
async def test_an_object_around_the_list_is_reported(items: str, tmp_path: Path) -> None:
    async with api(lambda request: web.json_response({"result": {"orders": ORDERS}})) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/orders", more=f'items = "{items}"')
        async with file_bus(tmp_path, config) as bus:
            healths = bus.services.healths
            await until(lambda: "is no list" in getattr(healths.get("route.orders"), "reason", ""))


async def test_a_last_page_that_fills_up_while_the_bus_is_stopped_is_read_again(tmp_path: Path) -> None:
    orders = ORDERS[:3]

    def habit(request: web.Request) -> web.Response:
        page = int(request.query["page"])
        return rows(since(request, orders)[2 * page - 2 : 2 * page])

    async with api(habit) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/o?page=1&since={{state.since}}", more=PAGES + STATE)
        async with file_bus(tmp_path, config):
            await until(lambda: got(tmp_path) == [1, 2, 3])
        orders += ORDERS[3:]
        async with file_bus(tmp_path, config):
            await until(lambda: got(tmp_path) == [1, 2, 3, 4, 5, 6])


@pytest.mark.parametrize("status", [400, 404, 422])
async def test_a_link_behind_the_last_page_is_reported_and_ends_the_round_by_an_option(
    status: int, tmp_path: Path
) -> None:
    def habit(request: web.Request) -> web.Response:
        return rows([], status) if "p" in request.query else rows(since(request)[::-1], next="?p=2&q=a ü")

    async with api(habit) as there:
        url = f"http://127.0.0.1:{there.port}/o?since={{state.since}}"
        config = CONFIG.format(url=url, more='next = "body.next"\n' + SINCE)
        async with file_bus(tmp_path, config) as bus:
            await until(lambda: f"end = [{status}]" in getattr(bus.services.healths.get("route.orders"), "reason", ""))
        async with file_bus(tmp_path, f"{config}end = [{status}]"):
            await until(lambda: any("2026-05-06" in line for line in there.asked) and len(got(tmp_path)) >= 6)
    assert got(tmp_path) == [1, 2, 3, 4, 5, 6]


async def test_a_state_that_goes_back_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    await polled(tmp_path, lambda request: rows(ORDERS), "/o", SINCE.replace("2026", "2027"), requests=3)
    assert caplog.text.count("state.since went back") == 1


@pytest.mark.parametrize("workers", ["1", "2"])
async def test_an_operator_sees_and_resets_where_a_source_stands(workers: str, tmp_path: Path) -> None:
    def operate(bus: CommandBus) -> None:
        def position() -> str:
            return str(bus.json("sources")["sources"][0]["position"])

        with bus.running("--workers", workers):
            block_until(lambda: got(tmp_path) == [5, 6] and position() == f"since = {ORDERS[5]['at']}")
            assert "since" in bus.call("sources", "reset", "orders", "--set", "sinse=1").output
            assert "a time" in bus.call("sources", "reset", "orders", "--set", "since=3.5.2026").output
            bus.json("sources", "reset", "orders", "--set", "since=2026-05-03")
            block_until(lambda: got(tmp_path) == [3, 4, 5, 6] and position() == f"since = {ORDERS[5]['at']}")
        assert position() == f"since = {ORDERS[5]['at']}"
        bus.json("sources", "reset", "orders")
        assert "since = 2026-05-05" in bus.call("sources").output

    async with api(inclusive) as there:
        config = CONFIG.format(url=f"http://127.0.0.1:{there.port}/o?since={{state.since}}", more=SINCE)
        await asyncio.to_thread(operate, CommandBus(tmp_path, config.replace("20ms", "1h").replace("01-01", "05-05")))
