"""The requests of a route are a problem only while its backend fails. The faults of callers are only counted."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager, closing

import aiohttp
import pytest
from support.http_peer import Close, answer, peer
from support.ports import free_port
from support.waiting import connect_when_open, until

from esb.admin.api.merge_responses import merge_responses
from esb.admin.api.merge_rules import MemberResponse
from esb.admin.control_bus import create_control_bus
from esb.admin.endpoints import find_endpoint
from esb.admin.monitoring.incidents import find_problems
from esb.admin.serializers import to_plain
from esb.config.loader import load
from esb.engine.bus import open_bus
from esb.engine.delivery.flow_control import Pause
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("keep", ["all", "undelivered"])]

CONFIG = """esb = 2
[bus]
http = "127.0.0.1:PORT"
[defaults]
owner = "you@example.org"
retry = "once"
[retry.once]
unknown = { as = "park" }
[target.old]
http = "* URL"
[target.item]
http = "GET URL/{body}"
[target.price]
sql = "sqlite:///prices.db"
statement = "SELECT price FROM prices WHERE sku = :sku"
rows = "one"
[route.old]
from = { http = "* /old/{rest...}", reply = { from = "old", timeout = "TIMEOUT" }, keep = "KEEP" }
to = ["old"]
[route.item]
from = { http = "GET /item/{id}", reply = "from:route:item", keep = "KEEP" }
do = [{ enrich = "item", with = "{int(source.path.id)}", into = "local.it", cache = "1h" }, { reply = "{local.it.name}" }]
[route.price]
from = { http = "GET /price", reply = "from:route:price", keep = "KEEP" }
do = [{ enrich = "price", with = { sku = "source.query.sku" }, into = "local.it" }, { reply = "{local.it}" }]
[route.own]
from = { http = "GET /own", reply = "from:route:own", keep = "KEEP" }
do = [{ python = "own:fail" }, { reply = "{body}" }]
"""
PRICES = "CREATE TABLE prices (sku, price); INSERT INTO prices VALUES ('A1', 1), ('twice', 2), ('twice', 3)"
FILES = {"adapters/own.py": "def fail(message):\n    return 1 / 0\n"}
ITEM = answer(200, '{"name": "bolt"}', content_type="application/json")


class Shop:
    def __init__(self, bus, port, backend):
        self.bus = bus
        self.port = port
        self.backend = backend

    def red(self):
        return list(self.bus.reading_requests.problems.list_open())

    async def call(self, path, method="GET"):
        async with aiohttp.request(method, f"http://127.0.0.1:{self.port}{path}") as response:
            return response.status

    async def leave(self, caplog):
        caller = asyncio.ensure_future(self.call("/old/report"))
        await until(lambda: self.backend.seen)
        caller.cancel()
        await until(lambda: "got no result" in caplog.text)


@asynccontextmanager
async def open_shop(folder, keep, *script, timeout="30s"):
    with closing(sqlite3.connect(folder / "prices.db")) as database:
        database.executescript(PRICES)
    port = free_port()
    async with peer(*script) as backend:
        text = CONFIG.replace("PORT", str(port)).replace("URL", backend.url())
        file = write_config(folder, text.replace("KEEP", keep).replace("TIMEOUT", timeout), FILES)
        registry = load_plugins(folder / "adapters")
        async with open_bus(load(file, registry), registry) as bus:
            (await connect_when_open(port))[1].close()
            yield Shop(bus, port, backend)


def held_until(event, output):
    async def respond(reader, writer):
        await event.wait()
        writer.write(output)

    return respond


@pytest.mark.parametrize(("output", "red"), [(answer(), []), (b"", ["old"])], ids=["answers", "fails"])
async def test_after_a_caller_has_left_only_the_backend_decides(tmp_path, keep, caplog, output, red):
    is_free = asyncio.Event()
    async with open_shop(tmp_path, keep, held_until(is_free, output)) as shop:
        await shop.leave(caplog)
        assert shop.red() == []
        is_free.set()
        await until(lambda: not shop.bus.outbound.lanes["old"].outcomes.commits.in_flight)
        assert shop.red() == red


async def test_a_backend_that_hangs_is_red_although_no_caller_waits_so_long(tmp_path, keep, caplog):
    is_free = asyncio.Event()
    async with open_shop(tmp_path, keep, held_until(is_free, b""), timeout="1s") as shop:
        await shop.leave(caplog)
        await until(shop.red)
        assert await shop.call("/old/a", "POST") == 200
        assert shop.red() == []
        is_free.set()


async def test_a_wrong_value_is_only_counted(tmp_path, keep):
    async with open_shop(tmp_path, keep, answer(400), answer(404)) as shop:
        for path in ("/item/1", "/item/2", "/item/1x", "/price?sku=A1&sku=B2", "/price?sku=B2", "/price"):
            assert await shop.call(path) >= 400
            assert shop.red() == [], path


async def test_an_unusable_response_is_red_until_the_next_good_one(tmp_path, keep):
    faults = [answer(200, "{}"), answer(301), answer(401), Close()]
    async with open_shop(tmp_path, keep, ITEM) as shop:
        await shop.call("/item/0")
        for number, fault in enumerate(faults):
            shop.backend.script = [fault, ITEM]
            assert await shop.call(f"/item/1{number}") >= 500
            assert await shop.call("/item/0") == 200, "from the cache"
            assert shop.red() == ["item"], fault
            assert await shop.call(f"/item/2{number}") == 200
            assert shop.red() == []
        await shop.call("/price?sku=twice")
        await shop.call("/own")
        assert shop.red() == ["price", "own"]


async def test_a_route_is_green_as_soon_as_its_target_is_resumed(tmp_path, keep):
    async with open_shop(tmp_path, keep) as shop:
        flow = shop.bus.outbound.lanes["old"].flow
        flow.stop(Pause("maintenance", by="anna"))
        assert await shop.call("/old/a") == 503
        assert shop.red() == ["old"]
        flow.resume()
        assert shop.red() == []


async def test_an_expression_that_has_failed_for_every_caller_is_red_until_it_works_once(tmp_path, keep):
    async with open_shop(tmp_path, keep, ITEM) as shop:
        for red in (["item"], []):
            for number in range(10):
                await shop.call(f"/item/A{number}")
            assert shop.red() == red
            assert await shop.call("/item/1") == 200
            assert shop.red() == []


@pytest.mark.parametrize(("member", "is_red"), [("worker", False), ("node", True)])
async def test_an_answer_to_one_worker_ends_the_outage_for_the_others(tmp_path, tmp_path_factory, keep, member, is_red):
    async def has_problems():
        endpoint = find_endpoint("GET", "/status")
        responses = []
        for number, shop in enumerate((idle, busy)):
            status = await endpoint.handler(create_control_bus(shop.bus), {})
            responses.append(MemberResponse(f"{member} {number}", 200, to_plain(status)))
        return bool(find_problems(merge_responses(endpoint, responses)[1]))

    outage = [Close()] * 50
    async with open_shop(tmp_path, keep, *outage) as idle, open_shop(tmp_path_factory.mktemp("busy"), keep) as busy:
        assert await busy.call("/old/a") == 200
        for _ in range(5):
            assert await idle.call("/old/a") >= 500
        assert await has_problems()
        assert await busy.call("/old/a") == 200
        assert await has_problems() == is_red
