"""A request that only reads gets its result, 503 or 504, and nothing of it is left when its caller has gone."""

import asyncio
import json
from contextlib import asynccontextmanager

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, Peer
from support.ports import free_port
from support.waiting import until

from esb import Reply, Unavailable
from esb.config.loader import load, load_with_warnings
from esb.engine.delivery.flow_control import Pause
from esb.errors import Invalid
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

HEAD = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
[defaults]
owner = "shop@example.org"
[target.price]
http = "GET {address}/price"
{target}
[target.spare]
http = "GET {address}/spare"
[target.audit]
file = "audit"
[route.price]
"""
OWN = 'from = { http = "GET,POST /p", reply = { from = "route:price", timeout = "5s" } }\n'
TARGET = 'from = { http = "GET,POST /p", reply = { from = "price", timeout = "5s" } }\n'
REPLY = '{ reply = "{local.p}" }'
ENRICH = '{ enrich = "price", with = "A", into = "local.p" }'
TAP = '{ tap = "audit" }'
BEHIND = "\n[route.behind]\nfrom = { route = true }\n"
ROUTES = {
    "enrich": f"{OWN}do = [{ENRICH}, {REPLY}]",
    "ask": f'{OWN}do = [{{ ask = "price", into = "local.p", timeout = "3s" }}, {REPLY}]',
    "target": f'{TARGET}to = ["price"]',
    "handover": f'{TARGET}to = ["route:behind"]{BEHIND}to = ["price"]',
    "call": f"{OWN}do = [{ENRICH.replace('price', 'route:behind')}, {REPLY}]{BEHIND}do = [{ENRICH}, {REPLY}]",
    "response": OWN.replace("route:price", "route:behind")
    + f'to = [{{ target = "price", response = "route:behind" }}]{BEHIND}do = [{{ reply = "{{body}}" }}]',
}
FOUND = Reply(status=200, body=b'{"price":7}')
REFUSED = Unavailable("connection refused", code="D411")
each_route = pytest.mark.parametrize("route", ROUTES.values(), ids=ROUTES)


def configuration(route, target="", port=8080, address="http://127.0.0.1:9001"):
    return HEAD.format(port=port, address=address, target=target) + route


@asynccontextmanager
async def open_shop(folder, route, target=""):
    registry = load_plugins(folder / "adapters")
    config = load(write_config(folder, configuration(route, target), {}), registry)
    async with open_config_harness(config, registry, folder) as harness:
        yield harness


async def request(harness, method="GET", **more):
    """The reply, and the seconds that it took."""
    began = harness.clock.now()
    sender = asyncio.ensure_future(harness.send("price", b"", about={"method": method}, **more))
    await harness.settled()
    while not sender.done():
        await harness.advance(0.05 if harness.clock.now() < began + 0.3 else 0.5)
    return sender.result().reply, harness.clock.now() - began


async def count_left(harness):
    """The messages and deliveries that wait for a target or an operator."""
    query = """SELECT (SELECT count(*) FROM message WHERE state IN ('open', 'quarantined', 'unmatched', 'dead'))
    + (SELECT count(*) FROM delivery WHERE state IN ('due', 'parked', 'dead')) + (SELECT total(rows) FROM waiting)"""
    return await harness.bus.store.read(lambda db: db.execute(query).fetchone()[0])


@each_route
@pytest.mark.soak(ci_step=6)
async def test_a_target_that_is_down_gives_503_at_once_and_the_result_when_it_is_back(tmp_path, route, caplog):
    async with open_shop(tmp_path, route) as harness:
        harness.targets["price"].answer("503", REFUSED, REFUSED, FOUND)
        for _ in range(3):
            reply, seconds = await request(harness, once="same key")
            assert (reply.status, json.loads(reply.body)["code"]) == (503, "D461") and seconds < 0.3
        assert await count_left(harness) == 0
        assert harness.bus.reading_requests.problems.list_open()["price"].count == 3
        reply, _ = await request(harness, once="same key")
        assert (reply.status, reply.body) == (200, FOUND.body)
        await harness.advance(10)
        assert len(harness.targets["price"].received) == 4
        assert not harness.bus.reading_requests.problems.list_open()
        assert "got no result: price is not available" in caplog.text


@pytest.mark.parametrize("name", [name for name in ROUTES if name != "ask"])
@pytest.mark.soak(ci_step=3)
async def test_a_target_that_hangs_gives_504(tmp_path, name):
    async with open_shop(tmp_path, ROUTES[name].replace("5s", "4s")) as harness:
        released = asyncio.Event()
        harness.targets["price"].answer(lambda _: released.wait())
        sender = asyncio.ensure_future(harness.send("price", b"", about={"method": "GET"}))
        await until(lambda: harness.bus.outbound.lanes["price"].outcomes.commits.in_flight)
        harness.clock.advance(4)
        await until(sender.done)
        assert sender.result().reply.status == 504
        released.set()
        await harness.settled()
        assert await count_left(harness) == 0


@pytest.mark.soak(ci_step=2)
@each_route
async def test_a_paused_target_gives_503_and_does_not_get_the_request_later(tmp_path, route):
    async with open_shop(tmp_path, route) as harness:
        flow = harness.bus.outbound.lanes["price"].flow
        flow.stop(Pause("maintenance", by="anna"))
        reply, seconds = await request(harness)
        flow.resume()
        await harness.advance(1)
        assert (reply.status, harness.targets["price"].received, await count_left(harness)) == (503, [], 0)
        assert seconds < 0.3


@each_route
@pytest.mark.soak(ci_step=5)
async def test_a_refused_request_gives_502_and_leaves_nothing_to_release(tmp_path, route, caplog):
    async with open_shop(tmp_path, route) as harness:
        harness.targets["price"].answer("422")
        reply, _ = await request(harness)
        assert (reply.status, json.loads(reply.body)["state"], await count_left(harness)) == (502, "expired", 0)
        assert caplog.messages[-1].endswith("It has expired, and nothing waits for an operator")


@pytest.mark.soak(ci_step=2)
@each_route
async def test_refusals_pause_the_target_only_if_no_caller_gets_them(tmp_path, route):
    more = '\n[route.bulk]\nfrom = { memory = "bulk" }\nto = ["price"]\n[retry.strict]\npermanent = { pause_after = "2 in a row" }'
    async with open_shop(tmp_path, route + more, 'retry = "strict"') as harness:
        harness.targets["price"].answer("400", "400", FOUND, "400", "400")
        assert [(await request(harness))[0].status for _ in range(3)] == [502, 502, 200]
        for _ in range(2):
            await harness.send("bulk", b"")
        await harness.settled()
        assert harness.bus.outbound.lanes["price"].flow.is_paused


async def test_a_single_failure_is_retried_while_the_caller_waits(tmp_path):
    async with open_shop(tmp_path, ROUTES["enrich"]) as harness:
        harness.targets["price"].answer("500", FOUND)
        assert (await request(harness))[0].status == 200


async def test_a_target_that_is_down_is_no_unknown_key(tmp_path):
    route = ROUTES["enrich"].replace('"local.p" }', '"local.p", miss = "reply 404" }')
    async with open_shop(tmp_path, route, 'expires = "200ms"') as harness:
        harness.targets["price"].answer(Reply(status=404), "500", "500")
        assert [(await request(harness))[0].status for _ in range(2)] == [404, 503]
        assert await count_left(harness) == 0


async def test_a_step_that_can_do_without_a_target_goes_on(tmp_path):
    ask = '{ ask = ["price", "spare"], into = "local.p", timeout = "1s", missing = "null" }'
    async with open_shop(tmp_path, f"{OWN}do = [{ask}, {REPLY}]") as harness:
        harness.targets["price"].answer(*[REFUSED] * 5)
        harness.targets["spare"].answer(FOUND)
        assert json.loads((await request(harness))[0].body) == {"price": None, "spare": {"price": 7}}


@pytest.mark.parametrize(
    ("route", "method"),
    [
        (ROUTES["enrich"], "POST"),
        (ROUTES["enrich"] + '\nto = ["audit"]', "GET"),
        (ROUTES["enrich"] + '\nto = ["spare"]', "GET"),
        (ROUTES["enrich"] + '\nonce = "{source.method}"', "GET"),
        (ROUTES["target"].replace('"5s"', '"5s", late = "deliver"'), "GET"),
        (f"{OWN}do = [{ENRICH}, {TAP}, {REPLY}]", "GET"),
        (f'{OWN}do = [{{ store_body_over = "1kB" }}, {ENRICH}, {REPLY}]', "GET"),
    ],
    ids=["POST", "also writes", "sends a GET for its effect", "once", "late", "taps its result", "refers to its body"],
)
@pytest.mark.soak(ci_step=6)
async def test_any_other_request_gets_202_and_is_carried_out(tmp_path, route, method):
    async with open_shop(tmp_path, route) as harness:
        flow = harness.bus.outbound.lanes["price"].flow
        flow.stop(Pause("maintenance", by="anna"))
        harness.targets["price"].answer(FOUND)
        assert (await request(harness, method))[0].status == 202
        flow.resume()
        await harness.advance(1)
        assert len(harness.targets["price"].taken) == 1


async def test_a_copy_that_is_made_before_the_request_outlives_it(tmp_path):
    async with open_shop(tmp_path, f"{OWN}do = [{TAP}, {ENRICH}, {REPLY}]") as harness:
        flow = harness.bus.outbound.lanes["audit"].flow
        flow.stop(Pause("maintenance", by="anna"))
        harness.targets["price"].answer(REFUSED)
        assert (await request(harness))[0].status == 503
        flow.resume()
        await harness.advance(10)
        assert len(harness.targets["audit"].taken) == 1


async def test_a_request_that_only_reads_needs_no_body_where_others_have_one(tmp_path):
    async with open_shop(tmp_path, f'{OWN}do = [{{ read = "json" }}, {ENRICH}, {REPLY}]') as harness:
        harness.targets["price"].answer(FOUND)
        assert (await request(harness))[0].body == FOUND.body


async def test_a_query_parameter_that_a_map_lacks_gives_400(tmp_path):
    route = ROUTES["enrich"].replace(",POST", "").replace(ENRICH, f'{{ map = "asked" }}, {ENRICH}')
    async with open_shop(tmp_path, f"{route}\n[map.asked]\nsku = 'source.query.sku'\n") as harness:
        with pytest.raises(Invalid) as refused:
            await harness.send("price", b"", about={"method": "GET", "query": {}})
        assert refused.value.status == 400


@pytest.mark.parametrize("key", ['"{source.query.sku}"', "{ sku = 'source.query.sku' }"])
async def test_a_missing_query_parameter_gives_400(tmp_path, key):
    async with open_shop(tmp_path, ROUTES["enrich"].replace(",POST", "").replace('"A"', key)) as harness:
        sender = asyncio.ensure_future(harness.send("price", b"", about={"method": "GET", "query": {}}))
        await harness.run_until_done(10, sender)
        reply = sender.result().reply
        assert (reply.status, await count_left(harness)) == (400, 0)
        assert "source.query.sku is missing" in json.loads(reply.body)["detail"]


async def test_a_mapped_body_without_a_format_is_replied_as_json(tmp_path):
    route = f'{OWN}do = [{ENRICH}, {{ map = "m" }}, {{ reply = "{{body}}" }}]\n[map.m]\ncost = "local.p.price"'
    async with open_shop(tmp_path, route) as harness:
        harness.targets["price"].answer(FOUND)
        assert (await request(harness))[0].body == b'{"cost":7}'


SEARCH = '\n[target.search]\nhttp = "POST http://127.0.0.1:9001/search"\n'


@pytest.mark.parametrize(
    ("route", "old", "new"),
    [
        ('from = { http = "GET /p" }\nto = ["price"]', '/p"', '/p", reply = "202 after stored"'),
        (
            f'from = {{ http = "GET /p", reply = "from:search" }}\nto = ["search"]{SEARCH}',
            '/search"',
            '/search"\nonly_reads = false',
        ),
        (ROUTES["enrich"].replace(",POST", ""), '"A"', '"A", miss = "error"'),
        (ROUTES["ask"].replace(",POST", ""), '"3s"', '"3s", missing = "reply 404"'),
    ],
)
def test_a_get_that_may_not_get_its_result_is_warned_of_until_the_route_says_what_is_meant(tmp_path, route, old, new):
    def count_warnings(text):
        file = write_config(tmp_path, configuration(text), {})
        _, warnings = load_with_warnings(file, load_plugins(tmp_path / "adapters"), {}, tmp_path)
        return [problem.code for problem in warnings].count("W786")

    assert (count_warnings(route), count_warnings(route.replace(old, new))) == (1, 0)


@pytest.mark.slow
async def test_a_request_is_not_sent_after_a_disconnect_or_a_crash(tmp_path):
    """One request hangs at the target, so that the others wait in the bus."""
    port, peer = free_port(), Peer()
    route = ROUTES["enrich"].replace("5s", "10m")
    write_config(tmp_path, configuration(route, 'concurrency = 1\ntimeout = "10m"', port, peer.address), {})
    bus = BusProcess(tmp_path)

    async def call():
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /p HTTP/1.1\r\nHost: shop\r\n\r\n")
        return writer

    async with peer.serving(), bus.running(port):
        peer.withholds = True
        callers = [await call()]
        await until(lambda: peer.unanswered == 1)
        callers += [await call(), await call()]
        await callers[1].drain()
        callers[1].close()
        await until(lambda: "its caller has gone" in bus.tail())
        bus.kill()
        peer.withholds = False
        bus.start()
        await bus.ready(port)
        status = (await bus.ask("/status"))[1]
        assert [target["waiting"] for target in status["targets"]] == [0, 0, 0]
        assert await bus.balanced() and peer.taken.total() == 1
        assert (await bus.ask("/ready"))[1]["state"] == "ready"
        for caller in callers:
            caller.close()


@pytest.mark.slow
async def test_each_worker_answers_with_503_or_the_result(tmp_path):
    port, peer = free_port(), Peer()
    write_config(tmp_path, configuration(ROUTES["target"].replace("5s", "1m"), "", port, peer.address), {})
    bus = BusProcess(tmp_path, [*ESB, "run", "--workers", "2"])

    async def call():
        async with aiohttp.request("GET", f"http://127.0.0.1:{port}/p") as response:
            return response.status

    async with bus.running(port):
        async with peer.serving():
            assert {await call() for _ in range(8)} <= {200, 201}
        assert [await call() for _ in range(8)] == [503] * 8
        assert [item["waiting"] for item in (await bus.ask("/status"))[1]["targets"]] == [0, 0, 0]


@pytest.mark.soak(ci_step=2)
@each_route
async def test_a_request_is_sent_also_while_the_backlog_of_its_target_is_deferred(tmp_path, route, monkeypatch):
    monkeypatch.setattr("esb.engine.delivery.outage.UNREACHABLE_AFTER_FAILURES", 10)
    async with open_shop(tmp_path, route + '\n[route.bulk]\nfrom = { memory = "bulk" }\nto = ["price"]') as harness:
        harness.targets["price"].answer("down for 0.5s", FOUND)
        for _ in range(12):
            await harness.send("bulk", b"")
        await harness.settled()
        assert harness.bus.outbound.lanes["price"].outcomes.outage.is_unreachable
        reply, seconds = await request(harness)
        assert reply.status == 503 and seconds < 0.3
        await harness.advance(0.5)
        assert (await request(harness))[0].status == 200
