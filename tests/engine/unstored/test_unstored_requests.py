"""With `keep = "undelivered"` a request leaves only counts, or the record of a write whose outcome is unknown."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from uuid import uuid4

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, typed
from support.http_peer import Close, Silence, answer, peer
from support.ports import free_port
from support.waiting import connect_when_open, until

from esb import ConfigError
from esb.config.loader import load, load_with_warnings
from esb.engine.bus import open_bus
from esb.engine.delivery.flow_control import Pause
from esb.engine.reload import switch_config
from esb.plugin.registry import load_plugins
from esb.testing.harness import write_config

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:{port}"
{bus}
[defaults]
owner = "you@example.org"
[retry.once]
unknown = {{ as = "park" }}
[target.old]
http = "{method} http://127.0.0.1:{backend}/api"
retry = "once"
pass_headers = ["authorization"]
{target}
[route.old]
from = {{ http = "{method} /old/{{rest...}}", reply = {reply}{keep} }}
{route}
"""
KEEP, TO = ', keep = "undelivered"', 'to = ["old"]'
DEFAULTS = {"bus": "", "method": "*", "target": "", "reply": '"from:old"', "keep": KEEP, "route": TO}
MARK = "marked-4711"


def write(folder, port=8080, backend=9001, **parts):
    return write_config(folder, CONFIG.format(port=port, backend=backend, **DEFAULTS | parts), {"keys.toml": ""})


async def call(port, method="GET", body=None, login=MARK):
    url, headers = f"http://127.0.0.1:{port}/old/orders?q={MARK}", {"Authorization": f"Bearer {login}", "X-Own": MARK}
    async with aiohttp.request(method, url, data=body, headers=headers) as response:
        return response.status, await response.text()


def marked_files(folder):
    return [file for file in folder.rglob("*") if file.is_file() and MARK.encode() in file.read_bytes()]


@asynccontextmanager
async def gateway(folder, backend, **parts):
    port, registry = free_port(), load_plugins()
    async with open_bus(load(write(folder, port, backend.port, **parts), registry), registry) as bus:
        (await connect_when_open(port))[1].close()
        yield bus, port


@pytest.mark.parametrize(
    "parts",
    [
        {"reply": '"202 after stored"'},
        {"reply": '{ from = "old", late = "deliver" }'},
        {"method": "POST"},
        {"route": f'{TO}\nonce = "{{source.url}}"'},
        {"route": f'{TO}\ndo = [{{ tap = "audit" }}]\n[target.audit]\nfile = "audit"'},
        {"route": f'to = ["route:next"]\n[route.next]\nfrom = {{ route = true }}\n{TO}', "method": "GET"},
        {"target": 'order_by = "{source.url}"'},
        {"target": 'limit = "5/s"', "bus": 'broker = "amqp://127.0.0.1:5672/"'},
    ],
)
def test_the_key_is_refused_on_a_route_that_needs_the_store(tmp_path, parts):
    with pytest.raises(ConfigError, match="E790"):
        load(write(tmp_path, **parts), load_plugins())


@pytest.mark.parametrize(
    ("parts", "codes"),
    [
        ({}, []),
        ({"keep": ""}, ["W790", "W791"]),
        ({"keep": ', keep = "all"'}, ["W790"]),
        ({"keep": f'{KEEP}, auth = "own"', "target": '[auth.own]\napi-key = "file:keys.toml"'}, ["W790"]),
    ],
)
def test_a_login_that_cannot_pass_and_readable_passwords_get_a_warning(tmp_path, parts, codes):
    _, warnings = load_with_warnings(write(tmp_path, **parts), load_plugins(), {}, None)
    assert [item.code for item in warnings if item.code in ("W790", "W791")] == codes


@pytest.mark.slow
async def test_the_login_and_a_large_body_reach_the_backend_and_not_the_disk(tmp_path):
    async with peer(answer(200, MARK)) as backend, gateway(tmp_path, backend) as (_, port):
        assert await call(port, "POST", MARK * 50_000) == (200, MARK)
        assert marked_files(tmp_path) == []
    [seen] = backend.seen
    assert (seen.headers["authorization"], seen.body) == (f"Bearer {MARK}", MARK.encode() * 50_000)


@pytest.mark.slow
async def test_a_cached_reply_is_only_for_the_same_login(tmp_path):
    route = 'do = [{ enrich = "old", with = {}, into = "local.me", cache = "1h" }, { reply = "{local.me}" }]'
    async with (
        peer(answer(200, "[1]"), answer(200, "[2]")) as backend,
        gateway(tmp_path, backend, method="GET", reply='"from:route:old"', route=route) as (_, port),
    ):
        assert [(await call(port, login=name))[1] for name in ("anna", "ben", "anna")] == ["[1]", "[2]", "[1]"]


@pytest.mark.slow
async def test_a_write_waits_for_the_concurrency_and_ends_when_its_caller_leaves(tmp_path):
    is_free = asyncio.Event()

    async def answer_late(reader, writer):
        await is_free.wait()
        writer.write(answer(Connection="close"))

    async with peer(answer_late) as backend, gateway(tmp_path, backend, target="concurrency = 1") as (bus, port):
        first = asyncio.ensure_future(call(port, "POST", "first"))
        await until(lambda: backend.seen)
        leaving = asyncio.ensure_future(call(port, "POST", "second"))
        await until(lambda: not bus.outbound.lanes["old"].queue.idle)
        leaving.cancel()
        await until(lambda: bus.reading_requests.failures)
        is_free.set()
        assert (await first)[0] == (await call(port, "POST", "third"))[0] == 200
    assert [seen.body for seen in backend.seen] == [b"first", b"third"]


@pytest.mark.slow
async def test_a_waiting_write_moves_to_the_new_lane_of_its_target(tmp_path):
    async with peer() as old, peer() as new, gateway(tmp_path, old) as (bus, port):
        bus.outbound.lanes["old"].flow.stop(Pause("maintenance", by="anna"))
        caller = asyncio.ensure_future(call(port, "POST", "order"))
        await until(lambda: any(request.deliveries for request in bus.responder._waiting))
        await (await switch_config(bus, load(write(tmp_path, port, new.port), bus.registry), bus.registry, {}))
        bus.outbound.lanes["old"].flow.resume()
        assert ((await caller)[0], len(old.seen), len(new.seen)) == (200, 0, 1)


@pytest.mark.slow
async def test_a_lost_response_and_a_crash_leave_records_that_cannot_be_sent(tmp_path):
    async def count_parked():
        return (await bus.ask("/status"))[1]["targets"][0]["parked"]

    port, bus = free_port(), BusProcess(tmp_path)
    async with peer(Close(), answer(), Silence()) as backend:
        write(tmp_path, port, backend.port)
        async with bus.running(port):
            assert [(await call(port, "POST", MARK))[0] for _ in range(2)] == [504, 200]
            caller = asyncio.ensure_future(call(port, "POST", MARK))
            await until(lambda: len(backend.seen) == 3)
            bus.kill()
            await asyncio.gather(caller, return_exceptions=True)
        async with bus.running(port):
            assert await count_parked() == 2
            assert "POST /old/orders" in (await typed(tmp_path, "parked", "list"))[1]
            await typed(tmp_path, "parked", "release", "--all")
            await until(lambda: bus.tail().count("is parked: outcome unknown: POST") == 2)
            assert await bus.balanced() and len(backend.seen) == 3
    assert marked_files(tmp_path) == []


async def check_processes(folder, *words, **parts):
    async def has_counted():
        return (await bus.ask("/status"))[1]["routes"][0]["accepted"] == 12

    port, bus = free_port(), BusProcess(folder, [*ESB, "run", *words])
    async with peer() as backend:
        write(folder, port, backend.port, **parts)
        async with bus.running(port):
            assert await asyncio.gather(*(call(port, verb) for verb in ["GET", "PUT"] * 6)) == [(200, "")] * 12
            await until(has_counted)
            assert await bus.balanced() and bus.stop() == 0
    assert marked_files(folder) == []


@pytest.mark.slow
async def test_workers_answer_and_count(tmp_path):
    await check_processes(tmp_path, "--workers", "2", target='concurrency = 1\nlimit = "100/s"')


async def test_a_node_answers_and_counts(tmp_path, broker):
    await check_processes(tmp_path, bus=f'name = "g{uuid4().hex[:8]}"\nbroker = "amqp://127.0.0.1:{broker.port}/"')
