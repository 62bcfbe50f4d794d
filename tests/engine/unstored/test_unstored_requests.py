"""With `keep = "undelivered"` a request leaves only counts, or the record of a write whose outcome is unknown."""

import asyncio
import json
from contextlib import asynccontextmanager
from uuid import uuid4

import aiohttp
import pytest
from support.bus_process import ESB, BusProcess, typed
from support.http_peer import Close, Silence, answer, peer
from support.ports import free_port
from support.servers.databases import PASSWORD, postgresql_server
from support.waiting import connect_when_open, until

from esb import Busy, ConfigError, Incoming
from esb.admin.store.part_activity import read_last_messages
from esb.config.loader import load, load_with_warnings
from esb.engine.bus import open_bus
from esb.engine.delivery.flow_control import Pause
from esb.engine.ingress.source_runner import SourceState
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
pass_headers = ["authorization", "x-*"]
{target}
[route.old]
from = {{ http = "{method} /old/{{rest...}}", reply = {reply}{keep} }}
{route}
"""
KEEP, TO = ', keep = "undelivered"', 'to = ["old"]'
DEFAULTS = {"bus": "", "method": "*", "target": "", "reply": '"from:old"', "keep": KEEP, "route": TO}
MARK = "marked-4711"
NODES = 'homes = false\nbroker = "amqp://127.0.0.1:5672/"'
PINNED = {"target": 'limit = "5/s"', "bus": NODES, "keep": f'{KEEP}, node = "a"'}
LOOKUP = {
    "method": "GET",
    "reply": '"from:route:old"',
    "route": 'do = [{ enrich = "old", with = {}, into = "local.me", cache = "1h" }, { reply = "{local.me}" }]',
}
OWN_LOGIN = 'auth = "own"\n[secrets]\nkey = "env:HOME"\n[auth.own]\n'


def group(method, more="", members=("down", "old")):
    """The parts for a group with a member that is down."""
    route = f"""to = ["both"]
    [target.down]
    http = "{method} http://127.0.0.1:{free_port()}/"
    [target.both]
    any_of = {list(members)}
    retry = "once"
    {more}"""
    return {"method": method, "reply": '"from:both"', "route": route}


def write(folder, port=8080, backend=9001, **parts):
    return write_config(folder, CONFIG.format(port=port, backend=backend, **DEFAULTS | parts), {"keys.toml": ""})


async def call(port, method="GET", body=None, login=MARK, more=()):
    url, headers = f"http://127.0.0.1:{port}/old/orders?q={MARK}", {"Authorization": f"Bearer {login}", "X-Own": MARK}
    async with aiohttp.request(method, url, data=body, headers=headers | dict(more)) as response:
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
        {"target": 'limit = "5/s"', "bus": NODES},
        PINNED | {"route": f'{TO}\n[route.more]\nfrom = {{ http = "* /more/{{rest...}}" }}\n{TO}'},
        LOOKUP | {"target": 'do = [{ tap = "audit" }]\n[target.audit]\nfile = "audit"'},
        group("GET", 'by = "share:{source.url}"\nshares = { old = "100%" }\ncompare = true'),
        {
            "target": 'dead_letters = "route:failed"\n[target.audit]\nfile = "audit"',
            "route": f'{TO}\n[route.failed]\nfrom = {{ route = true }}\nto = ["audit"]',
        },
    ],
)
def test_the_key_is_refused_on_a_route_that_needs_the_store(tmp_path, parts):
    with pytest.raises(ConfigError, match="E790"):
        load(write(tmp_path, **parts), load_plugins())


@pytest.mark.parametrize(
    ("parts", "codes"),
    [
        ({}, []),
        (PINNED, []),
        ({"target": f'{OWN_LOGIN}bearer = "secret:key"'}, ["W790"]),
        ({"route": f'{TO}\nonce_for = "1h"\nkeys = {{ url = "{{source.url}}" }}'}, ["W309", "W309"]),
        ({"keep": ""}, ["W790", "W791"]),
        ({"keep": ', keep = "all"'}, ["W790"]),
        ({"keep": f'{KEEP}, auth = "own"', "target": '[auth.own]\napi-key = "file:keys.toml"'}, ["W790"]),
    ],
)
def test_a_login_that_cannot_pass_idle_keys_and_readable_passwords_get_a_warning(tmp_path, parts, codes):
    _, warnings = load_with_warnings(write(tmp_path, **parts), load_plugins(), {}, None)
    assert [item.code for item in warnings if item.code in ("W309", "W790", "W791")] == codes


@pytest.mark.slow
async def test_the_login_and_a_large_body_reach_the_backend_and_not_the_disk(tmp_path):
    async with peer(answer(200, MARK)) as backend, gateway(tmp_path, backend) as (_, port):
        assert await call(port, "POST", MARK * 50_000) == (200, MARK)
        assert marked_files(tmp_path) == []
    [seen] = backend.seen
    assert (seen.headers["authorization"], seen.body) == (f"Bearer {MARK}", MARK.encode() * 50_000)


@pytest.mark.slow
@pytest.mark.parametrize(("keep", "header"), [(KEEP, "Authorization"), (KEEP, "X-Forwarded-User"), ("", "X-User")])
async def test_a_cached_reply_is_only_for_the_same_login(tmp_path, keep, header):
    async with (
        peer(answer(200, "[1]"), answer(200, "[2]")) as backend,
        gateway(tmp_path, backend, keep=keep, **LOOKUP) as (_, port),
    ):
        for name, body in (("anna", "[1]"), ("ben", "[2]"), ("anna", "[1]")):
            assert await call(port, more={header: name, "X-Request-Id": uuid4().hex}) == (200, body)


@pytest.mark.slow
async def test_the_cookies_of_a_lookup_are_only_for_the_same_login(tmp_path):
    async with (
        peer(answer(Set_Cookie="session=anna")) as backend,
        gateway(tmp_path, backend, method="GET", target="cookies = true") as (_, port),
    ):
        for name in ("anna", "ben", "anna"):
            await call(port, login=name)
    assert [seen.headers.get("cookie") for seen in backend.seen] == [None, None, "session=anna"]


@pytest.mark.slow
async def test_a_connection_that_a_caller_logs_in_ends_with_its_request(tmp_path):
    async with peer() as backend, gateway(tmp_path, backend) as (_, port):
        for scheme in ("NTLM", "Negotiate", "Basic"):
            await call(port, more={"Authorization": f"{scheme} anna"})
    assert [seen.headers.get("connection") for seen in backend.seen] == ["close", "close", None]


@pytest.mark.slow
@pytest.mark.parametrize("is_group", [False, True])
async def test_wrong_logins_of_callers_pause_nothing(tmp_path, is_group):
    own = {"method": "GET", "target": f'{OWN_LOGIN}header = "X-Gateway"\nsecret = "secret:key"'}
    parts = group("GET", members=("old", "down")) if is_group else own
    async with peer(*[answer(401)] * 4) as backend, gateway(tmp_path, backend, **parts) as (_, port):
        assert [(await call(port))[0] for _ in range(5)] == [502, 502, 502, 502, 200]


@pytest.mark.slow
async def test_an_idempotency_key_gets_no_request_past_the_quota(tmp_path):
    async with peer() as backend, gateway(tmp_path, backend, keep=f'{KEEP}, quota = "1/d"') as (_, port):
        statuses = [(await call(port, "POST", more={"Idempotency-Key": key}))[0] for key in "abc"]
    assert 429 in statuses and len(backend.seen) < 3  # a new day may begin


@pytest.mark.slow
async def test_the_backend_can_recognise_a_repeat_of_the_same_caller(tmp_path):
    async with peer() as backend, gateway(tmp_path, backend) as (_, port):
        for name in ("anna", "anna", "ben"):
            await call(port, "POST", login=name, more={"Idempotency-Key": "1"})
    first, repeat, other = (seen.headers["idempotency-key"] for seen in backend.seen)
    assert first == repeat != other


@pytest.mark.slow
async def test_a_group_takes_a_write_and_its_repeat_at_once(tmp_path):
    async def answer_with_repeat(reader, writer):
        await until(lambda: len(backend.seen) == 2)
        writer.write(answer(Connection="close"))

    async with (
        peer(answer_with_repeat, answer_with_repeat, Close()) as backend,
        gateway(tmp_path, backend, **group("*")) as (bus, port),
    ):
        bus.outbound.lanes["both"].flow.stop(Pause("maintenance", by="anna"))
        calls = asyncio.gather(*(call(port, "POST", more={"Idempotency-Key": "1"}) for _ in range(2)))
        await until(lambda: sum(len(request.deliveries) for request in bus.responder._waiting) == 2)
        bus.outbound.lanes["both"].flow.resume()
        assert await calls == [(200, "")] * 2
        assert bus.services.healths["target.both"].state == "up"
        assert ((await call(port, "POST"))[0], len(backend.seen)) == (504, 3)


@pytest.mark.slow
async def test_a_large_body_is_refused_while_others_have_the_memory(tmp_path, monkeypatch):
    async def stream():
        yield b"x" * 11

    monkeypatch.setattr("esb.engine.unstored.acceptor.MAX_HELD_BYTES", 10)
    about = {"method": "POST", "url": "/p", "passed_request": "POST / /p"}
    async with peer() as backend, gateway(tmp_path, backend) as (bus, _):
        route, flow = bus.config.routes["old"], bus.outbound.lanes["old"].flow
        accept = bus.inbound._acceptor_for_source(SourceState(route=route, spec=route.sources[0], name="route.old"))
        flow.stop(Pause("maintenance", by="anna"))
        first = asyncio.ensure_future(accept(Incoming(body=stream(), about=about)))
        await until(lambda: bus.responder._waiting)
        with pytest.raises(Busy):
            await accept(Incoming(body=stream(), about=about))
        flow.resume()
        assert (await first).reply.status == (await accept(Incoming(body=stream(), about=about))).reply.status == 200


@pytest.fixture
def postgresql():
    with postgresql_server() as server:
        yield server


@pytest.mark.postgres
async def test_wrong_values_do_not_stop_a_lookup_from_postgresql(tmp_path, postgresql, monkeypatch):
    monkeypatch.setenv("DB_PASSWORD", PASSWORD)
    route = f"""do = [{{ enrich = "db", with = "{{source.query}}", into = "local.row" }}, {{ reply = "{{local.row}}" }}]
    [secrets]
    db = "env:DB_PASSWORD"
    [retry.strict]
    permanent = {{ pause_after = "2 in a row" }}
    [target.db]
    sql = "{postgresql.url}"
    password = "secret:db"
    statement = "SELECT 1 / :id AS part, current_date > :day AS past, 'a' ~ :name AS found FROM pg_am LIMIT 1"
    retry = "strict"
    rows = "one"
    open_after = 2
    """
    wrong = [{"id": it} for it in ("undefined", "0", "1.5", "9" * 30, ["1", "2"])]
    wrong += [{"day": "2020-02-30"}, {"name": "\0"}, {"name": "("}]
    async with peer() as backend, gateway(tmp_path, backend, **LOOKUP | {"route": route}) as (_, port):
        for values in (*wrong, {}):
            query = {"id": "1", "day": "2020-01-01", "name": "a"} | values
            async with aiohttp.request("GET", f"http://127.0.0.1:{port}/old/x", params=query) as response:
                is_unclear = values == {"id": "0"}  # a stored value can cause a division by zero too
                assert response.status == (502 if is_unclear else 400 if values else 200), values


@pytest.mark.slow
async def test_a_write_waits_for_the_concurrency_and_ends_when_its_caller_leaves(tmp_path, caplog):
    is_free = asyncio.Event()

    async def answer_late(reader, writer):
        await is_free.wait()
        writer.write(answer(Connection="close"))

    async with peer(answer_late) as backend, gateway(tmp_path, backend, target="concurrency = 1") as (bus, port):
        first = asyncio.ensure_future(call(port, "POST", "first"))
        await until(lambda: backend.seen)
        leaving = asyncio.ensure_future(call(port, "POST", "second"))
        await until(lambda: bus.outbound.lanes["old"].queue.in_memory == 2)
        leaving.cancel()
        await until(lambda: "caller has gone" in caplog.text)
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
            lost, answered = [await call(port, "POST", MARK) for _ in range(2)]
            assert (lost[0], answered[0]) == (504, 200)
            caller = asyncio.ensure_future(call(port, "POST", MARK))
            await until(lambda: len(backend.seen) == 3)
            bus.kill()
            await asyncio.gather(caller, return_exceptions=True)
        async with bus.running(port):
            assert await count_parked() == 2
            assert "POST /old/orders" in (await typed(tmp_path, "held", "list", "--kind", "parked"))[1]
            trace = (await typed(tmp_path, "trace", json.loads(lost[1])["id"]))[1]
            assert "held discard" in trace and "held release" not in trace
            await typed(tmp_path, "held", "release", "--kind", "parked", "--all")
            await until(lambda: bus.tail().count("is parked: outcome unknown: POST") == 2)
            assert await bus.balanced() and len(backend.seen) == 3
    assert marked_files(tmp_path) == []


@pytest.mark.slow
async def test_each_lost_write_is_found_by_the_ids_that_caller_and_backend_know(tmp_path):
    port, bus = free_port(), BusProcess(tmp_path)
    async with peer(Close(), Close()) as backend:
        write(tmp_path, port, backend.port)
        async with bus.running(port):
            lost = [await call(port, "POST", more={"Idempotency-Key": MARK}) for _ in range(2)]
            [sent_id] = {seen.headers["idempotency-key"] for seen in backend.seen}
            for name in (json.loads(lost[0][1])["id"], sent_id):
                records = (await bus.ask(f"/trace/{name}"))[1]["journeys"]
                assert len(records) == 2
            shown = (await typed(tmp_path, "held", "show", f"{records[0]['id']}.old"))[1]
            assert sent_id in shown and "attempts: 1" in shown
    assert marked_files(tmp_path) == []


@pytest.mark.slow
async def test_the_last_message_is_the_last_request_also_after_a_restart(tmp_path):
    async with peer(Close()) as backend:
        async with gateway(tmp_path, backend) as (bus, port):
            await call(port, "POST")
            before = bus.store.clock.now()
            await call(port)
            after = bus.store.clock.now()
        async with gateway(tmp_path, backend) as (bus, _):
            last = (await bus.store.query(read_last_messages, ["old"]))["old"]
    assert last.is_exact and before <= last.at <= after


@pytest.mark.slow
@pytest.mark.parametrize(("keep", "command"), [(KEEP, "esb docs D461"), (', keep = "all"', "esb trace ")])
async def test_lost_reads_are_reported_as_neither_parked_nor_retried(tmp_path, keep, command):
    port, bus = free_port(), BusProcess(tmp_path)
    async with peer(Close(), Close()) as backend:
        write(tmp_path, port, backend.port, keep=keep)
        async with bus.running(port):
            assert [(await call(port))[0] for _ in range(2)] == [503, 503]
            metrics, status = (await bus.ask("/metrics"))[1], (await bus.ask("/status"))[1]
    assert 'esb_retries_total{route="old",target="old"} 0.0' in metrics
    assert "esb_ended_total{" not in metrics and "is parked" not in bus.tail()
    [problem] = [item for item in status["problems"] if item["component"] == "requests.old"]
    assert problem["reason"].endswith("(the reason of the last one)") and problem["command"].startswith(command)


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
    await check_processes(
        tmp_path, bus=f'name = "g{uuid4().hex[:8]}"\nhomes = false\nbroker = "amqp://127.0.0.1:{broker.port}/"'
    )


async def test_one_node_keeps_the_limit_of_a_target(tmp_path, broker, caplog):
    bus = f'name = "g{uuid4().hex[:8]}"\nhomes = false\nbroker = "amqp://127.0.0.1:{broker.port}/"'
    parts = {"bus": bus, "keep": f'{KEEP}, placement = "one node"', "target": 'limit = "1/h"'}
    async with peer() as backend, gateway(tmp_path, backend, **parts) as (node, port):
        assert (await call(port, "POST"))[0] == 200
        leaving = asyncio.ensure_future(call(port, "POST"))
        await until(lambda: any(request.deliveries for request in node.responder._waiting))
        leaving.cancel()
        await until(lambda: "caller has gone" in caplog.text)
    assert len(backend.seen) == 1
