"""A source and a target of a protocol exchange answers through the bus."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from msgspec import Struct
from support.waiting import until

from esb import Component, Incoming, Rejected, hook
from esb.testing.harness import open_harness

CONFIG = """esb = 2
[defaults]
owner = "tests@example.org"
[secrets]
lab = "env:LAB_PASSWORD"
[retry.careful]
unknown = { as = "park" }
[target.lab]
device = "lab"
retry = "careful"
timeout = "TIMEOUT"
[route.orders]
from = { device = "ward", reply = "REPLY" }
to = ["lab"]
"""


class Options(Struct, frozen=True, forbid_unknown_fields=True):
    address: str


@asynccontextmanager
async def bus_with(folder, deliver, reply="202 after stored", timeout="60s"):
    """The bus, and the `accept` of its source."""
    given = asyncio.get_running_loop().create_future()

    async def run(accept):
        given.set_result(accept)
        await asyncio.Event().wait()

    @asynccontextmanager
    async def opened(options, context):
        context.secret("secret:lab")
        yield SimpleNamespace(run=run, deliver=deliver)

    def component(kind):
        fields = {"name": "device", "about": "a device", "options": Options, "main": "address", "example": "esb = 2"}
        return [Component(kind=kind, open=opened, answers=kind == "source", **fields)]

    class Plugin:
        @hook
        def esb_sources(self):
            return component("source")

        @hook
        def esb_targets(self):
            return component("target")

    text = CONFIG.replace("REPLY", reply).replace("TIMEOUT", timeout)
    async with open_harness(text, folder=folder, plugins=[Plugin()], real=["lab"], sources=True) as bus:
        yield bus, await given


@pytest.fixture(autouse=True)
def password(monkeypatch):
    monkeypatch.setenv("LAB_PASSWORD", "correct-horse")


@pytest.mark.slow
@pytest.mark.parametrize("reply", ["from:lab", "200 after delivered"])
async def test_a_waiting_sender_gets_the_refusal_of_the_target_without_secrets(tmp_path, reply):
    async def deliver(delivery):
        raise Rejected("AE", evidence=b"ERR|unknown patient|correct-horse", answer_type="x-application/hl7-v2+er7")

    async with bus_with(tmp_path, deliver, reply) as (_, accept):
        found = (await accept(Incoming(body=b"a"))).reply
    assert (found.status, found.body, found.media_type) == (502, b"ERR|unknown patient|***", "x-application/hl7-v2+er7")


@pytest.mark.parametrize("reply", ["202 after stored", "from:lab"])
async def test_a_source_learns_that_a_message_is_stored_before_its_result(tmp_path, reply):
    stored, may_answer = [], asyncio.Event()

    async def deliver(delivery):
        await may_answer.wait()

    async with bus_with(tmp_path, deliver, reply) as (_, accept):
        accepting = asyncio.ensure_future(accept(Incoming(body=b"a", on_stored=lambda: stored.append(True))))
        await until(lambda: stored)
        assert reply != "from:lab" or not accepting.done()
        may_answer.set()
        await accepting
    assert stored == [True]


@pytest.mark.slow
@pytest.mark.parametrize(("is_connected", "code"), [(False, "D414"), (True, "D451")])
async def test_a_timeout_is_maybe_sent_only_after_the_target_has_connected(tmp_path, caplog, is_connected, code):
    async def deliver(delivery):
        with delivery.exchange.before_sending():
            if not is_connected:
                await asyncio.Event().wait()
        await asyncio.Event().wait()

    caplog.set_level("INFO", "esb.delivery.attempts")
    async with bus_with(tmp_path, deliver, timeout="1s") as (_, accept):  # it includes the opening of the target
        await accept(Incoming(body=b"a"))
        await until(lambda: "target lab: " in caplog.text)
    assert code in caplog.text
    assert ("is parked" in caplog.text) == is_connected


@pytest.mark.slow
async def test_a_source_can_read_the_reply_of_its_configuration():
    text = 'esb = 2\n[target.t]\nmemory = "t"\n[route.r]\nowner = "a"\nto = ["t"]\nfrom = {{ http = "POST /r", reply = "{}" }}'
    for reply in ("201 after stored", "200 after delivered:t", "from:t"):
        async with open_harness(text.format(reply)) as harness:
            source = harness.bus.config.routes["r"].sources[0]
            assert harness.bus.services.context(source, "route.r").reply == reply
