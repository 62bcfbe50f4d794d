"""A route gives the same answers to the same requests and faults, with and without `keep = "undelivered"`."""

import asyncio
import json
import re
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from esb import Incoming, Reply
from esb.config.loader import load
from esb.engine.delivery.flow_control import Pause
from esb.engine.ingress.source_runner import SourceState
from esb.engine.store.outbox.accounting import check_accounting
from esb.plugin.registry import load_plugins
from esb.testing.harness import open_config_harness, write_config

pytestmark = pytest.mark.slow

CONFIG = """
esb = 2
[bus]
http = "127.0.0.1:8080"
[defaults]
owner = "shop@example.org"
[retry.quick]
transient = {{ first = "10ms", cap = "10ms" }}
unknown = {{ as = "park" }}
[target.erp]
http = "{method} http://127.0.0.1:9001/api"
retry = "quick"
[route.shop]
from = {{ http = "{method} /{path}", reply = {{ from = "{reply}", timeout = "1s" }}, keep = "{keep}" }}
{route}
"""
ENRICH = '{ enrich = "erp", with = "A", into = "local.p", miss = "reply 404" }'
REPLY = '{ reply = "{local.p}" }'
ROUTES = {
    "passed": 'to = ["erp"]',
    "target": 'to = ["erp"]',
    "enrich": f"do = [{ENRICH}, {REPLY}]",
    "twice": f"do = [{ENRICH}, {ENRICH.replace('local.p', 'local.q')}, {REPLY}]",
    "pages": f'do = [{{ enrich = "erp", into = "local.p", with = {{}}, items = "body.rows", next = "body.next" }}, {REPLY}]',
    "ask": f'do = [{{ ask = "erp", into = "local.p", timeout = "600ms" }}, {REPLY}]',
}
FOUND = Reply(status=200, body=b'{"rows":[7]}')
FAULTS = {
    "none": [],
    "absent": [Reply(status=404, body=b"")],
    "no JSON": [Reply(status=200, body=b"<")],
    "refused": ["422"],
    "once broken": ["500"],
    "lost response": ["timeout"],
    "throttled": ["503 Retry-After=2"],
    "paused": [],
}
ROUNDS = st.lists(st.tuples(st.sampled_from(["GET", "POST"]), st.sampled_from(list(FAULTS))), min_size=1, max_size=3)


async def call(harness, accept, about, fault):
    """The answer without its id, and what the target has got."""
    target, flow = harness.targets["erp"], harness.bus.outbound.lanes["erp"].flow
    target.forget()
    target.answer(*FAULTS[fault], FOUND, FOUND)
    if fault == "paused":
        flow.stop(Pause("maintenance", by="anna"))
    caller = asyncio.ensure_future(accept(Incoming(body=b"{}", about=about, is_abandoned=lambda: False)))
    await harness.advance(3)
    flow.resume()
    await harness.settled()
    reply = (await caller).reply
    body = re.sub(rb"[0-9a-f-]{36}", b"ID", reply.body)
    return reply.status, body, reply.media_type, reply.headers.get("retry-after"), [it.body for it in target.received]


async def answers(name, keep, rounds):
    method, path = ("*", "{rest...}") if name == "passed" else ("GET", "p")
    reply = "route:shop" if REPLY in ROUTES[name] else "erp"
    text = CONFIG.format(method=method, path=path, reply=reply, keep=keep, route=ROUTES[name])
    with tempfile.TemporaryDirectory() as folder:
        registry, found = load_plugins(), []
        config = load(write_config(Path(folder), text, {}), registry)
        async with open_config_harness(config, registry, Path(folder), keeps_all=False) as harness:
            route, store = config.routes["shop"], harness.bus.store
            source = SourceState(route=route, spec=route.sources[0], name="route.shop")
            accept = harness.bus.inbound._acceptor_for_source(source)
            for verb, fault in rounds:
                passed = {"method": verb, "url": "/p", "passed_request": f"{verb} / /p"}
                found.append(await call(harness, accept, passed if name == "passed" else {"method": "GET"}, fault))
            states = await store.read(lambda db: [state for (state,) in db.execute("SELECT state FROM delivery")])
            assert keep == "all" or set(states) <= {"parked"}
            account = await store.read(check_accounting)
            assert account.balanced
            return found, states.count("parked"), [(item.name, item.came) for item in account.sums]


def compare(name, rounds):
    assert asyncio.run(answers(name, "undelivered", rounds)) == asyncio.run(answers(name, "all", rounds))


@pytest.mark.parametrize("name", ROUTES)
def test_the_key_changes_no_answer_to_any_fault(name):
    compare(name, [("POST", fault) for fault in FAULTS])


@pytest.mark.parametrize("keep", ["undelivered", "all"])
async def test_a_caller_learns_whether_its_write_may_have_arrived(keep):
    found, *_ = await answers("passed", keep, [("POST", "paused"), ("POST", "lost response")])
    outcomes = [(status, json.loads(body)["outcome"]) for status, body, *_ in found]
    assert outcomes == [(504, "not delivered"), (504, "unknown")]


@pytest.mark.parametrize("examples", [5, pytest.param(50, marks=pytest.mark.soak)])
def test_the_key_changes_no_answer(examples):
    @settings(max_examples=examples, deadline=None)
    @given(name=st.sampled_from(list(ROUTES)), rounds=ROUNDS)
    def check(name, rounds):
        compare(name, rounds)

    check()
